"""The intermediate model of the gRPC services and methods from which stub modules are generated."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

from orbit_net.compiler.emitters.comments import main_comment
from orbit_net.compiler.emitters.dependencies import closure
from orbit_net.compiler.naming.casing import pascal_case
from orbit_net.compiler.naming.fallback import assign_names
from orbit_net.compiler.naming.members import method_names

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Sequence

    from orbit_net.compiler.frontend import tree
    from orbit_net.compiler.naming.symbols import ClassName, Symbols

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
    python_package: str
    files: Sequence[str]
    services: Sequence[Service]
    sources: Sequence[tree.File]


def modules(files: Sequence[tree.File], wanted: Collection[str], symbols: Symbols) -> list[Module]:
    """Return a module for each package that has services in the ``wanted`` ones of ``files``, ordered by name."""
    packages: dict[str, list[tree.File]] = {}
    # protoc lists files in the order of the command and of their imports; what is generated must not depend on it.
    for file in sorted(files, key=lambda file: file.name):
        if file.services and file.name in wanted:
            packages.setdefault(file.full_name, []).append(file)
    return [_module(package, packages[package], files, symbols) for package in sorted(packages)]


def _service_names(files: Iterable[tree.File]) -> dict[str, str]:
    """Return what precedes ``Stub`` and ``Base`` for each service in the files of one package, by its proto name."""
    # The suffix takes part, because ``NoneStub`` is no keyword.
    names = assign_names({f"{one.name}Stub": f"{pascal_case(one.name)}Stub" for file in files for one in file.services})
    return {proto.removesuffix("Stub"): "".join(name.rsplit("Stub", 1)) for proto, name in names.items()}


def _module(package: str, files: Sequence[tree.File], all_files: Sequence[tree.File], symbols: Symbols) -> Module:
    classes = _service_names(files)
    services = [_service(service, classes[service.name], symbols) for file in files for service in file.services]
    names = [file.name for file in files]
    # By name: to move a service within its file must not change what is generated.
    services.sort(key=lambda service: service.name)
    return Module(package, symbols.packages[package], names, services, closure(names, all_files))


def _service(service: tree.Service, name: str, symbols: Symbols) -> Service:
    methods = [_method(*each, service.full_name, symbols) for each in method_names(service).items()]
    return Service(name, service.full_name, methods, main_comment(service))


def _method(name: str, method: tree.Method, service: str, symbols: Symbols) -> Method:
    return Method(
        name=name,
        route=f"/{service}/{method.name}",
        request=symbols[method.targets[0]],
        reply=symbols[method.targets[1]],
        client_streaming=method.streams[0],
        server_streaming=method.streams[1],
        comment=main_comment(method),
    )
