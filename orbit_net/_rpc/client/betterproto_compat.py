"""Patches that make betterproto's generated stubs work on both asyncio and trio.

:func:`install` replaces three methods of the stub base class of betterproto2 and betterproto 2.0.0b7. Each original
method has a fault:

- The method for bidirectional streaming sends its requests in a task that it starts with ``asyncio.ensure_future``.
  That hangs on trio, and on asyncio it loses the exceptions of the request iterator. The replacement starts that task
  in the channel's task group.
- The method for client streaming exhausts the request iterator before it reads the response, and so misses an early
  error from the server.
- The method for server streaming keeps the call inside an async generator. Nothing closes that generator when the
  caller stops reading early, so the call would be cancelled only by the garbage collector.

Stubs on other libraries' channels keep the original behavior. Forks and vendored copies of betterproto are not patched,
since they may have changed these methods. See :mod:`orbit_net._rpc.client.betterproto_forks`.
"""

from __future__ import annotations

import sys
from contextlib import suppress
from functools import cache, partial, wraps
from importlib import import_module
from typing import TYPE_CHECKING, Any, Self

from grpclib.const import Cardinality

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable, Callable


MODULES = ("betterproto2.grpclib.grpclib_client", "betterproto.grpc.grpclib_client")
_MARK = "__orbit_net__"


class CallMaker:
    """Marker base class of this library's channels. Stubs on any other channel keep betterproto's own methods."""

    __slots__ = ()


def install() -> None:
    """Patch the stub base classes of betterproto and betterproto2 so that streaming calls work on asyncio and trio.

    Only packages that are already imported are patched. Idempotent and cheap. Every channel calls it when it is created
    and opened; on asyncio, call it yourself if the stubs are imported after that.
    """
    for name in unpatched():
        with suppress(AttributeError):  # a version with other methods keeps them
            _replace(sys.modules[name].ServiceStub)


@cache
def install_all() -> None:
    """Import and patch the packages that are installed. Trio needs this, since an unpatched stub sends nothing."""
    for name in MODULES:
        with suppress(ImportError):
            import_module(name)
    install()


def unpatched() -> list[str]:
    """Return the names of the imported modules whose stubs are not patched."""
    imported = (name for name in MODULES if sys.modules.get(name) is not None)
    return [
        name for name in imported if not hasattr(getattr(sys.modules[name].ServiceStub, "_stream_stream", None), _MARK)
    ]


def _replace(stub: Any) -> None:
    unary_stream, stream_unary = stub._unary_stream, stub._stream_unary  # noqa: SLF001
    stream_stream = stub._stream_stream  # noqa: SLF001

    @wraps(unary_stream)
    def _unary_stream(
        self: Any, route: str, request: Any, response_type: type[Any], **options: Any
    ) -> AsyncIterator[Any]:
        if not isinstance(self.channel, CallMaker):
            replies: AsyncIterator[Any] = unary_stream(self, route, request, response_type, **options)
            return replies
        call = _request(self, route, Cardinality.UNARY_STREAM, type(request), response_type, options)
        return _Replies(call, partial(call.send_message, request, end=True))

    @wraps(stream_unary)
    async def _stream_unary(
        self: Any, route: str, requests: Any, request_type: type[Any], response_type: type[Any], **options: Any
    ) -> Any:
        if not isinstance(self.channel, CallMaker):
            return await stream_unary(self, route, requests, request_type, response_type, **options)
        return await _request(self, route, Cardinality.STREAM_UNARY, request_type, response_type, options).reply_to(
            requests
        )

    @wraps(stream_stream)
    def _stream_stream(
        self: Any, route: str, requests: Any, request_type: type[Any], response_type: type[Any], **options: Any
    ) -> AsyncIterator[Any]:
        if not isinstance(self.channel, CallMaker):
            replies: AsyncIterator[Any] = stream_stream(self, route, requests, request_type, response_type, **options)
            return replies
        call = _request(self, route, Cardinality.STREAM_STREAM, request_type, response_type, options)

        async def begin() -> None:
            await call.send_request()
            call.start_sender(requests)

        return _Replies(call, begin)

    setattr(_stream_stream, _MARK, True)
    stub._unary_stream, stub._stream_unary = _unary_stream, _stream_unary  # noqa: SLF001
    stub._stream_stream = _stream_stream  # noqa: SLF001


def _request(
    stub: Any, route: str, cardinality: Cardinality, request_type: Any, reply_type: Any, options: dict[str, Any]
) -> Any:
    """Create a call, taking omitted options from the stub."""
    given = {name: options.get(name) for name in ("timeout", "deadline", "metadata")}
    chosen = {name: getattr(stub, name) if value is None else value for name, value in given.items()}
    return stub.channel.request(route, cardinality, request_type, reply_type, **chosen)


class _Replies:
    """An iterator over response messages that closes its call when it is exhausted, fails or is dropped."""

    def __init__(self, call: Any, begin: Callable[[], Awaitable[None]]) -> None:
        self._call = call
        self._begin: Callable[[], Awaitable[None]] | None = begin

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Any:
        try:
            if self._begin is not None:
                begin, self._begin = self._begin, None
                await begin()
            message = await self._call.recv_message()
        except BaseException:
            self._call.close()
            raise
        if message is None:
            self._call.close()
            raise StopAsyncIteration
        return message

    async def aclose(self) -> None:
        """Cancel the call if it is still open, as closing betterproto's generator does."""
        self._call.close()

    def __del__(self) -> None:
        # betterproto has no context manager: after a break, dropping the iterator is the only signal to cancel.
        self._call._close_soon()  # noqa: SLF001
