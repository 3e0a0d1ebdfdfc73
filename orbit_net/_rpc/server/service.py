"""The base class of generated services, which adapts plain methods to handlers of the four call types."""

from __future__ import annotations

import logging
from abc import ABC, abstractmethod
from inspect import getattr_static, isasyncgenfunction, iscoroutinefunction
from typing import TYPE_CHECKING, Any

from grpclib.const import Cardinality

from orbit_net._base.public import set_module
from orbit_net._rpc.server.blocking import PlainMethod, converse, send_all

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from grpclib.const import Handler

    from orbit_net._rpc.server.call import ServerStream

_log = logging.getLogger("orbit_net.server")


@set_module("orbit_net.server")
class Service(ABC):
    """The base class of services. A generated subclass maps method paths to its methods in ``__mapping__``.

    A method may be async, or block: a plain ``def`` or generator runs in a thread of the server's executor.
    """

    @abstractmethod
    def __mapping__(self) -> dict[str, Handler]:
        """Return a ``grpclib.const.Handler`` for each method path."""

    def __descriptors__(self) -> tuple[bytes, ...]:
        """Return the serialized ``FileDescriptorProto`` of each file that defines the service, and of its imports.

        Generated bases override this. Without descriptors, server reflection can only list the service's name.
        """
        return ()

    def _unary_unary(self, method: Callable[[Any], Any]) -> Callable[[ServerStream[Any, Any]], Awaitable[None]]:
        async def handle(stream: ServerStream[Any, Any]) -> None:
            await stream.send_message(await method(await stream.recv_message()))

        return handle if iscoroutinefunction(method) else PlainMethod(method, Cardinality.UNARY_UNARY).handle

    def _unary_stream(self, method: Callable[[Any], Any]) -> Callable[[ServerStream[Any, Any]], Awaitable[None]]:
        async def handle(stream: ServerStream[Any, Any]) -> None:
            await send_all(stream, method(await stream.recv_message()))

        if isasyncgenfunction(method) or _is_placeholder(self, method):
            return handle
        return PlainMethod(method, Cardinality.UNARY_STREAM).handle

    def _stream_unary(self, method: Callable[[Any], Any]) -> Callable[[ServerStream[Any, Any]], Awaitable[None]]:
        async def handle(stream: ServerStream[Any, Any]) -> None:
            await stream.send_message(await method(stream))

        return handle if iscoroutinefunction(method) else PlainMethod(method, Cardinality.STREAM_UNARY).handle

    def _stream_stream(self, method: Callable[[Any], Any]) -> Callable[[ServerStream[Any, Any]], Awaitable[None]]:
        # Either an async generator that yields responses, or a coroutine that sends them on the stream.
        async def handle(stream: ServerStream[Any, Any]) -> None:
            await send_all(stream, method(stream))

        async def handle_coroutine(stream: ServerStream[Any, Any]) -> None:
            await converse(stream, method(stream))

        if iscoroutinefunction(method):
            return handle_coroutine
        if isasyncgenfunction(method) or _is_placeholder(self, method):
            return handle
        return PlainMethod(method, Cardinality.STREAM_STREAM).handle


def _generated_bases(service: object) -> list[type]:
    """Return the bases that define ``__mapping__`` and the rpcs' placeholders. A subclass may extend the mapping."""
    mapping = [cls for cls in type(service).__mro__ if "__mapping__" in vars(cls) and cls is not Service]
    return [cls for cls in mapping if not any(other in cls.__mro__[1:] for other in mapping)]


def _is_placeholder(service: Service, method: object) -> bool:
    """Return whether a method only raises UNIMPLEMENTED. It is a plain ``def``, but needs no thread."""
    function = getattr(method, "__func__", method)
    bases = [base for base in _generated_bases(service) if "__descriptors__" in vars(base)]
    return any(function is member for base in bases for member in vars(base).values())


def warn_of_misnamed_methods(service: Any) -> None:
    """Log each public method whose name differs from that of an unimplemented rpc only in case or underscores."""
    bases = _generated_bases(service)
    if type(service) in bases:
        return
    placeholders = {name: method for cls in reversed(bases) for name, method in vars(cls).items()}
    methods = {name: getattr_static(service, name, None) for name in dir(service) if not name.startswith("_")}
    unimplemented = {_folded(name): name for name, method in placeholders.items() if methods.get(name, name) is method}
    for name, method in methods.items():
        key = _folded(name)
        if name in placeholders or key not in unimplemented or not callable(method):
            continue
        for path in service.__mapping__():
            if _folded(path.rpartition("/")[2]) == key:
                _log.warning(
                    "%s.%s is not a handler, so %s is unimplemented: rename it to %s",
                    type(service).__name__,
                    name,
                    path,
                    unimplemented[key],
                )


def _folded(name: str) -> str:
    return name.replace("_", "").lower()
