"""Client interceptors: their view of a call, and the execution of the chain."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import anyio
from grpclib.exceptions import GRPCError
from grpclib.metadata import Deadline

from orbit_net._base.aio.tasks import Signal
from orbit_net._base.aio.user_errors import reraise_fatal
from orbit_net._base.public import set_module
from orbit_net._base.validation import remaining
from orbit_net._rpc.http2.metadata import decode_metadata, replace_metadata
from orbit_net._rpc.transport.stream import Failure
from orbit_net.errors import ConnectError, LocalProtocolError, OrbitError, RpcError
from orbit_net.status import Status, status_in

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable
    from logging import Logger

    from orbit_net._rpc.client.call import ClientStream
    from orbit_net._rpc.client.lifecycle import Call
    from orbit_net._rpc.client.retry.budget import HedgingStats
    from orbit_net._rpc.http2.metadata import Metadata
    from orbit_net._rpc.interceptor import EndHook, MessageHook
    from orbit_net._rpc.transport.socket import Peer
    from orbit_net._rpc.transport.timers import Timers


@set_module("orbit_net.client")
class OutgoingCall:
    """A call as client interceptors see it. They may change it until the last one calls ``next``.

    Changes after ``await next(call)`` have no effect, except that ``on_send``, ``on_receive`` and ``on_end`` callbacks
    can still be added.
    """

    __slots__ = ("_call", "_metadata", "_stream", "opened", "scope")

    def __init__(self, stream: ClientStream[Any, Any], attempt: Call, scope: anyio.CancelScope) -> None:
        self._stream = stream
        self._call = attempt
        self._metadata: Metadata | None = None
        self.scope = scope
        self.opened = False

    @property
    def method(self) -> str:
        """The method path: ``/package.Service/Method``."""
        return self._stream.method

    @property
    def authority(self) -> str:
        """The ``:authority`` of the request: the server's name, usually with its port."""
        return self._stream.authority

    @property
    def metadata(self) -> Metadata:
        """The mutable request metadata. Values are text, or bytes for keys that end in ``-bin``."""
        if self._metadata is None:
            self._metadata = decode_metadata(self._call.fields)
        return self._metadata

    @property
    def deadline(self) -> Deadline | None:
        """The call's deadline, which includes the time spent in interceptors.

        Setting it after the call is sent raises :class:`LocalProtocolError`.
        """
        deadline = self._call.deadline
        return None if deadline is None else Deadline.from_timeout(max(0.0, deadline - anyio.current_time()))

    @deadline.setter
    def deadline(self, deadline: Deadline) -> None:
        if self.opened:
            raise LocalProtocolError("the deadline cannot be changed after the call is sent")
        # The call has no timer before it is sent, so the scope enforces the deadline on the interceptors.
        self.scope.deadline = anyio.current_time() + remaining(deadline)
        self._call.set_deadline(self.scope.deadline)

    @property
    def secure(self) -> bool:
        """Whether the channel uses TLS."""
        return self._stream.secure

    @property
    def peer(self) -> Peer | None:
        """The server of the latest attempt; None until the call is sent."""
        return self._stream.peer

    @property
    def hedging(self) -> HedgingStats | None:
        """Counts of this call's extra (hedged) attempts; None if the call has no hedging policy."""
        return self._stream.hedging

    @property
    def trailing_metadata(self) -> Metadata | None:
        """The metadata of the response trailers, for example for an :meth:`on_end` callback; None until they arrive."""
        return self._stream.trailing_metadata

    def on_send(self, hook: MessageHook) -> None:
        """Call ``hook(message)`` for each request message, and send what it returns."""
        self._stream.on_send(hook)

    def on_receive(self, hook: MessageHook) -> None:
        """Call ``hook(message)`` for each response message, and pass what it returns to the application."""
        self._stream.on_receive(hook)

    def on_end(self, hook: EndHook) -> None:
        """Call ``hook(status, message)`` once, when the call is closed. The hook must not block.

        The status is CANCELLED if the application closed the call before it ended.
        """
        self._stream.on_end(hook)

    async def send(self) -> None:
        """Send the request headers: the interceptor chain's last step.

        Raises :class:`LocalProtocolError` if they were already sent.
        """
        if self.opened:
            raise LocalProtocolError(
                f"an interceptor called next() more than once for {self.method}; use a retry policy"
            )
        # Re-encode only if an interceptor accessed the metadata.
        if self._metadata is not None:
            self._call.set_fields(replace_metadata(self._call.fields, self._metadata))
        self.opened = True
        await self._stream.start_request()

    def __repr__(self) -> str:
        return f"<OutgoingCall {self.method} {'sent' if self.opened else 'new'}>"


