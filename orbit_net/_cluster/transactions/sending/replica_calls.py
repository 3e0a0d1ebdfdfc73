"""A participant's messages to a coordinator that has replicas, of which any can answer.

A frozen replica still listens, and the kernel keeps giving it some of the new connections. So these messages have
connections of their own, and a message that gets no response in time is sent again on a new one.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import anyio

from orbit_net._base.aio.tasks import start_shared
from orbit_net.errors import RpcError
from orbit_net.proto.orbit.transactions.services import TransactionServiceStub
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit_net._base.aio.tasks import TaskOwner
    from orbit_net._cluster.directory.call_channels import CallChannels
    from orbit_net.proto.orbit.transactions import TransactionMessageRequest, TransactionMessageResponse

_TIMEOUTS: Final = (1.0, 1.0, 2.0, 5.0)
"""Seconds for each attempt. The short ones find another replica soon, and the last suffices for a slow link."""


class ReplicaCalls:
    """The connections of one sender to coordinators with replicas. ``new_channels`` returns an empty set."""

    def __init__(self, new_channels: Callable[[], CallChannels], tasks: TaskOwner) -> None:
        self._new_channels = new_channels
        self._tasks = tasks
        self._current: dict[str, CallChannels] = {}

    async def send(self, address: str, request: TransactionMessageRequest) -> TransactionMessageResponse:
        """Send a message that may be repeated. Raises :class:`RpcError`."""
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
    ) -> TransactionMessageResponse:
        if address not in self._current:
            self._current[address] = self._new_channels()
        channels = self._current[address]
        stub = TransactionServiceStub(channels.get(address))
        try:
            return await stub.send_transaction_message(request, timeout=timeout, retry=False)
        except RpcError as error:
            is_lost = error.status in (Status.DEADLINE_EXCEEDED, Status.UNAVAILABLE)
            if is_lost and self._current.get(address) is channels and self._tasks.running:
                del self._current[address]
                start_shared(self._tasks, _close_later, channels)
            raise

    def close(self) -> None:
        """Close all connections. Does not wait."""
        for channels in self._current.values():
            channels.drop_all()
        self._current.clear()


async def _close_later(channels: CallChannels) -> None:
    """Close a connection once its other calls have had their time."""
    try:
        await anyio.sleep(max(_TIMEOUTS))
    finally:
        channels.drop_all()
