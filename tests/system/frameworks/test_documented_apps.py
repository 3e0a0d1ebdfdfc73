"""The applications and notebook cells of docs/grpc/frameworks.md."""

import os
import re
import signal
import subprocess
import sys
import time
from contextlib import contextmanager
from pathlib import Path
from urllib.error import URLError
from urllib.request import urlopen

import pytest

from support.documented_server import copy_generated, documented_server
from support.etcd_server import free_ports
from support.timeouts import HANG

pytestmark = [pytest.mark.once, pytest.mark.slow]

PAGE = (Path(__file__).parents[3] / "docs" / "grpc" / "frameworks.md").read_text("utf-8")
PROGRAMS = re.findall(r"^```py\n# app\.py\n(.*?)^```\n\n```sh\n(.*?)^```", PAGE, re.DOTALL | re.MULTILINE)
CELLS = re.findall(r"^```py\n# a cell\n(.*?)^```", PAGE, re.DOTALL | re.MULTILINE)
BLOCKS = re.findall("^```py\n", PAGE, re.MULTILINE)


@pytest.fixture(scope="module")
def target(tmp_path_factory):
    """The address of the manual's Greeter."""
    with documented_server(tmp_path_factory.mktemp("server")) as port:
        yield f"127.0.0.1:{port}"


def needed(text):
    """Skip where a framework that ``text`` imports or runs is not installed."""
    for name in ("fastapi", "starlette", "uvicorn", "uvloop", "hypercorn", "aiohttp", "django"):
        if re.search(rf"\b{name}\b", text):
            pytest.importorskip(name, reason=f"{name} is not installed")


@contextmanager
def running(program, command, folder, target):
    """Give the URL of a web application while it runs; it must end well, and have nothing to complain of."""
    copy_generated(folder)
    [port] = free_ports(1)
    (folder / "app.py").write_text(program.replace("localhost:50051", target).replace("8000", str(port)), "utf-8")
    name, *arguments = command.replace("8000", str(port)).split()
    module = [] if name == "python" else ["-m", name]
    with (folder / "log").open("w+") as log:
        process = subprocess.Popen(
            [sys.executable, "-W", "error::ResourceWarning", *module, *arguments],
            cwd=folder,
            stdout=log,
            stderr=subprocess.STDOUT,
        )
        try:
            yield f"http://localhost:{port}/"
            process.send_signal(signal.SIGINT)
            process.wait(HANG)
        finally:
            process.kill()
            process.wait()
            log.seek(0)
            told = log.read()
            print(told)
    assert "Traceback" not in told
    assert "Warning" not in told


def fetch(url):
    """Return what is there, as soon as somebody serves it."""
    until = time.monotonic() + HANG
    while True:
        try:
            with urlopen(url, timeout=HANG) as answer:
                return answer.read().decode().strip('"')
        except URLError:
            assert time.monotonic() < until
            time.sleep(0.05)


@pytest.mark.release
@pytest.mark.parametrize(("program", "command"), PROGRAMS, ids=["fastapi", "starlette", "aiohttp", "django"])
def test_documented_framework_app_makes_calls_and_exits_cleanly(program, command, tmp_path, target):
    needed(program + command)
    with running(program, command, tmp_path, target) as url:
        assert fetch(url) == "Hello, Ada"
        if "blocking" in program:
            assert fetch(f"{url}blocking") == "Hello, Ada"


@pytest.fixture
def run(tmp_path):
    """Run a cell in a kernel, and return what it shows; ``on_output`` is called when it prints."""
    manager = pytest.importorskip("jupyter_client.manager", reason="jupyter-client is not installed")
    pytest.importorskip("ipykernel", reason="ipykernel is not installed")
    strict = os.environ | {"PYTHONWARNINGS": "error::ResourceWarning"}
    copy_generated(tmp_path)
    kernel, client = manager.start_new_kernel(startup_timeout=HANG, env=strict, cwd=str(tmp_path))

    def execute(cell, on_output=lambda kernel: None):
        seen = []

        def note(message):
            content = message["content"]
            if message["msg_type"] == "stream":
                seen.append(content["text"].strip())
                on_output(kernel)
            elif message["msg_type"] in ("execute_result", "error"):
                seen.append(content["data"]["text/plain"] if "data" in content else content["ename"])

        client.execute_interactive(cell, timeout=HANG, output_hook=note)
        return seen

    yield execute
    client.stop_channels()
    kernel.shutdown_kernel()


@pytest.mark.release
def test_documented_notebook_cells_run_and_an_interrupt_ends_a_blocked_call(run, target):
    cells = [cell.replace("localhost:50051", target) for cell in CELLS]
    assert [run(cell) for cell in cells] == [[], ["'Hello, Ada'"], [], ["'Hello, Ada'"]]
    endless = """with stub.chat() as stream:
    stream.send_message(Hello(name="Ada"))
    for reply in stream: print(reply.text)"""
    assert run(endless, lambda kernel: kernel.interrupt_kernel()) == ["Hello, Ada", "KeyboardInterrupt"]
    assert run(cells[-1]) == ["'Hello, Ada'"]


def test_every_code_block_of_the_frameworks_page_is_run():
    assert len(PROGRAMS) + len(CELLS) == len(BLOCKS)
