"""What is said where an extra is missing."""

import subprocess
import sys

import pytest

from support.patience import HANG


@pytest.mark.slow
@pytest.mark.parametrize(
    ("module", "needs", "extra"),
    [("opentelemetry", "opentelemetry.context", "otel"), ("prometheus", "prometheus_client", "prometheus")],
)
def test_a_missing_extra(module, needs, extra):
    """The last line of the traceback says what to install."""
    program = f"import sys; sys.modules[{needs!r}] = None; import orbit_net.telemetry.{module}"
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=HANG, check=False)
    remedy = f"pip install '/path/to/orbit_net[{extra}]'"
    assert done.stderr.splitlines()[-1] == f"ModuleNotFoundError: {needs} is missing: {remedy}"
