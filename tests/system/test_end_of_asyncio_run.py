"""The row of ``make hosts`` that needs no other package: nodes that still run when ``asyncio.run()`` ends."""

from pathlib import Path

import pytest

from support import host_program
from support.programs import output_of

pytestmark = [pytest.mark.slow, pytest.mark.gate]


def test_nodes_that_are_cancelled_by_the_end_of_asyncio_run_log_no_error():
    program = Path(host_program.__file__).read_text("utf-8")
    assert output_of(program, "end-of-asyncio-run", warnings="ignore") == host_program.STAGES
