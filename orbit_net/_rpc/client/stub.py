"""The base of generated stubs: the four kinds of call."""

from __future__ import annotations

import inspect
from collections.abc import AsyncIterable, Coroutine, Generator, Iterable, Mapping
from typing import TYPE_CHECKING, Any, Final, Generic, NoReturn, Self, TypedDict, TypeVar, overload

from grpclib.const import Cardinality

from orbit_net._base.aio.backend import mark_coroutine_function
from orbit_net._base.deprecation import DeprecatedMember
from orbit_net._base.public import set_module
from orbit_net._base.validation import invalid_argument, remaining, timeout_of
from orbit_net.errors import MessageTypeError

if TYPE_CHECKING:
    from types import TracebackType
    from typing import Unpack

    from grpclib.metadata import Deadline

    from orbit_net._base.validation import Timeout
    from orbit_net._rpc.client.call import ClientStream
    from orbit_net._rpc.client.channel import Channel
    from orbit_net._rpc.client.config.retry_policy import RetryPolicy
    from orbit_net._rpc.client.pool.pooled_connection import PooledConnection
    from orbit_net._rpc.http2.metadata import Metadata, MetadataLike
    from orbit_net._rpc.transport.socket import Peer
    from orbit_net.status import Status

Request = TypeVar("Request")
Reply = TypeVar("Reply")


@set_module("orbit_net.sync")
class CallInfo:
    """What is known of a call: nothing of it waits, and all of it stays when the call is over."""

    __slots__ = ("_call",)

    def __init__(self, call: ClientStream[Any, Any]) -> None:
        self._call = call

    @property
    def initial_metadata(self) -> Metadata | None:
        """The metadata of the response headers; None until they arrived."""
        return self._call.initial_metadata

    @property
    def trailing_metadata(self) -> Metadata | None:
        """The metadata of the trailers; None until they arrived."""
        return self._call.trailing_metadata

    @property
    def status(self) -> Status | None:
        """How the call ended; None until then."""
        return self._call.status

    @property
    def peer(self) -> Peer | None:
        """The other end of the connection, that of the last attempt; None until the request was sent."""
        return self._call.peer

    def cancel(self) -> None:
        """Cancel the call if it is still open: the server is told, and whoever waits for it gets CANCELLED."""
        self._call.close()


CallFacts = CallInfo


@set_module("orbit_net.client")
class UnaryCall(CallInfo, Coroutine[Any, Any, Reply], Generic[Reply]):
    """A call with one reply, which is had by awaiting it, once.

    It begins when it is awaited, or run as a task: it is a coroutine, as that of an ``async def``. Raises
    :class:`~orbit_net.errors.RpcError` when the call fails. Cancelling the task cancels the call.

    Example::

        call = GreeterStub(channel).say(Hello(name="Ada"))
        reply = await call
        print(call.peer, call.trailing_metadata)
    """

    __slots__ = ("_reply",)

    def __init__(self, call: ClientStream[Any, Any], reply: Coroutine[Any, Any, Reply]) -> None:
        self._call = call
        self._reply = reply

    def __await__(self) -> Generator[Any, Any, Reply]:
        return self._reply.__await__()

    def send(self, value: Any) -> Any:
        """Take a step, as event loops do."""
        return self._reply.send(value)

    def throw(self, kind: Any, value: BaseException | object = None, trace: TracebackType | None = None) -> Any:
        """Take a step by an exception, as event loops do."""
        return self._reply.throw(kind) if value is None else self._reply.throw(kind, value, trace)

    def close(self) -> None:
        """Give the call up, whether it has begun or not."""
        self._reply.close()

    if not TYPE_CHECKING:  # which would take any name for an attribute

        def __getattr__(self, name: str) -> NoReturn:
            reason = f"a UnaryCall has no attribute {name!r}; if its reply has, 'await' the call first"
            raise AttributeError(reason, name=name, obj=self)

    def __repr__(self) -> str:
        return f"<UnaryCall of {self._call!r}>"


async def reply_to(call: ClientStream[Request, Reply], request: Request) -> Reply:
    """Make a call of one request and one reply."""
    async with call:
        await call.send_message(request, end=True)
        reply = await call.recv_message()
    # Outside of the block: leaving it has looked at the status, so a reply whose trailers say INTERNAL is no reply.
    assert reply is not None  # a call without its one reply has raised
    return reply


reply_to.__qualname__ = "UnaryCall"  # Python's warning of a call that was never awaited names it


def mark_as_awaited(methods: Mapping[str, Any]) -> None:
    """Let ``iscoroutinefunction`` be true of the methods that return a :class:`UnaryCall`.

    :mod:`unittest.mock` asks for it, to make of a stub a mock whose methods can be awaited.
    """
    for method in methods.values():
        if inspect.isfunction(method) and str(method.__annotations__.get("return", "")).startswith("UnaryCall["):
            mark_coroutine_function(method)


