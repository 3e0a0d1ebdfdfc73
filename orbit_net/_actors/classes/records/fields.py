"""The fields of a state that can be queried and indexed, and the total order of their values. No I/O."""

from __future__ import annotations

import dataclasses
from collections import Counter
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from functools import total_ordering
from operator import attrgetter
from types import NoneType, UnionType
from typing import TYPE_CHECKING, Any, Final, Literal, TypeVar, Union, get_args, get_origin
from uuid import UUID

from orbit_net._actors.actor_type import is_typed
from orbit_net._actors.classes.definition import state_type_of
from orbit_net._actors.classes.encoding.classes import hints_of, is_message, stored_names, without_aliases
from orbit_net._actors.classes.encoding.conversion import Mismatch
from orbit_net._actors.classes.encoding.values import Converters
from orbit_net._actors.classes.records.states import state_reader
from orbit_net._base.strict_json import write_json
from orbit_net._base.validation import invalid_argument
from orbit_net.errors import ConfigurationError, DecodeError

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

Class = TypeVar("Class", bound=type)

_INDEXES: Final = "__orbit_indexes__"
_FIELDS: Final = "__orbit_fields__"
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_MICROSECOND: Final = timedelta(microseconds=1)
_NAIVE: Final = -(1 << 59)
"""Microseconds that move each naive time before all aware ones. The years 1 to 9999 are within half of it from 1970."""


@total_ordering
class _Extreme:
    """A value below or above all others."""

    def __init__(self, *, is_lowest: bool) -> None:
        self._is_lowest = is_lowest

    def __lt__(self, other: object) -> bool:
        return self._is_lowest and other is not self


LOWEST: Final = _Extreme(is_lowest=True)
"""The rank of None."""
HIGHEST: Final = _Extreme(is_lowest=False)


def _instant(value: datetime) -> int:
    """Python compares times of one zone by their wall clocks, and others as instants, so its order has cycles."""
    if value.utcoffset() is None:
        return (value.replace(tzinfo=UTC) - _EPOCH) // _MICROSECOND + _NAIVE
    return (value - _EPOCH) // _MICROSECOND


def _time_of_day(value: time) -> int:
    if value.utcoffset() is None:  # also in a zone whose offset depends on the date
        value = value.replace(tzinfo=None)
    return _instant(datetime.combine(_EPOCH, value))


def _choice(value: Any) -> Any:
    return value.value if isinstance(value, Enum) else value


def _mixed_choice(value: Any) -> tuple[bool, Any]:
    """Numbers sort before strings."""
    plain = _choice(value)
    return isinstance(plain, str), plain


_RANKS: Final[Mapping[Any, Callable[[Any], Any] | None]] = {
    **dict.fromkeys((bool, int, float, str, bytes, Decimal, date, timedelta)),
    UUID: attrgetter("int"),
    datetime: _instant,
    time: _time_of_day,
}
"""By scalar type, the function that returns a value's rank. None if the value is its own."""


class Field:
    """A field of a dataclass with one scalar type or enum, perhaps with None. Raises :class:`ConfigurationError`.

    Attributes:
        is_time: Whether it is a ``datetime`` or a ``time``, which may or may not have a zone.
        is_computed: Whether its default may differ at each read.
        signature: Equal in two versions of a class only if they read the same value from a record.
    """

    def __init__(self, state_type: type, field: dataclasses.Field[Any]) -> None:
        self.name = field.name
        self._place = f"{state_type.__name__}.{field.name}"
        hint = hints_of(state_type)[field.name]
        kinds = _members_of(hint)
        choices = _choices_of(kinds)
        if choices is not None:
            label = "choice"
            is_mixed = len({isinstance(_choice(each), str) for each in choices}) > 1
            self._rank: Callable[[Any], Any] | None = _mixed_choice if is_mixed else _choice
        elif len(kinds) == 1 and kinds[0] in _RANKS:
            label = kinds[0].__name__
            self._rank = _RANKS[kinds[0]]
        else:
            raise ConfigurationError(
                f"cannot query {self._place}: a queried field must have one scalar type or enum, perhaps with None"
            )
        self.is_time = kinds in ([datetime], [time])
        self._types = frozenset(kinds if choices is None else map(type, choices))
        self._converter = Converters(exact=True).of(hint)
        self.stored_name = stored_names(state_type, [field.name])[field.name]
        self.is_computed = field.default_factory is not dataclasses.MISSING
        default = "" if field.default is dataclasses.MISSING else write_json(self.encode(field.default))
        self.signature = f"{self.stored_name} {label} {default}"

    def encode(self, value: Any) -> Any:
        """Return the JSON of a value in a query. Raises :class:`ConfigurationError` for one of another type."""
        try:
            return self._converter.encode(value)
        except Mismatch as error:
            raise ConfigurationError(f"invalid value for {self._place}: {error}") from None

    def decode(self, data: Any) -> Any:
        """Invert :meth:`encode`. Raises :class:`Mismatch`."""
        return self._converter.decode(data)

    def rank(self, value: Any) -> Any:
        """Return what stands for a value in comparisons. Raises :class:`ConfigurationError` like :meth:`encode`."""
        if type(value) not in self._types:  # such as an int for a Decimal, or whatever __post_init__ has assigned
            if value is None:
                return LOWEST
            value = self.decode(self.encode(value))
        return value if self._rank is None else self._rank(value)


