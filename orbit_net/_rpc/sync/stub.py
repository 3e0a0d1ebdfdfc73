"""The base class of generated blocking (synchronous) client stubs."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from copy import copy
from typing import TYPE_CHECKING, Any, Self, TypeVar, cast, overload

from grpclib.const import Cardinality

from orbit_net._base.public import set_module
from orbit_net._base.read_only import refuse_options
from orbit_net._base.validation import invalid_argument
from orbit_net._rpc.client.stub import UNARY_UNARY, CallInfo, CallOptions, check_requests, reply_to
from orbit_net._rpc.client.stub import Stub as AsyncStub
from orbit_net._rpc.sync.channel import Channel
from orbit_net._rpc.sync.client_stream import ClientStream
from orbit_net._rpc.sync.operation import Operation
from orbit_net._rpc.sync.record import record
from orbit_net._rpc.sync.request_queue import RequestQueue, RequestThread
from orbit_net._rpc.sync.response_stream import ResponseStream
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable
    from typing import Unpack

    from orbit_net._rpc.client.call import ClientStream as AsyncStream
    from orbit_net._rpc.client.channel import Channel as AsyncChannel
    from orbit_net._rpc.sync.loop_thread import LoopThread


Request = TypeVar("Request")
Reply = TypeVar("Reply")
Stream = TypeVar("Stream")


@set_module("orbit_net.sync")
class Stub:
    """A blocking, thread-safe client of one service on one channel.

    ``options`` (:class:`~orbit_net.client.CallOptions`) are the defaults for every call. A failed call raises
    :class:`~orbit_net.errors.RpcError`. An exception from a signal handler, such as KeyboardInterrupt, propagates
    immediately and cancels the call.
    """

    if not TYPE_CHECKING:  # a visible __setattr__ would make type checkers accept any assignment
        __setattr__ = refuse_options(CallOptions.__annotations__, "with_options")

    def __init__(self, channel: Channel, **options: Unpack[CallOptions]) -> None:
        if not isinstance(channel, Channel):
            raise invalid_argument("channel", channel, "a Channel of orbit_net.sync")
        self.channel = channel
        self._calls = BlockingStub(cast("AsyncChannel", _ChannelProxy(channel)), **options)

    def with_options(self, **options: Unpack[CallOptions]) -> Self:
        """Return a copy of the stub with different default call options.

        Omitted options keep their values, and None resets one. Raises :class:`TypeError` for an unknown option.
        """
        stub = copy(self)
        stub._calls = self._calls.with_options(**options)  # noqa: SLF001 - it is one of these
        return stub

    def _unary_unary(
        self,
        path: str,
        request: Any,
        reply_type: type[Reply],
        *,
        request_type: type[Any] | None = None,
        **options: Unpack[CallOptions],
    ) -> Reply:
        thread, _ = self.channel.at_home()

        async def run_call() -> tuple[AsyncStream[Any, Reply], Reply]:
            kind = request_type or type(request)
            call = self._calls.make(path, UNARY_UNARY, kind, reply_type, options)
            return call, await reply_to(call, request)

        return _reply(*thread.run(run_call))

    def _unary_stream(
        self,
        path: str,
        request: Any,
        reply_type: type[Reply],
        *,
        request_type: type[Any] | None = None,
        **options: Unpack[CallOptions],
    ) -> ResponseStream[Reply]:
        def make() -> AsyncStream[Any, Reply]:
            kind = request_type or type(request)
            return self._calls.make(path, Cardinality.UNARY_STREAM, kind, reply_type, options)

        return self._open(ResponseStream[Reply], make, lambda call: call.send_message(request, end=True))

    def _stream_unary(
        self,
        path: str,
        requests: Iterable[Request],
        request_type: type[Request],
        reply_type: type[Reply],
        **options: Unpack[CallOptions],
    ) -> Reply:
        """Iterate ``requests`` in the caller's thread, which has its thread-local state, such as database
        connections.
        """
        check_requests(requests, request_type, (Iterable,))
        thread, _ = self.channel.at_home()
        queue = RequestQueue[Request](thread)
        queue.is_immutable = type(requests) in (list, tuple)  # no code of the caller runs until the call has ended

        async def run_call() -> tuple[AsyncStream[Request, Reply], Reply]:
            try:
                call = self._calls.make(path, Cardinality.STREAM_UNARY, request_type, reply_type, options)
                return call, await call.reply_to(queue)
            finally:
                await queue.aclose()  # unblocks the producer if the queue is full

        operation = Operation(run_call, (), thread.threads)
        try:
            thread.begin(operation)
            queue.feed(requests)
            thread.wait(operation)
        except BaseException:
            thread.cancel(operation)
            raise
        return _reply(*operation.result())

    @overload
    def _stream_stream(
        self,
        path: str,
        request_type: type[Request],
        reply_type: type[Reply],
        requests: None = None,
        **options: Unpack[CallOptions],
    ) -> ClientStream[Request, Reply]: ...

    @overload
    def _stream_stream(
        self,
        path: str,
        request_type: type[Request],
        reply_type: type[Reply],
        requests: Iterable[Request],
        **options: Unpack[CallOptions],
    ) -> ResponseStream[Reply]: ...

    def _stream_stream(
        self,
        path: str,
        request_type: type[Request],
        reply_type: type[Reply],
        requests: Iterable[Request] | None = None,
        **options: Unpack[CallOptions],
    ) -> ClientStream[Request, Reply] | ResponseStream[Reply]:
        """Iterate ``requests`` in a new thread, since the caller's thread receives the responses."""

        def make() -> AsyncStream[Request, Reply]:
            return self._calls.make(path, Cardinality.STREAM_STREAM, request_type, reply_type, options)

        if requests is None:
            return self._open(ClientStream[Request, Reply], make)
        check_requests(requests, request_type, (Iterable,))
        thread, _ = self.channel.at_home()
        messages = RequestThread(thread, requests)

        async def send(call: AsyncStream[Request, Reply]) -> None:
            await call.send_request()
            call.start_sender(messages)

        return self._open(ResponseStream[Reply], make, send, thread)

    def _open(
        self,
        kind: Callable[[LoopThread, AsyncStream[Request, Reply], Channel], Stream],
        make: Callable[[], AsyncStream[Request, Reply]],
        begin: Callable[[AsyncStream[Request, Reply]], Awaitable[object]] | None = None,
        chosen: LoopThread | None = None,
    ) -> Stream:
        """Start a call that outlives this method, await ``begin(call)``, and wrap it in the stream class ``kind``."""
        thread = chosen or self.channel.at_home()[0]
        calls: list[AsyncStream[Request, Reply]] = []

        async def open_call() -> None:
            calls.append(make())
            if begin is not None:
                await begin(calls[0])

        def close() -> None:
            for call in calls:
                call.close()

        try:
            thread.run(open_call)
            return kind(thread, calls[0], self.channel)
        except BaseException:
            # Wherever a signal interrupted, the loop runs this after it has created the call or cancelled that.
            with suppress(ConfigurationError):
                thread.call_soon(close)
            raise


class BlockingStub(AsyncStub):
    """Creates the async calls. Runs on the loop, whose clock their deadlines use."""

    def make(
        self,
        path: str,
        cardinality: Cardinality,
        request_type: type[Request],
        reply_type: type[Reply],
        options: CallOptions,
    ) -> AsyncStream[Request, Reply]:
        return self._call(path, cardinality, request_type, reply_type, options)


class _ChannelProxy:
    """A proxy for the async channel, which differs by loop and is replaced in a forked process."""

    def __init__(self, channel: Channel) -> None:
        self._channel = channel

    def request(self, *args: Any, **options: Any) -> AsyncStream[Any, Any]:
        return self._channel._here().request(*args, **options)  # noqa: SLF001 - not public


def _reply(call: AsyncStream[Any, Reply], reply: Reply) -> Reply:
    record(CallInfo(call))
    return reply