@set_module("orbit_net.client")
class ResponseStream(CallInfo, Generic[Reply]):
    """The replies of a call, to be iterated over.

    The request is sent when the iteration begins, or on entering ``async with``. To leave early, use the block, or call
    :meth:`aclose`: the server is told at once. Raises :class:`~orbit_net.errors.RpcError` when the call fails.
    """

    __slots__ = ("_begun", "_request", "_sent")

    def __init__(self, call: ClientStream[Any, Reply], request: Any) -> None:
        super().__init__(call)
        self._request = request
        self._begun = False
        self._sent = False

    async def _send(self) -> None:
        """Send the request; what was cancelled before the message was queued can be repeated."""
        self._begun = True
        try:
            await self._call.send_message(self._request, end=True)
        finally:
            self._sent = self._call.sent > 0

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Reply:
        try:
            if not self._sent:
                await self._send()
            message: Reply | None = await self._call.recv_message()
        # Not for a cancellation: whoever gave up waiting for a reply may ask for it again.
        except Exception:
            self._call.close()
            raise
        if message is None:
            self._call.close()
            raise StopAsyncIteration
        return message

    async def __aenter__(self) -> Self:
        try:
            if not self._sent:
                await self._send()
        except BaseException:
            self._call.close()
            raise
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._call.close()

    async def aclose(self) -> None:
        """Cancel the call if it is still open. Does not wait."""
        self._call.close()

    def __del__(self) -> None:
        # One that was never iterated over has sent nothing, and its call has no end to be told of.
        if self._begun:
            self._call.close()

    def __repr__(self) -> str:
        return f"<{type(self).__name__} of {self._call!r}>"


class BidiResponseStream(ResponseStream[Reply]):
    """The replies of a full-duplex call whose requests come from an iterable, while the replies are read.

    The iterable is read by a task of the channel, as far ahead as the server takes messages, and closed when the call
    is over. What it raises cancels the call, and is raised where the replies are read.
    """

    __slots__ = ()

    def __init__(self, call: ClientStream[Any, Reply], requests: Iterable[Any] | AsyncIterable[Any]) -> None:
        super().__init__(call, requests)

    async def _send(self) -> None:
        self._begun = True
        try:
            await self._call.send_request()
        except BaseException:
            # Half of a call is no use to anybody: its requests have not begun.
            self._call.close()
            raise
        self._call.start_sender(self._request)
        self._sent = True


@set_module("orbit_net.client")
class CallOptions(TypedDict, total=False):
    """Call options, accepted by :class:`~orbit_net.client.Stub`, its ``with_options()`` and each RPC method.

    What a method is not given, or is given as None, is as the stub says.
    """

    timeout: Timeout
    """The call ends after that time, in seconds or as a timedelta; with 0 or less nothing is sent."""
    deadline: Deadline | None
    """The call ends then; with ``timeout`` too, by the earlier of the two."""
    metadata: MetadataLike | None
    """Sent with the request: text, or bytes under keys that end in ``-bin``."""
    compression: str | None
    """"gzip", "deflate", or "identity" for none."""
    wait_for_ready: bool | None
    """Whether to wait instead of fail while no connection can be made; None leaves it to the service config."""
    retry: bool | RetryPolicy
    """False makes one attempt; a policy replaces that of the service config."""
    hash_key: str | bytes | None
    """Calls of one key go to one server, if the channel balances by :class:`~orbit_net.client.RingHash`."""


_OPTIONS: Final = frozenset(CallOptions.__annotations__)


def _option(name: str, default: Any = None) -> DeprecatedMember:
    """Return the deprecated attribute that reads and sets one option of a stub."""

    def read(stub: Stub) -> Any:
        return vars(stub).get("_options", {}).get(name, default)

    def write(stub: Stub, value: Any) -> None:
        if name == "timeout" and value is not None:
            value = timeout_of(value)
        # A new dict, because a copy of the stub shares the old one. A subclass may assign before Stub.__init__().
        options: Any = {**vars(stub).get("_options", {}), name: value}
        vars(stub)["_options"] = _given(name, options)

    return DeprecatedMember(read, write, use=f"with_options({name}=...)")


