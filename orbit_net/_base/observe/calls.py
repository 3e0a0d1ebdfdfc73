"""The events that :mod:`orbit_net.observe` delivers about gRPC calls, their attempts and their messages."""

from __future__ import annotations

from itertools import count
from typing import TYPE_CHECKING, Any, ClassVar, Final, Literal

from orbit_net._base.observe.event import Event, event
from orbit_net._base.public import set_module

if TYPE_CHECKING:
    from collections.abc import MutableSequence, Sequence

    from orbit_net.status import Status

    Side = Literal["client", "server"]


call_numbers: Final = count(1)
"""The source of process-wide call IDs, for clients and servers."""


@set_module("orbit_net.observe")
@event
class CallStarted(Event):
    """A gRPC call started. Emitted in the caller's task on a client, and in the handler's task on a server.

    ``call`` is a process-wide ID that all its events repeat. On a client, ``target`` is the channel's target. On a
    server, ``fields`` are the request's headers as pairs of bytes, and the handler sees context variables that the
    observer sets. ``registered`` means that the method name is safe as a metric label: on a server the method exists,
    and on a client it is among the first 1,024 that the process has called.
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
class AttemptStarted(Event):
    """A client is about to send the headers of an attempt: the first one, a retry or a hedge.

    ``attempt`` counts from 1 in each call. ``previous_attempts`` is the count sent to the server, which excludes
    ``transparent`` retries (of attempts that no server processed). ``peer`` is a :class:`~orbit_net.net.Peer`. Pairs of
    bytes appended to ``fields``, such as ``(b"traceparent", b"00-…")``, are sent as headers.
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
class PickDelayed(Event):
    """A client call has to wait before it is sent, because no connection is ready or has a free HTTP/2 stream."""

    topics: ClassVar = ("calls",)
    call: int
    target: str


@set_module("orbit_net.observe")
@event
class RetryScheduled(Event):
    """An attempt of a client's call has failed with ``status``, and another one follows in ``delay`` seconds."""

    topics: ClassVar = ("calls",)
    call: int
    method: str
    delay: float
    status: Status


@set_module("orbit_net.observe")
@event
class MessageSent(Event):
    """A gRPC message was queued for sending on its connection.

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
class MessageReceived(Event):
    """The caller or handler consumed a message. ``size`` is its size after decompression."""

    topics: ClassVar = ("calls",)
    call: int
    side: Side
    attempt: int
    number: int
    size: int
    compressed_size: int


@set_module("orbit_net.observe")
@event
class AttemptEnded(Event):
    """An attempt of a client call ended; with CANCELLED if it was abandoned. Byte counts are after compression."""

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
class CallEnded(Event):
    """A gRPC call ended and its resources were released. Emitted exactly once for each :class:`CallStarted`.

    On a client, ``seconds`` runs until the caller got the status, ``peer`` is that of the last attempt (None if
    ``attempts`` is 0), and byte counts are summed over all attempts. ``message`` is the status message, and
    ``registered`` means that the method name is safe to use as a metric label (see :class:`CallStarted`).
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
