"""The processes of a cluster, their configuration files, and the commands of an operator."""

from __future__ import annotations

import io
import json
import random
import shlex
import shutil
import signal
import sys
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator
from contextlib import chdir, contextmanager, redirect_stderr, redirect_stdout
from itertools import cycle
from pathlib import Path
from string import ascii_lowercase
from typing import Any, Final, Self

import anyio
from clusters.processes import Processes

from orbit_net._operations.etcd.member_list import number_of
from orbit_net._tools.cli.actors import invoke
from orbit_net._tools.cli.connection import ConnectionOptions
from orbit_net.cli import main
from orbit_net.client import Channel
from orbit_net.errors import RpcError
from orbit_net.model import AddressableReference, Invocation, NodeId, key_of
from orbit_net.proto.etcdserverpb import MemberUpdateRequest, MoveLeaderRequest, PutRequest, RangeRequest
from orbit_net.proto.etcdserverpb.services import ClusterStub, KvStub, MaintenanceStub
from orbit_net.proto.orbit.node import GetReportRequest, GetReportResponse
from orbit_net.proto.orbit.node.services import OperatorServiceStub

PORT: Final = 7300
PATIENCE: Final = 90.0
"""Seconds after which something that must happen has failed to."""
POLL: Final = 0.1
_CALL: Final = 6.0
_CLI: Final = (sys.executable, "-m", "orbit_net.cli")
_FILE: Final = """\
[node]
name = "{name}"
data = "{name}"
joins = {joins}

[peers]
{peers}

[directory]
kind = "{directory}"
lease = {lease}
{extra}
[raft]
{election}
heartbeat_interval = "100ms"

[transactions]
timeout = 3
resend_initial = "200ms"
resend_max = 1

[drain]
actors = {lease}
"""


class CommandFailed(Exception):
    """A command ended with an exit status other than 0."""


