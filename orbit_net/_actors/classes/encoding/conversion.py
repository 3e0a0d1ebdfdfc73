"""The types and helper functions that all converters between Python values and JSON values share. No I/O.

Both the sender and the receiver check the values. They are converted by these rules:

- The JSON of an object has the name of its class under the key ``"$type"`` in two cases:
  - The JSON could be mistaken for another member of the union, for example because two classes have the same fields.
  - The object is a result that is returned to a proxy.
- A value keeps its type even if another member could hold an equal value. For example, ``[1]`` in a
  ``list[float] | list[int]`` stays a list of ``int``.
- If a value would be read back as something that does not equal it, that is an error.
- A tuple in a ``list`` field becomes a list. An ``IntEnum`` in an ``int`` or ``Any`` field becomes an ``int``.
- If the JSON of an object has fields that its class lacks, those unknown fields are kept. But if they come from a
  caller that does not have the actor's class, such as ``orbit-net invoke``, they are an error.
- A ``defaultdict``, ``Counter`` or ``OrderedDict`` becomes a ``dict``, except in a state field whose
  ``default_factory`` makes one. The last two also stay what they are if they are annotated as such.
- The arguments of a reminder normally keep their exact types, because they are stored in the same way as state. But
  some values cannot be stored as state, such as ``{1: 2}`` for a parameter of type ``Any``. If a reminder has such an
  argument, all its arguments are converted as in an ordinary call, and may lose their exact types. For example,
  ``{1: 2}`` arrives as ``{"1": 2}``.
- If the JSON of a google.protobuf message has fields that the message's class lacks, the runtime adds a hidden binary
  field to the message, in order to keep track of those unknown fields. Such a message does not equal a newly built
  message with the same values.
- When a dataclass object is received, the receiver rebuilds it, so its constructor and ``__post_init__`` run again.
  They may normalise or recompute its fields. If they would change it each time, the sender raises an error.
- A field declared as ``balance: Annotated[int, stored_as("credit")]`` is called ``credit`` in JSON: in state,
  arguments, results, upgrade steps and the ``state`` commands. ``stored_as`` works in a dataclass, ``TypedDict`` or
  ``NamedTuple``, but not for a protobuf field or a parameter.
- These rules apply only to subclasses of ``Actor``. For other actor classes, annotations are ignored, and the values
  must be JSON values.

In a union, a boolean or a tuple may have the JSON of an earlier member that can hold an equal value. For example,
``True`` in a ``Level | bool`` would become the member of that ``IntEnum`` with the value 1. That is an error.
"""

from __future__ import annotations

from contextvars import ContextVar
from dataclasses import dataclass, field, fields, is_dataclass
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeVar
from uuid import UUID
from zoneinfo import ZoneInfo

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

Result = TypeVar("Result")

_SCALARS: Final = frozenset({str, int, float, bool, type(None), bytes, Decimal, UUID, date, timedelta})


class Mismatch(ValueError):
    """A value does not fit its annotation. The message gives its path and type, but never the value.

    ``raised`` is the exception of a class's own constructor, for the log.
    """

    def __init__(self, problem: str, path: str = "", raised: Exception | None = None) -> None:
        super().__init__(problem)
        self.raised = raised
        self.problem = problem
        self.path = path

    def __str__(self) -> str:
        return f"{self.path}: {self.problem}" if self.path else self.problem


@dataclass(eq=False, slots=True)
class Layout:
    """A dataclass, ``NamedTuple``, ``TypedDict`` or protobuf message.

    ``fields`` are the stored names, or None if its JSON need not have every field. ``defaults`` returns the JSON of
    the default values, by stored name.
    """

    kind: type
    name: str
    fields: tuple[str, ...] | None = None
    defaults: Callable[[], Mapping[str, Any]] = field(default=dict)


class Inline(NamedTuple):
    """Source code that converts the usual value ``{0}`` in either direction: if ``test`` holds, to ``result``.

    It may use ``isfinite``, and ``{1}``, which is a function that returns whether all given types are ``item``.
    """

    test: str
    result: str = "{0}"
    item: type | None = None


class Converter(NamedTuple):
    """The two directions for one annotation. Both raise :class:`Mismatch`.

    Both return a value of exactly the type ``plain`` unchanged, so they need not be called for it. A compiled
    converter uses ``inline`` in the same way.
    """

    encode: Callable[[Any], Any]
    decode: Callable[[Any], Any]
    plain: type | None = None
    layout: Layout | None = None
    inline: Inline | None = None


