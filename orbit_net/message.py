"""Base classes and field declarations of generated messages.

Generated code imports this module, so its names and arguments never change. A generated module looks like this::

    from dataclasses import dataclass
    import betterproto2
    from orbit_net import message as _pb
    from ..message_pool import default_message_pool  # a betterproto2.MessagePool

    class Color(_pb.Enum):  # _pb.ClosedEnum for a closed enum
        __proto_name__ = "shop.Color"
        __proto_values__ = {"COLOR_UNSPECIFIED": 0, "COLOR_RED": 1}  # omitted if the names below are the same
        UNSPECIFIED = 0
        RED = 1

    @dataclass(eq=False, repr=False)
    class Order(_pb.Message, name="shop.Order", pool=default_message_pool):
        user_id: "int" = _pb.field(1, "int64", name="userID")
        color: "Color" = _pb.field(2, "enum", default_factory=lambda: Color(0))
        size: "int | None" = _pb.field(3, "int32", optional=True, required=True, default=7)
        tags: "dict[str, Color]" = _pb.field(4, "map", map_meta=betterproto2.map_meta("string", "enum"))
        ttl: "datetime.timedelta | None" = _pb.field(5, "message", optional=True, unwrap=lambda: pb.Duration)

    @dataclass(eq=False, repr=False)
    class _OrderExtensions(_pb.Message, extends="shop.Order", pool=default_message_pool):
        shop_note: "str | None" = _pb.field(100, "string", optional=True, name="shop.note")

The classes of enum and message fields are read from the annotations, as betterproto2 reads them. The well-known types
declare their fields like any other message and inherit their methods: ``Any``, ``Timestamp`` and ``Duration`` from the
bases named after them, the nine wrappers from ``WrapperBase[T]``, and ``Struct``, ``Value``, ``ListValue`` and
``FieldMask`` from ``WellKnownBase``.
"""

from __future__ import annotations

import dataclasses
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Any, ClassVar, Generic, Self, TypeVar

import betterproto2

from orbit_net.codec import runtime
from orbit_net.codec.fields import OPTIONS, FieldOptions

if TYPE_CHECKING:
    from collections.abc import Callable

__all__ = [
    "AnyBase",
    "ClosedEnum",
    "DurationBase",
    "Enum",
    "Message",
    "TimestampBase",
    "WellKnownBase",
    "WrapperBase",
    "field",
]

_T = TypeVar("_T")


def field(
    number: int,
    proto_type: str,
    *,
    name: str | None = None,
    json_name: str | None = None,
    optional: bool = False,
    repeated: bool = False,
    group: str | None = None,
    map_meta: tuple[betterproto2.FieldMetadata, betterproto2.FieldMetadata] | None = None,
    unwrap: Callable[[], type] | None = None,
    default_factory: Callable[[], Any] | None = None,
    required: bool = False,
    delimited: bool = False,
    packed: bool = True,
    verify_utf8: bool = True,
    default: bool | float | str | bytes | None = None,
) -> Any:
    """Declare a field of a message: ``betterproto2.field`` with the properties that it lacks.

    Args:
        number: The field number.
        proto_type: A scalar type of protobuf, ``"enum"``, ``"message"`` or ``"map"``.
        name: The name in the proto, if it is not that of the attribute. The full name for an extension.
        json_name: The JSON name, if it is not the one that protoc derives from ``name``.
        optional: The field has explicit presence: it is ``None`` when it is not set.
        repeated: The field is a list.
        group: The name of the oneof that the field belongs to.
        map_meta: The key and value types of a map, from ``betterproto2.map_meta``.
        unwrap: Returns the well-known message class of a field that holds a plain Python value.
        default_factory: Returns the zero value of an enum field without presence.
        required: A message without this field can be neither encoded nor decoded. Implies ``optional``.
        delimited: The message is encoded as a group.
        packed: Repeated numbers are written packed. Both forms are read.
        verify_utf8: Invalid UTF-8 is rejected. Otherwise it is kept, as by the error handler ``surrogateescape``.
        default: The declared default of a field with presence; the number for an enum.
    """
    plain = betterproto2.field(
        number,
        proto_type,
        default_factory=default_factory,
        map_meta=map_meta,
        group=group,
        unwrap=unwrap,
        optional=optional or required,
        repeated=repeated,
    )
    options = FieldOptions(name, json_name, required, delimited, packed, verify_utf8, default)
    return dataclasses.field(default_factory=plain.default_factory, metadata={**plain.metadata, OPTIONS: options})