class Interception:
    """One run of the interceptor chain, inside the operation that opens the call. Other operations wait for it.

    A cancel scope enforces the call's deadline on the interceptors. Cancellation while they run ends the call, because
    their side effects cannot be repeated.
    """

    __slots__ = ("_call", "_changed", "_deadline", "_done", "_outgoing", "_timers")

    def __init__(self, stream: ClientStream[Any, Any], call: Call, timers: Timers) -> None:
        self._call = call
        self._outgoing = OutgoingCall(stream, call, timers.new_scope())
        self._timers = timers
        self._deadline = call.deadline
        self._done = False
        self._changed = Signal()

    async def run(self, chain: Callable[[OutgoingCall], Awaitable[None]]) -> None:
        """Run the chain. If it does not open the call, fail the call and raise its error."""
        call, outgoing = self._call, self._outgoing
        # A channel timer is cheaper than a deadline on the scope, which costs 50 % more.
        timer = None if self._deadline is None else self._timers.add(self._deadline, self)
        refusal: Exception | None = None
        try:
            with outgoing.scope:
                await chain(outgoing)
        except Exception as error:
            refusal = self._refusal(error)
            call.abort(refusal)
            # Re-raise unchanged, so that the traceback starts in the interceptor.
            if refusal is error:
                raise
            raise refusal from error
        except BaseException:
            # Only some interceptors have run, and running them again could count, sign or log the call twice.
            call.finish(Failure(Status.CANCELLED, "the call was cancelled while it was being opened", urgent=True))
            raise
        finally:
            del refusal  # avoid a reference cycle with this frame
            if timer is not None:
                self._timers.cancel(timer)
            self._done = True
            self._changed.set()
        if outgoing.scope.cancelled_caught:
            # The deadline has passed. If stop() cancelled the scope instead, the call keeps that failure.
            raise call.error(call.deadline_exceeded())
        # Otherwise the application would wait for the response to a request that was never sent.
        if not outgoing.opened:
            raise call.error(
                Failure(Status.INTERNAL, "an interceptor returned without calling next() or raising an error")
            )

    @staticmethod
    def _refusal(error: Exception) -> Exception:
        """Convert a ``GRPCError`` from the chain to an :class:`RpcError`. Other exceptions are unchanged."""
        if not isinstance(error, GRPCError):
            return error
        raised = status_in(error)
        if raised is None:
            return RpcError(Status.UNKNOWN, "an interceptor raised a GRPCError with an invalid status or message")
        # OK would make a call that was never sent look successful.
        if raised[0] is Status.OK:
            return RpcError(Status.INTERNAL, "an interceptor rejected the call with status OK")
        return error if isinstance(error, RpcError) and error.status is raised[0] else RpcError(*raised)

    async def wait(self) -> None:
        """Wait until the chain has finished, whether or not it opened the call."""
        while not self._done:
            await self._changed.wait()

    def expire(self) -> None:
        """Cancel the chain at the original deadline, unless an interceptor has replaced that."""
        if self._call.deadline == self._deadline:
            self._outgoing.scope.cancel()

    def stop(self) -> None:
        """Cancel the interceptors, if they are still running, and end the call."""
        if not self._done:
            self._call.finish(Failure(Status.CANCELLED, "the call was closed while it was being opened", urgent=True))
            self._outgoing.scope.cancel()


def contained(error: BaseException, peer: object, log: Logger) -> OrbitError:
    """Convert an exception from a call to ``peer`` into an :class:`OrbitError`, for shared background tasks.

    Such a task has no caller to receive an interceptor's exception, so it is logged and only its type is passed on.
    Fatal exceptions propagate (see :mod:`orbit_net._base.aio.user_errors`).
    """
    if isinstance(error, OrbitError):
        return error
    reraise_fatal(error)
    log.error("call to %s failed", peer, exc_info=error)
    return ConnectError(f"call to {peer} failed: an interceptor raised {type(error).__name__}")
