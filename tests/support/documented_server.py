"""The server of docs/grpc/server.md, which the client programs of the manual call."""

import re
import shutil
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

from support.etcd_server import free_ports
from support.timeouts import HANG

DOCS = Path(__file__).parents[2] / "docs"
_FILE = re.compile(r"^```\w+\n(?:#|//) (\w+\.\w+)\n(.*?)^```", re.DOTALL | re.MULTILINE)
_WAIT = """
from generated.greeter import Hello, services_sync
from orbit_net import sync

services_sync.GreeterStub(sync.Channel("127.0.0.1:{port}")).say(Hello(name="Ada"), wait_for_ready=True)
"""


def copy_generated(folder):
    """Make ``generated.greeter`` of docs/examples importable for programs in ``folder``."""
    shutil.copytree(DOCS / "examples" / "greeter" / "generated", folder / "generated")


@contextmanager
def documented_server(folder):
    """Generate the page's proto in ``folder``, run its server, and yield the port once it responds."""
    [port] = free_ports(1)
    for name, text in _FILE.findall((DOCS / "grpc" / "server.md").read_text("utf-8")):
        (folder / name).write_text(text.replace("50051", str(port)), "utf-8")
    generate = [sys.executable, "-m", "orbit_net.cli", "gen", "--out", "generated", "greeter.proto"]
    subprocess.run(generate, cwd=folder, timeout=HANG, check=True)
    with subprocess.Popen([sys.executable, "server.py"], cwd=folder) as server:
        try:
            subprocess.run([sys.executable, "-c", _WAIT.format(port=port)], cwd=folder, timeout=HANG, check=True)
            yield port
        finally:
            server.kill()
