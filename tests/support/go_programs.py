"""Builds the Go programs of ``tests/etcd_go`` into ``.tools/go``."""

import os
import shutil
import subprocess
from functools import cache
from pathlib import Path

import pytest

_MODULE = Path(__file__).resolve().parents[1] / "etcd_go"
_BINARIES = _MODULE.parents[1] / ".tools/go"


@cache
def go_program(name):
    """Build the program in ``tests/etcd_go/<name>`` and return its path. Blocks.

    The first build downloads the modules of ``go.sum``; later ones use Go's caches. Skips the test if Go is missing or
    the modules cannot be downloaded, and fails it if the program does not compile.
    """
    go = shutil.which("go")
    if go is None:
        pytest.skip("Go is not installed")

    def run(*arguments):
        return subprocess.run([go, *arguments], cwd=_MODULE, capture_output=True, text=True, check=False, timeout=900)

    download = run("list", "-deps", f"./{name}")
    if download.returncode:
        pytest.skip(f"the Go modules of {name} cannot be downloaded: {download.stderr}")
    binary = _BINARIES / (f"{name}.exe" if os.name == "nt" else name)
    build = run("build", "-buildvcs=false", "-o", str(binary), f"./{name}")
    assert build.returncode == 0, build.stderr
    return binary
