"""Base classes and field declarations of generated protobuf messages.

Generated code imports this module, so its names and arguments never change. A generated module looks like this::

    from orbit_net import message as _pb
    from ..message_pool import default_message_pool  # a betterproto2.MessagePool

    class Color(_pb.Enum):  # _pb.ClosedEnum for a closed enum
        __proto_name__ = "shop.Color"
        __proto_values__ = {"COLOR_UNSPECIFIED": 0, "COLOR_RED": 1}  # omitted if the names below are the same
        __proto_json_names__ = {"red": 1}  # only for values with the option (pb.enumvalue.json)
        UNSPECIFIED = 0
        RED = 1

    @_pb.dataclass
    class Order(_pb.Message, name="shop.Order", pool=default_message_pool):
        user_id: "int" = _pb.declare(1, "int64", name="userID")
        color: "Color" = _pb.declare(2, "enum", default_factory=lambda: Color(0))
        size: "int | None" = _pb.declare(3, "int32", optional=True, required=True, default=7)
        tags: "dict[str, Color]" = _pb.declare(4, "map", map_meta=("string", "enum"))
        ttl: "datetime.timedelta | None" = _pb.declare(5, "message", optional=True, unwrap=lambda: pb.Duration)

    @_pb.dataclass
    class _OrderExtensions(_pb.Message, extends="shop.Order", pool=default_message_pool):
        shop_note: "str | None" = _pb.declare(100, "string", optional=True, name="shop.note")

The class of an enum or message field is read from the field's annotation, as betterproto2 does.

The well-known types declare their fields like any other message, and inherit their special methods from a base class:

- ``Any``, ``Timestamp`` and ``Duration`` from the bases named after them;
- the nine wrappers from ``WrapperBase[T]``;
- ``Struct``, ``Value``, ``ListValue`` and ``FieldMask`` from ``WellKnownBase``.
"""

from __future__ import annotations

import array as arrays
import copy
import dataclasses
from datetime import UTC
from functools import partial
from typing import TYPE_CHECKING, Any, ClassVar, Generic, Self, TypeVar, cast, dataclass_transform, get_type_hints

import betterproto2
from betterproto2 import Casing, OutputFormat

from orbit_net._rpc.codec import times
from orbit_net._rpc.codec.classes.deferred import defer_dataclass
from orbit_net._rpc.codec.classes.oneofs import enforce_oneofs
from orbit_net._rpc.codec.codec import MessageCodec
from orbit_net._rpc.codec.failures import ParseError
from orbit_net._rpc.codec.fields import FIXED, OPTIONS, FieldOptions, fields_of, is_compilable
from orbit_net._rpc.codec.foreign import foreign_name
from orbit_net._rpc.codec.functions import parse, serialize
from orbit_net._rpc.codec.generators.compilation import variant_of
from orbit_net._rpc.codec.generators.equality import listed, make_equal
from orbit_net._rpc.codec.json.reader import from_dict, from_json
from orbit_net._rpc.codec.json.values import write_duration, write_timestamp
from orbit_net._rpc.codec.json.writer import to_dict
from orbit_net._rpc.codec.pool import FILES, ORBIT_IMPORTERS, URL_PREFIX, find_type, register
from orbit_net._rpc.codec.runtime import ZERO
from orbit_net.errors import EncodeError

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable
    from datetime import datetime, timedelta

    from _typeshed import SupportsRead

__all__ = [
    "AnyBase",
    "Array",
    "ClosedEnum",
    "DurationBase",
    "Enum",
    "Message",
    "TimestampBase",
    "WellKnownBase",
    "WrapperBase",
    "dataclass",
    "declare",
    "field",
    "get_or_default",
    "register_files",
]

_T = TypeVar("_T")
_Number = TypeVar("_Number", int, float)


class Array(Generic[_Number]):
    """The annotation of a field that is read as an ``array.array``, and may be given any sequence or array."""

    if TYPE_CHECKING:

        def __get__(self, message: object, kind: object = None) -> arrays.array[_Number]: ...

        def __set__(self, message: object, value: Iterable[Any]) -> None: ...


