"""Runs the README's hello as written, from the .proto file on, except for the address."""

from __future__ import annotations

import os
import re
import shlex
import shutil
import socket
import subprocess
import time
from pathlib import Path

_README = (Path(__file__).resolve().parents[2] / "README.md").read_text("utf-8")
_FILES = dict(re.findall(r"^```\w+\n(?:#|//) (\S+)\n(.*?)^```", _README, re.DOTALL | re.MULTILINE))
[_GENERATE] = re.findall(r"^orbit-net gen .*$", _README, re.MULTILINE)
_TIMEOUT = 60
_WINDOWS = os.name == "nt"


def run_hello(programs: Path, folder: Path) -> None:
    """Check that the client prints its greeting, and that SIGTERM ends the server with exit status 0.

    Args:
        programs: The ``bin`` folder of the environment to use.
        folder: Where the files are written.
    """
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]
    for name, text in _FILES.items():
        (folder / name).write_text(text.replace('"127.0.0.1:50051"', f'"127.0.0.1:{port}"'), "utf-8")
    variables = {**os.environ, "PATH": f"{programs}{os.pathsep}{os.environ['PATH'] if _WINDOWS else os.defpath}"}
    variables.pop("PYTHONPATH", None)
    options = {"cwd": folder, "env": variables}

    python = shutil.which("python", path=variables["PATH"])  # Windows would search the PATH of this process
    command, *arguments = shlex.split(_GENERATE)
    subprocess.run([programs / command, *arguments], check=True, timeout=_TIMEOUT, **options)
    server = subprocess.Popen([python, "server.py"], **options)
    try:
        deadline = time.monotonic() + _TIMEOUT
        while not _listens(port):
            assert server.poll() is None, "the server ended"
            assert time.monotonic() < deadline, "the server did not start"
            time.sleep(0.01)  # the server is another process, so poll its socket
        client = subprocess.run([python, "client.py"], capture_output=True, text=True, timeout=_TIMEOUT, **options)
        assert (client.returncode, client.stdout, client.stderr) == (0, "Hello, Ada\n", ""), client
        if not _WINDOWS:  # which has no SIGTERM
            server.terminate()
            assert server.wait(timeout=_TIMEOUT) == 0
    finally:
        server.kill()
        server.wait()


def _listens(port: int) -> bool:
    with socket.socket() as client:
        return client.connect_ex(("127.0.0.1", port)) == 0
