"""Generates the source of a client stub class, async or blocking."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from orbit_net.compiler.emitters.comments import docstring
from orbit_net.compiler.emitters.layout import call

if TYPE_CHECKING:
    from orbit_net.compiler.emitters.model import Method, Service
    from orbit_net.compiler.emitters.names import Names

__all__ = ["AWAITED", "BLOCKING", "Manner", "stub_class"]

_CLIENT: Final = "orbit_net.client"


@dataclass(frozen=True, slots=True)
class Manner:
    """How calls are made: ``module`` has the classes that stubs are made of, and ``awaited`` tells which those are."""

    module: str
    awaited: bool


AWAITED: Final = Manner(_CLIENT, awaited=True)
BLOCKING: Final = Manner("orbit_net.sync", awaited=False)


def stub_class(service: Service, names: Names, manner: Manner = AWAITED) -> str:
    """Return the class ``XStub`` of a service, with a method for each rpc."""
    head = [
        f"class {service.stub}({names.use(manner.module, 'Stub')}):",
        docstring(service.comment or f"Calls the service ``{service.proto_name}``.", "    "),
    ]
    return "\n\n".join(["\n".join(head), *(_method(method, names, manner) for method in service.methods)])


def _method(method: Method, names: Names, manner: Manner) -> str:
    request, reply = names.message(method.request), names.message(method.reply)
    match method.kind:
        case "unary_unary" | "unary_stream":
            given, arguments = f"request: {request}", ["request", reply, f"request_type={request}"]
        case "stream_unary":
            given, arguments = f"requests: {_requests(request, names, manner)}", ["requests", request, reply]
        case _:
            return _full_duplex(method, request, reply, names, manner)
    if method.server_streaming:
        result = f"{names.use(manner.module, 'ResponseStream')}[{reply}]"
    else:
        result = f"{names.use(manner.module, 'UnaryCall')}[{reply}]" if manner.awaited else reply
    return "\n".join([_signature(method, given, result, names), *_body(method, arguments)])


def _full_duplex(method: Method, request: str, reply: str, names: Names, manner: Manner) -> str:
    """Return a method that gives a stream to send on and to receive from, or the replies to an iterable."""
    requests = _requests(request, names, manner)
    stream = f"{names.use(manner.module, 'ClientStream')}[{request}, {reply}]"
    replies = f"{names.use(manner.module, 'ResponseStream')}[{reply}]"
    lines = []
    if method.name != "_":  # mypy takes each decorated function of that name for a separate one
        for given, result in (("None = None", stream), (requests, replies)):
            signature = _signature(method, f"requests: {given}", result, names, " ...")
            lines += [f"    @{names.use('typing', 'overload')}", signature, ""]
    lines.append(_signature(method, f"requests: {requests} | None = None", f"{stream} | {replies}", names))
    return "\n".join([*lines, *_body(method, [request, reply, "requests"])])


def _signature(method: Method, given: str, result: str, names: Names, body: str = "") -> str:
    options = f"**options: {names.use('typing', 'Unpack')}[{names.use(_CLIENT, 'CallOptions')}]"
    return call(f"    def {method.name}(", ["self", given, options], f") -> {result}:{body}")


def _body(method: Method, arguments: list[str]) -> list[str]:
    route = f'"{method.route}"'
    return [
        docstring(method.comment or f"Call ``{method.route}``.", "        "),
        call(f"        return self._{method.kind}(", [route, *arguments, "**options"], ")"),
    ]


def _requests(request: str, names: Names, manner: Manner) -> str:
    iterable = f"{names.use('collections.abc', 'Iterable')}[{request}]"
    return f"{iterable} | {names.use('collections.abc', 'AsyncIterable')}[{request}]" if manner.awaited else iterable
