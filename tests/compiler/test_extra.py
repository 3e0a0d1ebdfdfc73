"""The import error of the compiler without its extra."""

import re
import subprocess
import sys

import pytest

from support.timeouts import HANG


@pytest.mark.slow
@pytest.mark.parametrize("module", ["orbit_net.compiler", "orbit_net.compiler.plugin"])
def test_import_without_protobuf_says_what_to_install(module):
    program = f"import sys; sys.modules['google.protobuf'] = None; import {module}"
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=HANG, check=False)
    last_line = done.stderr.splitlines()[-1]
    assert re.match(r"ModuleNotFoundError: google\.protobuf.* is missing: pip install .*\[compiler\]", last_line)
