"""Generates the encoder and decoder of a pure-Python google.protobuf class, from the parts of our own generators.

The encoder and the decoder set a message's private attributes to the same values as protobuf's own code would, because
later mutations depend on those attributes. For an extension or a group, they have protobuf convert just that field. In
rarer cases that they do not handle, they raise ``Broken``, and protobuf's own code then converts the whole message.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any, Final

from orbit_net._rpc.codec.fields import SCALAR_NAMES, Field, Kind
from orbit_net._rpc.codec.generators.decoder import (
    read_entry,
    read_in_order,
    read_packed,
    read_rest,
    read_value,
    write_entry,
)
from orbit_net._rpc.codec.generators.encoder import write_map, write_repeated, write_value

if TYPE_CHECKING:
    from orbit_net._rpc.codec.generators.decoder import Cases
    from orbit_net._rpc.codec.source import Source

_FLOATS: Final = ("float", "double")
_BLOCK: Final = 16
"""The number of fields that the encoder of a wide message skips with one test."""


def fields_of(cls: Any) -> list[Field]:
    """Return the fields in the order of their numbers, without groups."""
    declared = sorted(cls.DESCRIPTOR.fields, key=lambda one: one.number)
    return [_field(one) for one in declared if one.type != one.TYPE_GROUP]


def _field(declared: Any) -> Field:
    key, kind = None, _kind(declared)
    if declared.message_type and declared.message_type._is_map_entry:
        key, kind = map(_kind, declared.message_type.fields)
    return Field(
        name=declared.name,
        number=declared.number,
        kind=kind,
        presence=declared.has_presence,
        repeated=declared.is_repeated and key is None,
        group=declared.containing_oneof and declared.containing_oneof.name,
        key=key,
        packed=declared.is_packed,
        required=declared.is_required,
        proto_name=declared.name,
        json_name=declared.json_name,
        default=None,
    )


def _kind(declared: Any) -> Kind:
    """Return the kind of a value. Enum values are plain numbers; for a closed enum, ``cls`` is the set of them."""
    if enum := declared.enum_type:
        return Kind("int32", frozenset(enum.values_by_number) if enum.is_closed else None)
    if declared.message_type:
        return Kind("message", declared.message_type._concrete_class)
    return Kind(SCALAR_NAMES[declared.type], None)


def write_decoder(source: Source, fields: list[Field], cls: Any, methods: dict[str, Any]) -> None:
    """Add ``decode``, which is called like the decoder of our own classes. Its caller sets the message's listener."""
    cases: Cases = {}
    for field in fields:
        if field.key:
            write_entry(source, field, field.key, counted=False, create=False)
        cases[field.tag(2 if field.key else None)] = partial(_read_one, source, field)
        if field.repeated and field.kind.packable:
            cases[field.tag(2)] = partial(_read_many, source, field)
    with source.block("def decode(data, position, end, depth, state, message=None):"):
        _check_methods(source, methods)
        source.lines(
            "if depth <= 0 or message is not None: raise Broken",
            "for _ in state[0]: break",
            "message = new(Message)",
            "message._fields = fields = {}",
            "message._oneofs = oneofs = {}",
            "message._unknown_fields = ()",
            "message._listener_for_children = listener = new(Listener)",
            "listener._parent_message_weakref = proxy(message)",
            "listener.dirty = message._cached_byte_size_dirty = message._is_present_in_parent = True",
            "message._cached_byte_size = 0",
        )
        if "_frozen" in cls.__slots__:
            source.line("message._frozen = False")
        source.lines(*(f"values_{field.number} = None" for field in fields if field.repeated or field.key))
        read_in_order(source, fields, cases)
        read_rest(source, cases, partial(_read_unknown, source, cls))
        source.line("return message")


def _check_methods(source: Source, methods: dict[str, Any]) -> None:
    """Fail unless the class still has these methods."""
    for name, method in methods.items():
        source.line(f"if Message.{name} is not {source.constant(f'METHOD_{name}', method)}: raise Broken")


def _delegation(source: Source) -> str:
    """Return the statement that has protobuf read the current field."""
    call = "delegate(message, data, start, position, depth)"
    return f"yield from {call}" if source.stepped else call


def _read_unknown(source: Source, cls: Any) -> None:
    """Keep an unknown field, unless it is a group or may be an extension."""
    source.line(f"if {cls.DESCRIPTOR.is_extendable} or tag & 7 == 3: {_delegation(source)}")
    with source.block("else:"):
        source.lines(
            "if not message._unknown_fields: message._unknown_fields = []",
            "middle = start + 1 if tag < 128 else prefix(data, start)[1]",
            "message._unknown_fields.append((data[start:middle], data[middle:position]))",
        )