class Zones:
    """Counts the stored times of one field with and without a zone, by their ranks."""

    def __init__(self) -> None:
        self._counts: Counter[bool] = Counter()

    def add(self, rank: Any, count: int = 1) -> None:
        """Count a value, or with -1 remove it."""
        if rank is not LOWEST:
            self._counts[is_naive(rank)] += count

    def has_only_others(self, rank: int) -> bool:
        """Return whether there are times, and Python could compare none of them with this one."""
        naive = is_naive(rank)
        return bool(self._counts[not naive]) and not self._counts[naive]


def is_naive(rank: int) -> bool:
    """Return whether the time with this rank has no zone."""
    return rank < _NAIVE // 2


def _members_of(hint: Any) -> list[Any]:
    """Return the members of a union other than None, or else the annotation itself."""
    hint = without_aliases(hint)
    if get_origin(hint) in (Union, UnionType):
        return [kind for member in get_args(hint) for kind in _members_of(member)]
    return [] if hint is NoneType else [hint]


def _choices_of(kinds: Sequence[Any]) -> list[Any] | None:
    """Return the values of an enum or of literals, other than None."""
    if kinds and all(get_origin(kind) is Literal for kind in kinds):
        return [value for kind in kinds for value in get_args(kind) if value is not None]
    if len(kinds) == 1 and isinstance(kinds[0], type) and issubclass(kinds[0], Enum):
        return list(kinds[0].__members__.values())
    return None


def field_of(actor_class: type, name: object) -> Field:
    """Return a field of a class's state, which is cached on the class. Raises :class:`ConfigurationError`."""
    if not isinstance(name, str):
        raise invalid_argument("a queried field", name, "the name of a field")
    if _FIELDS not in vars(actor_class):
        setattr(actor_class, _FIELDS, {})
    known: dict[str, Field] = vars(actor_class)[_FIELDS]
    if name not in known:
        kind = state_type_of(actor_class)
        if not (isinstance(kind, type) and dataclasses.is_dataclass(kind)) or is_message(kind):
            raise ConfigurationError(f"cannot query {name!r:.100}: the state of {actor_class.__name__} is no dataclass")
        fields = {each.name: each for each in dataclasses.fields(kind)}
        if name not in fields:
            raise ConfigurationError(f"{kind.__name__} has no field {name!r:.100}; it has {', '.join(fields)}")
        known[name] = Field(kind, fields[name])
    return known[name]


class FieldReader:
    """Reads some fields from the records of a class, as the class does. Raises :class:`ConfigurationError`."""

    def __init__(self, actor_class: type, names: Sequence[str]) -> None:
        self.actor_class = actor_class
        self.names = tuple(names)
        self._fields = [field_of(actor_class, name) for name in names]
        self._read = state_reader(actor_class, [each.stored_name for each in self._fields if each.is_computed])

    def new_zones(self) -> Zones | None:
        """Return a count for the last field, which is that of ``order_by``. None unless it is a time."""
        return Zones() if self._fields[-1].is_time else None

    def ranks(self, actor: str, text: str) -> list[Any]:
        """Return the ranks of the fields in an actor's record. Raises :class:`DecodeError`."""
        state = self._read(actor, text)
        try:
            return [field.rank(getattr(state, field.name)) for field in self._fields]
        except (ConfigurationError, AttributeError) as error:
            raise DecodeError(f"cannot read the stored state of {actor}: {error}") from None


def index(*fields: str) -> Callable[[Class], Class]:
    """Decorate an actor class, so that each member of a Raft group keeps an index of these fields in its memory.

    The index serves a query without ``prefix`` whose ``where`` and ``order_by`` name exactly these fields, with that of
    ``order_by`` last. It changes only the cost of a query, and is not stored. A class may have several, and inherits
    those of its bases. A node refuses a class whose state lacks a field.

    Example::

        @index("account", "placed")
        class Order(Actor[Details]): ...
    """
    if not fields or not all(isinstance(name, str) for name in fields) or len(set(fields)) < len(fields):
        raise invalid_argument("fields", fields, 'the names of different fields, as in @index("account", "placed")')

    def mark(actor_class: Class) -> Class:
        if not is_typed(actor_class):
            raise ConfigurationError(f"@index belongs on a subclass of Actor, not on {actor_class!r:.100}")
        setattr(actor_class, _INDEXES, (*vars(actor_class).get(_INDEXES, ()), fields))
        return actor_class

    return mark


def indexes_of(actor_class: type) -> list[FieldReader]:
    """Return a reader for each index of a class. Raises :class:`ConfigurationError`."""
    declared = dict.fromkeys(names for base in actor_class.__mro__ for names in vars(base).get(_INDEXES, ()))
    try:
        return [FieldReader(actor_class, names) for names in declared]
    except ConfigurationError as error:
        raise ConfigurationError(f"invalid @index of {actor_class.__name__}: {error}") from None
