"""The intermediate model of the gRPC services and methods from which stub modules are generated."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

from .casing import pascal_case, snake_case
from .comments import main_comment
from .dependencies import closure
from .errors import CompileError
from .frontend.locations import mistake
from .reserved_names import METHODS, free_name

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Sequence

    from .frontend import tree
    from .symbols import ClassName, Symbols

__all__ = ["Method", "Module", "Service", "modules"]


@dataclass(frozen=True, slots=True)
class Method:
    """One rpc."""

    name: str
    route: str
    request: ClassName
    reply: ClassName
    client_streaming: bool
    server_streaming: bool
    comment: str

    @property
    def kind(self) -> str:
        """``unary_unary``, ``unary_stream``, ``stream_unary`` or ``stream_stream``."""
        return "_".join("stream" if streams else "unary" for streams in (self.client_streaming, self.server_streaming))


@dataclass(frozen=True, slots=True)
class Service:
    """The compiler's model of one gRPC service, from which a stub class and a base class are generated."""

    name: str
    proto_name: str
    methods: Sequence[Method]
    comment: str

    @property
    def stub(self) -> str:
        """The name of the class that calls the service."""
        return f"{self.name}Stub"

    @property
    def base(self) -> str:
        """The name of the class that an implementation derives from."""
        return f"{self.name}Base"


@dataclass(frozen=True, slots=True)
class Module:
    """The services of one proto package, and the files that define them, each after its imports."""

    package: str
    files: Sequence[str]
    services: Sequence[Service]
    sources: Sequence[tree.File]


def modules(files: Sequence[tree.File], wanted: Collection[str], symbols: Symbols) -> list[Module]:
    """Return a module for each package that has services in the ``wanted`` ones of ``files``, ordered by their names.

    Raises CompileError if two services, or two of their rpcs, would need the same name in Python.
    """
    packages: dict[str, list[tree.File]] = {}
    # protoc lists files in the order of the command and of their imports; what is generated must not depend on it.
    for file in sorted(files, key=lambda file: file.name):
        if file.services and file.name in wanted:
            packages.setdefault(file.full_name, []).append(file)
    return [_module(package, packages[package], files, symbols) for package in sorted(packages)]


def _module(package: str, files: Sequence[tree.File], all_files: Sequence[tree.File], symbols: Symbols) -> Module:
    declared = [service for file in files for service in file.services]
    services = [_service(service, symbols) for service in declared]
    names = [file.name for file in files]
    _refuse_twins(
        f"the services {{}} of package {package or '(none)'}", (service.name for service in services), declared
    )
    # By name: to move a service within its file must not change what is generated.
    services.sort(key=lambda service: service.name)
    return Module(package, names, services, closure(names, all_files))


def _service(service: tree.Service, symbols: Symbols) -> Service:
    name, full_name = pascal_case(service.name), service.full_name
    if not name.isidentifier():
        raise CompileError(mistake(service, f"the service {full_name} has no name that Python can have; rename it"))
    methods = [_method(method, full_name, symbols) for method in service.methods]
    # ``GetUser`` and ``get_user`` are two rpcs in a proto, and one method in Python.
    _refuse_twins(f"the rpcs {{}} of {full_name}", (method.name for method in methods), service.methods)
    return Service(name, full_name, methods, main_comment(service))


def _method(method: tree.Method, service: str, symbols: Symbols) -> Method:
    return Method(
        name=free_name(snake_case(method.name), METHODS),
        route=f"/{service}/{method.name}",
        request=symbols[method.targets[0]],
        reply=symbols[method.targets[1]],
        client_streaming=method.streams[0],
        server_streaming=method.streams[1],
        comment=main_comment(method),
    )


def _refuse_twins(what: str, names: Iterable[str], declared: Iterable[tree.Node]) -> None:
    """Refuse two declarations of one name; ``names`` are those that they get in Python."""
    owners: dict[str, str] = {}
    for name, node in zip(names, declared, strict=True):
        if name in owners:
            both = what.format(f"{owners[name]} and {node.name}")
            raise CompileError(mistake(node, f"{both} would both be called {name} in Python; rename one"))
        owners[name] = node.name
