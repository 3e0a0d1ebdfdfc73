"""Checks a parsed ``.proto`` file against protoc's semantic rules, beyond grammar and name resolution."""

from __future__ import annotations

import re
from bisect import bisect_right
from itertools import pairwise
from operator import attrgetter
from typing import TYPE_CHECKING, Final

from orbit_net.compiler.frontend.edition_checks import check_edition_rules, lifetime_problem
from orbit_net.compiler.frontend.enum_json_names import check_enum_json_names
from orbit_net.compiler.frontend.features import feature, is_closed, is_packable
from orbit_net.compiler.frontend.tree import (
    INT32_MAX,
    MAX_FIELD_NUMBER,
    Edition,
    Enum,
    EnumValue,
    Field,
    Label,
    Message,
    Service,
    Type,
    camel_case,
)

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from orbit_net.compiler.frontend.symbols import Symbols
    from orbit_net.compiler.frontend.tree import File, Range

__all__ = ["check"]

_INTERNAL_NUMBERS: Final = range(19_000, 20_000)
_NO_MAP_KEYS: Final = (Type.FLOAT, Type.DOUBLE, Type.BYTES, Type.MESSAGE, Type.ENUM)
_64_BITS: Final = (Type.INT64, Type.UINT64, Type.SINT64, Type.FIXED64, Type.SFIXED64)
_FULL_NAME: Final = re.compile(rb"(\.\w+)+").fullmatch
_TYPE_NAMES: Final = {kind.name.lower().encode() for kind in Type}
_LITE_RUNTIME: Final = 3
_GENERIC_SERVICES: Final = ("cc_generic_services", "java_generic_services")
_MAX_PACKAGE_LENGTH, _MAX_PACKAGE_PARTS = 511, 101


def check(file: File, symbols: Symbols) -> None:
    """Record the errors of a file whose types are linked and whose options are interpreted."""
    nodes = list(file.walk())
    _check_file(file)
    for node in nodes:
        if isinstance(node, Field):
            _check_field(node, symbols)
        elif isinstance(node, Message):
            _check_message(node)
        elif isinstance(node, Enum):
            _check_enum(node)
        elif isinstance(node, Service) and _is_lite(file) and any(map(file.options.last, _GENERIC_SERVICES)):
            node.error("a file for LITE_RUNTIME cannot have generic services")
        if node.options and (problem := lifetime_problem(node)):
            node.error(problem)
        if file.edition >= Edition.E2023:
            check_edition_rules(node, symbols)
    _check_extensions(node for node in nodes if isinstance(node, Field) and node.extendee is not None)


def _is_lite(file: File) -> bool:
    return bool(file.options.last("optimize_for") == _LITE_RUNTIME)


def _check_file(file: File) -> None:
    if len(file.full_name) > _MAX_PACKAGE_LENGTH or file.full_name.count(".") >= _MAX_PACKAGE_PARTS:
        file.error(f"a package has at most {_MAX_PACKAGE_LENGTH} characters and {_MAX_PACKAGE_PARTS} parts")
    seen = set()
    for name, _, at in file.imports:
        if name in seen:
            file.error(f'"{name}" is imported twice', at)
        seen.add(name)
        if name in file.imported and _is_lite(file.imported[name]) and not _is_lite(file):
            file.error(f'"{name}" is for LITE_RUNTIME, so only such files can import it', at)


# --- numbers ---------------------------------------------------------------------------------------


class _Ranges:
    """Ranges of numbers, sorted for lookup."""

    def __init__(self, ranges: Iterable[Range]) -> None:
        self.ranges = sorted(ranges, key=attrgetter("first"))

    def find(self, number: int) -> Range | None:
        index = bisect_right(self.ranges, number, key=attrgetter("first"))
        return self.ranges[index - 1] if index and number <= self.ranges[index - 1].last else None


def _check_numbers(owner: Message | Enum, members: Sequence[Field | EnumValue], others: Sequence[Range] = ()) -> None:
    """Check the reserved numbers and names of a message or an enum, and ``others``, its extension ranges."""
    ranges, names = _Ranges((*owner.reserved, *others)), set()
    for one in ranges.ranges:
        if one.last < one.first:
            one.error(f"the range ends before it starts: {one.first} to {one.last}")
        if isinstance(owner, Message) and (one.first < 1 or one.last == INT32_MAX):
            one.error(f"the numbers of a range must be from 1 to {MAX_FIELD_NUMBER}")
    for one, following in pairwise(ranges.ranges):
        if following.first <= one.last:
            one.error(f"two ranges contain {following.first}", max(one.at, following.at))
    for name, at in owner.reserved_names:
        if name in names:
            owner.error(f"the name {name} is reserved twice", at)
        names.add(name)
    for member in members:
        if member.name in names:
            member.error(f"the name {member.name} is reserved")
        if ranges.find(member.number):
            member.error(f"the number {member.number} is reserved, or in a range for extensions", member.number_at)