def field(
    number: int,
    proto_type: str,
    *,
    name: str | None = None,
    json_name: str | None = None,
    optional: bool = False,
    repeated: bool = False,
    group: str | None = None,
    map_meta: tuple[betterproto2.FieldMetadata, betterproto2.FieldMetadata] | tuple[str, str] | None = None,
    unwrap: Callable[[], type] | None = None,
    default_factory: Callable[[], Any] | None = None,
    required: bool = False,
    delimited: bool = False,
    packed: bool = True,
    verify_utf8: bool = True,
    array: bool = False,
    default: bool | float | str | bytes | None = None,
) -> Any:
    """Declare a protobuf message field, like ``betterproto2.field`` but with additional properties.

    Args:
        number: The field number.
        proto_type: A scalar type of protobuf, ``"enum"``, ``"message"`` or ``"map"``.
        name: The name in the proto, if it is not that of the attribute. The full name for an extension.
        json_name: The JSON name, if it is not the one that protoc derives from ``name``.
        optional: The field has explicit presence: it is ``None`` when it is not set.
        repeated: The field is a list.
        group: The name of the oneof that the field belongs to.
        map_meta: The key and value types of a map: their names, or the result of ``betterproto2.map_meta``.
        unwrap: Returns the well-known message class of a field that holds a plain Python value.
        default_factory: Returns the zero value of an enum field without presence.
        required: A message without this field can be neither encoded nor decoded. Implies ``optional``.
        delimited: The message is encoded as a group.
        packed: Repeated numbers are written packed. Both forms are read.
        verify_utf8: Invalid UTF-8 is rejected. Otherwise it is kept, as by the error handler ``surrogateescape``.
        array: Repeated fixed-width numbers are an ``array.array``, annotated as ``Array[float]`` or ``Array[int]``.
        default: The declared default of a field with presence; the number for an enum.
    """
    meta: Any = map_meta
    plain = betterproto2.field(
        number,
        proto_type,
        default_factory=default_factory,
        map_meta=betterproto2.map_meta(*meta) if meta and isinstance(meta[0], str) else meta,
        group=group,
        unwrap=unwrap,
        optional=optional or required,
        repeated=repeated,
    )
    options = FieldOptions(name, json_name, required, delimited, packed, verify_utf8, default, array)
    if array and not (repeated and proto_type in FIXED):
        raise ValueError(f"field {number} cannot be an array: it must be repeated, and one of {', '.join(FIXED)}")
    factory = partial(arrays.array, FIXED[proto_type][0]) if array else plain.default_factory
    if factory is float:
        factory = partial(float, ZERO)
    return dataclasses.field(default_factory=factory, metadata={**plain.metadata, OPTIONS: options})


if TYPE_CHECKING:
    declare = field
else:
    declare = partial(partial, field)
    """Declare a field of a :func:`dataclass`. The arguments go to :func:`field` when the class is first used."""


@dataclass_transform(eq_default=False)
def dataclass(cls: type[_T]) -> type[_T]:
    """Make a generated message class a dataclass when it is first used, which saves most of the time of an import."""
    defer_dataclass(cls)
    return cls


def register_files(
    pool: betterproto2.MessagePool, files: dict[str, bytes], imports: dict[str, bytes] | None = None
) -> None:
    """Record a generated module's serialized file descriptors by name, without parsing them.

    :mod:`orbit_net.protobuf` reads them. ``imports`` are copies, used unless another module has the file as its own.
    """
    vars(pool).setdefault(FILES, []).append((files, imports or {}))
    if any(name.startswith("orbit/") for name in imports or ()):
        ORBIT_IMPORTERS.add(pool)


def get_or_default(message: betterproto2.Message, name: str) -> Any:
    """Return a protobuf field's value or, if it is not set, its declared default or else that of its type.

    A message field that is not set stays None.
    """
    value = getattr(message, name)
    if value is not None:
        return value
    found = {one.name: one for one in fields_of(type(message))}[name]
    if found.kind.type == "enum":
        return next(iter(found.kind.cls)) if found.default is None else found.kind.cls(found.default)
    zeros = {"message": None, "string": "", "bytes": b"", "bool": False, "float": 0.0, "double": 0.0}
    return zeros.get(found.kind.type, 0) if found.default is None else found.default


class Enum(betterproto2.Enum):
    """Base class of generated protobuf open enums, which also accept numbers that the ``.proto`` does not declare."""

    def __reduce_ex__(self, protocol: Any) -> tuple[Any, ...]:
        return type(self), (int(self),)  # by number: some versions of Python use the name, which may be missing

    @classmethod
    def betterproto_renamed_proto_names_to_value(cls) -> dict[str, int]:
        """Return the number of each enum value whose protobuf name differs from its Python name, by protobuf name."""
        declared: dict[str, int] = getattr(cls, "__proto_values__", {})
        return {name: number for name, number in declared.items() if cls.__members__.get(name) != number}

    @classmethod
    def betterproto_value_to_renamed_proto_names(cls) -> dict[int, str]:
        """Return the protobuf names that differ from the Python names, by enum number. The first alias wins."""
        declared: dict[str, int] = getattr(cls, "__proto_values__", {})
        first = {number: name for name, number in reversed(declared.items())}
        return {number: name for number, name in first.items() if cls(number).name != name}