class Visitor:
    """Is called for each object with a :class:`Layout`. Without a visitor, unknown fields are an error."""

    __slots__ = ()

    def decoded(self, layout: Layout, value: Any, unknown: Any) -> None:
        """Receive a new object, and the JSON of the fields that its class does not have, or None."""

    def encoded(self, layout: Layout, value: Any, written: Any) -> None:
        """Receive an object and its JSON, which may be changed in place."""

    def decimal_text(self, value: Decimal) -> str:
        """Return the JSON string of a finite ``Decimal``."""
        return str(value)

    def keeps_unknown(self) -> bool:
        """Return whether unknown fields have been read that must not be lost."""
        return False


IGNORE_UNKNOWN: Final = Visitor()

visitor: Final[ContextVar[Visitor | None]] = ContextVar("orbit_net_visitor", default=None)


def visiting(active: Visitor | None, convert: Callable[..., Result], *arguments: Any) -> Result:
    """Call ``convert`` with a visitor, or with none."""
    token = visitor.set(active)
    try:
        return convert(*arguments)
    finally:
        visitor.reset(token)


def within(segment: str, convert: Callable[[Any], Any], value: Any) -> Any:
    """Convert a part of a value, and prepend ``segment`` to the path of a mismatch."""
    try:
        return convert(value)
    except (Mismatch, RecursionError) as error:
        raise below(segment, error) from None


def below(segment: str, error: Mismatch | RecursionError) -> Mismatch:
    """Return the error of a part of a value, with ``segment`` before its path."""
    if isinstance(error, Mismatch):
        return type(error)(error.problem, segment + error.path, error.raised)
    return Mismatch("the value is circular, or nested too deeply", segment)


def unexpected(expected: str, value: Any) -> Mismatch:
    """Return the error for a value of the wrong type."""
    return Mismatch(f"expected {expected}, got {'None' if value is None else type(value).__name__}")


def zone_name(value: datetime | time) -> str | None:
    """Return the name of a time's ``ZoneInfo``, or None if it has none."""
    return value.tzinfo.key if isinstance(value.tzinfo, ZoneInfo) else None


def is_same(one: Any, other: Any) -> bool:
    """Return whether two values are equal and have the same types and zones, unlike ``[1]`` and ``[1.0]``."""
    kind = type(one)
    if kind is not type(other):
        return False
    if kind in _SCALARS or isinstance(one, Enum):
        return bool(one == other)
    if isinstance(one, (datetime, time)):
        return one == other and zone_name(one) == zone_name(other)
    if isinstance(one, (list, tuple)):
        kinds = [*map(type, one)]
        if kinds != [*map(type, other)]:
            return False
        return bool(one == other) if _SCALARS.issuperset(kinds) else all(map(is_same, one, other))
    if isinstance(one, dict):
        return is_same([*one, *one.values()], [*other, *other.values()])
    if isinstance(one, (set, frozenset)):
        items = {item: item for item in other}
        return one == other and all(is_same(item, items[item]) for item in one)
    if is_dataclass(kind):
        return all(is_same(getattr(one, part.name), getattr(other, part.name)) for part in fields(kind))
    # Equality of Google's messages includes their unknown fields, which are not read in a comparison.
    return hasattr(kind, "DiscardUnknownFields") or bool(one == other)


def checked(
    name: str,
    kinds: tuple[type, ...],
    convert: Callable[[Any], Any] | None = None,
    excluded: type | None = bool,
    *,
    form: str = "",
) -> Callable[[Any], Any]:
    """Return a function that accepts instances of ``kinds`` except those of ``excluded``, and converts them.

    ``form`` describes the valid values, for the error.
    """
    advice = f"; expected {form}" if form else ""

    def check(value: Any) -> Any:
        if not isinstance(value, kinds) or type(value) is excluded:
            raise unexpected(name, value)
        try:
            return value if convert is None else convert(value)
        except Mismatch:
            raise
        except Exception as error:  # constructors and parsers raise many kinds, whose texts quote the value
            raise Mismatch(f"the {type(value).__name__} is not a valid {name}{advice}") from error

    return check
