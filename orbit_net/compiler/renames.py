"""Lists the declarations that got a fallback name, for ``orbit-net gen`` to print."""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit_net.compiler.emitters.services import module_names
from orbit_net.compiler.frontend.tree import Message
from orbit_net.compiler.naming.casing import pascal_case, snake_case
from orbit_net.compiler.naming.members import field_names, usual_value_names, value_names
from orbit_net.compiler.naming.symbols import declarations, local_name
from orbit_net.compiler.placement import top_names

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

    from orbit_net.compiler.emitters.model import Module
    from orbit_net.compiler.frontend.tree import File
    from orbit_net.compiler.naming.symbols import Symbols

__all__ = ["renamed_members", "renamed_services", "renamed_types"]


def renamed_types(files: Sequence[File], symbols: Symbols, *, on_path: bool = False) -> Iterator[str]:
    """Yield a line for each package, message and enum with a fallback name."""
    packages = {file.full_name: symbols.packages[file.full_name].partition(".") for file in files}
    tops = top_names(top for top, _, _ in packages.values()) if on_path else {}
    for package, (top, dot, rest) in packages.items():
        yield from _line(f"package {package}", package, tops.get(top, top) + dot + rest)
    for node in (node for file in files for node in declarations(file)):
        yield from _line(f"{node.KIND} {node.full_name}", pascal_case(local_name(node)), symbols[node].name)


def renamed_members(files: Iterable[File], symbols: Symbols) -> Iterator[str]:
    """Yield a line for each field and enum value with a fallback name."""
    for node in (node for file in files for node in declarations(file)):
        if isinstance(node, Message):
            for name, field in field_names(node).items():
                yield from _line(f"field {field.full_name}", snake_case(field.name), name)
        else:
            usual = usual_value_names(node)
            for name, value in value_names(node, symbols[node].name).items():
                yield from _line(f"enum value {node.full_name}.{value.name}", usual[value.name], name)


def renamed_services(modules: Iterable[Module], symbols: Symbols, name: str) -> Iterator[str]:
    """Yield a line for each stub module, service and rpc with a fallback name."""
    for module in modules:
        for usual in module_names(name):
            dotted = f"{module.package}.{usual}".lstrip(".")
            yield from _line(f"module {dotted}", usual, symbols.module(module.python_package, usual))
        for service in module.services:
            usual = pascal_case(service.proto_name.rpartition(".")[2])
            yield from _line(f"service {service.proto_name}", f"{usual}Stub", service.stub)
            for method in service.methods:
                rpc = method.route.rpartition("/")[2]
                yield from _line(f"rpc {service.proto_name}.{rpc}", snake_case(rpc), method.name)


def _line(what: str, usual: str, name: str) -> Iterator[str]:
    if name != usual:
        yield f"the {what} is {name} in Python"