class ClosedEnum(Enum):
    """Base class of generated protobuf closed enums: an undeclared number is decoded as an unknown field."""

    __proto_closed__ = True


class _ClassMetadata(betterproto2.ProtoClassMetadata):
    # Without this, help() looks for the owner of the attribute in each base, and betterproto2's fails an assertion.
    __objclass__ = betterproto2.Message


class Message(betterproto2.Message):
    """Base class of generated protobuf messages. Every conversion and copy uses the codec of orbit_net.

    A subclass passes the class keywords ``name``, its full protobuf name, and ``pool``, the message pool in which it is
    registered. A subclass that passes ``extends`` instead declares protobuf extensions of the named message, so that
    they can be converted to and from JSON.

    ``parse``, ``from_dict`` and ``from_json`` are class methods, as in betterproto2: they return a new message.
    """

    if TYPE_CHECKING:  # betterproto2 evaluates the annotations of all bases in the module of the generated class
        __proto_name__: ClassVar[str]
        _orbit_net_hints: ClassVar[dict[str, type]]
        __proto_extends__: ClassVar[str]
        __proto_pool__: ClassVar[betterproto2.MessagePool]

    def __init_subclass__(
        cls, *, name: str = "", extends: str = "", pool: betterproto2.MessagePool | None = None, **others: Any
    ) -> None:
        super().__init_subclass__(**others)
        enforce_oneofs(cls)
        if name:
            cls.__proto_name__ = name
        if extends:
            cls.__proto_extends__ = extends
        if pool is not None:
            cls.__proto_pool__ = pool
            register(pool, cls, name, extends)

    @classmethod
    def _type_hints(cls) -> dict[str, type]:
        # betterproto2 evaluates all annotations again for each field, and in the wrong module for a subclass.
        if "_orbit_net_hints" not in vars(cls):
            cls._orbit_net_hints = get_type_hints(cls, None, {})
        return cls._orbit_net_hints

    @betterproto2.classproperty
    def _betterproto(cls: Any) -> Any:  # noqa: N805
        if "_orbit_net_metadata" not in vars(cls):
            if not hasattr(cls, "__dataclass_fields__"):
                raise AttributeError(f"{cls.__name__} has no fields")
            cls._orbit_net_metadata = _ClassMetadata(cls)
        return cls._orbit_net_metadata

    def __bytes__(self) -> bytes:
        return serialize(self)

    @classmethod
    def parse(cls, data: bytes) -> Self:
        """Return the message that ``data`` encodes. Raises :class:`~orbit_net.errors.DecodeError`."""
        return cast("Self", parse(cls, data))

    def load(self, stream: SupportsRead[bytes], size: int | None = None) -> Self:
        """Read an encoded message from ``stream`` and merge it into this one.

        ``size`` is the number of bytes to read, or ``betterproto2.SIZE_DELIMITED`` if a length prefix comes first. By
        default the stream is read to its end.
        """
        if size == betterproto2.SIZE_DELIMITED:
            size, _ = betterproto2.load_varint(stream)
        data = bytearray()
        # In pieces: a read may be short, and a damaged size must not allocate memory.
        while len(data) != size and (piece := stream.read(65536 if size is None else min(size - len(data), 65536))):
            data += piece
        if size is not None and len(data) != size:
            raise ParseError(f"{type(self).__name__}: the stream ended after {len(data)} of {size} bytes")
        return cast("Self", parse(type(self), bytes(data), self))

    def to_dict(
        self,
        *,
        output_format: OutputFormat = OutputFormat.PROTO_JSON,
        casing: Casing = Casing.CAMEL,
        include_default_values: bool = False,
    ) -> dict[str, Any]:
        """Return the ProtoJSON form as Python values. Raises :class:`~orbit_net.errors.EncodeError`.

        Args:
            output_format: ``PYTHON`` leaves the values as they are in the message, which is not JSON.
            casing: ``CAMEL`` uses the JSON names of the fields, ``SNAKE`` their Python names.
            include_default_values: Also write fields with their default value, and ``None`` for those not set.
        """
        if output_format == OutputFormat.PYTHON:
            return super().to_dict(
                output_format=output_format, casing=casing, include_default_values=include_default_values
            )
        return cast("dict[str, Any]", to_dict(self, casing, defaults=include_default_values))

    @classmethod
    def from_dict(cls, value: Any, *, ignore_unknown_fields: bool = False) -> Self:
        """Build a message from parsed ProtoJSON. Raises :class:`~orbit_net.errors.DecodeError`."""
        return cast("Self", from_dict(cls, value, ignore_unknown=ignore_unknown_fields))

    @classmethod
    def from_json(cls, value: str | bytes, *, ignore_unknown_fields: bool = False) -> Self:
        """Parse a message from ProtoJSON text. Raises :class:`~orbit_net.errors.DecodeError`."""
        return cast("Self", from_json(cls, value, ignore_unknown=ignore_unknown_fields))

    def __copy__(self, _: Any = None) -> Self:
        twin = object.__new__(type(self))
        _restore(twin, *_state(self))
        return twin

    def __deepcopy__(self, memo: Any = None) -> Self:
        memo = {} if memo is None else memo
        twin = memo[id(self)] = object.__new__(type(self))
        _restore(twin, *({name: copy.deepcopy(part[name], memo) for name in part} for part in _state(self)))
        return twin

    def __reduce__(self) -> tuple[Any, ...]:
        # The wire format still loads after the proto has changed. A message under construction may not have one yet.
        try:
            data = bytes(self)
        except EncodeError:
            return type(self), (), object.__getstate__(self)
        encoded = {"_unknown_fields", *(one.name for one in fields_of(type(self)))}
        rest, slots = ({name: one for name, one in part.items() if name not in encoded} for part in _state(self))
        return type(self).parse, (data,), (rest, slots) if slots else rest or None

    # betterproto2's versions of the following compare each field with its default, which an array cannot answer.

    def __eq__(self, other: object) -> bool:
        if type(self) is not type(other):
            return NotImplemented
        equal: bool = variant_of(type(self), make_equal, None)(self, other)
        return equal

    __hash__ = None  # type: ignore[assignment]

    def __bool__(self) -> bool:
        return any(_is_set(self, one.name) for one in fields_of(type(self)))

    def __repr__(self) -> str:
        names = [one.name for one in fields_of(type(self)) if _is_set(self, one.name)]
        return f"{type(self).__name__}({', '.join(f'{name}={getattr(self, name)!r}' for name in names)})"

    def is_set(self, name: str) -> bool:
        """Return whether the field ``name`` has a value other than the one in a newly created, empty message."""
        return _is_set(self, name)

    def WhichOneof(self, oneof: Any, /) -> str | None:  # noqa: N802 - protobuf's name, which no field can have
        """Return the attribute name of the member of ``oneof`` that is set, or None.

        Generated classes type both names as literals. Raises :class:`ValueError` if there is no such oneof.
        """
        members = [one.name for one in fields_of(type(self)) if one.group is not None and one.group == oneof]
        if not members:
            known = sorted({one.group for one in fields_of(type(self)) if one.group})
            raise ValueError(f"{type(self).__name__} has no oneof {oneof!r}; it has {known or 'none'}")
        return next((name for name in members if getattr(self, name) is not None), None)


