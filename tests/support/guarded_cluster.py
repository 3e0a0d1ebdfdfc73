"""Three processes of :mod:`support.guarded_node`, and a client that abuses one."""

import asyncio
import json
import os
import subprocess
import sys
from contextlib import asynccontextmanager
from pathlib import Path

import anyio
from benchmarks.isolation.sender import Progress, send

from orbit_net.client import Channel
from orbit_net.interceptors import BearerToken
from orbit_net.proto.etcdserverpb import LeaseLeasesRequest
from orbit_net.proto.etcdserverpb.services import LeaseStub
from orbit_net.proto.orbit.node import GetReportRequest
from orbit_net.proto.orbit.node.services import OperatorServiceStub
from support.etcd_server import free_ports
from support.guarded_node import TOKEN

ROOT = Path(__file__).parents[2]


class Cluster:
    """The processes, and the state in which they started."""

    def __init__(self, folders):
        self._folders = folders
        self._processes = []
        self.ports = {}
        self.initial = None

    async def start(self):
        self.stop()
        self._folder = self._folders.mktemp("cluster")
        self.ports = dict(zip("abc", free_ports(3), strict=True))
        peers = json.dumps({name: f"127.0.0.1:{port}" for name, port in self.ports.items()})
        environment = {**os.environ, "PYTHONPATH": os.pathsep.join(map(str, [ROOT, ROOT / "tests", ROOT / "scripts"]))}
        for name in self.ports:
            command = [sys.executable, "-m", "support.guarded_node", name, str(self._folder / name), peers]
            with (self._folder / "log").open("ab") as log:
                self._processes.append(subprocess.Popen(command, stdout=subprocess.PIPE, stderr=log, env=environment))
        for process in self._processes:
            assert await anyio.to_thread.run_sync(process.stdout.readline, abandon_on_cancel=True), self.log()
        self.initial = await self.state()

    async def state(self):
        """Return the set of the nodes' views: the leader, the term and the IDs of the leases."""
        views = set()
        bearer = BearerToken(TOKEN, allow_plaintext=True)
        for port in self.ports.values():
            async with Channel(f"127.0.0.1:{port}", interceptors=[bearer]) as channel:
                leases = (await LeaseStub(channel).lease_leases(LeaseLeasesRequest())).leases
                raft = (await OperatorServiceStub(channel).get_report(GetReportRequest())).raft
            views.add((raft.leader, raft.term, frozenset(lease.id for lease in leases)))
        return views

    def log(self):
        return (self._folder / "log").read_text("utf-8")[-4_000:]

    def stop(self):
        while self._processes:
            with self._processes.pop() as process:
                process.kill()


@asynccontextmanager
async def sending(request, port, token):
    """Repeat an input during the block, which begins with its first bytes. Yield the progress. Needs asyncio."""
    progress = Progress()
    task = asyncio.create_task(send(request, port, progress, token))
    try:
        while not progress.sent and not task.done():
            await anyio.sleep(0.01)
        yield progress
    finally:
        task.cancel()
        await asyncio.wait([task])
    assert task.cancelled(), task.exception()
