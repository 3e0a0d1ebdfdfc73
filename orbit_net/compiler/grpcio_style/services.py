"""Generates a ``_pb2_grpc.py`` module: each service's stub, servicer, registration function and static calls."""

from __future__ import annotations

import keyword
from typing import TYPE_CHECKING, Final

from orbit_net.compiler.emitters.comments import docstring, full_comment
from orbit_net.compiler.grpcio_style.names import alias, header, import_lines, is_importable
from orbit_net.compiler.naming.symbols import local_name

if TYPE_CHECKING:
    from collections.abc import Iterator

    from orbit_net.compiler.frontend.tree import File, Message, Method, Node, Service

ADAPTER_IMPORT: Final = "from orbit_net import grpcio as grpc"
EITHER_IMPORT: Final = f"try:\n    import grpc\nexcept ModuleNotFoundError:\n    {ADAPTER_IMPORT}"

_CALL_DEFAULTS: Final = {
    "options": (),
    "channel_credentials": None,
    "call_credentials": None,
    "insecure": False,
    "compression": None,
    "wait_for_ready": None,
    "timeout": None,
    "metadata": None,
}


def services_source(file: File, grpc_import: str) -> str:
    """Return the module; ``grpc_import`` is the code that binds the name ``grpc``."""
    protos = (target.file.name for service in file.services for method in service.methods for target in method.targets)
    lines = [header(file), '"""Stubs and servicers, for the API of grpcio."""', "", grpc_import, *import_lines(protos)]
    for service in file.services:
        for part in (_stub, _servicer, _registration, _static_calls):
            lines += ["", "", *part(service)]
    return "\n".join([*lines, ""])


def _stub(service: Service) -> Iterator[str]:
    yield f"class {service.name}Stub:"
    yield _docstring(service, "    ", f"The client of {service.full_name}.")
    yield ""
    yield "    def __init__(self, channel):"
    yield '        """Create the stub on a ``grpc.Channel`` or a ``grpc.aio.Channel``."""'
    for method in service.methods:
        request, response = map(_class, method.targets)
        yield f"        self.{_identifier(method)} = channel.{_kind(method)}("
        yield f'            "/{service.full_name}/{method.name}",'
        yield f"            request_serializer={request}.SerializeToString,"
        yield f"            response_deserializer={response}.FromString,"
        yield "            _registered_method=True,"
        yield "        )"


def _servicer(service: Service) -> Iterator[str]:
    yield f"class {service.name}Servicer:"
    yield _docstring(service, "    ", f"The base class for implementations of {service.full_name}.")
    for method in service.methods:
        yield ""
        yield f"    def {_identifier(method)}(self, {_parameter(method)}, context):"
        yield _docstring(method, "        ", f"Handle a call of {method.name}.")
        yield "        context.set_code(grpc.StatusCode.UNIMPLEMENTED)"
        yield '        context.set_details("Method not implemented!")'
        yield '        raise NotImplementedError("Method not implemented!")'


def _registration(service: Service) -> Iterator[str]:
    yield f"def add_{service.name}Servicer_to_server(servicer, server):"
    yield f'    """Serve {service.full_name} with ``servicer``."""'
    yield "    handlers = {"
    for method in service.methods:
        request, response = map(_class, method.targets)
        yield f'        "{method.name}": grpc.{_kind(method)}_rpc_method_handler('
        yield f"            servicer.{_identifier(method)},"
        yield f"            request_deserializer={request}.FromString,"
        yield f"            response_serializer={response}.SerializeToString,"
        yield "        ),"
    yield "    }"
    yield f'    generic = grpc.method_handlers_generic_handler("{service.full_name}", handlers)'
    yield "    server.add_generic_rpc_handlers((generic,))"
    yield f'    server.add_registered_method_handlers("{service.full_name}", handlers)'


def _static_calls(service: Service) -> Iterator[str]:
    yield f"class {_identifier(service)}:"
    yield f'    """Calls of {service.full_name} without a stub, through ``grpc.experimental``."""'
    for method in service.methods:
        request, response = map(_class, method.targets)
        yield from ("", "    @staticmethod", f"    def {_identifier(method)}(")
        yield from (f"        {name}," for name in (_parameter(method), "target"))
        yield from (f"        {name}={default!r}," for name, default in _CALL_DEFAULTS.items())
        yield from ("    ):", f"        return grpc.experimental.{_kind(method)}(")
        path = f'"/{service.full_name}/{method.name}"'
        arguments = [_parameter(method), "target", path, f"{request}.SerializeToString", f"{response}.FromString"]
        arguments += [*(f"{name}={name}" for name in _CALL_DEFAULTS), "_registered_method=True"]
        yield from (f"            {argument}," for argument in arguments)
        yield "        )"


def _docstring(node: Node, indent: str, default: str) -> str:
    return docstring(full_comment(node) or default, indent)


def _kind(method: Method) -> str:
    return "_".join("stream" if streams else "unary" for streams in method.streams)


def _parameter(method: Method) -> str:
    return "request_iterator" if method.streams[0] else "request"


def _identifier(node: Method | Service) -> str:
    """Return the name, with underscores appended if it is a keyword or would hide a name that the module uses."""
    assert node.parent is not None
    name = node.name
    if keyword.iskeyword(name) or name == ("grpc" if node.parent is node.file else "staticmethod"):
        taken = {sibling.name for sibling in node.parent.children()}
        while name in taken:
            name += "_"
    return name


def _class(message: Message) -> str:
    expression = alias(message.file.name)
    for part in local_name(message).split("."):
        expression = f"{expression}.{part}" if is_importable(part) else f'getattr({expression}, "{part}")'
    return expression
