"""The option table of the page on grpcio."""

import inspect
import re
from pathlib import Path

import pytest

from orbit_net.grpcio import _options, _server_core

pytestmark = pytest.mark.once

PAGE = Path(__file__).parents[2] / "docs" / "migration" / "grpcio.md"


@pytest.mark.parametrize(("column", "module"), [(2, _options), (3, _server_core)])
def test_docs_list_exactly_the_grpcio_options_that_are_supported(column, module):
    table = PAGE.read_text("utf-8").partition("| Option | Channel | Server |\n")[2].partition("\n\n")[0]
    rows = [line.split("|") for line in table.splitlines()]
    documented = {name for row in rows if row[column].strip() for name in re.findall(r"`(.+?)`", row[1])}
    assert documented == set(re.findall(r'(?:"grpc\.|\(options, ")([\w.]+)"', inspect.getsource(module)))
