"""Method handlers, and the table in which a server finds the handler of a call."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, NamedTuple

import orbit_net.grpcio._interfaces as _interfaces

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping

    from orbit_net.grpcio._typing import DeserializingFunction, SerializingFunction


class _MethodFields(NamedTuple):
    request_streaming: bool
    response_streaming: bool
    request_deserializer: DeserializingFunction | None
    response_serializer: SerializingFunction | None
    unary_unary: Callable[..., Any] | None
    unary_stream: Callable[..., Any] | None
    stream_unary: Callable[..., Any] | None
    stream_stream: Callable[..., Any] | None


class RpcMethodHandler(_MethodFields, _interfaces.RpcMethodHandler):
    """A method handler as a named tuple, which interceptors copy with ``_replace()``."""


class _HandlerCallDetails(NamedTuple):
    method: str
    invocation_metadata: Any


def unary_unary_rpc_method_handler(
    behavior: Callable[..., Any],
    request_deserializer: DeserializingFunction | None = None,
    response_serializer: SerializingFunction | None = None,
) -> _interfaces.RpcMethodHandler:
    """Return the handler of a method ``behavior(request, context)`` that returns one response."""
    return RpcMethodHandler(False, False, request_deserializer, response_serializer, behavior, None, None, None)


def unary_stream_rpc_method_handler(
    behavior: Callable[..., Any],
    request_deserializer: DeserializingFunction | None = None,
    response_serializer: SerializingFunction | None = None,
) -> _interfaces.RpcMethodHandler:
    """Return the handler of a method ``behavior(request, context)`` that yields responses."""
    return RpcMethodHandler(False, True, request_deserializer, response_serializer, None, behavior, None, None)


def stream_unary_rpc_method_handler(
    behavior: Callable[..., Any],
    request_deserializer: DeserializingFunction | None = None,
    response_serializer: SerializingFunction | None = None,
) -> _interfaces.RpcMethodHandler:
    """Return the handler of a method ``behavior(request_iterator, context)`` that returns one response."""
    return RpcMethodHandler(True, False, request_deserializer, response_serializer, None, None, behavior, None)


def stream_stream_rpc_method_handler(
    behavior: Callable[..., Any],
    request_deserializer: DeserializingFunction | None = None,
    response_serializer: SerializingFunction | None = None,
) -> _interfaces.RpcMethodHandler:
    """Return the handler of a method ``behavior(request_iterator, context)`` that yields responses."""
    return RpcMethodHandler(True, True, request_deserializer, response_serializer, None, None, None, behavior)


def behavior_of(handler: _interfaces.RpcMethodHandler) -> Any:
    """Return the one function of a handler that fits its kind."""
    if handler.request_streaming:
        return handler.stream_stream if handler.response_streaming else handler.stream_unary
    return handler.unary_stream if handler.response_streaming else handler.unary_unary


class DictionaryGenericHandler(_interfaces.ServiceRpcHandler):
    """The handlers of one service, by path."""

    def __init__(self, service: str, method_handlers: Mapping[str, _interfaces.RpcMethodHandler]) -> None:
        self._name = service
        self._method_handlers = {f"/{service}/{method}": handler for method, handler in method_handlers.items()}

    def service_name(self) -> str:
        """Return the full name of the service."""
        return self._name

    def service(self, handler_call_details: _interfaces.HandlerCallDetails) -> _interfaces.RpcMethodHandler | None:
        """Return the handler of the call's method, or None."""
        return self._method_handlers.get(handler_call_details.method)


def method_handlers_generic_handler(
    service: str, method_handlers: Mapping[str, _interfaces.RpcMethodHandler]
) -> _interfaces.ServiceRpcHandler:
    """Return a generic handler for the methods of ``service``, given by their names."""
    return DictionaryGenericHandler(service, method_handlers)


def validate_generic_rpc_handlers(generic_rpc_handlers: Iterable[Any]) -> None:
    """Raise :class:`AttributeError` for an object that is not a generic handler."""
    for handler in generic_rpc_handlers:
        if getattr(handler, "service", None) is None:
            raise AttributeError(f"{handler!r} is not a grpc.GenericRpcHandler: it has no method 'service'")


class HandlerTable:
    """The registered and generic handlers of a server. Registered ones come first, then generic ones in order.

    ``known`` has every path that a dictionary names. ``fixed`` has those whose handler is found without user code.
    """

    def __init__(self) -> None:
        self.known: dict[str, _interfaces.RpcMethodHandler] = {}
        self.fixed: dict[str, _interfaces.RpcMethodHandler] = {}
        self._dynamic: list[_interfaces.GenericRpcHandler] = []

    @property
    def has_dynamic(self) -> bool:
        """Whether finding a handler that is not ``fixed`` runs user code."""
        return bool(self._dynamic)

    def add_generic(self, generic_rpc_handlers: Iterable[_interfaces.GenericRpcHandler]) -> None:
        """Append generic handlers."""
        handlers = tuple(generic_rpc_handlers)
        validate_generic_rpc_handlers(handlers)
        for generic in handlers:
            paths = generic._method_handlers if type(generic) is DictionaryGenericHandler else None
            self.known = (paths or {}) | self.known
            if paths is None or self._dynamic:
                self._dynamic.append(generic)
            else:
                self.fixed = paths | self.fixed

    def add_registered(self, service: str, method_handlers: Mapping[str, _interfaces.RpcMethodHandler]) -> None:
        """Add the handlers of a service, replacing earlier ones for the same methods."""
        paths = DictionaryGenericHandler(service, method_handlers)._method_handlers
        self.known, self.fixed = self.known | paths, self.fixed | paths

    def find(self, details: _interfaces.HandlerCallDetails) -> _interfaces.RpcMethodHandler | None:
        """Return the handler of a call, or None."""
        handler = self.fixed.get(details.method)
        if handler is None:
            for generic in self._dynamic:
                handler = generic.service(details)
                if handler is not None:
                    break
        return handler