def _state(message: Any) -> tuple[dict[str, Any], dict[str, Any]]:
    """Return the instance dictionary, and the values in the slots of a subclass."""
    state = object.__getstate__(message)
    return vars(message), state[1] if isinstance(state, tuple) else {}


def _restore(twin: Any, attributes: dict[str, Any], slots: dict[str, Any]) -> None:
    vars(twin).update(attributes)
    for name, value in slots.items():
        object.__setattr__(twin, name, value)


def _is_set(message: Any, name: str) -> bool:
    return bool(listed(getattr(message, name)) != listed(type(message).__dataclass_fields__[name].default_factory()))


class WellKnownBase(Message):
    """Base class of the protobuf well-known types whose JSON form is not an object of their fields."""

    if TYPE_CHECKING:

        def to_dict(self, **options: Any) -> Any:
            """Return the JSON form as Python values."""


class WrapperBase(WellKnownBase, Generic[_T]):
    """Base class of ``google.protobuf.Int32Value`` and the other wrappers."""

    if TYPE_CHECKING:
        value: _T

    @classmethod
    def from_wrapped(cls, wrapped: _T) -> Self:
        """Return a protobuf wrapper message, such as ``Int32Value``, that holds the plain value ``wrapped``."""
        message = cls()
        message.value = wrapped
        return message

    def to_wrapped(self) -> _T:
        """Return the plain Python value that this wrapper message holds."""
        return self.value


