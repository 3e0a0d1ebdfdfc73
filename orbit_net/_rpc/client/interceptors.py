"""Client interceptors: their view of a call, and the execution of the chain."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple

import anyio
from grpclib.exceptions import GRPCError
from grpclib.metadata import Deadline
from multidict import MultiDict

from orbit_net._base.aio.failing_loops import failure_checkpoint
from orbit_net._base.aio.tasks import Signal
from orbit_net._base.aio.user_errors import reraise_fatal
from orbit_net._base.public import set_module
from orbit_net._base.status_codes import status_in
from orbit_net._base.validation import remaining
from orbit_net._rpc.http2.metadata import decode_metadata, replace_metadata
from orbit_net._rpc.interceptor import Hooks, compose
from orbit_net._rpc.transport.stream import Failure
from orbit_net.errors import ConnectError, LocalProtocolError, OrbitError, RpcError
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Sequence
    from logging import Logger

    from orbit_net._rpc.client.call import ClientStream
    from orbit_net._rpc.client.lifecycle import Call
    from orbit_net._rpc.client.retry.budget import HedgingStats
    from orbit_net._rpc.http2.header_block import Field
    from orbit_net._rpc.http2.metadata import Metadata
    from orbit_net._rpc.interceptor import EndHook, Interceptor, MessageHook
    from orbit_net._rpc.transport.sockets.socket import Peer
    from orbit_net._rpc.transport.timers import Timers

    Chain = Callable[["OutgoingCall"], Awaitable[None]]


@set_module("orbit_net.client")
class OutgoingCall:
    """A call as client interceptors see it. They may change it until the last one calls ``next``.

    Changes after ``await next(call)`` have no effect, except that ``on_send``, ``on_receive`` and ``on_end`` callbacks
    can still be added. A unary call can be repeated: see :meth:`wait_for_status`.
    """

    __slots__ = ("_call", "_interception", "_stream", "opened", "scope")

    def __init__(self, interception: Interception) -> None:
        self._interception = interception
        self._stream = interception.stream
        self._call = interception.call
        self.scope = interception.scope
        self.opened = False

    @property
    def method(self) -> str:
        """The method path: ``/package.Service/Method``."""
        return self._stream.method

    @property
    def _request_type(self) -> Any:
        """The class of the requests, through which ``descriptor_of`` finds the method."""
        return self._interception.request_type

    @property
    def authority(self) -> str:
        """The ``:authority`` of the request: the server's name, usually with its port."""
        return self._stream.authority

    @property
    def metadata(self) -> Metadata:
        """The mutable request metadata. Values are text, or bytes for keys that end in ``-bin``."""
        interception = self._interception
        if interception.metadata is None:
            interception.metadata = decode_metadata(self._call.fields)
        return interception.metadata

    @property
    def deadline(self) -> Deadline | None:
        """The call's deadline, which includes the time spent in interceptors.

        Setting it after the call is sent raises :class:`LocalProtocolError`. Before a repetition it can be shortened.
        """
        deadline = self._call.deadline
        return None if deadline is None else Deadline.from_timeout(max(0.0, deadline - anyio.current_time()))

    @deadline.setter
    def deadline(self, deadline: Deadline) -> None:
        if self.opened:
            if not self._interception.may_repeat:
                raise LocalProtocolError("the deadline cannot be changed after the call is sent")
            if (current := self.deadline) is not None and remaining(current) <= remaining(deadline):
                return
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

    async def wait_for_status(self) -> Status | None:
        """After ``await next(call)``, send the request of a unary call and wait for its status.

        If that is not OK, the interceptor may change :attr:`metadata` and await ``next(call)`` again. So it may after
        ``next`` has raised UNAVAILABLE. The later interceptors then run again, without what they added before. All
        attempts share the deadline, and the application gets the result of the last.

        A response message counts as OK. The result is None, without waiting, if the call cannot be repeated: it is a
        streaming call, or the application opened it with ``send_request()``.

        Example::

            async def refresh(call, next):
                call.metadata["authorization"] = f"Bearer {tokens.current}"
                await next(call)
                if await call.wait_for_status() is Status.UNAUTHENTICATED:
                    call.metadata["authorization"] = f"Bearer {await tokens.refresh()}"
                    await next(call)
        """
        if not self.opened:
            raise LocalProtocolError(f"an interceptor waited for the status of {self.method} before it called next()")
        request = self._interception.request
        if request is None:
            return None
        call = self._call
        message, compress = request
        try:
            if not self._stream.sent:
                await self._stream.send_message(message, compress=compress)
            while True:
                stream = await call.connected()
                if stream.inbox:
                    return Status.OK
                if not stream.ended and stream.failure is None:
                    await stream.arrival()
                elif not await call.retry(stream):
                    return call.status
        except RpcError:
            if call.failure is None:  # a hook has raised it
                raise
            return call.status

    async def send(self) -> None:
        """Send the request headers: the interceptor chain's last step.

        Raises :class:`LocalProtocolError` if they were already sent, unless a unary call has failed since.
        """
        interception = self._interception
        try:
            if self.opened:
                interception.check_repetition()
                interception.restart()
            # Re-encode only if an interceptor accessed the metadata.
            if interception.metadata is not None:
                self._call.set_fields(replace_metadata(self._call.fields, interception.metadata))
            self.opened = True
            await self._stream.start_request()
        except Exception:
            await failure_checkpoint()
            raise

    def __repr__(self) -> str:
        return f"<OutgoingCall {self.method} {'sent' if self.opened else 'new'}>"


