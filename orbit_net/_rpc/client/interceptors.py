"""A call that is about to be sent, as client interceptors see it."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import anyio
from grpclib.exceptions import GRPCError
from grpclib.metadata import Deadline

from orbit_net._base.aio.tasks import Signal
from orbit_net._base.aio.user_errors import reraise_fatal
from orbit_net._base.public import set_module
from orbit_net._base.validation import remaining
from orbit_net._rpc.http2.metadata import decode_metadata, encode_metadata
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
    """Made for the interceptors of a call, which may change it until the last of them goes on.

    What is changed after ``await next(call)`` has no effect, but for hooks, which count from then on.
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
        """The path of the method: ``/package.Service/Method``."""
        return self._stream.method

    @property
    def metadata(self) -> Metadata:
        """The metadata that will be sent: text values, and bytes under keys that end in ``-bin``."""
        if self._metadata is None:
            self._metadata = decode_metadata(self._call.fields)
        return self._metadata

    @property
    def deadline(self) -> Deadline | None:
        """When the call ends at the latest, the time that the interceptors take included; may be set before it is sent.

        Setting it later raises :class:`LocalProtocolError`.
        """
        deadline = self._call.deadline
        return None if deadline is None else Deadline.from_timeout(max(0.0, deadline - anyio.current_time()))

    @deadline.setter
    def deadline(self, deadline: Deadline) -> None:
        if self.opened:
            raise LocalProtocolError("the deadline can be set until the call is sent")
        # Both: the call is not sent yet, so it has no timer, and it is the scope that ends the interceptors in time.
        self.scope.deadline = anyio.current_time() + remaining(deadline)
        self._call.set_deadline(self.scope.deadline)

    @property
    def secure(self) -> bool:
        """Whether the channel encrypts what it sends (TLS)."""
        return self._stream.secure

    @property
    def peer(self) -> Peer | None:
        """The other end of the connection; None until the call was sent."""
        return self._stream.peer

    @property
    def hedging(self) -> HedgingStats | None:
        """What has become of the hedges of this call, for hooks; None where it is not hedged."""
        return self._stream.hedging

    @property
    def trailing_metadata(self) -> Metadata | None:
        """The metadata of the trailers; None until they arrived, so it is for hooks."""
        return self._stream.trailing_metadata

    def on_send(self, hook: MessageHook) -> None:
        """Call ``hook(message)`` with each message that is sent, and send what it returns."""
        self._stream.on_send(hook)

    def on_receive(self, hook: MessageHook) -> None:
        """Call ``hook(message)`` with each message that is received, and give what it returns to the application."""
        self._stream.on_receive(hook)

    def on_end(self, hook: EndHook) -> None:
        """Call ``hook(status, text)`` once, when the call is over and has been let go. It must not block.

        It is told CANCELLED of a call that its user left early.
        """
        self._stream.on_end(hook)

    async def send(self) -> None:
        """Send the request headers: what the chain ends in. Raises :class:`LocalProtocolError` when called twice."""
        if self.opened:
            raise LocalProtocolError(f"an interceptor of {self.method} went on twice; there is one retry layer")
        # Only what an interceptor has looked at can have changed; the rest was encoded when the call was made.
        if self._metadata is not None:
            self._call.set_fields(encode_metadata(self._metadata))
        self.opened = True
        await self._stream.start_request()

    def __repr__(self) -> str:
        return f"<OutgoingCall {self.method} {'sent' if self.opened else 'new'}>"


class Interception:
    """Runs the chain once, in the operation that opens the call; others that need the call open wait for its end.

    The one cancel scope is entered and left within that operation. It holds the call's deadline over the interceptors,
    which may wait for whatever they like. Cancellation while they run ends the call, because what they have done so far
    cannot be done again.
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
        """Open the call, or end it and raise why."""
        call, outgoing = self._call, self._outgoing
        # Nearly all have gone on before it is due, and a scope with a deadline costs half as much again as one without.
        timer = None if self._deadline is None else self._timers.add(self._deadline, self)
        refusal: Exception | None = None
        try:
            with outgoing.scope:
                await chain(outgoing)
        except Exception as error:
            refusal = self._refusal(error)
            call.abort(refusal)
            # As it is, so that its traceback begins in the interceptor and not here.
            if refusal is error:
                raise
            raise refusal from error
        except BaseException:
            # Some interceptors have run and some have not; running them again could count, sign or log the call twice.
            call.finish(Failure(Status.CANCELLED, "the call was cancelled while it was being opened", urgent=True))
            raise
        finally:
            del refusal  # which would hold this frame, and be held by it
            if timer is not None:
                self._timers.cancel(timer)
            self._done = True
            self._changed.set()
        if outgoing.scope.cancelled_caught:
            # By its deadline, which is the call's. Where stop() did it, the call keeps the reason that it got there.
            raise call.error(call.deadline_exceeded())
        # It would be a call without a request, whose user waits for an answer to nothing.
        if not outgoing.opened:
            raise call.error(Failure(Status.INTERNAL, "an interceptor neither went on nor refused the call"))

    @staticmethod
    def _refusal(error: Exception) -> Exception:
        """Return what the user sees of an exception of the chain: grpclib's as ours, all others as they are."""
        if not isinstance(error, GRPCError):
            return error
        said = status_in(error)
        if said is None:
            return RpcError(Status.UNKNOWN, "an interceptor refused the call with what is no status, or no text")
        # OK without a reply would look like a success of a call that was never made.
        if said[0] is Status.OK:
            return RpcError(Status.INTERNAL, "an interceptor refused the call with the status OK")
        return error if isinstance(error, RpcError) and error.status is said[0] else RpcError(*said)

    async def wait(self) -> None:
        """Wait until the chain has ended; whether the call is open is the caller's to see."""
        while not self._done:
            await self._changed.wait()

    def expire(self) -> None:
        """The deadline that the call came with has passed; one that an interceptor has set is that of the scope."""
        if self._call.deadline == self._deadline:
            self._outgoing.scope.cancel()

    def stop(self) -> None:
        """Cancel the interceptors, if they are still running, and end the call."""
        if not self._done:
            self._call.finish(Failure(Status.CANCELLED, "the call was left while it was being opened", urgent=True))
            self._outgoing.scope.cancel()


def contained(error: BaseException, peer: object, log: Logger) -> OrbitError:
    """Return why a call to ``peer`` has failed, for tasks that make calls for everybody.

    What an interceptor has raised reaches the caller of a call as it is. Where there is none it is logged, and only its
    kind is told. Raises what :mod:`orbit_net._base.aio.user_errors` lets through.
    """
    if isinstance(error, OrbitError):
        return error
    reraise_fatal(error)
    log.error("a call to %s has failed", peer, exc_info=error)
    return ConnectError(f"no call to {peer}: an interceptor failed with {type(error).__name__}")
