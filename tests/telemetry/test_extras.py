"""The import error for a missing optional dependency."""

import re
import subprocess
import sys

import pytest

from support.timeouts import HANG


@pytest.mark.slow
@pytest.mark.parametrize(
    ("module", "needs", "extra"),
    [("opentelemetry", "opentelemetry.context", "otel"), ("prometheus", "prometheus_client", "prometheus")],
)
def test_import_without_its_extra_says_what_to_install(module, needs, extra):
    program = f"import sys; sys.modules[{needs!r}] = None; import orbit_net.telemetry.{module}"
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=HANG, check=False)
    assert re.match(rf"ModuleNotFoundError: {needs} .*pip install .*\[{extra}\]", done.stderr.splitlines()[-1])