class _Snapshot(NamedTuple):
    """The metadata of a call, still encoded or as pairs, its hooks, and the number of each kind."""

    fields: Sequence[Field]
    pairs: tuple[tuple[str, Any], ...]
    hooks: Hooks | None
    counts: tuple[int, int, int]

    def metadata(self) -> Metadata:
        return MultiDict(self.pairs) if self.pairs else decode_metadata(self.fields)


def _continue(chain: Chain, call: OutgoingCall) -> Awaitable[None]:
    """The ``next`` of an interceptor that others follow. An interceptor may pass on a wrapper of its own."""
    if type(call) is OutgoingCall:
        interception = call._interception  # noqa: SLF001 - from the public class to its component
        if interception.request is not None:
            return interception.run_rest(chain, call)
    return chain(call)


def chain_of(interceptors: Sequence[Interceptor[OutgoingCall]], rest: Chain | None = None) -> Chain | None:
    """Chain client interceptors, in front of the chain ``rest`` if there is one. None for no chain at all."""
    compose(interceptors, OutgoingCall.send)  # validates them
    for interceptor in reversed(interceptors):
        rest = compose([interceptor], OutgoingCall.send if rest is None else partial(_continue, rest))
    return rest


class Interception:
    """One run of the interceptor chain, inside the operation that opens the call. Other operations wait for it.

    A cancel scope enforces the call's deadline on the interceptors. Cancellation while they run ends the call, because
    their side effects cannot be repeated.

    The interceptors see it through an :class:`OutgoingCall`, to which it keeps no reference.

    Args:
        stream: The application's side of the call.
        call: The call's state.
        timers: The channel's timers.
        request_type: The class of the requests.
        request: While the interceptors of a unary call run: its message, and whether to compress it.
        restart: Discards the failed attempts of a unary call.
        ending: Returns the status and the message of the latest attempt.

    Attributes:
        metadata: The request metadata, once an interceptor has accessed it.
    """

    __slots__ = (
        "_changed",
        "_deadline",
        "_done",
        "_ending",
        "_runs",
        "_timers",
        "call",
        "metadata",
        "request",
        "request_type",
        "restart",
        "scope",
        "stream",
    )

    def __init__(
        self,
        stream: ClientStream[Any, Any],
        call: Call,
        timers: Timers,
        *,
        request_type: Any,
        request: tuple[Any, bool] | None,
        restart: Callable[[], None],
        ending: Callable[[], tuple[Status, str | None]],
    ) -> None:
        self.stream = stream
        self.call = call
        self.request_type = request_type
        self.request = request
        self.restart = restart
        self.scope = timers.new_scope()
        self.metadata: Metadata | None = None
        self._ending = ending
        self._runs: dict[Chain, tuple[_Snapshot, _Snapshot]] = {}
        self._timers = timers
        self._deadline = call.deadline
        self._done = False
        self._changed = Signal()

    async def run(self, chain: Chain) -> None:
        """Run the chain. If it does not open the call, fail the call and raise its error."""
        call = self.call
        outgoing = OutgoingCall(self)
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
            self.request = None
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
        if self.call.deadline == self._deadline:
            self.scope.cancel()

    def stop(self) -> None:
        """Cancel the interceptors, if they are still running, and end the call."""
        if not self._done:
            self.call.finish(Failure(Status.CANCELLED, "the call was closed while it was being opened", urgent=True))
            self.scope.cancel()

    # --- repeating a unary call ---

    @property
    def may_repeat(self) -> bool:
        """Whether this is a unary call that has failed."""
        return self.request is not None and self.call.status not in (None, Status.OK)

    def check_repetition(self) -> None:
        """Raise :class:`LocalProtocolError` unless the call may be sent again."""
        if not self.may_repeat:
            raise LocalProtocolError(
                f"an interceptor called next() more than once for {self.stream.method}; only a unary call can be "
                "repeated, after 'await call.wait_for_status()' has returned an error status"
            )

    async def run_rest(self, chain: Chain, outgoing: OutgoingCall) -> None:
        """Run the later interceptors, after undoing their previous run."""
        if (previous := self._runs.get(chain)) is not None and outgoing.opened:
            self.check_repetition()
            self._undo(*previous)
        before = self._snapshot()
        try:
            await chain(outgoing)
        finally:
            self._runs[chain] = before, self._snapshot()

    def _snapshot(self) -> _Snapshot:
        hooks = self.stream._hooks.own  # noqa: SLF001 - an accessor would cost a call per interceptor
        return _Snapshot(
            self.call.fields if self.metadata is None else (),
            () if self.metadata is None else tuple(self.metadata.items()),
            hooks,
            (0, 0, 0) if hooks is None else (len(hooks.sending), len(hooks.receiving), len(hooks.ending)),
        )

    def _undo(self, before: _Snapshot, after: _Snapshot) -> None:
        """Take back what the interceptors between two snapshots did, unless another has changed it since."""
        self._runs.clear()  # those of later interceptors, which this includes
        if self.metadata is not None:
            old, new = before.metadata(), after.metadata()
            for key in {*old, *new}:
                if old.getall(key, []) != new.getall(key, []) == self.metadata.getall(key, []):
                    self.metadata.popall(key, None)
                    self.metadata.extend([(key, value) for value in old.getall(key, [])])
        hooks = after.hooks
        if hooks is not None:
            sending, receiving, ending = map(slice, before.counts, after.counts)
            finished = Hooks()
            finished.ending = hooks.ending[ending]
            del hooks.sending[sending], hooks.receiving[receiving], hooks.ending[ending]
            finished.ended(*self._ending())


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