# --- messages and fields ---------------------------------------------------------------------------


def _check_message(message: Message) -> None:
    is_set = message.options.last("message_set_wire_format")
    for one in (*message.extension_ranges, *message.reserved) if is_set else ():
        one.last = INT32_MAX - 1 if one.to_max else one.last
    _check_numbers(message, message.fields, message.extension_ranges)
    for one in message.extension_ranges:
        if one.last > MAX_FIELD_NUMBER and not is_set:
            one.error(f"the numbers of a range must be from 1 to {MAX_FIELD_NUMBER}")
    _check_declarations(message)
    if message.file.edition is Edition.PROTO3 and (message.extension_ranges or is_set):
        message.error("extension ranges and message sets are not allowed in proto3")
    if is_set and message.fields:
        message.error("a message set can have only extensions")
    numbers: dict[int, Field] = {}
    for field in message.fields:
        other = numbers.setdefault(field.number, field)
        if other is not field:
            field.error(f"the number {field.number} is already that of the field {other.name}", field.number_at)
    if message.is_map_entry:
        key, value = message.fields
        if key.type in _NO_MAP_KEYS:
            key.error("the key of a map must be an integer, a bool or a string")
        if isinstance(value.target, Enum) and value.target.values and value.target.values[0].number:
            value.error("an enum in a map must have 0 as its first value")
    elif not message.options.last("deprecated_legacy_json_field_conflicts"):
        _check_json_names(message)


def _check_json_names(message: Message) -> None:
    """JSON names must differ, and so must the default ones. proto2 lets all but two custom names pass."""
    strict = feature(message, "json_format") == "ALLOW"
    defaults: dict[str, Field] = {}
    names: dict[str, tuple[Field, bool]] = {}
    for field in message.fields:
        default = camel_case(field.name)
        name = default if field.json_name is None else field.json_name
        if name.startswith("[") and name.endswith("]"):
            field.error(f"the JSON name {name} looks like that of an extension")
        same_default = defaults.setdefault(default, field)
        other, other_is_custom = names.setdefault(name, (field, name != default))
        if other.name != field.name and (strict or (other_is_custom and name != default)):
            field.error(f"the fields {other.name} and {field.name} have the same JSON name, {name}")
        elif same_default.name != field.name and strict:
            field.error(f"the fields {same_default.name} and {field.name} have the same default JSON name, {default}")


def _check_field(field: Field, symbols: Symbols) -> None:
    number, target, edition = field.number, field.target, field.file.edition
    if number < 1 or (number > MAX_FIELD_NUMBER and field.extendee is None):
        field.error(f"a field number must be from 1 to {MAX_FIELD_NUMBER}", field.number_at)
    elif number in _INTERNAL_NUMBERS:
        field.error("the field numbers 19000 to 19999 are reserved for protobuf itself", field.number_at)
    if field.json_name is not None and "\0" in field.json_name:
        field.error("a JSON name cannot contain a NUL character")
    if field.type is None:
        return
    if field.default is not None and (problem := _default_problem(field, field.default, symbols)):
        field.error(problem, field.default_at)
    if isinstance(target, Message) and target.is_map_entry and not field.is_map:
        field.error(f"{target.name} is the entry of a map, and cannot be used as a type")
    if edition is Edition.PROTO3 and target is not None and is_closed(target):
        field.error(f"proto3 cannot use the closed enum {target.full_name}")
    if not field.options:
        return
    if field.options.last("packed") and not is_packable(field):
        field.error("only repeated numbers, booleans and enums can be packed")
    if (field.options.last("lazy") or field.options.last("unverified_lazy")) and field.type is not Type.MESSAGE:
        field.error("only message fields can be lazy")
    if field.options.last("jstype") and field.type not in _64_BITS:
        field.error("only 64-bit integers can have a jstype")


def _default_problem(field: Field, default: bytes, symbols: Symbols) -> str | None:
    if field.file.edition is Edition.PROTO3:
        return "default values are not allowed in proto3"
    if field.label is Label.REPEATED or isinstance(field.target, Message):
        return "repeated fields and message fields cannot have a default value"
    if isinstance(field.target, Enum) and symbols.member(field.target, default.decode()) is None:
        return f"{field.target.full_name} has no value {default.decode()}"
    return None


# --- extensions ------------------------------------------------------------------------------------


