"""The two directions of one stream of a link."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import anyio

from orbit_net._base.aio.backend import home
from orbit_net._cluster.actors.wire_message import WireMessage, writer_for
from orbit_net.errors import ConfigurationError, ConnectionLost, EncodeError, OrbitError

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit_net._base.aio.tasks import Signal
    from orbit_net._cluster.actors.admission_queue import AdmissionQueue
    from orbit_net._cluster.actors.in_flight import InFlight
    from orbit_net._cluster.actors.introduction import Introduction
    from orbit_net.client import ClientStream
    from orbit_net.proto.orbit.shared import MessageProto


class Carrier:
    """Sends the questions of a link, and gives the answers to those who have asked.

    ``work`` is set when there is something to send.
    """

    def __init__(
        self,
        peer: str,
        in_flight: InFlight,
        admission: AdmissionQueue,
        introduction: Introduction,
        work: Signal,
    ) -> None:
        self._peer = peer
        self._in_flight = in_flight
        self._admission = admission
        self._introduction = introduction
        self._work = work

    async def carry(self, stream: ClientStream[MessageProto, MessageProto]) -> OrbitError:
        """Send and receive until the stream ends; return why it did."""
        write = writer_for(stream)
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(self._send, stream, write)
            reason = await self._receive(stream)
            tasks.cancel_scope.cancel()
        return reason

    async def _send(self, stream: ClientStream[Any, Any], write: Callable[[WireMessage], Any]) -> None:
        now = home().clock
        try:
            while True:
                while self._in_flight.forsaken:
                    number = self._in_flight.forsaken.popleft()
                    if not self._introduction.strange:
                        await stream.send_message(write(WireMessage.withdrawal(number)))
                pending = self._in_flight.take()
                if pending is None:
                    await self._work.wait()
                    continue
                try:
                    await stream.send_message(write(self._introduction.wire(pending, now())))
                except (ConfigurationError, EncodeError, ValueError) as error:  # text that protobuf cannot carry
                    self._in_flight.answered(pending.message.message_id)
                    pending.undelivered(ConfigurationError(f"the invocation cannot be sent: {error}"))
                if self._admission.waiting:
                    self._admission.advance()
        except OrbitError:
            return  # the receiving side sees the same end, and why

    async def _receive(self, stream: ClientStream[Any, Any]) -> OrbitError:
        try:
            while True:
                received = await stream.recv_message()
                if received is None:
                    return ConnectionLost(f"{self._peer} has ended the stream")
                pending = self._in_flight.answered(received.message_id)
                if pending is None:
                    self._introduction.late(received)
                    continue  # or it came after its timeout
                pending.read(received, self._peer)
                if self._in_flight.closed and not self._in_flight:
                    return ConnectionLost(f"{self._peer} has answered everything, and has gone")
                if self._admission.waiting:
                    self._admission.advance()
        except OrbitError as error:
            return error

    def __repr__(self) -> str:
        return f"<Carrier to {self._peer}>"