def _read_one(source: Source, field: Field) -> None:
    kind, name = field.kind, f"FIELD_{field.number}"
    if field.key:
        read_entry(source, field)
        store = _add(field, "[key] = value")
    else:
        read_value(source, kind, str(field.number), "None")
        store = _add(field, ".append(value)") if field.repeated else [f"fields[{name}] = value"]
    single, usual = not (field.repeated or field.key), []
    if field.group:
        source.line(f"if oneofs.setdefault({name}.containing_oneof, {name}) is not {name}: raise Broken")
    if kind.type == "message":
        if single:
            source.line(f"if {name} in fields: raise Broken")
        if field.key:
            usual.append("value is not None")  # the state of an omitted value depends on the version of protobuf
        store.append(f"value._listener = {f'OneofListener(message, {name})' if field.group else 'listener'}")
    elif kind.type in _FLOATS:
        usual.append("value == value")  # protobuf drops the sign and payload of a NaN
    elif kind.cls:
        usual.append(f"value in {source.constant(f'NUMBERS_{field.number}', kind.cls)}")
    if single and not field.presence:
        usual.append("value")
    _store_if(source, field, usual, store)


def _read_many(source: Source, field: Field) -> None:
    source.line("many = []")
    read_packed(source, field.kind, str(field.number), "many", counted=False)
    usual = ["(total := sum(many)) == total"] if field.kind.type in _FLOATS else []
    if field.kind.cls:
        usual.append(f"NUMBERS_{field.number}.issuperset(many)")
    _store_if(source, field, usual, _add(field, ".extend(many)"))


def _add(field: Field, operation: str) -> list[str]:
    """Return the lines that apply ``operation`` to the list or dict inside the field's container."""
    local, name = f"values_{field.number}", f"FIELD_{field.number}"
    container = f"fields.setdefault({name}, {name}._default_constructor(message))"
    return [f"if {local} is None: {local} = {container}._values", local + operation]


def _store_if(source: Source, field: Field, conditions: list[str], store: list[str]) -> None:
    """Store a value that meets the conditions, and leave any other to protobuf."""
    with source.block(f"if {' and '.join(conditions) or True}:"):
        source.lines(*store)
    if conditions:
        source.line(f"else: {'raise Broken' if field.group else _delegation(source)}")


def write_encoder(source: Source, fields: list[Field], cls: Any, methods: dict[str, Any], *, nested: bool) -> None:
    """Add ``def encode(message)``, which ignores missing required fields. A ``nested`` message caches its size."""
    declared = cls.DESCRIPTOR.fields_by_number
    with source.block("def encode(message):"):
        _check_methods(source, methods)
        source.lines("parts = []", "fields = message._fields")
        others = cls.DESCRIPTOR.is_extendable or len(fields) < len(declared)
        known = source.constant("KNOWN", frozenset(declared[field.number] for field in fields))
        with source.block(f"if {others} and not {known}.issuperset(fields):"):
            if nested:
                source.line("message.ByteSize()")
            source.line("message._InternalSerialize(parts.append)")
        with source.block("else:"):
            if len(fields) > 3 * _BLOCK:
                _write_blocks(source, fields, declared)
            else:
                _write_fields(source, fields)
            source.line("for unknown in message._unknown_fields: parts += unknown")
        source.line("data = b''.join(parts)")
        if nested:
            with source.block("if message._cached_byte_size_dirty:"):
                source.line("message._cached_byte_size = len(data)")
                source.line("message._cached_byte_size_dirty = message._listener_for_children.dirty = False")
            source.line("elif message._cached_byte_size != len(data): raise Broken")
        source.line("return data")


def _write_blocks(source: Source, fields: list[Field], declared: Any) -> None:
    """Write only the blocks in which a field is set. Wide messages are mostly sparse, like a large oneof."""
    source.constant("block_of", {declared[field.number]: at - at % _BLOCK for at, field in enumerate(fields)}.get)
    source.line("blocks = {*map(block_of, fields)}")
    for start in range(0, len(fields), _BLOCK):
        with source.block(f"if {start} in blocks:"):
            _write_fields(source, fields[start : start + _BLOCK])


def _write_fields(source: Source, fields: list[Field]) -> None:
    for field in fields:
        with source.block(f"if FIELD_{field.number} in fields:"):
            _write_field(source, field)


def _write_field(source: Source, field: Field) -> None:
    source.line(f"value = fields[FIELD_{field.number}]{'._values' if field.key or field.repeated else ''}")
    if field.key:
        write_map(source, field, field.key)
    elif field.repeated:
        write_repeated(source, field)
    else:
        with source.block(f"if {'value._is_present_in_parent' if field.kind.type == 'message' else True}:"):
            write_value(source, field.kind, str(field.number), field.tag())
