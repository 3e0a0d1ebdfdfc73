"""What observers are told of one call of a server."""

from __future__ import annotations

from contextvars import copy_context
from typing import TYPE_CHECKING, TypeAlias

from orbit_net._base.observe.call_record import failed, fatal
from orbit_net._base.observe.topics import stopwatch
from orbit_net._rpc.server.request import NO_HANDLER
from orbit_net._rpc.transport.meter import Meter
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit_net._base.observe.calls import Side
    from orbit_net._base.observe.topics import CallAudience
    from orbit_net._rpc.server.request import RequestHead
    from orbit_net._rpc.transport.stream import Stream


Arrival: TypeAlias = "tuple[Sequence[CallAudience], float]"
"""Who observed when a call has arrived, and the time of that."""


class ServerReport(Meter):
    """The record of a call that has arrived: begun in the context of its handler, and given to the observers again."""

    __slots__ = ("_arrived", "added", "attempts", "last", "message", "method", "registered", "side", "target")

    def __init__(self, arrival: Arrival, head: RequestHead, stream: Stream) -> None:
        """Ask who wants to know more of the call, which begins now, and count its messages for them."""
        handler, block = head.handler, stream.headers
        self.side: Side = "server"
        self.method = head.path
        self.target = ""
        self.fields = [] if block is None else block.fields
        self.added: Sequence[tuple[bytes, bytes]] = ()
        self.registered = handler is not None and handler is not NO_HANDLER
        self.peer = stream.connection.peer
        self.observers = []
        self.tells = self.ends = False
        last = None
        # As at the client: a function for both would be one more call for each call that is counted (test_cost.py).
        for one in arrival[0]:
            try:
                one.begin(self)
            except BaseException as error:  # noqa: BLE001 - whatever an observer does, the call goes on
                last = fatal(one, error)
                if last is not None:
                    break
        if self.observers:
            self.number = 1
            self.sent = self.sent_bytes = self.received = self.received_bytes = 0
            self.attempts: tuple[()] = ()
            self.last = None
            self._arrived = arrival[1]
            stream.meter = self
        if last is not None:
            self.end(Status.UNAVAILABLE, "the server is shutting down")  # the others know that it has begun
            raise last

    @classmethod
    def tell_refusal(
        cls, arrival: Arrival, head: RequestHead, stream: Stream, status: Status, message: str | None
    ) -> None:
        """Tell of a call that reaches no handler: it begins and ends here."""
        # In a context of its own: what an observer sets there is not for the calls that follow.
        copy_context().run(lambda: cls(arrival, head, stream).end(status, message))

    def end(self, status: Status, message: str | None) -> None:
        """Tell that the call is over."""
        # A worker that waits for its next call still has this one, which must not keep the observers.
        observers, self.observers = self.observers, []
        if observers:
            self.status, self.message, self.seconds = status, message, stopwatch.now() - self._arrived
        for observer in observers:
            try:
                observer.ended(self)
            except BaseException as error:  # noqa: BLE001 - see above
                failed(observer, error)
