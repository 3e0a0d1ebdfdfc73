"""Polls the status report of each cluster node, independently and periodically."""

from __future__ import annotations

import time
from collections.abc import Mapping
from typing import TYPE_CHECKING, Final

import anyio

from orbit_net._base.aio.tasks import Signal
from orbit_net._operations.clock_check import CALLER_TIME
from orbit_net._tools.cli.connection import with_tls_hint
from orbit_net.errors import ConfigurationError, RpcError
from orbit_net.proto.orbit.node import GetReportRequest, ListTransactionsRequest
from orbit_net.proto.orbit.node.services import OperatorServiceStub
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from anyio.abc import TaskGroup

    from orbit_net._tools.cli.cluster.node_list import NodeList
    from orbit_net.client import Channel, MetadataLike
    from orbit_net.proto.orbit.node import OpenTransactionReport


_DOUBTS: Final = 50
"""The maximum number of in-doubt transactions to request; no more fit on a screen."""

_STATUSES: Final = {
    Status.UNIMPLEMENTED: "the server does not implement orbit.node.OperatorService",
    Status.DEADLINE_EXCEEDED: "the request timed out",
}


class ClusterWatch:
    """Polls each node of ``census`` every ``interval`` seconds, with a timeout of ``patience`` seconds.

    Each node has its own task and connection, so an unresponsive node delays no other. ``open_channel`` creates the
    channel for a target; its errors for the user's own targets are raised by the constructor.
    """

    def __init__(
        self,
        census: NodeList,
        open_channel: Callable[[str], Channel],
        *,
        interval: float = 1.0,
        patience: float = 3.0,
        metadata: MetadataLike | None = None,
    ) -> None:
        self.census = census
        self.changed = Signal()
        """Set after each poll."""
        self._open_channel = open_channel
        self._interval = interval
        self._patience = patience
        self._metadata = list(metadata.items() if isinstance(metadata, Mapping) else metadata or ())
        self._channels = {target: open_channel(target) for target in census.targets}
        self._asked: set[str] = set()

    async def run(self) -> None:
        """Poll until cancelled."""
        async with anyio.create_task_group() as tasks:
            self._ask_all(tasks)
            await anyio.Event().wait()

    def _ask_all(self, tasks: TaskGroup) -> None:
        for target in self.census.targets:
            if target not in self._asked:
                self._asked.add(target)
                tasks.start_soon(self._ask, target, tasks)

    async def _ask(self, target: str, tasks: TaskGroup) -> None:
        """Poll one node while it is listed."""
        try:
            channel = self._channels.pop(target, None) or self._open_channel(target)
            async with channel:
                stub = OperatorServiceStub(channel, metadata=self._metadata)
                while target in self.census:
                    began = anyio.current_time()
                    channel.connect_now()  # skip the reconnection backoff, so that a restarted node shows promptly
                    await self._ask_once(target, stub)
                    self._ask_all(tasks)
                    self.changed.set()
                    await anyio.sleep(max(0.0, began + self._interval - anyio.current_time()))
        except ConfigurationError as error:
            self.census.miss(target, str(error), anyio.current_time())
            self.changed.set()
        finally:
            self._asked.discard(target)

    async def _ask_once(self, target: str, stub: OperatorServiceStub) -> None:
        try:
            metadata = [*self._metadata, (CALLER_TIME, f"{time.time():.0f}")]
            report = await stub.get_report(GetReportRequest(refresh=True), timeout=self._patience, metadata=metadata)
        except RpcError as error:
            reason = _STATUSES.get(error.status) or error.message or error.status.name
            self.census.miss(target, with_tls_hint(reason), anyio.current_time())
        else:
            doubts = await self._doubts(stub) if report.transactions and report.transactions.in_doubt else ()
            self.census.hear(target, report, anyio.current_time(), doubts)

    async def _doubts(self, stub: OperatorServiceStub) -> Sequence[OpenTransactionReport]:
        """Return a node's in-doubt transactions, the oldest first; none if the request fails."""
        try:
            request = ListTransactionsRequest(in_doubt=True, limit=_DOUBTS)
            return (await stub.list_transactions(request, timeout=self._patience)).transactions
        except RpcError:
            return ()
