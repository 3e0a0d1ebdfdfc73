"""The memory account of one call with large or measured requests, through which the call waits for the budget."""

from __future__ import annotations

from math import inf
from typing import TYPE_CHECKING, Any
from weakref import ref

from grpclib.exceptions import GRPCError

from orbit_net._base.aio.tasks import Signal
from orbit_net._rpc.reading.reading import Supervisor
from orbit_net._rpc.transport.stream import ConnectionStream
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit_net._rpc.server.stream import CallStream


class Claim(Supervisor):
    """The account of one call. Most calls never need one. ``has_room`` and ``note`` are the methods of the budget.

    Attributes:
        decoded: The estimated memory of the last large or measured message that the handler has received.
        encoded: The size of that message on the wire, uncompressed.
        surplus: The bytes by which a measurement of that message exceeded ``decoded``.
        working: The memory of the message that is being decompressed or decoded.
        promised: The flow-control credit that was granted for the whole of the message that is arriving.
        wanted: The size of the message that waits.
        waiting_since: When it started to wait.
        admitted_at: When the message was allowed to proceed although the budget is used, or None.
        is_guest: Whether the call's memory comes from the reserve.
        is_reading: Whether the message has arrived, and a task waits for its decoding.
    """

    def __init__(self, stream: CallStream, has_room: Callable[[Claim, int], bool], note: Callable[[int], None]) -> None:
        self.stream = stream
        self.decoded = 0
        self.encoded = 0
        self.surplus = 0
        self.working = 0
        self.promised = 0
        self.wanted = 0
        self.waiting_since = inf
        self.admitted_at: float | None = None
        self.is_guest = False
        self.is_reading = False
        self.is_closed = False
        self._has_room = has_room
        self._note = note
        self._changed = Signal()
        self._message: ref[object] | None = None

    def check(self) -> None:
        if self.is_closed:
            raise GRPCError(Status.CANCELLED, "the call has ended")

    def has_room(self, size: int) -> bool:
        self.check()
        return self._has_room(self, size)

    async def room(self) -> None:
        await self._changed.wait()

    def holds(self, size: int) -> None:
        grown = size - self.working
        self.working = size
        self._note(grown)

    def hand_over(self, message: object, encoded: int, decoded: int, measured: int = 0) -> None:
        """Note that the handler has got ``message``, which takes about ``decoded`` bytes."""
        self.encoded = encoded
        self.decoded = decoded
        self.surplus = max(0, measured - decoded)
        self.working = 0
        try:
            self._message = ref(message)
        except TypeError:  # such as bytes
            self._message = None

    @property
    def is_message_held(self) -> bool:
        """Whether the handler still has that message. If that cannot be seen, it does until it receives."""
        if self._message is not None:
            return self._message() is not None
        return not (self.is_reading or is_receiving(self.stream))

    def wake(self) -> None:
        """Wake the task that waits in :meth:`room`."""
        self._changed.set()

    def resume(self) -> None:
        """Let the message continue to arrive, or be decoded."""
        self.wake()
        stream = self.stream
        if isinstance(stream, ConnectionStream):
            wire = stream.connection.wire
            state = wire.streams.get(stream.id)
            if state is not None and state.wanted and wire.expect_message(stream.id):
                stream.connection.wake_writer()


def is_receiving(stream: Any) -> bool:
    """Return whether a task waits for input of a stream."""
    return stream.waiter is not None if isinstance(stream, ConnectionStream) else bool(stream.is_waiting)
