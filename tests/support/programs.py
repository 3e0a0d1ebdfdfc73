"""Run a Python program in a process of its own, with the test support on its path."""

import os
import subprocess
import sys
from pathlib import Path

from support.timeouts import HANG

FORKS = "ignore:This process"
"""Python 3.12 and newer warn of each fork of a process that has threads."""


def output_of(program, *arguments, warnings="error"):
    """Return the words that a program prints. It must exit with 0 and write nothing to stderr."""
    path = os.pathsep.join([str(Path(__file__).parents[1]), *filter(None, [os.environ.get("PYTHONPATH")])])
    done = subprocess.run(
        [sys.executable, "-W", warnings, "-W", FORKS, "-c", program, *arguments],
        capture_output=True,
        text=True,
        timeout=HANG,
        check=False,
        env=os.environ | {"PYTHONPATH": path},
    )
    assert (done.returncode, done.stderr) == (0, ""), done.stderr
    return done.stdout.split()
