"""Stands in for two-phase commit until a node uses it, so that a node without transactions never imports it.

Even a node that uses no transactions must serve the RPCs of two-phase commit, and lock the transaction logs.
:class:`Standby` does both without importing the implementation of two-phase commit. It loads that implementation when
the program or a request first needs it. The exception is a node whose logs already have content: there the
implementation is loaded at startup.
"""

from __future__ import annotations

import re
import time
from contextlib import suppress
from contextvars import Context, copy_context
from importlib import import_module
from pathlib import Path
from threading import Lock
from typing import TYPE_CHECKING, Any, Final

import anyio

from orbit_net._base.aio.lifecycle import close_in_turn, detach_from_root
from orbit_net._base.aio.tasks import TaskOwner
from orbit_net._base.aio.threads import run_cleanup, run_to_completion
from orbit_net._cluster.home_record import Record, encode_homes
from orbit_net._cluster.node.features import Feature
from orbit_net._cluster.wal import LocalFiles, RecordLog
from orbit_net._cluster.wal.directory import INITIAL_FILES
from orbit_net._cluster.wal.folders import names_in
from orbit_net._cluster.wal.stuck_writes import run_watched
from orbit_net._rpc.server.server import handlers_by_path
from orbit_net.errors import StorageError
from orbit_net.proto.orbit.node.services import HomesServiceBase
from orbit_net.proto.orbit.transactions.services import TransactionExchangeBase, TransactionServiceBase

if TYPE_CHECKING:
    from grpclib.const import Handler

    from orbit_net._cluster.node.features.transactions import TransactionFeature
    from orbit_net._cluster.node.operator_service import OperatorService
    from orbit_net._cluster.node.parts import NodeParts
    from orbit_net._rpc.server.own_connections import OwnConnections
    from orbit_net.channelz import ChannelzRegistry
    from orbit_net.errors import OrbitError
    from orbit_net.proto.orbit.node import GetReportResponse
    from orbit_net.server import ServerStream


_MODULE: Final = "orbit_net._cluster.node.features.transactions"
_EXPOSED: Final = "they may read the states of actors, and change them in transactions"
_HOMES_EXPOSED: Final = "they may read, move and discard all transactional state"

# All that the logs hold while they are unused. A test compares it with what the feature writes.
_NO_HOMES: Final = encode_homes(Record(fresh=True))
_OPENED: Final = re.compile(rb'\["opened",(\d+)\]')


