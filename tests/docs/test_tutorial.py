"""The tutorial, run step by step in an empty folder."""

import os
import re
import signal
import socket
import subprocess
import sysconfig
import time
from pathlib import Path

import pytest

from support.etcd_server import free_ports
from support.timeouts import HANG

pytestmark = pytest.mark.once

PAGE = Path(__file__).parents[2] / "docs" / "tutorial" / "index.md"
STEP = re.compile(r"^```(\w+)\n(.*?)^```", re.DOTALL | re.MULTILINE)
FILE = re.compile(r"(?:#|//) (\S+\.\w+)\n")
INSTALL = re.compile(r"pip install|python3 -m venv")
STAYS = re.compile(r"(?:python|orbit-net serve .*) (\S+)$")
"""What may be left running in a terminal of its own, until the last word of its command is run again."""
PORTS = ("50051", "7001", "7002", "7003", "9464")


class Terminal:
    """A program that goes on while the next commands are run."""

    def __init__(self, command, folder, env):
        self._log = folder / f"{time.monotonic_ns()}.log"
        command = f"exec env {command}"
        with self._log.open("w") as log:
            self._process = subprocess.Popen(command, shell=True, cwd=folder, env=env, stdout=log, stderr=log)

    def wait(self, port):
        """Wait until it serves: it says so, or something listens on ``port``."""
        deadline = time.monotonic() + HANG
        while "is ready" not in self.said():
            with socket.socket() as client:
                if "orbit-net" not in self._process.args and client.connect_ex(("127.0.0.1", port)) == 0:
                    return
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
        if "orbit-net serve" in command or command == "python server.py":
            name = STAYS.search(command)[1]
            if name in self._terminals:
                self._terminals.pop(name).stop()
            self._terminals[name] = Terminal(command, self.folder, self._env)
            return
        for terminal in self._terminals.values():
            terminal.wait(int(self._ports["50051"]))
        done = subprocess.run(
            *(command,), shell=True, cwd=self.folder, env=self._env, capture_output=True, text=True, timeout=HANG
        )
        assert done.returncode == 0, f"{command}\n{done.stdout}\n{done.stderr}"
        self._printed += done.stdout

    def leave(self):
        """End what still runs."""
        for name in list(self._terminals):
            self._terminals.pop(name).stop()


def _timeless(text):
    return re.sub(r"in [\d.]+s", "in 0s", text)


@pytest.mark.slow
def test_tutorial_commands_print_their_documented_output(tmp_path):
    assert list(PAGE.parent.glob("*.md")) == [PAGE]
    reader = Reader(tmp_path)
    try:
        for kind, text in STEP.findall(PAGE.read_text("utf-8")):
            reader.take(kind, text)
    finally:
        reader.leave()
