"""The base of generated stubs: the four kinds of call."""

from __future__ import annotations

from collections.abc import AsyncIterable, Iterable
from typing import TYPE_CHECKING, Any, Final, Self, TypeVar, overload

from grpclib.const import Cardinality

from orbit_net._base.deprecation import DeprecatedMember
from orbit_net._base.public import set_module
from orbit_net._base.validation import bad, remaining, timeout_of
from orbit_net._rpc.client.call_options import CallOptions
from orbit_net._rpc.client.response_stream import Conversation, ResponseStream
from orbit_net._rpc.client.unary_call import UnaryCall, mark_as_awaited, reply_to
from orbit_net.errors import MessageTypeError

if TYPE_CHECKING:
    from typing import Unpack

    from orbit_net._rpc.client.call import ClientStream
    from orbit_net._rpc.client.channel import Channel
    from orbit_net._rpc.client.pool.pooled_connection import PooledConnection


Request = TypeVar("Request")
Reply = TypeVar("Reply")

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

    return DeprecatedMember(read, write, use=f"having({name}=...)")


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
            raise bad("channel", channel, "a Channel, or a connection of a pool")
        self.channel = channel
        self._options: dict[str, Any] = _given(f"{type(self).__name__}()", options)
        if "deadline" in self._options:
            remaining(self._options["deadline"])
        if "timeout" in self._options:
            self._options["timeout"] = timeout_of(self._options["timeout"])

    def having(self, **options: Unpack[CallOptions]) -> Self:
        """Return the stub with other options, to be used for some calls or for one.

        What is not named stays as it is; None takes an option back. Raises :class:`TypeError` for any other.

        Example::

            await GreeterStub(channel).having(retry=False, wait_for_ready=True).say(Hello(name="Ada"))
        """
        _check("having()", options)
        return type(self)(self.channel, **self._options | options)  # type: ignore[arg-type]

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
        return call if requests is None else Conversation(call, requests)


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