class Cluster:
    """Nodes named ``a`` to ``z`` in ``folder``, on alternating event loops. Leaving the block kills them.

    Each node has a loopback address of its own, so the fixed port cannot collide with another test.
    """

    election = "election_timeout = [0.5, 1.0]"
    client_options = ConnectionOptions(plaintext=True)

    def __init__(self, folder: Path, directory: str = "raft", *, application: str = "app:new_node", lease: int = 3):
        self.folder = folder
        self.directory = directory
        self.net = f"127.{random.randrange(1, 255)}.{random.randrange(1, 255)}"
        self._application = application
        self._lease = lease
        self._hosts = {name: number for number, name in enumerate(ascii_lowercase, 1)}
        self._spare_hosts = cycle(range(len(ascii_lowercase) + 1, 255))
        self._processes = Processes()
        shutil.copy(Path(__file__).with_name("app.py"), folder)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *details: object) -> None:
        self._processes.kill_all()

    def address(self, name: str) -> str:
        return f"{self.net}.{self._hosts[name]}:{PORT}"

    def client_channel(self, name: str) -> Channel:
        """Return a channel to a node, with the credentials of a client."""
        return Channel(self.address(name))

    def operator_channel(self, name: str) -> Channel:
        """Return a channel to a node, with the credentials of an operator."""
        return Channel(self.address(name))

    def move(self, name: str) -> None:
        """Give a stopped node another address, for the files and commands that follow."""
        self._hosts[name] = next(host for host in self._spare_hosts if host not in self._hosts.values())

    @property
    def running(self) -> list[str]:
        return sorted(self._processes)

    def log(self, name: str) -> str:
        return (self.folder / f"{name}.log").read_text("utf-8")

    # --- nodes -----------------------------------------------------------------------------------

    def configure(self, names: Iterable[str], peers: Iterable[str], *, joins: bool = False, extra: str = "") -> None:
        """Write the configuration files of some nodes. ``extra`` continues ``[directory]``, and may add sections."""
        listed = "\n".join(f'{peer} = "{self.address(peer)}"' for peer in peers)
        for name in names:
            text = _FILE.format(
                name=name,
                joins=json.dumps(joins),
                peers=listed,
                directory=self.directory,
                lease=self._lease,
                election=self.election,
                extra=extra,
            )
            (self.folder / f"{name}.toml").write_text(text, "utf-8")

    def start(self, names: Iterable[str], *, release: Path | None = None, loop: str | None = None) -> None:
        """Start nodes, with the package in ``release`` and on the event loop ``loop`` if given."""
        for name in names:
            backend = loop or ("asyncio", "trio")[ascii_lowercase.index(name) % 2]
            command = [*_CLI, "serve", self._application, "--config", f"{name}.toml", "--loop", backend]
            if release is not None:
                command = ["env", f"PYTHONPATH={release}", *command]
            with (self.folder / f"{name}.log").open("a", encoding="utf-8") as log:
                self._processes.start(name, command, output=log, folder=self.folder)

    def kill(self, names: Iterable[str]) -> None:
        for name in names:
            self._processes.kill(name)

    @contextmanager
    def paused(self, names: Collection[str]) -> Iterator[None]:
        """Suspend nodes during the block."""
        for name in names:
            self._processes.signal(name, signal.SIGSTOP)
        yield
        for name in names:
            self._processes.signal(name, signal.SIGCONT)

    async def stop(self, names: Iterable[str]) -> None:
        """Send SIGTERM, and wait until the nodes have exited with status 0."""
        names = list(names)
        for name in names:
            self._processes.signal(name, signal.SIGTERM)
        for name in names:
            with anyio.fail_after(PATIENCE):
                while (code := self._processes.code(name)) is None:
                    await anyio.sleep(POLL)
            self._processes.kill(name)
            assert code == 0, f"{name} exited with status {code}"

    def wipe(self, names: Iterable[str]) -> None:
        """Delete the data folders of stopped nodes."""
        for name in names:
            shutil.rmtree(self.folder / name)

    async def report(self, name: str) -> GetReportResponse | None:
        """Return a node's report; None if it does not answer."""
        try:
            async with self.client_channel(name) as channel:
                return await OperatorServiceStub(channel).get_report(GetReportRequest(), timeout=2)
        except RpcError:
            return None

    async def wait(self, names: Iterable[str], condition=lambda report: not report.not_ready) -> None:
        """Wait until the report of each node meets a condition: by default, that it is ready."""
        for name in names:
            deadline = anyio.current_time() + PATIENCE
            while (report := await self.report(name)) is None or not condition(report):
                assert self._processes.code(name) is None, f"{name} has exited: {self.log(name)[-2000:]}"
                assert anyio.current_time() < deadline, f"{name}: {report and (report.not_ready, report.degraded)}"
                await anyio.sleep(POLL)

    async def wait_healthy(self, names: Iterable[str]) -> None:
        await self.wait(names, lambda report: not report.not_ready and not report.degraded)

    # --- operators and clients -------------------------------------------------------------------

    async def run(self, command: str) -> str:
        """Run ``orbit-net`` with these arguments in a thread, one command at a time, and return its output."""
        with chdir(self.folder), redirect_stdout(out := io.StringIO()), redirect_stderr(errors := io.StringIO()):
            status = await anyio.to_thread.run_sync(main, shlex.split(command))
        if status:
            raise CommandFailed(f"{command}: {out.getvalue()}{errors.getvalue()}")
        return out.getvalue()

    async def run_process(self, command: str) -> bool:
        """Run ``orbit-net`` as a process, which cancellation kills; return whether it succeeded."""
        return not (await anyio.run_process([*_CLI, *shlex.split(command)], cwd=self.folder, check=False)).returncode

    async def update_member(self, name: str) -> None:
        """Give Raft a member's new address, as ``etcdctl member update`` does."""
        request = MemberUpdateRequest(id=number_of(NodeId(name)), peer_ur_ls=[f"http://{self.address(name)}"])
        await self._insist(self.running[0], lambda channel: ClusterStub(channel).member_update(request, timeout=_CALL))

    async def lead(self, name: str) -> None:
        """Make a voter the leader, and wait until each node can write through it."""
        move, put = MoveLeaderRequest(target_id=number_of(NodeId(name))), PutRequest(key=b"leader")
        await self._insist(name, lambda channel: MaintenanceStub(channel).move_leader(move, timeout=_CALL))
        for other in self.running:
            await self._insist(other, lambda channel: KvStub(channel).put(put, timeout=_CALL))

    async def _insist(self, name: str, call: Callable[[Channel], Awaitable[object]]) -> None:
        """Repeat a call to a node until it succeeds. A busy machine may cause an election at any time."""
        deadline = anyio.current_time() + PATIENCE
        while True:
            try:
                async with self.operator_channel(name) as channel:
                    await call(channel)
            except RpcError:
                if anyio.current_time() > deadline:
                    raise
                await anyio.sleep(POLL)
            else:
                return

    def _any_node(self) -> str:
        return random.choice(self.running or ["a"])

    async def invoke(self, method: str, *arguments: Any) -> Any:
        """Invoke any clerk through any node, once."""
        clerk = AddressableReference("Clerk", key_of(random.randrange(30)))
        with anyio.fail_after(_CALL):
            invocation = Invocation(clerk, method, json.dumps(arguments))
            try:
                answer = await invoke._ask(self.address(self._any_node()), self.client_options, invocation, "a result")
            except ExceptionGroup as group:  # from the command's task group, which has one task that can fail
                raise group.exceptions[0] from None
            return invoke._value(answer)

    async def put(self, key: bytes) -> None:
        async with self.client_channel(self._any_node()) as channel:
            await KvStub(channel).put(PutRequest(key=key, value=key), timeout=_CALL)

    async def keys(self, prefix: bytes) -> tuple[set[bytes], int]:
        """Return the keys below a prefix that ends with a slash, and the revision."""
        async with self.client_channel(self._any_node()) as channel:
            found = await KvStub(channel).range(RangeRequest(key=prefix, range_end=prefix[:-1] + b"0"), timeout=_CALL)
        assert all(pair.value == pair.key for pair in found.kvs)
        return {pair.key for pair in found.kvs}, found.header.revision
