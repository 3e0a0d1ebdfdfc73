"""Runs the README's accounts as written, except for the ports. ``pure.hello`` does that for its gRPC service."""

import os
import re
import shutil
import subprocess
from contextlib import ExitStack, suppress
from pathlib import Path

import anyio

from orbit_net.client import BackoffPolicy, Channel, ChannelSettings
from orbit_net.errors import RpcError
from orbit_net.proto.grpc.health.v1 import HealthCheckRequest, HealthCheckResponseServingStatus
from orbit_net.proto.grpc.health.v1.services import HealthStub
from support.etcd_server import free_ports
from support.timeouts import HANG

README = (Path(__file__).parents[2] / "README.md").read_text("utf-8")
_SECTION = README.partition("\n## Accounts on three nodes\n")[2].partition("\n## ")[0]
[BALANCES] = re.findall(r"^```text\n(.*?)^```", _SECTION, re.DOTALL | re.MULTILINE)
"""What pay.py prints."""
_RECONNECT = ChannelSettings(backoff=BackoffPolicy(initial=0.05, maximum=0.1))


def files_in(text):
    """Return the code blocks that have a file name in their first line, by that name."""
    return dict(re.findall(r"^```\w+\n(?:#|//) (\S+)\n(.*?)^```", text, re.DOTALL | re.MULTILINE))


class Accounts(ExitStack):
    """The nodes in ``folder``, which end with the block. ``programs`` is an environment's ``bin`` folder."""

    def __init__(self, programs, folder):
        super().__init__()
        self.nodes = {}
        self._ports = dict(zip("abc", free_ports(3), strict=True))
        self._python = shutil.which("python", path=programs)
        variables = {name: value for name, value in os.environ.items() if name != "PYTHONPATH"}
        self._options = {"cwd": folder, "env": variables}
        ports = dict(zip(("50051", "50052", "50053"), self._ports.values(), strict=True))
        for name, text in files_in(_SECTION).items():
            (folder / name).write_text(re.sub("|".join(ports), lambda found: str(ports[found[0]]), text), "utf-8")

    def start(self, *names):
        """Start nodes, and wait until they are ready."""
        for name in names:
            self.nodes[name] = self.enter_context(subprocess.Popen([self._python, "node.py", name], **self._options))
            self.callback(self.nodes[name].kill)
        anyio.run(self._wait_ready, names)

    async def _wait_ready(self, names):
        with anyio.fail_after(HANG):
            for name in names:
                async with Channel(f"127.0.0.1:{self._ports[name]}", settings=_RECONNECT) as channel:
                    while not await _becomes_ready(channel):
                        assert [each for each in names if self.nodes[each].poll() is not None] == [], "nodes exited"

    def pay(self):
        """Run pay.py, which must succeed and log nothing, and return its output."""
        command = [self._python, "pay.py"]
        done = subprocess.run(command, capture_output=True, text=True, timeout=HANG, check=False, **self._options)
        assert (done.returncode, done.stderr) == (0, ""), done.stderr
        return done.stdout


async def _becomes_ready(channel):
    """Return whether a node reports its readiness within a second."""
    request = HealthCheckRequest(service="readiness")
    with suppress(RpcError):
        async with HealthStub(channel).watch(request, wait_for_ready=True, timeout=1) as changes:
            async for change in changes:
                if change.status == HealthCheckResponseServingStatus.SERVING:
                    return True
    return False
