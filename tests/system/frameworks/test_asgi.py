"""The ASGI programs of docs/grpc/web.md under real servers, and its curl commands against the README's service."""

import re
import shlex
import shutil
import signal
import socket
import subprocess
import sys
from contextlib import contextmanager
from http.client import HTTPConnection
from pathlib import Path

import pytest

from support.rawpeer import message
from support.timeouts import HANG
from support.web import envelopes

pytestmark = [pytest.mark.once, pytest.mark.release]

DOCS = Path(__file__).parents[3] / "docs"
PAGE = (DOCS / "grpc" / "web.md").read_text("utf-8")
FASTAPI, DJANGO = re.findall(r"^```py\n# app\.py\n(.*?)^```", PAGE, re.DOTALL | re.MULTILINE)
STARLETTE = FASTAPI.replace("from fastapi import FastAPI", "from starlette.applications import Starlette as FastAPI")
ALONE = "from server import *\nfrom orbit_net.server import AsgiApplication\napp = AsgiApplication([Greeter()])"
DJANGO_SETTINGS = "from django.conf import settings\nsettings.configure()\n"

SERVICE = """
import anyio
from generated.greeter import Reply
from generated.greeter.services import GreeterBase


class Greeter(GreeterBase):
    def __init__(self):
        self.cancelled = None

    async def say(self, request):
        if request.name == "cancelled":
            await self.cancelled.wait()
        return Reply(text=f"Hello, {request.name}")

    async def repeat(self, request):
        self.cancelled = anyio.Event()
        yield Reply(text="first")
        try:
            await anyio.sleep_forever()
        finally:
            self.cancelled.set()

    async def gather(self, requests):
        return Reply(text=str(sum([len(request.name) async for request in requests])))
"""

UVICORN = "uvicorn app:app --fd {} --log-level warning"
HYPERCORN = "hypercorn app:app --bind fd://{} --workers 0 --log-level warning"


@pytest.fixture
def folder(tmp_path):
    shutil.copytree(DOCS / "examples" / "greeter" / "generated", tmp_path / "generated")
    (tmp_path / "server.py").write_text(SERVICE, "utf-8")
    return tmp_path


@contextmanager
def running(folder, arguments, **options):
    """Give a process that must end on SIGINT without a traceback or a warning."""
    command = [sys.executable, "-W", "error::ResourceWarning", "-m", *arguments]
    with subprocess.Popen(command, cwd=folder, stderr=subprocess.PIPE, text=True, **options) as process:
        try:
            yield process
            process.send_signal(signal.SIGINT)
            log = process.communicate(timeout=HANG)[1]
        finally:
            process.kill()
    assert not re.search("Traceback|Warning|ERROR", log), log


def post(connection, path, body, content_type="application/json"):
    connection.request("POST", path, body, {"content-type": content_type})
    return connection.getresponse()


@pytest.mark.parametrize(
    ("program", "command", "needed"),
    [
        (FASTAPI, UVICORN, "fastapi"),
        (STARLETTE, HYPERCORN, "starlette"),
        (DJANGO_SETTINGS + DJANGO, UVICORN, "django"),
        (ALONE, "hypercorn app:app --bind fd://{} --worker-class trio --log-level warning", "trio"),
    ],
    ids=["fastapi", "starlette", "django", "alone"],
)
def test_calls_are_served_and_a_disconnect_cancels_its_handler(program, command, needed, folder):
    for name in (needed, command.split()[0]):
        pytest.importorskip(name, reason=f"{name} is not installed")
    (folder / "app.py").write_text(program, "utf-8")
    service = "/greeter.Greeter" if program is ALONE else "/rpc/greeter.Greeter"
    with socket.create_server(("127.0.0.1", 0)) as listener:
        with running(folder, command.format(listener.fileno()).split(), pass_fds=[listener.fileno()]):
            first, second = (HTTPConnection(*listener.getsockname(), timeout=HANG) for _ in range(2))
            assert post(first, f"{service}/Say", b'{"name": "Ada"}').read() == b'{"text":"Hello, Ada"}'
            names = message(b'{"name": "%s"}' % (b"a" * 100_000)) * 5
            gathered = post(first, f"{service}/Gather", names, "application/connect+json").read()
            assert envelopes(gathered) == [(0, b'{"text":"500000"}'), (2, b"{}")]
            with post(second, f"{service}/Repeat", message(b"{}"), "application/connect+json") as stream:
                assert stream.read(21) == message(b'{"text":"first"}')
            second.close()
            assert post(first, f"{service}/Say", b'{"name": "cancelled"}').read() == b'{"text":"Hello, cancelled"}'
            first.close()


@pytest.mark.skipif(shutil.which("curl") is None, reason="curl is not installed")
def test_documented_curl_commands_print_their_documented_output(folder):
    (folder / "large").write_bytes(b" " * 5_000_000)
    serve = ["orbit_net.cli", "serve", "server:Greeter", "--web", "--listen", "127.0.0.1:0"]
    with running(folder, serve) as process:
        address = process.stderr.readline().split()[-1]

        def curl(command, version):
            arguments = [*shlex.split(command.replace("localhost:50051", address)), version, "-s", "--noproxy", "*"]
            return subprocess.run(
                arguments, cwd=folder, capture_output=True, text=True, timeout=HANG, check=True
            ).stdout

        first, second = re.findall(r"^\$ (curl .*/greeter\.Greeter/.*)\n(.*)", PAGE, re.MULTILINE)
        for version in ("--http1.1", "--http2-prior-knowledge"):
            for command, shown in (first, second):
                assert curl(command, version) == shown
            assert "max_receive_message" in curl("curl --json @large localhost:50051/greeter.Greeter/Say", version)