@set_module("orbit_net.client")
class Stub:
    """Calls of one service on one channel.

    The options hold for every call that does not say otherwise: :class:`~orbit_net.client.CallOptions`.
    """

    # Hidden from type checkers, because a generated stub may have an rpc with one of these names.
    if not TYPE_CHECKING:
        timeout = _option("timeout")
        deadline = _option("deadline")
        metadata = _option("metadata")
        compression = _option("compression")
        wait_for_ready = _option("wait_for_ready")
        retry = _option("retry", default=True)
        hash_key = _option("hash_key")

    def __init_subclass__(cls, **options: Any) -> None:
        super().__init_subclass__(**options)
        mark_as_awaited(vars(cls))

    def __init__(self, channel: Channel | PooledConnection, **options: Unpack[CallOptions]) -> None:
        if isinstance(channel, type) or not callable(getattr(channel, "request", None)):
            raise invalid_argument("channel", channel, "a Channel, or a connection of a pool")
        self.channel = channel
        self._options: dict[str, Any] = _given(f"{type(self).__name__}()", options)
        if "deadline" in self._options:
            remaining(self._options["deadline"])
        if "timeout" in self._options:
            self._options["timeout"] = timeout_of(self._options["timeout"])

    def with_options(self, **options: Unpack[CallOptions]) -> Self:
        """Return the stub with other options, to be used for some calls or for one.

        What is not named stays as it is; None takes an option back. Raises :class:`TypeError` for any other.

        Example::

            await GreeterStub(channel).with_options(retry=False, wait_for_ready=True).say(Hello(name="Ada"))
        """
        _check("with_options()", options)
        return type(self)(self.channel, **self._options | options)  # type: ignore[arg-type]

    def having(self, **options: Unpack[CallOptions]) -> Self:
        """Alias of :meth:`with_options`."""
        return Stub.with_options(self, **options)

    def _call(
        self,
        path: str,
        cardinality: Cardinality,
        request_type: type[Request],
        reply_type: type[Reply],
        options: CallOptions,
    ) -> ClientStream[Request, Reply]:
        chosen = self._options | _given(path, options) if options else self._options
        return self.channel.request(path, cardinality, request_type, reply_type, **chosen)

    def _unary_unary(
        self,
        path: str,
        request: Any,
        reply_type: type[Reply],
        *,
        request_type: type[Any] | None = None,
        **options: Unpack[CallOptions],
    ) -> UnaryCall[Reply]:
        call = self._call(path, Cardinality.UNARY_UNARY, request_type or type(request), reply_type, options)
        return UnaryCall(call, reply_to(call, request))

    def _unary_stream(
        self,
        path: str,
        request: Any,
        reply_type: type[Reply],
        *,
        request_type: type[Any] | None = None,
        **options: Unpack[CallOptions],
    ) -> ResponseStream[Reply]:
        call = self._call(path, Cardinality.UNARY_STREAM, request_type or type(request), reply_type, options)
        return ResponseStream(call, request)

    def _stream_unary(
        self,
        path: str,
        requests: Iterable[Request] | AsyncIterable[Request],
        request_type: type[Request],
        reply_type: type[Reply],
        **options: Unpack[CallOptions],
    ) -> UnaryCall[Reply]:
        check_requests(requests, request_type)
        call = self._call(path, Cardinality.STREAM_UNARY, request_type, reply_type, options)
        return UnaryCall(call, call.reply_to(requests))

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
        requests: Iterable[Request] | AsyncIterable[Request],
        **options: Unpack[CallOptions],
    ) -> ResponseStream[Reply]: ...

    def _stream_stream(
        self,
        path: str,
        request_type: type[Request],
        reply_type: type[Reply],
        requests: Iterable[Request] | AsyncIterable[Request] | None = None,
        **options: Unpack[CallOptions],
    ) -> ClientStream[Request, Reply] | ResponseStream[Reply]:
        if requests is not None:
            check_requests(requests, request_type)
        call = self._call(path, Cardinality.STREAM_STREAM, request_type, reply_type, options)
        return call if requests is None else BidiResponseStream(call, requests)


def _given(where: str, options: CallOptions) -> dict[str, Any]:
    """Return the options that say something."""
    _check(where, options)
    return {name: value for name, value in options.items() if value is not None}


def _check(where: str, options: CallOptions) -> None:
    if not options.keys() <= _OPTIONS:
        unknown = next(name for name in options if name not in _OPTIONS)
        raise TypeError(f"{where} has no option {unknown!r}; its options are {', '.join(CallOptions.__annotations__)}")


def check_requests(
    requests: object, request_type: type[Any], kinds: tuple[type[Any], ...] = (AsyncIterable, Iterable)
) -> None:
    """Raise :class:`MessageTypeError` for what is given as the requests of a call, and is of none of ``kinds``."""
    # One message in the place of a stream is the usual mistake, and nothing has been sent yet.
    if not isinstance(requests, kinds):
        raise MessageTypeError(f"an iterable of {request_type.__name__}", type(requests).__name__)