class UnusedLogs:
    """The three logs of two-phase commit in a data folder, while nothing but the node's starts is recorded. Blocks."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder / "transactions"
        paths = self._folder / "votes", self._folder / "decisions", folder / "homes"
        self._logs = self.votes, self.decisions, self.homes = [RecordLog(path, advice="") for path in paths]
        self.opened = 1
        """The number of this start, which is part of the IDs of its transactions."""

    def open(self) -> bool:
        """Create or open the logs, and lock them. Return False if they need the feature, which reports any error."""
        with suppress(StorageError, OSError):
            if self._load():
                self.decisions.append([b'["opened",%d]' % self.opened])
                return True
        self.close()
        return False

    def _load(self) -> bool:
        files = LocalFiles()
        found = [names_in(path, files) for path in (self._folder, *(log.path for log in self._logs))]
        if not any(found):
            self.homes.load()
            self.homes.append([_NO_HOMES])  # first, or a crash would leave what looks like an earlier release's folder
            self.votes.load()
            self.decisions.load()
            return True
        if found != [["decisions", "votes"], INITIAL_FILES, INITIAL_FILES, INITIAL_FILES]:
            return False
        if _records(self.votes):
            return False
        for record in _records(self.decisions):
            if (start := _OPENED.fullmatch(record)) is None:
                return False
            self.opened = int(start[1]) + 1
        return _records(self.homes) in ([], [_NO_HOMES])

    def close(self) -> None:
        """Release the locks. Idempotent."""
        for log in self._logs:
            log.close()

    def __repr__(self) -> str:
        return f"<UnusedLogs in {self._folder.parent}>"


def _records(log: RecordLog) -> list[bytes]:
    return [record for batch in log.load() for record in batch.records]


class Standby(Feature):
    """Two-phase commit, loaded on first use. After that, each call goes to the feature itself.

    The first use does not wait, so no request, drain or second use can find the feature half open. One during
    :meth:`open` takes effect before that returns. After :meth:`aclose` the feature stays closed.
    """

    def __init__(self, parts: NodeParts, operators: OperatorService, channelz: ChannelzRegistry) -> None:
        self._parts = parts
        self._operators = operators
        self._channelz = channelz
        self._created = time.monotonic()
        is_open = parts.config.security is None
        self.service = _Deferred(self, is_open and _EXPOSED, TransactionServiceBase(), TransactionExchangeBase())
        self.homes_service = _Deferred(self, is_open and _HOMES_EXPOSED, HomesServiceBase())
        self._building = Lock()
        self._built: TransactionFeature | None = None
        self._is_used = False
        self._active = Feature()
        self._logs: UnusedLogs | None = None
        self._context: Context | None = None
        """In which the feature opens late. Set only while the node runs without it."""
        self._owner = TaskOwner("a node")
        self._node_tasks: TaskOwner | None = None
        self._server: OwnConnections | None = None

    def get(self) -> TransactionFeature:
        """Return the feature to the application. It is open if the node is; another thread only schedules that."""
        self._is_used = True
        return self._build()

    def _build(self) -> TransactionFeature:
        if (feature := self._built) is None:
            from orbit_net._cluster.node.features.transactions import TransactionFeature  # noqa: PLC0415 - on first use

            with self._building:
                feature = self._built = self._built or TransactionFeature(self._parts, self._operators, self._created)
        if self._context is not None:
            self._owner.call(self._wake)
        return feature

    async def load(self) -> TransactionFeature:
        """Return the feature for a request, and import it in a thread: a stall of the loop could start an election."""
        if self._built is None:
            await run_to_completion(import_module, _MODULE)
        return self._build()

    def _wake(self) -> None:
        if (context := self._context) is not None and self._built is not None and self._owner.running:
            try:
                context.run(anyio.current_time)
            except anyio.NoEventLoopError:  # in a callback of asyncio, anyio may not find the loop
                self._owner.start_soon(self._wake_in_task)
            else:
                self._context = None
                context.run(self._open_late, self._built)

    async def _wake_in_task(self) -> None:
        self._wake()

    def _activate(self, feature: TransactionFeature) -> None:
        self._active = feature
        self._channelz.add(feature.node.sender.pool)
        if self._server is not None:
            feature.attach(self._server)

    def attach(self, server: OwnConnections) -> None:
        """Give the feature the node's server, now or when it opens."""
        if server is self._server:  # each of the services passes it on
            return
        self._server = server
        if self._built is not None and self._active is self._built:
            self._built.attach(server)

    async def open(self) -> None:
        """Lock the logs. Open the feature if it is in use, or if they have content."""
        await self._owner.open()
        if self._built is None and (folder := self._parts.config.folder) is not None:
            self._logs = UnusedLogs(Path(folder))
            if not await run_watched(self._logs, self._logs.open, is_bulk=True):
                self._logs = None
                await self.load()
        if self._built is not None and self._logs is None:
            self._activate(self._built)
            await self._built.open()
            return
        # Its tasks must not inherit the deadline, the call or the actor's turn of whatever uses it first.
        self._context = copy_context()
        self._context.run(detach_from_root)
        self._wake()

    def _open_late(self, feature: TransactionFeature) -> None:
        self._activate(feature)
        feature.resume(self._logs, self._owner)
        if self._node_tasks is not None and self._node_tasks.running:
            feature.start(self._node_tasks)

    def start(self, tasks: TaskOwner) -> None:
        """Start the feature's tasks, now or when it opens."""
        self._node_tasks = tasks
        self._active.start(tasks)

    async def wait_joined(self) -> None:
        """Wait for the feature, if it is open."""
        await self._active.wait_joined()

    async def aclose(self) -> None:
        """Close the feature, or else the unused logs."""
        self._context = None
        await close_in_turn(self._active.aclose, self._close_logs, self._owner.close)

    async def _close_logs(self) -> None:
        if self._logs is not None:
            await run_cleanup(self._logs.close)

    @property
    def needs_server(self) -> bool:
        """Whether the application uses transactions. An operator's request, such as for a backup, does not count."""
        return self._is_used

    def failure(self) -> OrbitError | None:
        """Return the feature's failure."""
        return self._active.failure()

    def report(self, report: GetReportResponse) -> None:
        """Add the feature's status."""
        self._active.report(report)


class _Deferred:
    """Has the methods and descriptors of generated service ``bases``, and passes each call to the feature."""

    def __init__(self, standby: Standby, exposed: str | bool, *bases: Any) -> None:
        self.exposed = exposed or None
        self._standby = standby
        self.__descriptors__, self.__comments__ = bases[0].__descriptors__, bases[0].__comments__

        def deferred(path: str, handler: Handler) -> Handler:
            async def handle(stream: ServerStream[Any, Any]) -> None:
                await (await standby.load()).handlers[path].func(stream)

            return handler._replace(func=handle)

        self._handlers = {path: deferred(path, handler) for path, handler in handlers_by_path(bases).items()}

    def __mapping__(self) -> dict[str, Handler]:
        return self._handlers

    def _accept_own_connections(self, server: OwnConnections) -> None:
        self._standby.attach(server)
