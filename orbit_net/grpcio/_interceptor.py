"""Client interceptors of the blocking API."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any, Final, NamedTuple, NoReturn, Self

from orbit_net.grpcio import _interfaces as base
from orbit_net.grpcio import _signatures
from orbit_net.grpcio._channel import _Finished
from orbit_net.grpcio._types import RpcError, StatusCode

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit_net.grpcio._types import CallCredentials, ChannelConnectivity, Compression
    from orbit_net.grpcio._typing import DeserializingFunction, MetadataType, SerializingFunction

_INTERCEPTORS: Final = (
    base.UnaryUnaryClientInterceptor,
    base.UnaryStreamClientInterceptor,
    base.StreamUnaryClientInterceptor,
    base.StreamStreamClientInterceptor,
)


class _Details(NamedTuple):
    method: str
    timeout: float | None
    metadata: MetadataType | None
    credentials: CallCredentials | None
    wait_for_ready: bool | None
    compression: Compression | None


class _ClientCallDetails(_Details, base.ClientCallDetails):
    """The details that an interceptor receives. It may pass on any object with some of these attributes."""


class _UnaryOutcome(_Finished):
    """A successful blocking call, as ``continuation`` returns it."""

    def __init__(self, response: Any, call: base.Call) -> None:
        self._response = response
        self._call = call

    def initial_metadata(self) -> MetadataType:
        return self._call.initial_metadata()

    def trailing_metadata(self) -> MetadataType:
        return self._call.trailing_metadata()

    def code(self) -> StatusCode:
        return self._call.code()

    def details(self) -> str:
        return self._call.details()

    def time_remaining(self) -> float | None:
        return self._call.time_remaining()

    def result(self, timeout: float | None = None) -> Any:
        return self._response

    def exception(self, timeout: float | None = None) -> None:
        return None


class _FailureOutcome(RpcError, _Finished):
    """A call that an exception kept from starting. Its result, and its first response, raise that exception."""

    def __init__(self, exception: Exception, traceback: object = None) -> None:
        super().__init__()
        self._exception = exception

    def initial_metadata(self) -> Any:
        return None

    def trailing_metadata(self) -> Any:
        return None

    def code(self) -> StatusCode:
        return StatusCode.INTERNAL

    def details(self) -> str:
        return f"an interceptor failed with {type(self._exception).__name__}"

    def result(self, timeout: float | None = None) -> NoReturn:
        raise self._exception

    def exception(self, timeout: float | None = None) -> BaseException:
        return self._exception

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> NoReturn:
        raise self._exception

    next = __next__


class _MultiCallable:
    """Runs one interceptor around the callable that ``inner(method)`` returns."""

    _entry: str
    """The method of that callable which starts a call without waiting for it."""

    def __init__(self, inner: Callable[[str], Any], method: str, intercept: Callable[..., Any]) -> None:
        self._inner = inner
        self._method = method
        self._intercept = intercept

    def _proceed(self, entry: str, original: _ClientCallDetails, details: Any, request: Any) -> Any:
        options: dict[str, Any] = {
            name: getattr(details, name, default) for name, default in original._asdict().items()
        }
        return getattr(self._inner(options.pop("method")), entry)(request, **options)

    def _proceed_blocking(self, original: _ClientCallDetails, details: Any, request: Any) -> Any:
        try:
            return _UnaryOutcome(*self._proceed("with_call", original, details, request))
        except RpcError as error:
            return error
        except Exception as error:  # noqa: BLE001 - raised by result()
            return _FailureOutcome(error)

    def _complete(self, request: Any, *options: Any) -> tuple[Any, base.Call]:
        details = _ClientCallDetails(self._method, *options)
        call = self._intercept(partial(self._proceed_blocking, details), details, request)
        return call.result(), call

    def _start(self, request: Any, *options: Any) -> Any:
        details = _ClientCallDetails(self._method, *options)
        try:
            return self._intercept(partial(self._proceed, self._entry, details), details, request)
        except Exception as error:  # noqa: BLE001 - raised by result() or next()
            return _FailureOutcome(error)


class _UnaryUnaryMultiCallable(_MultiCallable, _signatures.UnaryUnary):
    _entry = "future"


class _UnaryStreamMultiCallable(_MultiCallable, _signatures.UnaryStream):
    _entry = "__call__"


class _StreamUnaryMultiCallable(_MultiCallable, _signatures.StreamUnary):
    _entry = "future"


class _StreamStreamMultiCallable(_MultiCallable, _signatures.StreamStream):
    _entry = "__call__"


class _Channel(base.Channel):
    """A channel with one interceptor."""

    def __init__(self, channel: base.Channel, interceptor: object) -> None:
        self._channel = channel
        self._interceptor = interceptor

    def subscribe(self, callback: Callable[[ChannelConnectivity], object], try_to_connect: bool = False) -> None:
        self._channel.subscribe(callback, try_to_connect=try_to_connect)

    def unsubscribe(self, callback: Callable[[ChannelConnectivity], object]) -> None:
        self._channel.unsubscribe(callback)

    def _wrap(self, kind: str, interface: type, wrapper: type[_MultiCallable], method: str, *rest: Any) -> Any:
        def inner(path: str) -> Any:
            return getattr(self._channel, kind)(path, *rest)

        if not isinstance(self._interceptor, interface):
            return inner(method)
        return wrapper(inner, method, getattr(self._interceptor, f"intercept_{kind}"))

    def unary_unary(
        self,
        method: str,
        request_serializer: SerializingFunction | None = None,
        response_deserializer: DeserializingFunction | None = None,
        _registered_method: bool | None = False,
    ) -> Any:
        rest = request_serializer, response_deserializer, _registered_method
        return self._wrap("unary_unary", base.UnaryUnaryClientInterceptor, _UnaryUnaryMultiCallable, method, *rest)

    def unary_stream(
        self,
        method: str,
        request_serializer: SerializingFunction | None = None,
        response_deserializer: DeserializingFunction | None = None,
        _registered_method: bool | None = False,
    ) -> Any:
        rest = request_serializer, response_deserializer, _registered_method
        return self._wrap("unary_stream", base.UnaryStreamClientInterceptor, _UnaryStreamMultiCallable, method, *rest)

    def stream_unary(
        self,
        method: str,
        request_serializer: SerializingFunction | None = None,
        response_deserializer: DeserializingFunction | None = None,
        _registered_method: bool | None = False,
    ) -> Any:
        rest = request_serializer, response_deserializer, _registered_method
        return self._wrap("stream_unary", base.StreamUnaryClientInterceptor, _StreamUnaryMultiCallable, method, *rest)

    def stream_stream(
        self,
        method: str,
        request_serializer: SerializingFunction | None = None,
        response_deserializer: DeserializingFunction | None = None,
        _registered_method: bool | None = False,
    ) -> Any:
        rest = request_serializer, response_deserializer, _registered_method
        return self._wrap(
            "stream_stream", base.StreamStreamClientInterceptor, _StreamStreamMultiCallable, method, *rest
        )

    def close(self) -> None:
        self._channel.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, exc_type: object, exc_val: object, exc_tb: object) -> None:
        self.close()


def intercept_channel(channel: base.Channel, *interceptors: object) -> base.Channel:
    """Return a channel that passes each call through ``interceptors``, the first outermost, and then to ``channel``.

    Raises :class:`TypeError` for an object that is none of the four kinds of client interceptor.
    """
    for interceptor in reversed(interceptors):
        if not isinstance(interceptor, _INTERCEPTORS):
            kinds = ", ".join(kind.__name__ for kind in _INTERCEPTORS)
            raise TypeError(f"an interceptor must be one of {kinds}, not {type(interceptor).__name__}")
        channel = _Channel(channel, interceptor)
    return channel
