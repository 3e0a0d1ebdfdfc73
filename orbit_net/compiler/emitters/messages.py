"""Generates one Python module of message and enum classes per protobuf package."""

from __future__ import annotations

import textwrap
from collections import defaultdict
from pathlib import PurePosixPath
from typing import TYPE_CHECKING, Final

from orbit_net.compiler.emitters.comments import docstring, full_comment
from orbit_net.compiler.emitters.dependencies import embedded_imports, generated_extensions
from orbit_net.compiler.emitters.descriptors import descriptors_argument
from orbit_net.compiler.emitters.fields import WRAPPERS, FieldWriter
from orbit_net.compiler.emitters.layout import call, collection, literal
from orbit_net.compiler.emitters.namespace import Namespace
from orbit_net.compiler.errors import CompileError
from orbit_net.compiler.frontend.features import is_closed
from orbit_net.compiler.frontend.locations import mistake
from orbit_net.compiler.frontend.tree import Enum, Message
from orbit_net.compiler.marker import MARK, PLAIN_PACKAGE
from orbit_net.compiler.naming.casing import pascal_case, snake_case
from orbit_net.compiler.naming.members import field_names, value_names
from orbit_net.compiler.naming.reserved_names import ENUM_ATTRIBUTES, FIELDS, free_name
from orbit_net.compiler.naming.symbols import POOL_MODULE, children, declarations

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence

    from orbit_net.compiler.frontend.tree import Field, File, Node
    from orbit_net.compiler.naming.symbols import Symbols

__all__ = ["generate_messages"]

_POOL: Final = f'''\
{MARK}"""The messages of these packages by their names, for google.protobuf.Any."""

# mypy: disable-error-code="no-untyped-call"

import betterproto2

default_message_pool = betterproto2.MessagePool()
'''
_BASES: Final = {
    **{f"google.protobuf.{name}": f"{name}Base" for name in ("Any", "Duration", "Timestamp")},
    **{f"google.protobuf.{name}": "WellKnownBase" for name in ("FieldMask", "ListValue", "Struct", "Value")},
}


def generate_messages(
    files: Iterable[File], symbols: Symbols, others: Iterable[str], arrays: Collection[Field], linked: Sequence[File]
) -> dict[str, str]:
    """Return the modules of messages, the packages around them and the message pool, by their paths.

    ``others`` are the paths of the stub modules. Raises CompileError if one is named like a class. ``linked`` has
    all files, with their imports.
    """
    packages: dict[str, list[File]] = {}
    for file in sorted(files, key=lambda file: file.name):
        packages.setdefault(symbols.packages[file.full_name], []).append(file)
    generated = {f"{POOL_MODULE}.py": _POOL}
    modules = [path.removesuffix(".py").replace("/", ".") for path in (*generated, *others)]
    submodules = children([*packages, *modules])
    generated |= {_path(package): PLAIN_PACKAGE for package in submodules}
    for package, sources in packages.items():
        below = submodules[package] | symbols.present[package]
        generated[_path(package)] = _ModuleWriter(package, sources, symbols, below, arrays).text(linked)
    return generated | {"py.typed": ""}


def _path(package: str) -> str:
    return str(PurePosixPath(*package.split("."), "__init__.py"))