class Enum(betterproto2.Enum):
    """Base class of generated open enums: a number without a name is a value too."""

    @classmethod
    def betterproto_renamed_proto_names_to_value(cls) -> dict[str, int]:
        """Return the numbers of the values that have another name in the proto than in Python."""
        declared: dict[str, int] = getattr(cls, "__proto_values__", {})
        return {name: number for name, number in declared.items() if cls.__members__.get(name) != number}

    @classmethod
    def betterproto_value_to_renamed_proto_names(cls) -> dict[int, str]:
        """Return the proto names that differ from the Python names, by number. Of aliases the first counts."""
        declared: dict[str, int] = getattr(cls, "__proto_values__", {})
        first = {number: name for name, number in reversed(declared.items())}
        return {number: name for number, name in first.items() if cls(number).name != name}


class ClosedEnum(Enum):
    """Base class of generated closed enums: a number without a name is decoded as an unknown field."""

    __proto_closed__ = True


class Message(betterproto2.Message):
    """Base class of generated messages. Every conversion and copy uses the codec of orbit_net.

    The class keyword ``name`` is the full name in the proto, under which the class is registered in ``pool``. A class
    with ``extends`` instead declares extensions of the message with that full name, which gives them a JSON form.
    """

    if TYPE_CHECKING:  # betterproto2 evaluates the annotations of all bases in the module of the generated class
        __proto_name__: ClassVar[str]
        __proto_pool__: ClassVar[betterproto2.MessagePool]

    def __init_subclass__(
        cls, *, name: str = "", extends: str = "", pool: betterproto2.MessagePool | None = None, **others: Any
    ) -> None:
        super().__init_subclass__(**others)
        if name:
            cls.__proto_name__ = name
        if pool is not None:
            cls.__proto_pool__ = pool
            if not extends:
                url = f"type.googleapis.com/{name}"
                pool.url_to_type[url], pool.type_to_url[cls] = cls, url


class WellKnownBase(Message):
    """Base class of the well-known types whose JSON form is not an object of their fields."""

    if TYPE_CHECKING:

        def to_dict(self, **options: Any) -> Any:
            """Return the JSON form as Python values."""


class WrapperBase(WellKnownBase, Generic[_T]):
    """Base class of ``google.protobuf.Int32Value`` and the other wrappers."""

    if TYPE_CHECKING:
        value: _T

    @classmethod
    def from_wrapped(cls, wrapped: _T) -> Self:
        """Return the message that holds ``wrapped``."""
        message = cls()
        message.value = wrapped
        return message

    def to_wrapped(self) -> _T:
        """Return the value."""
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
        message.seconds, message.nanos = runtime.timestamp_parts(wrapped)
        return message

    def to_wrapped(self) -> datetime:
        """Return the datetime, in UTC."""
        return datetime(1970, 1, 1, tzinfo=UTC) + timedelta(0, self.seconds, self.nanos // 1000)

    @classmethod
    def from_datetime(cls, dt: datetime) -> Self:
        """Return the Timestamp of a datetime that has a time zone."""
        return cls.from_wrapped(dt)

    def to_datetime(self) -> datetime:
        """Return the datetime, in UTC."""
        return self.to_wrapped()


class DurationBase(WellKnownBase):
    """Base class of ``google.protobuf.Duration``."""

    if TYPE_CHECKING:
        seconds: int
        nanos: int

    @classmethod
    def from_wrapped(cls, wrapped: timedelta) -> Self:
        """Return the Duration of a timedelta."""
        message = cls()
        message.seconds, message.nanos = runtime.duration_parts(wrapped)
        return message

    def to_wrapped(self) -> timedelta:
        """Return the timedelta."""
        return runtime.span(self)

    @classmethod
    def from_timedelta(cls, delta: timedelta) -> Self:
        """Return the Duration of a timedelta."""
        return cls.from_wrapped(delta)

    def to_timedelta(self) -> timedelta:
        """Return the timedelta."""
        return self.to_wrapped()


class AnyBase(Message):
    """Base class of ``google.protobuf.Any``."""

    if TYPE_CHECKING:
        type_url: str
        value: bytes

    @classmethod
    def pack(cls, message: betterproto2.Message, message_pool: betterproto2.MessagePool | None = None) -> Self:
        """Return an Any that holds ``message``."""
        packed = cls()
        packed.type_url, packed.value = (message_pool or cls.__proto_pool__).type_to_url[type(message)], bytes(message)
        return packed

    def unpack(self, message_pool: betterproto2.MessagePool | None = None) -> betterproto2.Message | None:
        """Return the message inside, or None if the Any is empty."""
        if not self.type_url:
            return None
        return (message_pool or self.__proto_pool__).url_to_type[self.type_url].parse(self.value)
