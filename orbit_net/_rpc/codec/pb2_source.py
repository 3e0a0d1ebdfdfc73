"""Generates the encoder and decoder of a pure-Python google.protobuf class, from the parts of our own generators.

Both leave a message's private attributes exactly as protobuf's own code does, because later mutations depend on them.
They pass unknown fields, extensions and groups to protobuf, and raise ``Broken`` for what is rarer still.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any, Final

from orbit_net._rpc.codec.decoder import read_entry, read_in_order, read_packed, read_rest, read_value, write_entry
from orbit_net._rpc.codec.encoder import write_map, write_repeated, write_value
from orbit_net._rpc.codec.fields import Field, Kind

if TYPE_CHECKING:
    from orbit_net._rpc.codec.decoder import Cases
    from orbit_net._rpc.codec.source import Source

_TYPES: Final = (
    *("", "double", "float", "int64", "uint64", "int32", "fixed64", "fixed32", "bool", "string", "group", "message"),
    *("bytes", "uint32", "int32", "sfixed32", "sfixed64", "sint32", "sint64"),
)
"""The types by their number in descriptor.proto. Enum values are plain numbers."""
_FLOATS: Final = ("float", "double")
_DELEGATE: Final = "delegate(message, data, start, position, depth)"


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
    """Return the kind of a value. For a closed enum, ``cls`` is the set of its numbers."""
    if declared.enum_type and declared.enum_type.is_closed:
        return Kind("int32", frozenset(declared.enum_type.values_by_number))
    return Kind(_TYPES[declared.type], declared.message_type and declared.message_type._concrete_class)


def write_decoder(source: Source, fields: list[Field], cls: Any) -> None:
    """Add ``decode``, which is called like the decoder of our own classes. Its caller sets the message's listener."""
    cases: Cases = {}
    for field in fields:
        if field.key:
            write_entry(source, field, field.key, counted=False)
        cases[field.tag(2 if field.key else None)] = partial(_read_one, source, field)
        if field.repeated and field.kind.packable:
            cases[field.tag(2)] = partial(_read_many, source, field)
    with source.block("def decode(data, position, end, depth, state, message=None):"):
        source.lines(
            "if depth <= 0 or message is not None: raise Broken",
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
        read_rest(source, cases, lambda: source.line(_DELEGATE))
        source.line("return message")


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
        source.line(f"value._listener = {f'OneofListener(message, {name})' if field.group else 'listener'}")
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
        source.line(f"else: {'raise Broken' if field.group else _DELEGATE}")


def write_encoder(source: Source, fields: list[Field], cls: Any, *, nested: bool) -> None:
    """Add ``def encode(message)``, which ignores missing required fields. A ``nested`` message caches its size."""
    declared = cls.DESCRIPTOR.fields_by_number
    # Whether the values of an outermost map cache their sizes depends on the version of protobuf.
    fields = [field for field in fields if nested or not (field.key and field.kind.type == "message")]
    with source.block("def encode(message):"):
        source.lines("parts = []", "fields = message._fields")
        others = cls.DESCRIPTOR.is_extendable or len(fields) < len(declared)
        known = source.constant("KNOWN", frozenset(declared[field.number] for field in fields))
        with source.block(f"if {others} and not {known}.issuperset(fields):"):
            if nested:
                source.line("message.ByteSize()")
            source.line("data = message.SerializePartialToString()")
        with source.block("else:"):
            for field in fields:
                with source.block(f"if FIELD_{field.number} in fields:"):
                    _write_field(source, field)
            source.lines("for unknown in message._unknown_fields: parts += unknown", "data = b''.join(parts)")
        if nested:
            with source.block("if message._cached_byte_size_dirty:"):
                source.line("message._cached_byte_size = len(data)")
                source.line("message._cached_byte_size_dirty = message._listener_for_children.dirty = False")
            source.line("elif message._cached_byte_size != len(data): raise Broken")
        source.line("return data")


def _write_field(source: Source, field: Field) -> None:
    source.line(f"value = fields[FIELD_{field.number}]{'._values' if field.key or field.repeated else ''}")
    if field.key:
        write_map(source, field, field.key)
    elif field.repeated:
        write_repeated(source, field)
    else:
        with source.block(f"if {'value._is_present_in_parent' if field.kind.type == 'message' else True}:"):
            write_value(source, field.kind, str(field.number), field.tag())
