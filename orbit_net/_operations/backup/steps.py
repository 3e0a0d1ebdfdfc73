"""A node's side of ``HomesService.Backup``: the steps that pause transactions on all nodes at once.

When all nodes reject votes and none has a transaction in doubt, each transaction is applied everywhere or nowhere.
Holding new transactions first only spares them an abort.
"""

from __future__ import annotations

from contextlib import aclosing, asynccontextmanager
from typing import TYPE_CHECKING, Final

import anyio
import anyio.lowlevel
from grpclib.exceptions import GRPCError

from orbit_net.errors import ClusterError
from orbit_net.proto.orbit.node import StatePart
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterable

    from orbit_net._transports.transactions.placement.pause import Pause
    from orbit_net.proto.orbit.node import BackupRequest
    from orbit_net.server import ServerStream
    from orbit_net.transactions import TransactionNode

_POLL: Final = 0.01
_QUIESCE: Final = 1.0
"""Seconds that running transactions get before a backup rejects their votes."""
DRAIN: Final = 5.0
"""Seconds for transactions in doubt to end."""
_PAUSE: Final = 15.0
"""Seconds for which a backup may pause transactions."""


class BackupSteps:
    """One call. Use :meth:`begin`, capture the state in the block of :meth:`paused`, and then :meth:`send` it."""

    def __init__(self, stream: ServerStream[BackupRequest, StatePart]) -> None:
        self._stream = stream

    async def begin(self) -> BackupRequest:
        """Return the request that starts a step."""
        if (request := await self._stream.recv_message()) is None:
            raise GRPCError(Status.ABORTED, "the backup was abandoned by its client")
        return request

    async def _next_step(self) -> None:
        await self._stream.send_message(StatePart())
        await self.begin()

    @asynccontextmanager
    async def paused(self, pause: Pause, node: TransactionNode) -> AsyncIterator[None]:
        """Run the block while all nodes are paused. Raises :class:`ClusterError` for transactions in doubt."""
        with anyio.move_on_after(_PAUSE) as limit, pause.holding():
            await until(lambda: not node.coordinator.unfinished, _QUIESCE)
            await self._next_step()
            with pause.frozen():
                await drain_votes(node)
                await self._next_step()
                yield
                await self._next_step()
        if limit.cancelled_caught:
            raise GRPCError(Status.ABORTED, f"the backup paused transactions for {_PAUSE:g} s and was abandoned")

    @asynccontextmanager
    async def unpaused(self) -> AsyncIterator[None]:
        """Run the block while the other nodes are paused, on one that has nothing to pause."""
        await self._next_step()
        await self._next_step()
        yield
        await self._next_step()

    async def send(self, parts: Iterable[StatePart]) -> None:
        """Send what the block has captured."""
        async with aclosing(paced(parts)) as slowly:
            async for part in slowly:
                await self._stream.send_message(part)


async def drain_votes(node: TransactionNode) -> None:
    """Wait until no transaction is in doubt on a node that rejects new votes. Raises :class:`ClusterError`."""
    participants = node.participants
    if not await until(lambda: not participants.in_doubt, DRAIN):
        coordinators = sorted({identity.coordinator.key for identity in participants.in_doubt_transactions})
        raise ClusterError(
            f"{participants.in_doubt} transactions are in doubt on {node.coordinator.node_id.key}: start their "
            f"coordinators ({', '.join(coordinators)}), or end them with 'orbit-net tx resolve'"
        )


async def paced(parts: Iterable[StatePart]) -> AsyncGenerator[StatePart, None]:
    """Yield to the event loop between parts."""
    for part in parts:
        yield part
        await anyio.lowlevel.checkpoint()


async def until(condition: Callable[[], bool], seconds: float) -> bool:
    """Poll a condition for a limited time, and return whether it holds."""
    deadline = anyio.current_time() + seconds
    while not condition() and anyio.current_time() < deadline:  # noqa: ASYNC110 - keeps signals off the commit path
        await anyio.sleep(_POLL)
    return condition()
