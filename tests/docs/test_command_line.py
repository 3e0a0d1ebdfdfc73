"""The commands of the CLI page print the documented output."""

import re
import shlex
import shutil
import socket
import subprocess
import sys
import time
from pathlib import Path

import pytest

from orbit_net._tools.cli.application import COMMANDS
from orbit_net.cli import main
from support.etcd_server import free_ports
from support.timeouts import HANG

pytestmark = [pytest.mark.once, pytest.mark.slow]

DOCS = Path(__file__).parents[2] / "docs"
PAGE = (DOCS / "operations" / "cli.md").read_text("utf-8")
[SERVE] = re.findall(r"^orbit-net (serve .*)$", PAGE, re.MULTILINE)
EXAMPLES = re.findall(r"^```sh\norbit-net ([^\n]*)\n```\n\n```text\n(.*?)^```", PAGE, re.DOTALL | re.MULTILINE)


def listens(port):
    """Whether a server takes connections there."""
    with socket.socket() as client:
        return client.connect_ex(("127.0.0.1", port)) == 0


@pytest.fixture(scope="module")
def port(tmp_path_factory):
    """The port of the page's server, in a process of its own."""
    folder = tmp_path_factory.mktemp("greeter")
    shutil.copytree(DOCS / "examples" / "greeter", folder, dirs_exist_ok=True)
    [port] = free_ports(1)
    command = [sys.executable, "-m", "orbit_net.cli", *SERVE.replace("50051", str(port)).split()]
    with subprocess.Popen(command, cwd=folder) as server:
        deadline = time.monotonic() + HANG
        while not listens(port):
            assert server.poll() is None, "the server ended"
            assert time.monotonic() < deadline, "the server did not start"
            time.sleep(0.01)  # another process: its socket is the only sign of life
        yield port
        server.terminate()


@pytest.mark.parametrize(("command", "printed"), EXAMPLES, ids=[command[:40] for command, _ in EXAMPLES])
def test_documented_cli_command_prints_the_documented_output(command, printed, port, capsys, monkeypatch):
    monkeypatch.chdir(DOCS / "examples" / "greeter")
    main(shlex.split(command.replace("50051", str(port))))
    shown = capsys.readouterr()
    assert shown.out + shown.err == printed


@pytest.mark.parametrize("command", re.findall(r"^orbit-net (bench .*)$", PAGE, re.MULTILINE))
def test_documented_bench_command_gets_ok_responses(command, port, capsys, monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    shorter = command.replace("50051", str(port)).replace("-z 10", "-z 0.2")
    assert main(shlex.split(shorter)) == 0
    assert capsys.readouterr().out.partition("Status\n")[2].split()[0] == "OK"


@pytest.mark.release
def test_cli_page_lists_every_command():
    table = PAGE.partition("| command |")[2].partition("\n\n")[0]
    assert sorted(set(COMMANDS) - set(re.findall(r"[\w-]+", table))) == []
