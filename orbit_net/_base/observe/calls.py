"""The events of calls."""

from __future__ import annotations

from itertools import count
from typing import TYPE_CHECKING, Any, ClassVar, Final, Literal

from orbit_net._base.observe.event import Occurrence, event
from orbit_net._base.public import set_module

if TYPE_CHECKING:
    from collections.abc import MutableSequence, Sequence

    from orbit_net.status import Status

    Side = Literal["client", "server"]


call_numbers: Final = count(1)
"""The numbers of the calls of this process, on both sides."""


@set_module("orbit_net.observe")
@event
class CallStarted(Occurrence):
    """A call begins: at the client in the task of its caller, at the server in that of its handler.

    ``call`` is its number in this process, which all its events have. At a client ``target`` is that of the channel. At
    a server ``fields`` are the header fields of the request, as pairs of bytes; a context variable that is set now is
    seen by the handler. ``registered``: the method is one of few, so that its name may be that of a metric: at a server
    it exists, at a client it is among the first 1,024 that this process has called.
    """

    topics: ClassVar = ("calls",)
    call: int
    side: Side
    method: str
    target: str
    fields: Sequence[tuple[bytes, bytes]]
    registered: bool


@set_module("orbit_net.observe")
@event
class AttemptStarted(Occurrence):
    """The headers of a client's call are about to be sent: for the first time, for a retry or for a hedge.

    ``attempt`` counts from 1, in each call. ``previous_attempts`` is what the server is told, which leaves out
    ``transparent`` ones: sent again because no server has seen them. ``peer`` is the :class:`~orbit_net.net.Peer`.
    Append header fields to ``fields``, pairs of bytes such as ``(b"traceparent", b"00-…")``: they are sent too.
    """

    topics: ClassVar = ("calls",)
    call: int
    attempt: int
    previous_attempts: int
    transparent: bool
    peer: Any
    fields: MutableSequence[tuple[bytes, bytes]]


@set_module("orbit_net.observe")
@event
class PickDelayed(Occurrence):
    """A client's call waits for its first stream: there is no connection yet, or none with room."""

    topics: ClassVar = ("calls",)
    call: int
    target: str


@set_module("orbit_net.observe")
@event
class RetryScheduled(Occurrence):
    """An attempt of a client's call has failed with ``status``, and another one follows in ``delay`` seconds."""

    topics: ClassVar = ("calls",)
    call: int
    method: str
    delay: float
    status: Status


@set_module("orbit_net.observe")
@event
class MessageSent(Occurrence):
    """A message was queued for the connection.

    ``number`` counts from 1 in each attempt, and ``size`` is that before compression. At a server ``attempt`` is 1.
    """

    topics: ClassVar = ("calls",)
    call: int
    side: Side
    attempt: int
    number: int
    size: int
    compressed_size: int


@set_module("orbit_net.observe")
@event
class MessageReceived(Occurrence):
    """A message was taken by the caller or the handler; ``size`` is that after decompression."""

    topics: ClassVar = ("calls",)
    call: int
    side: Side
    attempt: int
    number: int
    size: int
    compressed_size: int


@set_module("orbit_net.observe")
@event
class AttemptEnded(Occurrence):
    """An attempt of a client's call is over; CANCELLED if it was not wanted any more.

    The sizes are those of all its messages, as they were compressed.
    """

    topics: ClassVar = ("calls",)
    call: int
    attempt: int
    method: str
    target: str
    status: Status
    seconds: float
    sent_bytes: int
    received_bytes: int


@set_module("orbit_net.observe")
@event
class CallEnded(Occurrence):
    """A call is over, and was let go: told once for each :class:`CallStarted`, whatever became of the call.

    At a client ``seconds`` end when the caller was told the status, ``peer`` is that of the last attempt, None without
    one, and the sizes are the sums over all attempts; ``attempts`` may be 0. ``message`` is the text of the status.
    ``registered`` is that of the beginning.
    """

    topics: ClassVar = ("calls",)
    call: int
    side: Side
    method: str
    target: str
    peer: Any
    status: Status
    message: str | None
    seconds: float
    attempts: int
    sent_bytes: int
    received_bytes: int
    registered: bool