class _ModuleWriter:
    """Writes the module of one proto package."""

    def __init__(
        self,
        package: str,
        files: Sequence[File],
        symbols: Symbols,
        submodules: Collection[str],
        arrays: Collection[Field],
    ) -> None:
        self._files = files
        self._arrays = arrays
        self._symbols = symbols
        # Sorted, so that moving a declaration within its package does not change the output.
        nodes = sorted((node for file in files for node in declarations(file)), key=lambda node: symbols[node].name)
        self._classes = {symbols[node].name: node for node in nodes}
        for name in sorted(self._classes.keys() & submodules):
            text = f"the module {f'{package}.{name}'.lstrip('.')} would replace the class {name}; change module=NAME"
            raise CompileError(mistake(self._classes[name], text))
        self._fields = {node: field_names(node) for node in nodes if isinstance(node, Message)}
        self._extensions: dict[str, dict[str, Field]] = defaultdict(dict)
        for field in (field for file in files for field in generated_extensions(file)):
            assert field.extended is not None
            attribute = free_name(f"{snake_case(field.name)}_{field.number}", FIELDS)
            self._extensions[field.extended.full_name][attribute] = field
        attributes = (name for fields in (*self._fields.values(), *self._extensions.values()) for name in fields)
        self._names = Namespace(package, submodules, [*self._classes, *attributes])

    def text(self, linked: Sequence[File]) -> str:
        classes = [
            *(self._enum(name, node) for name, node in self._classes.items() if isinstance(node, Enum)),
            *(self._message(name, node) for name, node in self._classes.items() if isinstance(node, Message)),
            *(self._extension_class(*each) for each in sorted(self._extensions.items())),
        ]
        descriptors = self._descriptors(linked)
        exported = [f'"{name}"' for name in self._classes]
        header = f"{MARK}# sources: {', '.join(file.name for file in self._files)}"
        if arrays := [
            one.full_name for fields in self._fields.values() for one in fields.values() if one in self._arrays
        ]:
            header += f"\n# arrays: {', '.join(arrays)}"
        head = [
            header,
            *self._names.imports(),
            collection("__all__ = [", exported, "]") if exported else "__all__ = ()",
        ]
        return (
            "\n\n\n".join(filter(None, ["\n\n".join(head), *classes, self._names.late_imports(), descriptors])) + "\n"
        )

    def _descriptors(self, linked: Sequence[File]) -> str:
        """Return the statement that registers the file descriptors."""
        if not (own := descriptors_argument(self._files)):
            return ""
        imports = descriptors_argument(embedded_imports(self._files, linked))
        return f"{self._names.runtime('register_files')}(\n    {self._names.pool()},\n{own}{imports})"

    def _enum(self, name: str, enum: Enum) -> str:
        members = value_names(enum, name)
        properties = f'    __proto_name__ = "{enum.full_name}"'
        if any(member != value.name for member, value in members.items()):
            values = [f'"{value.name}": {value.number}' for value in enum.values]
            properties += "\n" + collection("    __proto_values__ = {", values, "}")
        if json_names := {value.json_name: value.number for value in enum.values if value.json_name is not None}:
            values = [f"{literal(json_name)}: {number}" for json_name, number in json_names.items()]
            properties += "\n" + collection("    __proto_json_names__ = {", values, "}")
        body = _members((_enum_member(member, value.number), value) for member, value in members.items())
        head = f"class {name}({self._names.runtime('ClosedEnum' if is_closed(enum) else 'Enum')}):"
        return _class(head, full_comment(enum), properties, body)

    def _message(self, name: str, message: Message) -> str:
        fields = self._fields[message]
        if message.full_name in WRAPPERS:
            base = f"WrapperBase[{self._names.builtin(WRAPPERS[message.full_name])}]"
        else:
            base = _BASES.get(message.full_name, "Message")
        head = self._dataclass(name, base, f'name="{message.full_name}"')
        blocks = self._body(fields), self._warnings(name, message, fields), self._which_oneof(fields)
        return _class(head, _description(message), *blocks)

    def _which_oneof(self, fields: Mapping[str, Field]) -> str:
        """Return the signatures of ``WhichOneof``, for type checkers."""
        oneofs: dict[str, list[str]] = {}
        for attribute, field in fields.items():
            if field.oneof and not field.proto3_optional:
                oneofs.setdefault(field.oneof.name, []).append(f'"{attribute}"')
        if not oneofs:
            return ""
        typing = self._names.use("typing")
        lines = [f"    if {typing}.TYPE_CHECKING:", ""]
        for name, members in oneofs.items():
            if len(oneofs) > 1:
                lines.append(f"        @{typing}.overload")
            head = f'        def WhichOneof(self, oneof: {typing}.Literal["{name}"], /) -> {typing}.Literal['
            lines.append(call(head, members, "] | None: ..."))
        if len(oneofs) > 1:
            lines.append(f"        def WhichOneof(self, oneof: {typing}.Any, /) -> {typing}.Any: ...")
        return "\n".join(lines)

    def _extension_class(self, extended: str, fields: Mapping[str, Field]) -> str:
        name = self._names.take(f"_{pascal_case(extended)}Extensions")
        first, *rest = self._dataclass(name, "Message", f'extends="{extended}"').split("\n", 2)
        rest[0] += "  # pyright: ignore[reportUnusedClass]"
        comment = f"Declares extensions of ``{extended}`` for its JSON form."
        return _class("\n".join([first, *rest]), comment, self._body(fields))

    def _dataclass(self, name: str, base: str, keyword: str) -> str:
        head = call(f"class {name}(", [self._names.runtime(base), keyword, f"pool={self._names.pool()}"], "):")
        return f"@{self._names.runtime('dataclass')}\n{head}"

    def _body(self, fields: Mapping[str, Field]) -> str:
        writer = FieldWriter(self._symbols, self._names, fields, self._arrays)
        return _members((writer.declaration(attribute, field), field) for attribute, field in fields.items())

    def _warnings(self, name: str, message: Message, fields: Mapping[str, Field]) -> str:
        """Return the method that warns when a deprecated message is made, or a deprecated field is given."""
        deprecated = [attribute for attribute, field in fields.items() if field.options.last("deprecated")]
        if not deprecated and not message.options.last("deprecated"):
            return ""
        warn, category = f"{self._names.use('warnings')}.warn(", self._names.builtin("DeprecationWarning")
        builtin = self._names.builtin("super")
        parent = "super()" if builtin == "super" else f"{builtin}({name}, self)"
        lines = ["    def __post_init__(self) -> None:", f"        {parent}.__post_init__()"]
        if message.options.last("deprecated"):
            lines.append(call(f"        {warn}", [f'"{name} is deprecated"', category], ")"))
        for attribute in deprecated:
            lines.append(f'        if self.is_set("{attribute}"):')
            lines.append(call(f"            {warn}", [f'"{name}.{attribute} is deprecated"', category], ")"))
        return "\n".join(lines)