class TimestampBase(WellKnownBase):
    """Base class of ``google.protobuf.Timestamp``."""

    if TYPE_CHECKING:
        seconds: int
        nanos: int

    @classmethod
    def from_wrapped(cls, wrapped: datetime) -> Self:
        """Return the Timestamp of a datetime that has a time zone."""
        message = cls()
        message.seconds, message.nanos = times.timestamp_parts(wrapped)
        return message

    def to_wrapped(self) -> datetime:
        """Convert this protobuf Timestamp to a datetime in UTC."""
        return cast("datetime", _in_range(times.timestamp_value(self.seconds, self.nanos)))

    @classmethod
    def from_datetime(cls, dt: datetime) -> Self:
        """Return the Timestamp of a datetime that has a time zone."""
        return cls.from_wrapped(dt)

    def to_datetime(self) -> datetime:
        """Convert this protobuf Timestamp to a datetime in UTC."""
        return self.to_wrapped()

    @staticmethod
    def timestamp_to_json(dt: datetime) -> str:
        """Return a datetime as RFC 3339, in UTC. One without a time zone is taken to be in UTC."""
        return write_timestamp(*times.timestamp_parts(dt if dt.tzinfo else dt.replace(tzinfo=UTC)))


class DurationBase(WellKnownBase):
    """Base class of ``google.protobuf.Duration``."""

    if TYPE_CHECKING:
        seconds: int
        nanos: int

    @classmethod
    def from_wrapped(cls, wrapped: timedelta) -> Self:
        """Return the Duration of a timedelta."""
        message = cls()
        message.seconds, message.nanos = times.duration_parts(wrapped)
        return message

    def to_wrapped(self) -> timedelta:
        """Convert this protobuf Duration to a timedelta."""
        return cast("timedelta", _in_range(times.duration_value(self.seconds, self.nanos)))

    @classmethod
    def from_timedelta(cls, delta: timedelta, *, _1_microsecond: object = None) -> Self:
        """Convert a timedelta to a Duration. The keyword argument is ignored; it matches betterproto2's signature."""
        return cls.from_wrapped(delta)

    def to_timedelta(self) -> timedelta:
        """Convert this protobuf Duration to a timedelta."""
        return self.to_wrapped()

    @staticmethod
    def delta_to_json(delta: timedelta) -> str:
        """Return a timedelta as seconds with the suffix ``s``."""
        return write_duration(*times.duration_parts(delta))


def _in_range(value: object) -> object:
    if isinstance(value, times.InvalidTime):
        raise ParseError(*value.error().args)
    return value


class AnyBase(Message):
    """Base class of ``google.protobuf.Any``."""

    if TYPE_CHECKING:
        type_url: str
        value: bytes

    @classmethod
    def pack(cls, message: Any, message_pool: betterproto2.MessagePool | None = None) -> Self:
        """Return an Any that holds ``message``, which may also be one of google.protobuf or protobuf-py."""
        urls, kind = (message_pool or cls.__proto_pool__).type_to_url, type(message)
        name = getattr(kind, "__proto_name__", None) or foreign_name(kind)
        if name is None and kind not in urls:
            what = f"the class {message.__name__}" if isinstance(message, type) else f"a {kind.__name__}"
            raise EncodeError(f"cannot pack {what}: it is not a message with a known protobuf name")
        packed = cls()
        packed.type_url = urls.get(kind, f"{URL_PREFIX}{name}")
        # Classes from betterproto2's plugin have its `bytes`, which changes some values.
        packed.value = serialize(message) if is_compilable(kind) else MessageCodec().encode(message, kind)
        return packed

    def unpack(self, message_pool: betterproto2.MessagePool | None = None) -> betterproto2.Message | None:
        """Return the message inside, or None if the Any is empty."""
        if not self.type_url:
            return None
        kind = find_type(type(self), self.type_url, message_pool)
        if foreign_name(kind):
            return cast("betterproto2.Message", MessageCodec().decode(self.value, kind))
        return cast("betterproto2.Message", parse(kind, self.value) if is_compilable(kind) else kind.parse(self.value))

    def to_dict(self, **options: Any) -> dict[str, Any]:
        """Return the ProtoJSON form: the message inside, and its type URL under ``@type``."""
        if options.get("output_format") == OutputFormat.PYTHON and isinstance(
            inside := self.unpack(), betterproto2.Message
        ):
            return {"@type": self.type_url, **inside.to_dict(**options)}
        return super().to_dict(**options)
