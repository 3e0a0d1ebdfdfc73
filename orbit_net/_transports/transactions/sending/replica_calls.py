"""A participant's messages to a coordinator that has replicas, of which any can answer.

A frozen replica still listens, and the kernel keeps giving it some of the new connections. So these messages have
connections of their own, and a message that gets no response in time is sent again on a new one.

A replica that is cut off from its log responds at once, but knows no outcome, and neither does one that has stopped.
Its connection is given up too. If the log itself is down, all replicas respond like that, so these changes back off.
"""

from __future__ import annotations

from dataclasses import dataclass
from math import inf
from typing import TYPE_CHECKING, Final

import anyio

from orbit_net._base.aio.tasks import start_shared
from orbit_net._transports.transactions.core.messages import StateKind
from orbit_net.errors import RpcError
from orbit_net.proto.orbit.transactions.services import TransactionServiceStub
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit_net._base.aio.tasks import TaskOwner
    from orbit_net._transports.common.directory.call_channels import CallChannels
    from orbit_net.proto.orbit.transactions import TransactionMessageRequest, TransactionMessageResponse

_TIMEOUTS: Final = (1.0, 1.0, 2.0, 5.0)
"""Seconds for each attempt. The short ones find another replica soon, and the last suffices for a slow link."""
_QUICK_CHANGES: Final = 6
"""Changes of the connection without a pause. If half of the replicas are cut off, 63 of 64 searches end with these."""
_FIRST_PAUSE: Final = 1.0
_MAX_PAUSE: Final = 5.0
"""Seconds between the later changes, which double. A replica that has reached its log again is still found soon."""


@dataclass(slots=True)
class _Search:
    """The changes of one address's connection since a replica there last knew its log."""

    changes: int = 0
    pause: float = 0.0
    next_at: float = -inf

    def may_change(self, now: float) -> bool:
        """Return whether a change is due, and if so, count it."""
        if now < self.next_at:
            return False
        self.changes += 1
        if self.changes >= _QUICK_CHANGES:
            self.pause = min(2 * self.pause, _MAX_PAUSE) or _FIRST_PAUSE
            self.next_at = now + self.pause
        return True


class ReplicaCalls:
    """The connections of one sender to coordinators with replicas. ``new_channels`` returns an empty set."""

    def __init__(self, new_channels: Callable[[], CallChannels], tasks: TaskOwner) -> None:
        self._new_channels = new_channels
        self._tasks = tasks
        self._current: dict[str, CallChannels] = {}
        self._searches: dict[str, _Search] = {}

    async def send(self, address: str, request: TransactionMessageRequest) -> TransactionMessageResponse:
        """Send a message that may be repeated. Raises :class:`RpcError`."""
        while True:
            channels, response = await self._get_response(address, request)
            if response.success and not _is_cut_off(response):
                if response.reply is not None and response.reply.status_response is not None:
                    self._searches.pop(address, None)
                return response
            if not self._tasks.running:
                return response
            if self._current.get(address) is channels:  # otherwise another message has changed it
                if not self._searches.setdefault(address, _Search()).may_change(anyio.current_time()):
                    return response
                self._leave(address, channels)

    async def _get_response(
        self, address: str, request: TransactionMessageRequest
    ) -> tuple[CallChannels, TransactionMessageResponse]:
        *short, last = _TIMEOUTS
        for timeout in short:
            try:
                return await self._attempt(address, request, timeout)
            except RpcError as error:
                if error.status is not Status.DEADLINE_EXCEEDED:
                    raise
        return await self._attempt(address, request, last)

    async def _attempt(
        self, address: str, request: TransactionMessageRequest, timeout: float
    ) -> tuple[CallChannels, TransactionMessageResponse]:
        if address not in self._current:
            self._current[address] = self._new_channels()
        channels = self._current[address]
        stub = TransactionServiceStub(channels.get(address))
        try:
            return channels, await stub.send_transaction_message(request, timeout=timeout, retry=False)
        except RpcError as error:
            if error.status in (Status.DEADLINE_EXCEEDED, Status.UNAVAILABLE):
                self._leave(address, channels)
            raise

    def _leave(self, address: str, channels: CallChannels) -> None:
        """Have the next message make a new connection, which may reach another replica."""
        if self._current.get(address) is channels and self._tasks.running:
            del self._current[address]
            start_shared(self._tasks, _close_later, channels)

    def close(self) -> None:
        """Close all connections. Does not wait."""
        for channels in self._current.values():
            channels.drop_all()
        self._current.clear()


def _is_cut_off(response: TransactionMessageResponse) -> bool:
    """Return whether a replica cannot reach its log. Only then does its PREPARING have details."""
    status = None if response.reply is None else response.reply.status_response
    state = None if status is None else status.state
    return state is not None and state.state_type == StateKind.PREPARING.value and bool(state.details)


async def _close_later(channels: CallChannels) -> None:
    """Close a connection once its other calls have had their time."""
    try:
        await anyio.sleep(max(_TIMEOUTS))
    finally:
        channels.drop_all()
