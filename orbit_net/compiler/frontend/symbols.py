"""The symbol table of the ``.proto`` compiler, with protobuf's scoping rules for name lookup."""

from __future__ import annotations

from orbit_net.compiler.frontend.tree import (
    Enum,
    EnumValue,
    Field,
    File,
    Message,
    Method,
    Node,
    Range,
    Reference,
    Service,
    Type,
)

__all__ = ["Scope", "Symbols"]


class Symbols:
    """Every declaration of the files that are compiled together, by full name. A package maps to one of its files."""

    def __init__(self) -> None:
        self.nodes: dict[str, Node] = {}
        self._members: dict[Node, dict[str, Node]] = {}

    def declare(self, file: File) -> None:
        """Give each declaration of a file its full name and add it; a name that is taken is an error."""
        for package in _packages(file):
            other = self.nodes.setdefault(package, file)
            if not isinstance(other, File):
                file.error(f"the package {package} has the name of a {other.KIND} in {other.file.name}")
        for node in file.walk():
            # As in C++, the values of an enum are its siblings.
            scope = node.parent.parent if isinstance(node, EnumValue) and node.parent else node.parent
            if scope is None or isinstance(node, Range):
                continue
            node.full_name = f"{scope.full_name}.{node.name}" if scope.full_name else node.name
            other = self.nodes.setdefault(node.full_name, node)
            if other is not node:
                _report_duplicate(node, other)

    def member(self, owner: Message | Enum, name: str) -> Node | None:
        """Return a field of a message, or a value of an enum."""
        if owner not in self._members:
            self._members[owner] = {
                one.name: one for one in (owner.values if isinstance(owner, Enum) else owner.fields)
            }
        return self._members[owner].get(name)


class Scope:
    """The names that one file can use: its own, and those of its imports and of their public imports."""

    def __init__(self, symbols: Symbols, file: File, *, for_options: bool = False) -> None:
        self.symbols = symbols
        self._file = file
        self._files = {file}
        waiting = [(file, one) for one in file.imports if for_options or one.kind != "option"]
        while waiting:
            importer, statement = waiting.pop()
            found = importer.imported.get(statement.name)
            if found is not None and found not in self._files:
                self._files.add(found)
                waiting += [(found, one) for one in found.imports if one.kind == "public"]
        self._packages = {package for one in self._files for package in _packages(one)}

    def find(self, name: str, inside: str, *, types_only: bool = False) -> Node | str:
        """Return what a name means inside the scope with the full name ``inside``, or why it means nothing."""
        hidden: list[Node] = []
        first, dot, _ = name.partition(".")
        while inside and first:
            found = self._visible(f"{inside}.{first}", hidden)
            if dot and isinstance(found, File | Message | Enum | Service):
                # The innermost scope with the first part decides, even if it lacks the rest.
                problem = f"{name} is not defined: here it means {inside}.{name}; a leading dot starts at the top"
                return self._visible(f"{inside}.{name}", hidden) or _not_imported(name, hidden) or problem
            if not dot and found is not None and (not types_only or isinstance(found, Message | Enum)):
                return found
            inside = inside.rpartition(".")[0]
        return self._visible(name.removeprefix("."), hidden) or _not_imported(name, hidden) or f"{name} is not defined"

    def _visible(self, full_name: str, hidden: list[Node]) -> Node | None:
        found = self.symbols.nodes.get(full_name)
        if found is None or (full_name in self._packages if isinstance(found, File) else found.file in self._files):
            return found
        if not isinstance(found, File):
            hidden.append(found)
        return None

    def link(self) -> None:
        """Resolve the types that the fields and methods of the file name."""
        for node in self._file.walk():
            if isinstance(node, Field):
                self._link_field(node)
            elif isinstance(node, Method):
                node.targets = [found for one in node.references if (found := self._message(node, one))]

    def _link_field(self, field: Field) -> None:
        if field.extendee is not None:
            field.extended = self._message(field, field.extendee)
        if field.reference is None:
            return
        found = self._resolve(field, field.reference, types_only=True)
        if isinstance(found, Message | Enum):
            field.target = found
            field.type = field.type or (Type.MESSAGE if isinstance(found, Message) else Type.ENUM)
        elif found is not None:
            field.error(f"{field.reference.name} is a {found.KIND}, not a type", field.reference.at)

    def _message(self, user: Node, reference: Reference) -> Message | None:
        found = self._resolve(user, reference, types_only=False)
        if found is None or isinstance(found, Message):
            return found
        user.error(f"{reference.name} is not a message type", reference.at)
        return None

    def _resolve(self, user: Node, reference: Reference, *, types_only: bool) -> Node | None:
        found = self.find(reference.name, user.full_name.rpartition(".")[0], types_only=types_only)
        if not isinstance(found, str):
            return found
        if not self._file.incomplete:
            user.error(found, reference.at)
        return None


def _packages(file: File) -> list[str]:
    """Return the package of a file and all packages around it."""
    parts = file.full_name.split(".") if file.full_name else []
    return [".".join(parts[: length + 1]) for length in range(len(parts))]


def _not_imported(name: str, hidden: list[Node]) -> str:
    return f"{name} is defined in {hidden[0].file.name}, which this file does not import" if hidden else ""


def _report_duplicate(node: Node, other: Node) -> None:
    if other.file is not node.file or isinstance(other, File):
        node.error(f"{node.full_name} is already defined in {other.file.name}")
        return
    later = max(node, other, key=lambda one: one.at)
    siblings = (isinstance(node, EnumValue) or isinstance(other, EnumValue)) and node.parent is not other.parent
    hint = ": the values of an enum are in the scope around it" if siblings else ""
    later.error(f"{node.full_name} is already defined{hint}")
