"""A recursive-descent parser of proto2, proto3 and editions. After an error it continues with the next statement."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, TypeVar

from orbit_net.compiler.frontend.cursor import Cursor, ParseError
from orbit_net.compiler.frontend.defaults import read_default
from orbit_net.compiler.frontend.tokens import Tokens, is_identifier, is_number, is_string
from orbit_net.compiler.frontend.tree import (
    INT32_MAX,
    INTEGER_RANGES,
    MAX_FIELD_NUMBER,
    Edition,
    Enum,
    EnumValue,
    Field,
    File,
    Import,
    Label,
    Message,
    Method,
    Node,
    Oneof,
    OptionStatement,
    Range,
    Reference,
    Service,
    Type,
    camel_case,
)

if TYPE_CHECKING:
    from collections.abc import Callable

__all__ = ["parse"]

N = TypeVar("N", bound=Node)

_MAX_DEPTH: Final = 31
"""Messages inside each other, as in protoc."""
_SYNTAXES: Final = {
    "syntax": {"proto2": Edition.PROTO2, "proto3": Edition.PROTO3},
    "edition": {"2023": Edition.E2023, "2024": Edition.E2024, "2026": Edition.E2026},
}
_SCALARS: Final = {kind.name.lower(): kind for kind in Type if kind not in (Type.MESSAGE, Type.ENUM)}
_LABELS: Final = {label.name.lower(): label for label in Label}
_NUMBERS: Final = range(INT32_MAX + 1)
_ENUM_NUMBERS: Final = INTEGER_RANGES[Type.INT32]


def parse(name: str, source: str) -> File:
    """Return the declarations of a file. If it has ``errors``, they are incomplete."""
    tokens = Tokens(source)
    file = File(name=name, tokens=tokens, errors=tokens.errors)
    if not file.errors:
        _Parser(file).parse()
    return file


class _Parser(Cursor):
    def __init__(self, file: File) -> None:
        super().__init__(file.tokens)
        self._file = file
        self._depth = 0
        self._statements: dict[Node, list[OptionStatement]] = {}

    def parse(self) -> None:
        try:
            if self.token in _SYNTAXES:
                self._syntax()
            while self.token:
                if self.accept("}"):
                    self._error('"}" closes nothing', self.index - 1)
                else:
                    self._statement(self._in_file, self._file)
        except ParseError as error:
            self._error(str(error), error.at)
        for node, statements in self._statements.items():
            node.statements = tuple(statements)

    # --- statements and blocks -------------------------------------------------------------------

    def _error(self, text: str, at: int | None = None) -> None:
        self._file.error(text, self.index if at is None else at)

    def _statement(self, parse_one: Callable[[N], None], owner: N) -> None:
        try:
            parse_one(owner)
        except ParseError as error:
            if not self.token:
                raise  # at the end of the file: once, not once for each open block
            self._error(str(error), error.at)
            while self.token not in ("", ";", "{", "}"):
                self.advance()
            if self.token == "{":
                self.skip_block()
            else:
                self.accept(";")

    def _block(self, node: N, start: int, parse_one: Callable[[N], None]) -> None:
        opening = self.index
        self.expect("{")
        while not self.accept("}"):
            if not self.token:
                self.expected('"}"')
            self._statement(parse_one, node)
        node.span = start, opening, self.index - 1

    def _end(self, node: Node, start: int) -> None:
        node.span = start, self.index, self.index
        self.expect(";")

    def _named(self, kind: type[N], parent: Node) -> N:
        return kind(parent=parent, at=self.index, name=self.identifier(f"the name of the {kind.KIND}"))

    # --- the file --------------------------------------------------------------------------------

    def _syntax(self) -> None:
        keyword = self.advance()
        self.expect("=")
        at, name, known = self.index, self.text(f"the {keyword}"), _SYNTAXES[keyword]
        if name not in known:
            raise ParseError(f'the {keyword} "{name}" is not supported; use {" or ".join(known)}', at)
        self._file.edition = known[name]
        self.expect(";")

    def _in_file(self, file: File) -> None:
        start = self.index
        if self._in_scope(file):
            return
        if self.accept("service"):
            file.services.append(self._named(Service, file))
            self._block(file.services[-1], start, self._in_service)
        elif self.accept("import"):
            self._import(start)
        elif self.accept("package"):
            if file.span is not None:
                raise ParseError("the file has a package already", start)
            file.full_name, file.at = self.dotted("the name of the package", absolute=False)
            self._end(file, start)
        elif self.token in _SYNTAXES:
            raise ParseError(f"{self.token} must be the first statement of the file", start)
        else:
            self.expected("message, enum, service, extend, import, package or option")

    def _import(self, start: int) -> None:
        file = self._file
        kind = self.advance() if self.token in ("public", "weak", "option") else ""
        if kind == "weak" and file.edition >= Edition.E2024:
            self._error("weak imports are not allowed since edition 2024; use import option", start)
        if kind == "option" and file.edition < Edition.E2024:
            self._error("import option needs edition 2024", start)
        if kind != "option" and file.imports and file.imports[-1].kind == "option":
            self._error("other imports must come before those with import option", start)
        file.imports.append(Import(self.text("the name of a file"), kind, start))
        self.expect(";")

    def _in_scope(self, scope: File | Message) -> bool:
        """Parse a statement that both files and messages can have; return whether there is one."""
        start, visibility = self.index, ""
        if self.token in ("export", "local") and self._file.edition >= Edition.E2024:
            visibility = self.advance()
            if self.token not in ("message", "enum"):
                self.expected(f"message or enum after {visibility}")
        if self.accept("message"):
            message = self._named(Message, scope)
            message.visibility = visibility
            self._message(message, scope, start)
        elif self.accept("enum"):
            scope.enums.append(self._named(Enum, scope))
            scope.enums[-1].visibility = visibility
            self._block(scope.enums[-1], start, self._in_enum)
        elif self.accept("extend"):
            self._extend(scope, start)
        else:
            return self._empty_or_option(scope)
        return True

    # --- messages --------------------------------------------------------------------------------

    def _message(self, message: Message, scope: File | Message, start: int) -> None:
        if self._depth == _MAX_DEPTH:
            raise ParseError(f"messages are nested more than {_MAX_DEPTH} deep", message.at)
        scope.messages.append(message)
        self._depth += 1
        self._block(message, start, self._in_message)
        self._depth -= 1
        _add_synthetic_oneofs(message)

    def _in_message(self, message: Message) -> None:
        start = self.index
        if self._in_scope(message):
            return
        if self.accept("extensions"):
            self._extension_ranges(message)
        elif self.accept("reserved"):
            self._reserved(message)
        elif self.accept("oneof"):
            oneof = self._named(Oneof, message)
            oneof.index, before = len(message.oneofs), (len(message.fields), len(self._file.errors))
            message.oneofs.append(oneof)
            self._block(oneof, start, lambda _: self._in_oneof(oneof, message))
            if before == (len(message.fields), len(self._file.errors)):
                self._error(f"the oneof {oneof.name} has no field", oneof.at)
        else:
            message.fields.append(self._field(Field(parent=message), message))

    def _in_oneof(self, oneof: Oneof, message: Message) -> None:
        if self.token == "option":
            self._empty_or_option(oneof)
        else:
            message.fields.append(self._field(Field(parent=message, oneof=oneof), message))

    def _extend(self, scope: File | Message, start: int) -> None:
        extendee = self._message_type()
        if (self.token, self.peek()) == ("{", "}"):
            self._error("extend has no field", start)

        def extension(_: Node) -> None:
            scope.extensions.append(self._field(Field(parent=scope, extendee=extendee), scope))

        self._block(Node(), start, extension)

    def _message_type(self) -> Reference:
        if self.token in _SCALARS:
            self.expected("a message type")
        return self.dotted("a message type")

    def _field(self, field: Field, scope: File | Message) -> Field:
        start, edition = self.index, self._file.edition
        label = _LABELS[self.advance()] if self.token in _LABELS else None
        entry = None
        if (self.token, self.peek()) == ("map", "<"):
            if label or field.oneof or field.extendee:
                raise ParseError("a map cannot have a label, be in a oneof or be an extension", start)
            entry, field.label, field.is_map = self._map_entry(scope), Label.REPEATED, True
        else:
            self._type(field)
            if problem := _label_problem(label, field, edition):
                self._error(problem, start)
            field.label = label or Label.OPTIONAL
            field.proto3_optional = label is Label.OPTIONAL and edition is Edition.PROTO3
        field.at, field.name = self.index, self.identifier("the name of the field")
        self.expect("=")
        field.number_at, field.number = self.index, self.integer("the field number", _NUMBERS)
        self._compact_options(field)
        if field.type is Type.GROUP:
            self._group(field, scope, start)
            return field
        self._end(field, start)
        if entry is not None:
            name = camel_case(field.name)
            entry.name, entry.at = f"{name[:1].upper()}{name[1:]}Entry", field.at
            field.reference = Reference(entry.name, start)
            scope.messages.append(entry)
            for part in entry.fields:
                self._statements[part] = [one for one in self._statements.get(field, ()) if one.parts[0] == "features"]
        return field

    def _type(self, field: Field) -> None:
        if self.token in _SCALARS:
            field.type = _SCALARS[self.advance()]
        else:
            field.reference = self.dotted("the type of the field")

    def _map_entry(self, scope: Node) -> Message:
        entry = Message(parent=scope, is_map_entry=True)
        self.advance()
        for number, (name, before) in enumerate((("key", "<"), ("value", ",")), 1):
            self.expect(before)
            if self.token == "group":
                self.expected(f"the type of the {name}")
            entry.fields.append(Field(parent=entry, name=name, number=number, at=self.index, number_at=self.index))
            self._type(entry.fields[-1])
        self.expect(">")
        return entry

    def _group(self, field: Field, scope: File | Message, start: int) -> None:
        if self._file.edition is Edition.PROTO3:
            self._error("groups are not allowed in proto3; use a message", start)
        elif self._file.edition is not Edition.PROTO2:
            self._error("groups are not allowed in editions; use features.message_encoding = DELIMITED", start)
        if not field.name[0].isupper():
            self._error("the name of a group must start with a capital letter", field.at)
        self._message(Message(parent=scope, name=field.name, at=field.at), scope, start)
        field.reference, field.name = Reference(field.name, field.at), field.name.lower()
        field.span = start, -1, self.index - 1  # the comments belong to the group's message

    # --- ranges ----------------------------------------------------------------------------------

    def _ranges(self, owner: Message | Enum) -> list[Range]:
        allowed, highest = (_ENUM_NUMBERS, INT32_MAX) if isinstance(owner, Enum) else (_NUMBERS, MAX_FIELD_NUMBER)
        ranges: list[Range] = []
        while not ranges or self.accept(","):
            found = Range(parent=owner, at=self.index)
            found.first = found.last = self.integer("a number", allowed)
            if self.accept("to"):
                found.to_max = self.accept("max")
                found.last = highest if found.to_max else self.integer("a number", allowed)
            ranges.append(found)
        return ranges

    def _extension_ranges(self, message: Message) -> None:
        ranges = self._ranges(message)
        self._compact_options(ranges[0])
        self._statements |= dict.fromkeys(ranges, self._statements.get(ranges[0], []))
        message.extension_ranges += ranges
        self.expect(";")

    def _reserved(self, owner: Message | Enum) -> None:
        if is_string(self.token) or is_identifier(self.token):
            quoted = self._file.edition < Edition.E2023
            while True:
                at = self.index
                name = self.text("a name in quotes") if quoted else self.identifier("a name without quotes")
                owner.reserved_names.append(Reference(name, at))
                if not self.accept(","):
                    break
        else:
            owner.reserved += self._ranges(owner)
        self.expect(";")

    # --- enums and services ----------------------------------------------------------------------

    def _in_enum(self, enum: Enum) -> None:
        start = self.index
        if self.accept("reserved"):
            self._reserved(enum)
        elif not self._empty_or_option(enum):
            value = self._named(EnumValue, enum)
            self.expect("=")
            value.number_at, value.number = self.index, self.integer("the number", _ENUM_NUMBERS)
            self._compact_options(value)
            self._end(value, start)
            enum.values.append(value)

    def _in_service(self, service: Service) -> None:
        start = self.index
        if self._empty_or_option(service):
            return
        self.expect("rpc")
        method = self._named(Method, service)
        self._method_type(method)
        self.expect("returns")
        self._method_type(method)
        method.has_body = self.token == "{"
        if method.has_body:
            self._block(method, start, self._in_method)
        else:
            self._end(method, start)
        service.methods.append(method)

    def _method_type(self, method: Method) -> None:
        self.expect("(")
        method.streams.append(self.accept("stream"))
        method.references.append(self._message_type())
        self.expect(")")

    def _in_method(self, method: Method) -> None:
        if not self._empty_or_option(method):
            self.expected("an option")

    # --- options ---------------------------------------------------------------------------------

    def _empty_or_option(self, node: Node) -> bool:
        if self.accept("option"):
            self._option(node)
            self.expect(";")
            return True
        return self.accept(";")

    def _compact_options(self, node: Node) -> None:
        if not self.accept("["):
            return
        while True:
            if isinstance(node, Field) and self.token in ("default", "json_name"):
                self._pseudo_option(node)
            else:
                self._option(node)
            if not self.accept(","):
                break
        self.expect("]")

    def _pseudo_option(self, field: Field) -> None:
        at, name = self.index, self.advance()
        if getattr(field, name) is not None:
            self._error(f"the option {name} is set already", at)
        self.expect("=")
        if name == "json_name":
            field.json_name = self.text("the JSON name")
        else:
            field.default_at, field.default = self.index, read_default(self, field.type)

    def _option(self, node: Node) -> None:
        """Note an option and skip its value, whose meaning depends on a type that is not known yet."""
        at, parts = self.index, list[str]()
        while not parts or self.accept("."):
            if self.accept("("):
                parts.append(f"({self.dotted('the name of an extension').name})")
                self.expect(")")
            else:
                parts.append(self.identifier("the name of an option"))
        self.expect("=")
        self._statements.setdefault(node, []).append(OptionStatement(tuple(parts), at, self.index))
        if self.token == "{":
            self.skip_block()
        elif is_string(self.token):
            self.string("a string")
        else:
            self.accept("-")
            if not is_number(self.token) and not is_identifier(self.token):
                self.expected("the value of the option")
            self.advance()


def _label_problem(label: Label | None, field: Field, edition: Edition) -> str | None:
    if label is None:
        needed = edition is Edition.PROTO2 and field.oneof is None
        return "a field of proto2 needs a label: optional, required or repeated" if needed else None
    if field.oneof is not None:
        return "a field in a oneof cannot have a label"
    if edition >= Edition.E2023 and label is not Label.REPEATED:
        return f"the label {label.name.lower()} is not allowed in editions; use features.field_presence"
    if edition is Edition.PROTO3 and label is Label.REQUIRED:
        return "required fields are not allowed in proto3"
    return None


def _add_synthetic_oneofs(message: Message) -> None:
    """Put each proto3 ``optional`` field into a oneof of its own, with a name that nothing else has."""
    taken = {one.name for one in (*message.fields, *message.oneofs)}
    for field in message.fields:
        if field.proto3_optional:
            name = field.name if field.name.startswith("_") else f"_{field.name}"
            while name in taken:
                name = f"X{name}"
            taken.add(name)
            field.oneof = Oneof(parent=message, name=name, at=field.at, index=len(message.oneofs))
            message.oneofs.append(field.oneof)