def _check_extensions(extensions: Iterable[Field]) -> None:
    ranges: dict[Message, _Ranges] = {}
    numbers: dict[tuple[Message, int], Field] = {}
    for field in extensions:
        extended = field.extended
        if field.label is Label.REQUIRED:
            field.error("an extension cannot be required")
        if field.json_name not in (None, camel_case(field.name)):
            field.error("an extension cannot have a json_name")
        if extended is None or field.type is None:
            continue
        if extended not in ranges:
            ranges[extended] = _Ranges(extended.extension_ranges)
        within, other = ranges[extended].find(field.number), numbers.setdefault((extended, field.number), field)
        if within is None:
            field.error(f"{extended.full_name} does not declare {field.number} for extensions", field.number_at)
        elif other is not field:
            field.error(f"the number {field.number} is already that of the extension {other.name}", field.number_at)
        elif problem := _extension_problem(field, extended) or _declaration_problem(field, within):
            field.error(problem)


def _extension_problem(field: Field, extended: Message) -> str | None:
    if field.file.edition is Edition.PROTO3 and not re.fullmatch(r"google\.protobuf\.\w+Options", extended.full_name):
        return "proto3 allows extensions only for defining options"
    if _is_lite(field.file) and not _is_lite(extended.file):
        return "a file for LITE_RUNTIME can extend only the messages of such files"
    is_item = field.label is Label.OPTIONAL and field.type is Type.MESSAGE
    if extended.options.last("message_set_wire_format") and not is_item:
        return "the extensions of a message set must be optional messages"
    return None


def _declaration_problem(field: Field, within: Range) -> str | None:
    declarations = within.options.all("declaration")
    found = next((one for one in declarations if one.last("number") == field.number), None)
    if found is None:
        needed = declarations or within.options.last("verification") == 0
        return f"the extension range has no declaration of the number {field.number}" if needed else None
    if found.last("reserved"):
        return f"the extension range declares the number {field.number} as reserved"
    kind = f".{field.target.full_name}" if field.target else (field.type or Type.MESSAGE).name.lower()
    declared_kind = (found.last("type") or b"").decode(errors="replace")
    same_type = kind in (declared_kind, f".{declared_kind}")
    same_label = bool(found.last("repeated")) is (field.label is Label.REPEATED)
    if same_type and same_label and found.last("full_name") == f".{field.full_name}".encode():
        return None
    return "the name, the type or the label differs from the declaration in the extension range"


def _check_declarations(message: Message) -> None:
    seen: set[int | bytes] = set()
    for within in message.extension_ranges:
        declarations = within.options.all("declaration")
        if declarations and within.options.last("verification") == 1:
            within.error("a range with declarations cannot be UNVERIFIED")
        for one in declarations:
            number, name, kind = one.last("number") or 0, one.last("full_name"), one.last("type")
            if not within.first <= number <= within.last:
                within.error(f"the declared number {number} is not in the range")
            elif number in seen or name in seen:
                within.error(f"the extension with the number {number} repeats an earlier number or name")
            elif (name is None) != (kind is None) or (name is None and not one.last("reserved")):
                within.error(f"the declaration of {number} needs both full_name and type")
            elif name is not None and not (_FULL_NAME(name) and (kind in _TYPE_NAMES or _FULL_NAME(kind))):
                within.error(f"the names in the declaration of {number} must start with a dot")
            seen.update({number, name} - {None})


# --- enums -----------------------------------------------------------------------------------------


def _check_enum(enum: Enum) -> None:
    if not enum.values:
        enum.error(f"the enum {enum.name} has no value")
        return
    if enum.values[0].number and not is_closed(enum):
        enum.error("the first value of an open enum must be 0", enum.values[0].number_at)
    _check_numbers(enum, enum.values)
    check_enum_json_names(enum)
    allow_alias = enum.options.last("allow_alias")
    lenient = enum.file.edition is Edition.PROTO2 and enum.options.last("deprecated_legacy_json_field_conflicts")
    prefix = re.compile("".join(f"_*{letter}" for letter in enum.name.replace("_", "")) + "_*+(?=.)", re.IGNORECASE)
    numbers: dict[int, EnumValue] = {}
    names: dict[str, EnumValue] = {}
    for value in enum.values:
        other = numbers.setdefault(value.number, value)
        if other is not value and not allow_alias:
            value.error(f"{other.name} has this number too; if that is meant, set allow_alias", value.number_at)
        stripped = value.name[match.end() :] if (match := prefix.match(value.name)) else value.name
        other = names.setdefault("".join(map(str.capitalize, stripped.split("_"))), value)
        if other.name != value.name and other.number != value.number and not lenient:
            value.error(f"{other.name} and {value.name} differ only in case or by the name of the enum")
    if allow_alias is not None and (not allow_alias or len(numbers) == len(enum.values)):
        enum.error("allow_alias has no effect here; remove it")
