"""The tutorial and the first steps with an ``OrbitNode``, run step by step in an empty folder."""

import json
import os
import re
import signal
import socket
import subprocess
import sys
import sysconfig
import time
from contextlib import suppress
from functools import partial
from pathlib import Path

import pytest

from orbit_net.errors import RpcError
from orbit_net.proto.grpc.health.v1 import HealthCheckRequest
from orbit_net.proto.grpc.health.v1.services_sync import HealthStub
from orbit_net.sync import Channel
from support.etcd_server import free_ports
from support.timeouts import HANG

pytestmark = pytest.mark.once

DOCS = Path(__file__).parents[2] / "docs"
PAGE = DOCS / "tutorial" / "index.md"
CLUSTER = (DOCS / "cluster" / "index.md").read_text("utf-8")
STEP = re.compile(r"^```(\w+)\n(.*?)^```", re.DOTALL | re.MULTILINE)
FILE = re.compile(r"(?:#|//) (\S+\.\w+)\n")
INSTALL = re.compile(r"pip install|python3 -m venv")
STAYS = re.compile(r"(?:python (?=server)|python node\.py |orbit-net serve .* )(\S+)$")
"""What may be left running in a terminal of its own, until the last word of its command is run again."""
PORTS = ("50051", "7001", "7002", "7003", "9464", "9465", "9466")
NODES = {"a": "7001", "b": "7002", "c": "7003"}


class Terminal:
    """A program that goes on while the next commands are run."""

    def __init__(self, command, folder, env):
        self._log = folder / f"{time.monotonic_ns()}.log"
        command = f"exec env {command}"
        with self._log.open("w") as log:
            self._process = subprocess.Popen(command, shell=True, cwd=folder, env=env, stdout=log, stderr=log)

    def wait(self, is_serving):
        """Wait until it serves: it says so, or ``is_serving()`` is true."""
        deadline = time.monotonic() + HANG
        while "is ready" not in self.said() and not is_serving():
            assert self._process.poll() is None, self.said()
            assert time.monotonic() < deadline, self.said()
            time.sleep(0.02)  # another process: what it says is the only sign of life

    def said(self):
        """Return all that it has printed."""
        return self._log.read_text("utf-8")

    def stop(self):
        """Press Ctrl-C, and see that it ends well."""
        self._process.send_signal(signal.SIGINT)
        assert self._process.wait(HANG) == 0, self.said()


class Reader:
    """Writes the files that the page shows, runs its commands, and compares what these print."""

    def __init__(self, folder):
        self.folder = folder
        self._ports = dict(zip(PORTS, map(str, free_ports(len(PORTS))), strict=True))
        self._printed = ""
        self._terminals = {}
        path = os.pathsep.join([sysconfig.get_path("scripts"), os.environ["PATH"]])
        self._env = {**os.environ, "PATH": path, "PYTHONUNBUFFERED": "1"}

    def take(self, kind, text):
        """Take one step."""
        for port, free in self._ports.items():
            text = text.replace(port, free)
        if kind == "sh":
            self._printed = ""
            for command in text.splitlines():
                if not INSTALL.search(command):
                    self._run(command)
        elif kind == "text":
            assert _timeless(self._printed) == _timeless(text)
        elif name := FILE.match(text):
            path = self.folder / name[1]
            path.parent.mkdir(exist_ok=True)
            path.write_text(text[name.end() :], "utf-8")

    def _run(self, command):
        if stays := STAYS.search(command):
            if stays[1] in self._terminals:
                self._wait()
                self._terminals.pop(stays[1]).stop()
            self._terminals[stays[1]] = Terminal(command, self.folder, self._env)
            return
        self._wait()
        if command.startswith("rm -r data/"):  # the page says to stop that node first
            self._terminals.pop(command.rpartition("/")[2]).stop()
        done = subprocess.run(
            *(command,), shell=True, cwd=self.folder, env=self._env, capture_output=True, text=True, timeout=HANG
        )
        assert done.returncode == 0, f"{command}\n{done.stdout}\n{done.stderr}"
        self._printed += done.stdout

    def _wait(self):
        for name, terminal in self._terminals.items():
            terminal.wait(partial(self._is_serving, name))

    def _is_serving(self, name):
        if name == "server.py":
            with socket.socket() as client:
                return client.connect_ex(("127.0.0.1", int(self._ports["50051"]))) == 0
        if name in NODES:
            with Channel(f"127.0.0.1:{self._ports[NODES[name]]}") as channel, suppress(RpcError):
                response = HealthStub(channel).check(HealthCheckRequest(service="readiness"), timeout=HANG)
                return response.status.name == "SERVING"
        return False

    def follow(self, text):
        """Take all steps of a text, and end what still runs."""
        try:
            for kind, step in STEP.findall(text):
                self.take(kind, step)
        finally:
            self.leave()

    def leave(self):
        """End what still runs."""
        for name in list(self._terminals):
            self._terminals.pop(name).stop()


def _timeless(text):
    return re.sub(r"in [\d.]+s", "in 0s", text)


@pytest.mark.release
def test_tutorial_commands_print_their_documented_output(tmp_path):
    assert list(PAGE.parent.glob("*.md")) == [PAGE]
    Reader(tmp_path).follow(PAGE.read_text("utf-8"))


def write_wallet(folder):
    page = (DOCS / "actors" / "index.md").read_text("utf-8")
    (folder / "wallet.py").write_text(re.search(r"```py\n# wallet.py\n(.*?)```", page, re.DOTALL)[1], "utf-8")


@pytest.mark.slow
def test_commands_for_three_orbit_nodes_print_their_documented_output(tmp_path):
    write_wallet(tmp_path)
    Reader(tmp_path).follow(CLUSTER.partition("\n## Three nodes\n")[2])


@pytest.mark.slow
@pytest.mark.windows
def test_wallet_keeps_its_balance_when_its_orbit_node_is_killed(tmp_path):
    address = f"127.0.0.1:{free_ports(1)[0]}"
    write_wallet(tmp_path)
    [client] = re.findall(r"^```py\n# deposit.py\n(.*?)^```", CLUSTER, re.DOTALL | re.MULTILINE)
    (tmp_path / "deposit.py").write_text(client.replace("127.0.0.1:50051", address), "utf-8")
    [(settings, arguments)] = re.findall(r"^(ORBIT_NET_NODE_.*) orbit-net (serve .*)", CLUSTER, re.MULTILINE)
    variables = os.environ | dict(word.split("=") for word in settings.split()) | {"ORBIT_NET_NODE_LISTEN": address}
    # On Windows, orbit-net.exe is only a launcher, and the node would outlive it for a moment.
    program = [sys.executable, "-m", "orbit_net.cli"]
    for balance in re.search(r"prints (\d+), and after a restart of the node (\d+)", CLUSTER).groups():
        with subprocess.Popen([*program, *arguments.split()], cwd=tmp_path, env=variables) as node:
            try:
                printed = subprocess.check_output([sys.executable, "deposit.py"], cwd=tmp_path, timeout=HANG, text=True)
                assert printed == f"{balance}\n"
                # The second backup replaces the first.
                backup = [*program, "backup", "--plaintext", "--json", address, "wallets.backup"]
                assert json.loads(subprocess.check_output(backup, cwd=tmp_path, timeout=HANG))["actors"] == 1
            finally:
                node.kill()
