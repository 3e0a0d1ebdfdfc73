"""Interprets the standard and custom options of a ``.proto`` file, including message literals in the text format."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from orbit_net.compiler.frontend.cursor import Cursor, ParseError
from orbit_net.compiler.frontend.enum_json_names import json_name_in
from orbit_net.compiler.frontend.features import feature, is_closed, is_delimited
from orbit_net.compiler.frontend.tokens import is_identifier
from orbit_net.compiler.frontend.tree import (
    INTEGER_RANGES,
    Edition,
    Enum,
    EnumValue,
    Field,
    File,
    Label,
    Message,
    Range,
    Type,
    Values,
)
from orbit_net.compiler.frontend.well_known import descriptor_message
from orbit_net.compiler.frontend.wire import encode_values

if TYPE_CHECKING:
    from orbit_net.compiler.frontend.symbols import Scope
    from orbit_net.compiler.frontend.tree import Node, OptionStatement

__all__ = ["interpret_options"]

_MAX_DEPTH: Final = 64
"""Messages inside each other in the value of an option."""
_BOOLEANS: Final = {"true": True, "false": False}
_TEXT_BOOLEANS: Final = {**_BOOLEANS, "True": True, "t": True, "1": True, "False": False, "f": False, "0": False}
_ANY_PREFIXES: Final = ("type.googleapis.com", "type.googleprod.com")


class _Skipped(Exception):
    """The option depends on something whose error is reported elsewhere."""


def interpret_options(file: File, scope: Scope) -> None:
    """Fill in the ``options`` of each declaration from its statements."""
    nodes = [node for node in file.walk() if node.statements]
    # Standard options first: they have the features and the targets of the file's own custom options.
    for custom in (False, True):
        for node in nodes:
            for statement in node.statements:
                if any(part[0] == "(" for part in statement.parts) is custom:
                    _interpret(node, statement, scope)
    for node in nodes:
        if isinstance(node, EnumValue) and file.edition >= Edition.E2026:
            node.json_name = json_name_in(node.options)


def _interpret(node: Node, statement: OptionStatement, scope: Scope) -> None:
    try:
        _Option(node, statement, scope).apply()
    except ParseError as error:
        node.error(f"option {'.'.join(statement.parts)}: {error}", error.at)
    except _Skipped:
        pass


class _Option(Cursor):
    def __init__(self, node: Node, statement: OptionStatement, scope: Scope) -> None:
        super().__init__(node.file.tokens, statement.value_at)
        self._node = node
        self._statement = statement
        self._scope = scope

    def apply(self) -> None:
        node, (parts, at, _) = self._node, self._statement
        if parts[0] == "uninterpreted_option" or (parts[0] == "map_entry" and isinstance(node, Message)):
            raise ParseError("only the compiler may set this option", at)
        if parts[0] == "features" and node.file.edition < Edition.E2023:
            raise ParseError("features are allowed only in editions", at)
        if len(parts) > _MAX_DEPTH:
            raise ParseError(f"the name has more than {_MAX_DEPTH} parts", at)
        named = node.parent if isinstance(node, Range) and node.parent else node
        inside = named.full_name if isinstance(named, File) else named.full_name.rpartition(".")[0]
        message, values = descriptor_message(node.OPTIONS), node.options
        for part in parts[:-1]:
            field = self._field(message, part, inside, at)
            if not isinstance(field.target, Message) or field.label is Label.REPEATED:
                raise ParseError(f"{part} is not a singular message, so it can only be set as a whole", at)
            message, values = field.target, _entered(values, field, [Values()])[0]
        field = self._field(message, parts[-1], inside, at)
        if field in values and field.label is not Label.REPEATED:
            raise ParseError("the option is set already", at)
        if isinstance(field.target, Message) and self.token != "{":
            self.expected("a message in braces")
        value = self._value(field, len(parts), text_format=False)
        _entered(values, field, []).append(value)

    def _field(self, message: Message, name: str, inside: str, at: int) -> Field:
        """Return a field of a message, or an extension of it if the name is in parentheses."""
        found: Node | None
        if name[0] == "(":
            found = self._find(name[1:-1], inside, at)
            if isinstance(found, Field) and found.extendee is not None and found.extended is None:
                raise _Skipped
            owner = (found.extended or found.parent) if isinstance(found, Field) else None
        else:
            found, owner = self._scope.symbols.member(message, name), message
        if not isinstance(found, Field) or owner is None or owner.full_name != message.full_name:
            raise ParseError(f"{message.full_name} has no field {name}", at)
        if found.type is None:
            raise _Skipped
        targets = found.options.all("targets")
        if targets and self._node.TARGET not in targets and not getattr(self._node.parent, "is_map_entry", False):
            kind = "file" if isinstance(self._node, File) else self._node.KIND
            raise ParseError(f"{found.name} cannot be set on this {kind}", at)
        self._check_edition(found, at)
        return found

    def _find(self, name: str, inside: str, at: int) -> Node:
        found = self._scope.find(name, inside)
        if not isinstance(found, str):
            return found
        raise _Skipped if self._node.file.incomplete else ParseError(found, at)

    def _check_edition(self, used: Field | EnumValue, at: int) -> None:
        support, edition = used.options.last("feature_support") or Values(), self._node.file.edition
        if edition < (support.last("edition_introduced") or edition):
            raise ParseError(f"{used.name} needs a later edition", at)
        if edition >= (support.last("edition_removed") or edition + 1):
            advice = (support.last("removal_error") or b"").decode(errors="replace")
            raise ParseError(f"{used.name} was removed in this edition. {advice}".strip(), at)

    # --- values ----------------------------------------------------------------------------------

    def _value(self, field: Field, depth: int, *, text_format: bool) -> Any:
        if isinstance(field.target, Message):
            return self._message(field.target, depth + 1)
        if isinstance(field.target, Enum):
            return self._enum_value(field.target, text_format=text_format)
        if field.type in INTEGER_RANGES:
            return self.integer("an integer", INTEGER_RANGES[field.type])
        if field.type is Type.BOOL:
            spellings = _TEXT_BOOLEANS if text_format else _BOOLEANS
            return spellings[self.advance()] if self.token in spellings else self.expected("true or false")
        if field.type is Type.STRING and feature(field, "utf8_validation") == "VERIFY":
            return self.text("a string").encode()
        if field.type in (Type.STRING, Type.BYTES):
            return self.string("a string")
        integer_zero = not text_format and (self.token, self.peek()) == ("-", "0")  # which has no sign
        value = self.floating("a number", text_format=text_format)
        return 0.0 if integer_zero else value

    def _enum_value(self, enum: Enum, *, text_format: bool) -> int:
        at = self.index
        if text_format and not is_identifier(self.token):
            number = self.integer(f"a value of {enum.full_name}", INTEGER_RANGES[Type.INT32])
            if is_closed(enum) and all(value.number != number for value in enum.values):
                raise ParseError(f"{enum.full_name} has no value {number}", at)
            return number
        value = self._scope.symbols.member(enum, self.token)
        if not isinstance(value, EnumValue):
            self.expected(f"a value of {enum.full_name}")
        self._check_edition(value, at)
        self.advance()
        return value.number

    def _message(self, message: Message, depth: int) -> Values:
        at, values = self.index, Values()
        if depth > _MAX_DEPTH:
            raise ParseError(f"messages are nested more than {_MAX_DEPTH} deep", at)
        closing = {"{": "}", "<": ">"}.get(self.token) or self.expected("a message in braces")
        self.advance()
        while not self.accept(closing):
            self._message_field(message, values, depth)
            if self.token in (",", ";"):
                self.advance()
        for field in message.fields:
            required = field.label is Label.REQUIRED or feature(field, "field_presence") == "LEGACY_REQUIRED"
            if required and field not in values:
                raise ParseError(f"the required field {field.name} is missing", at)
        return values

    def _message_field(self, message: Message, values: Values, depth: int) -> None:
        at = self.index
        if self.accept("["):
            name = self.dotted("the name of an extension", absolute=False).name
            if message.full_name == "google.protobuf.Any" and self.accept("/"):
                self._any(message, name, values, depth)
                return
            self.expect("]")
            field = self._field(message, f"({name})", message.full_name.rpartition(".")[0], at)
        else:
            name = self.identifier("the name of a field")
            group = self._scope.symbols.member(message, name.lower())
            if isinstance(group, Field) and is_delimited(group) and group.target and group.target.name == name:
                name = group.name
            field = self._field(message, name, "", at)
        _check_unset(field, values, at)
        if not self.accept(":") and not isinstance(field.target, Message):
            self.expected('":"')
        found = values.setdefault(field, [])
        if field.label is not Label.REPEATED:
            found[:] = [self._value(field, depth, text_format=True)]
        elif not self.accept("["):
            found.append(self._value(field, depth, text_format=True))
        elif not self.accept("]"):
            found.append(self._value(field, depth, text_format=True))
            while self.accept(","):
                found.append(self._value(field, depth, text_format=True))
            self.expect("]")

    def _any(self, message: Message, prefix: str, values: Values, depth: int) -> None:
        """Parse the rest of ``[prefix/type] { ... }``."""
        name, at = self.dotted("the name of a message", absolute=False)
        self.expect("]")
        self.accept(":")
        packed = self._find(name, "", at)
        if prefix not in _ANY_PREFIXES or not isinstance(packed, Message):
            raise ParseError(f"expected {_ANY_PREFIXES[0]}/ and the name of a message", at)
        if values:
            raise ParseError("an Any holds one message", at)
        content = f"{prefix}/{name}".encode(), encode_values(self._message(packed, depth + 1))
        values.update((field, [value]) for field, value in zip(message.fields, content, strict=False))


def _entered(values: Values, field: Field, initial: list[Any]) -> list[Any]:
    """Return the values of a field. As on the wire, it replaces another member of its oneof."""
    if field.oneof is not None:
        for other in [one for one in values if one.oneof is field.oneof and one is not field]:
            del values[other]
    return values.setdefault(field, initial)


def _check_unset(field: Field, values: Values, at: int) -> None:
    has_value = field in values and (any(values[field]) or feature(field, "field_presence") != "IMPLICIT")
    if field.label is not Label.REPEATED and (has_value or (field in values and field.target is not None)):
        raise ParseError(f"the field {field.name} is set already", at)
    if field.oneof is not None and any(one.oneof is field.oneof for one in values):
        raise ParseError(f"another field of the oneof {field.oneof.name} is set already", at)
