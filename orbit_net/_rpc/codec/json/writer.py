"""Converts protobuf messages to ProtoJSON values, with one compiled function per message class and set of options."""

from __future__ import annotations

import math
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple

from betterproto2 import Casing

from orbit_net._rpc.codec.betterproto_messages import is_strict, own_bytes
from orbit_net._rpc.codec.codec import MessageCodec
from orbit_net._rpc.codec.failures import ParseError, SerializeError
from orbit_net._rpc.codec.fields import RANGES, fields_of
from orbit_net._rpc.codec.foreign import foreign_name, foreign_to_dict
from orbit_net._rpc.codec.functions import DEPTH, encode_error, parse
from orbit_net._rpc.codec.generators.compilation import compile_function, variant_of
from orbit_net._rpc.codec.json import values as json_values
from orbit_net._rpc.codec.json.foreign import is_special
from orbit_net._rpc.codec.json.values import Invalid, write_key, write_scalar
from orbit_net._rpc.codec.pool import SPECIAL, enum_names, extensions_of, find_type, takes_null, well_known
from orbit_net._rpc.codec.runtime import Broken, entries, expect, sequence
from orbit_net._rpc.codec.source import Source
from orbit_net._rpc.codec.times import duration_parts, timestamp_parts
from orbit_net.errors import CodecError

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit_net._rpc.codec.fields import Field, Kind

    Write = Callable[[Any, int], Any]


class _Options(NamedTuple):
    casing: Casing
    defaults: bool
    nulls: bool = True
    """Whether ``defaults`` includes the unset fields that have presence."""
    proto_names: bool = False


def to_dict(message: Any, casing: Casing = Casing.CAMEL, *, defaults: bool = False) -> Any:
    """Return the ProtoJSON of a message as Python values. Raises :class:`EncodeError` with the path of the field."""
    return _write(None, _Options(casing, defaults), message)


def dict_writer(cls: Any, *, defaults: bool = False, proto_names: bool = False) -> Callable[[Any], Any]:
    """Return :func:`to_dict` with ProtoJSON's options for the instances of one class, without its lookups."""
    options = _Options(Casing.CAMEL, defaults, nulls=not defaults, proto_names=proto_names)
    return partial(_write if is_strict(cls) else _write_as_received, _writer_of(cls, options), options)


def _write_as_received(write: Write, options: _Options, message: Any) -> Any:
    """Write a message of betterproto2's plugin. One that only its own class accepts means what its bytes mean."""
    try:
        return _write(write, options, message)
    except SerializeError as error:
        if (data := own_bytes(message)) is None:
            raise
        try:
            received = parse(type(message), data)
        except ParseError:
            raise error from None
    return _write(write, options, received)


def _write(write: Write | None, options: _Options, message: Any) -> Any:
    try:
        return (write or _writer_of(type(message), options))(message, DEPTH)
    except Invalid as error:
        raise SerializeError(f"{type(message).__name__}{error.path}: {error}") from None
    except Exception as error:
        raise SerializeError(*encode_error(message, error).args) from error


def _writer_of(cls: Any, options: _Options) -> Write:
    return variant_of(cls, _make_writer, options)


def _make_writer(cls: Any, options: _Options) -> Write:
    name, fields = well_known(cls), fields_of(cls)
    if name not in SPECIAL:
        return _compile(cls, options)
    if name == "Any":
        return partial(_write_any, options)
    if name == "Value":
        return partial(_write_value, {field.name: _item(field.kind, options) for field in fields})
    if name in ("Timestamp", "Duration"):
        write_time = json_values.write_timestamp if name == "Timestamp" else json_values.write_duration
        return lambda message, _: write_time(int(message.seconds), int(message.nanos))
    # The others are written as their only field.
    [field] = fields
    write = _whole(field, _item(field.kind, options))
    if name == "FieldMask":
        return lambda message, depth: json_values.write_field_mask(write(message.paths, depth))
    return lambda message, depth: write(getattr(message, field.name), depth)


def _compile(cls: Any, options: _Options) -> Write:
    source = Source()
    source.constants.update(Invalid=Invalid, extensions=_write_extensions, is_default=_is_default, inf=math.inf)
    with source.block("def to_dict(message, depth):"):
        with source.block("if not depth:"):
            source.line("raise Invalid('nested too deeply')")
        source.line("out = {}")
        oneofs = {group: f"seen_{n}" for n, group in enumerate({field.group for field in fields_of(cls)} - {None})}
        source.lines(*(f"{flag} = False" for flag in oneofs.values()))
        with source.block("try:"):
            source.line("at = ''")
            for field in fields_of(cls):
                _field(source, field, oneofs.get(field.group), options)
        with source.block("except Invalid as error:"):
            source.lines("error.within(at)", "raise")
        with source.block("if message._unknown_fields:"):
            source.line(f"extensions(message, out, depth, {source.constant('OPTIONS', options)})")
        source.line("return out")
    return compile_function(cls, source, "to_dict")