def _enum_member(name: str, number: int) -> str:
    # Python lets a member replace an attribute of int or Enum, and mypy objects to some of them.
    return f"    {name} = {number}" + ("  # type: ignore[assignment, unused-ignore]" if name in ENUM_ATTRIBUTES else "")


def _class(head: str, comment: str, *blocks: str) -> str:
    body = "\n\n".join(filter(None, [comment and docstring(comment, "    "), *blocks]))
    return f"{head}\n{body or '    pass'}"


def _members(members: Iterable[tuple[str, Node]]) -> str:
    """Return assignments, each with the comment of its declaration as a docstring."""
    lines = []
    for assignment, node in members:
        comment = full_comment(node)
        lines.append(f"{assignment}\n{docstring(comment, '    ')}\n" if comment else assignment)
    return "\n".join(lines).rstrip("\n")


def _description(message: Message) -> str:
    oneofs = "\n".join(_oneofs(message))
    return "\n\n".join(filter(None, [full_comment(message), oneofs and f"Oneofs:\n{oneofs}"]))


def _oneofs(message: Message) -> Iterator[str]:
    for oneof in dict.fromkeys(field.oneof for field in message.fields if field.oneof and not field.proto3_optional):
        comment = textwrap.indent(full_comment(oneof), " " * 6).lstrip()
        yield f"    - {oneof.name}: {comment}" if comment else f"    - {oneof.name}"
