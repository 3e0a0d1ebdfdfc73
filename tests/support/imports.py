"""The modules that a program loads in a new process."""

import subprocess
import sys
from functools import cache


def loaded_by(program):
    """Return the modules that a program has loaded at its end."""
    program += "\nimport sys; print('loaded:', *sys.modules)"
    done = subprocess.run([sys.executable, "-c", program], check=True, capture_output=True, text=True)
    return set(done.stdout.rpartition("loaded:")[2].split())


@cache
def loaded_by_dependencies():
    """Return the modules that the required parts of the dependencies load, which differ between their versions."""
    return loaded_by("import anyio, grpclib.const, grpclib.exceptions, h2.errors, h2.settings, hpack, multidict")
