"""The interface between calls and the transport (a subchannel or a balancer) that gives them streams."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final, Protocol, TypeVar

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit_net._rpc.client.retry.budget import ChannelRetries
    from orbit_net._rpc.client.stream import AttemptStream, ClientConnection, TransportStream
    from orbit_net._rpc.http2.header_block import Field
    from orbit_net.errors import OrbitError

Pending = TypeVar("Pending", contravariant=True)


class PendingCall(Protocol):
    """A call or hedged attempt that needs a stream.

    Unless it is withdrawn, exactly one of its two methods is called, once. With ``wait_for_ready`` it stays queued
    while connections fail.
    """

    wait_for_ready: bool

    @property
    def fields(self) -> Sequence[Field]:
        """The request metadata."""

    @property
    def hash_key(self) -> bytes | None:
        """The key for ring hash balancing."""

    @property
    def stream(self) -> AttemptStream | None:
        """The stream, once the call has one."""

    @property
    def tried(self) -> Sequence[ClientConnection]:
        """The connections of the call's other attempts, which a pick should avoid."""

    def begin(self, connection: ClientConnection) -> TransportStream | None:
        """Open a stream on ``connection``, which has a free one. Return None if it cannot be opened."""

    def refuse(self, error: OrbitError) -> None:
        """Handle the failure to get a connection."""


class WrappedCall:
    """Base class of a :class:`PendingCall` that stands in for ``call``, to intercept ``begin`` and ``refuse``."""

    __slots__ = ("call", "wait_for_ready")

    call: PendingCall
    wait_for_ready: bool

    @property
    def fields(self) -> Sequence[Field]:
        return self.call.fields

    @property
    def hash_key(self) -> bytes | None:
        return self.call.hash_key

    @property
    def stream(self) -> AttemptStream | None:
        return self.call.stream

    @property
    def tried(self) -> Sequence[ClientConnection]:
        return self.call.tried


class StreamSource(Protocol[Pending]):
    """A provider of streams: the channel's transport, or the hedged attempts of one call. No method blocks."""

    @property
    def last_error(self) -> OrbitError | None:
        """The last connection error; None while connected, or if there was none."""

    def submit(self, call: Pending) -> None:
        """Give ``call`` a stream now or when one is free, or refuse it.

        Raises :class:`~orbit_net.errors.ConfigurationError` if the channel is not open.
        """

    def withdraw(self, call: Pending) -> None:
        """Remove ``call`` from the queue, if it is there."""

    def _report_timeout(self, call: Pending) -> str | None:
        """Return what ``call``, which has timed out, was waiting for. A shortage of streams is also logged."""


ClientTransport = StreamSource[PendingCall]
"""A subchannel, or a balancer over several."""


class PoolTransport(StreamSource[PendingCall], Protocol):
    """The transport of one pooled call, which may run it on any connection of its endpoint."""

    @property
    def retries(self) -> ChannelRetries:
        """The retry state of the channel on which the call was counted when it started."""

    def may_repeat(self, method: str) -> bool:
        """Return whether the call may have another attempt after one that may have run."""

    def note_error(self, method: str, message: str | None) -> None:
        """Record the method and status message of a call that ends without OK."""

    def check_response(self, stream: AttemptStream | None) -> None:
        """Report a success to the circuit breaker if the server has responded on ``stream``. Idempotent."""


class _NoSource:
    __slots__ = ()

    last_error: Final = None

    def submit(self, call: Any) -> None:
        """Do nothing."""

    withdraw = _report_timeout = submit


NO_SOURCE: Final[StreamSource[Any]] = _NoSource()
"""The source of closed calls. It breaks the reference cycle between a call and its hedged attempts."""