def _field(source: Source, field: Field, flag: str | None, options: _Options) -> None:
    is_camel = options.casing is Casing.CAMEL or field.json_name.startswith("[")
    target = f"out[{field.json_name if is_camel else options.casing(field.name).rstrip('_')!r}]"
    if options.proto_names and not field.json_name.startswith("["):
        target = f"out[{field.proto_name!r}]"
    write = source.constant(f"write_{field.number}", _whole(field, _item(field.kind, options)))
    general = (f"at = {'.' + field.name!r}", f"{target} = {write}(value, depth)")
    source.line(f"value = message.{field.name}")
    if field.repeated or field.key is not None:
        with source.block(
            f"if {options.defaults} or type(value) is not {'list' if field.repeated else 'dict'} or value:"
        ):
            source.lines(*general)
            if not options.defaults:
                source.line(f"if not {target}: del {target}")
        return
    test, result = _shortcut(source, field)
    if field.presence:
        with source.block("if value is not None:"):
            if flag:
                source.lines(f"if {flag}: raise Broken", f"{flag} = True")
            source.line(f"if {test}: {target} = {result}")
            with source.block("else:"):
                source.lines(*general)
        if field.required:
            source.line("else: raise Broken")
        elif options.defaults and options.nulls and not takes_null(field.kind):
            source.line(f"else: {target} = None")
        return
    with source.block(f"if {test}:"):
        source.line(f"{target} = {result}" if options.defaults else f"if value: {target} = {result}")
    with source.block("else:"):
        source.lines(*general)
        if not options.defaults:
            source.line(f"if is_default(value): del {target}")


def _shortcut(source: Source, field: Field) -> tuple[str, str]:
    """Return the test for a usual ``value``, which needs no call, and the expression of its JSON value."""
    kind = field.kind.type
    if kind == "enum":
        names = source.constant(f"NAMES_{field.number}", _names(field.kind))
        enum = source.constant(f"Enum_{field.number}", field.kind.cls)
        return f"type(value) is {enum} and value in {names}", f"{names}[value]"
    if kind in RANGES:
        low, high = RANGES[kind]
        return f"type(value) is int and {low} <= value <= {high}", "str(value)" if "64" in kind else "value"
    tests = {
        "string": "type(value) is str and value.isascii()",
        "bool": "type(value) is bool",
        # Zero takes the long way, which tells -0.0 from the default.
        "double": "type(value) is float and value and -inf < value < inf",
    }
    return tests.get(kind, "False"), "value"


def _is_default(value: Any) -> bool:
    return not value and (isinstance(value, (str, bytes, bytearray, memoryview)) or math.copysign(1, value) > 0)


def _names(kind: Kind) -> dict[int, str | None]:
    return {0: None} if takes_null(kind) else {number: name for name, number in reversed(enum_names(kind.cls).items())}


def _whole(field: Field, item: Write) -> Write:
    """Return the writer of a field from that of one of its values."""
    if field.key is not None:
        return partial(_write_map, field.key.type, item)
    return partial(_write_list, item) if field.repeated else item


def _write_list(item: Write, values: Any, depth: int) -> list[Any]:
    out = []
    try:
        for value in values if type(values) is list else sequence(values):
            out.append(item(value, depth))  # noqa: PERF401 - the length of `out` is the index of a failure
    except Invalid as error:
        error.within(f"[{len(out)}]")
        raise
    return out


def _write_map(key_type: str, item: Write, values: Any, depth: int) -> dict[str, Any]:
    out = {}
    for key, value in entries(values or {}):
        try:
            out[write_key(key_type, key)] = item(value, depth)
        except Invalid as error:
            error.within(f"[{key!r:.80}]")
            raise
    return out


def _item(kind: Kind, options: _Options) -> Write:
    """Return the writer of one value."""
    if kind.type == "enum":
        return partial(_write_enum, _names(kind), kind.closed)
    if kind.type != "message":
        return lambda value, _: write_scalar(kind.type, value)
    if kind.native == "timestamp":
        return lambda value, _: json_values.write_timestamp(*timestamp_parts(value))
    if kind.native == "duration":
        return lambda value, _: json_values.write_duration(*duration_parts(value))
    cls, write = kind.cls, None

    def nested(value: Any, depth: int) -> Any:
        nonlocal write
        if write is None:  # not before it is needed: classes may contain each other
            write = _writer_of(cls, options)
        if kind.wrapper:
            value = cls.from_wrapped(value)
        elif type(value) is not cls:
            expect(value, cls)
        return write(value, depth - 1)

    return nested


def _write_enum(names: dict[int, str | None], closed: bool, value: Any, _: int) -> str | int | None:
    number: int = write_scalar("enum", value)
    if closed and number not in names:
        raise Broken
    return names.get(number, number)


def _write_value(items: dict[str, Write], message: Any, depth: int) -> Any:
    if depth <= 0:
        raise Invalid("the message is nested too deeply")
    chosen = [name for name in items if getattr(message, name) is not None]
    if not chosen:
        return None
    [name] = chosen
    value = getattr(message, name)
    if name == "number_value" and not math.isfinite(value):
        raise Invalid(f"a Value cannot hold {value} in JSON: it would be read as a string")
    return items[name](value, depth)


def _write_any(options: _Options, message: Any, depth: int) -> dict[str, Any]:
    if not message.type_url and not message.value:
        return {}
    if depth <= 0:
        raise Invalid("the message is nested too deeply")
    try:
        cls = find_type(type(message), message.type_url)
        if foreign_name(cls):
            inside = MessageCodec().decode(message.value, cls)
            fields = foreign_to_dict(inside, defaults=options.defaults, proto_names=options.proto_names)
            return {"@type": message.type_url, **({"value": fields} if is_special(cls) else fields)}
        packed = parse(cls, message.value)
    except CodecError as error:
        raise Invalid(error.args[0]) from None
    written = _writer_of(cls, options)(packed, depth - 1)
    return {"@type": message.type_url, **({"value": written} if well_known(cls) in SPECIAL else written)}


def _write_extensions(message: Any, out: dict[str, Any], depth: int, options: _Options) -> None:
    """Add the extensions among the unknown fields. Other unknown fields have no JSON form."""
    for cls in extensions_of(type(message)):
        try:
            extensions = parse(cls, vars(message)["_unknown_fields"])
        except ParseError as error:
            raise Invalid(f"invalid extension: {error}") from None
        vars(extensions)["_unknown_fields"] = b""
        out.update(_writer_of(cls, options._replace(defaults=False))(extensions, depth))
