"""The meaning of a query, for both kinds of node and for a client. No I/O.

An actor's *entry* is a tuple: the ranks of the fields of ``where``, that of ``order_by``, and the actor's ID. A query
selects one range of the sorted entries. An index keeps all entries, and a :class:`Filter` computes them for one query.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeAlias

from orbit_net._actors.actor_type import is_typed, name_of
from orbit_net._actors.classes.definition import ActorDefinition
from orbit_net._actors.classes.records.fields import HIGHEST, LOWEST, FieldReader, field_of, is_naive
from orbit_net._actors.classes.records.states import state_reader
from orbit_net._actors.state.ids import id_of
from orbit_net._base.sorted_keys import SortedKeys
from orbit_net._base.strict_json import read_json, write_json
from orbit_net._base.validation import instance, invalid_argument, whole
from orbit_net._transports.common.model.key import key_of
from orbit_net.errors import ConfigurationError, DecodeError
from orbit_net.model import AddressableReference, StringKey

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from orbit_net._actors.classes.records.fields import Field, Zones

Entry: TypeAlias = tuple[Any, ...]

_BY_KEY: Final = frozenset({"only", "after", "reverse", "limit"})
_BY_FIELDS: Final = frozenset({"schema", "fields", "where", "order_by", "start", "stop", "after_value"})


class Span(NamedTuple):
    """The entries from ``low`` to just before ``high``."""

    low: Entry
    high: Entry


class Query:
    """A checked selection of the actors of a class, or of a type's name. Raises :class:`ConfigurationError`.

    A new one selects all actors with the prefix. :meth:`filter_by`, :meth:`page` and :meth:`select_key` narrow it.

    Attributes:
        read: Returns the state for an actor's ID and record.
        fields: The names of ``where``, and then that of ``order_by``.
        only: The ID of the one selected actor, or empty.
        after: The ID of the last actor of the previous page, or empty.
    """

    def __init__(self, actor_type: type | str, prefix: object = "") -> None:
        if not (is_typed(actor_type) if isinstance(actor_type, type) else type(actor_type) is str and actor_type):
            raise invalid_argument("actor_type", actor_type, "a subclass of Actor, or the name of a type")
        if not isinstance(prefix, str):
            raise invalid_argument("prefix", prefix, "a string")
        self.actor_type = actor_type
        self.name = actor_type if isinstance(actor_type, str) else name_of(actor_type)
        self.prefix = str.__str__(prefix)
        self.read = state_reader(actor_type)
        self.fields: tuple[str, ...] = ()
        self.order_by: str | None = None
        self.only = ""
        self.after = ""
        self.reverse = False
        self.limit: int | None = None
        self._where: dict[str, Any] = {}
        self._bounds: dict[str, Any] = {}
        """The values of ``order_by`` that were given: ``start``, ``stop`` and ``after_value``."""
        self._sent: dict[str, Any] = {}
        """The JSON of the arguments that were given. ``_where`` and ``_bounds`` have their ranks."""

    @property
    def is_plain(self) -> bool:
        """Whether it selects all actors with the prefix, in their order."""
        return not self._sent

    def filter_by(self, where: Mapping[str, Any] | None, order_by: str | None, start: Any, stop: Any) -> None:
        """Select and order by fields."""
        if where is not None and not isinstance(where, Mapping):
            raise invalid_argument("where", where, "a dict from the names of fields to values", secret=True)
        for name, value in (where or {}).items():
            field = self._field(name)
            self._sent.setdefault("where", {})[name] = field.encode(value)
            self._where[name] = field.rank(value)
        self.fields = tuple(self._where)
        if order_by is not None:
            self.order_by = self._field(order_by).name
            self._sent["order_by"] = order_by
            self.fields += (order_by,)
        if start is not None:
            self._bound("start", start)
        if stop is not None:
            self._bound("stop", stop)

    def page(self, after: Any, limit: int | None, *, reverse: bool) -> None:
        """Select a part of the order that :meth:`filter_by` has set."""
        last = ""
        if after is not None and self.order_by is not None:
            if not (isinstance(after, tuple | list) and len(after) == 2):
                raise invalid_argument("after", after, f"the pair of the last {self.order_by} and key", secret=True)
            value, key = after
            if value is None and key is None:
                raise ConfigurationError("after has no key: for the first page, pass after=None, and else NoKey()")
            self._bound("after_value", value)
            last = self._id_of(key)
        elif isinstance(after, tuple | list):
            raise invalid_argument("after", after, "the last key, since there is no order_by", secret=True)
        elif after is not None:
            last = self._id_of(after)
        self._page(last, limit, reverse=reverse)

    def _page(self, after: str, limit: int | None, *, reverse: bool) -> None:
        whole("limit", limit, 0, optional=True)
        instance("reverse", reverse, bool, optional=False)
        self.after = after
        self.limit = limit
        self.reverse = reverse
        if after or reverse or limit is not None:
            self._sent.update(after=after, limit=limit, reverse=reverse)

    def select_key(self, key: Any) -> None:
        """Select one actor."""
        if self.prefix:
            raise ConfigurationError("pass either key or prefix, not both")
        checked = key_of(key)
        if isinstance(checked, StringKey):  # so that a watch, or a node of 0.14, sends few other actors
            self.prefix = checked.key
        self._select_id(self._id_of(checked))

    def _select_id(self, actor: str) -> None:
        self.only = actor
        self._sent["only"] = actor

    def _id_of(self, key: Any) -> str:
        return id_of(AddressableReference(self.name, key_of(key)))

    def _field(self, name: str) -> Field:
        if isinstance(self.actor_type, str):
            raise ConfigurationError(f"where and order_by need the class of {self.name:.200}, not its name")
        return field_of(self.actor_type, name)

    def _bound(self, argument: str, value: Any) -> None:
        if self.order_by is None:
            raise ConfigurationError(f"{argument} needs order_by")
        field = self._field(self.order_by)
        try:
            self._sent[argument] = field.encode(value)
        except ConfigurationError as error:
            raise ConfigurationError(f"{argument.removesuffix('_value')} has an {error}") from None
        self._bounds[argument] = field.rank(value)

    # --- its result ------------------------------------------------------------------------------

    def is_served_by(self, reader: FieldReader) -> bool:
        """Return whether the sorted entries of all actors, as ``reader`` gives them, have the result as one range."""
        equal = len(self._where)
        if self.prefix or reader.actor_class is not self.actor_type:
            return False
        return set(reader.names[:equal]) == set(self._where) and reader.names[equal:] == self.fields[equal:]

    def span(self, fields: Sequence[str], before_id: str = "") -> Span:
        """Return the range of the result, before its limit, in entries of ``fields`` whose IDs follow ``before_id``."""
        if self.only:
            return Span((before_id + self.only,), (before_id + self.only, HIGHEST))
        bounds = self._bounds
        equal = tuple(self._where[name] for name in fields[: len(self._where)])
        low = equal
        high = (*equal, HIGHEST)
        if "stop" in bounds:
            low = (*equal, LOWEST, HIGHEST)  # None is in no range
            high = (*equal, bounds["stop"])
        if "start" in bounds:
            low = (*equal, bounds["start"])
        if not self.after:
            return Span(low, high)
        value = () if self.order_by is None else (bounds["after_value"],)
        last = (*equal, *value, before_id + self.after)
        if self.reverse:
            return Span(low, min(high, last))
        return Span(max(low, (*last, HIGHEST)), high)

    def has_id(self, actor: str) -> bool:
        """Return whether a query without fields selects an actor with its prefix, before its limit."""
        low, high = self.span(())
        return low <= (actor,) < high

    def limited(self, count: int) -> int:
        """Return the size of the result, if its range has ``count`` entries."""
        return count if self.limit is None else min(count, self.limit)

    def check_order(self, actors: Iterable[str]) -> None:
        """Raise :class:`ConfigurationError` if these IDs of the result are not in the order that the caller means."""
        if self.reverse and self.order_by is None and any("/#" in actor for actor in actors):
            raise ConfigurationError(
                f"cannot reverse the integer keys of {self.name}, which sort as text, with 10 before 9: "
                "pass order_by, or use strings with leading zeros as keys"
            )

    def check_zones(self, zones: Zones | None) -> None:
        """Raise :class:`DecodeError` if a range of times would select all or nothing, whatever its dates."""
        if zones is None:
            return
        for argument in ("start", "stop"):
            rank = self._bounds.get(argument)
            if rank is not None and zones.has_only_others(rank):
                given, stored = ("no", "one") if is_naive(rank) else ("a", "none")
                raise DecodeError(f"{argument} has {given} time zone, but each stored {self.order_by} has {stored}")

    def new_filter(self, *, counts: bool) -> Filter:
        """Return a filter for one run. One that only ``counts`` keeps no records."""
        return Filter(self, counts=counts)

    # --- between a client and a node -------------------------------------------------------------

    def text(self) -> str:
        """Return the JSON of all but the type and the prefix. It is empty for a plain scan."""
        if self.is_plain:
            return ""
        return write_json(self._sent | self._versions(), may_be_deep=False)

    def _versions(self) -> dict[str, Any]:
        """Return what a node's class must share with the caller's, to select the same actors."""
        if not self.fields or isinstance(self.actor_type, str):
            return {}
        signatures = {name: self._field(name).signature for name in self.fields}
        return {"schema": ActorDefinition.of(self.actor_type).version, "fields": signatures}

    @classmethod
    def received(cls, name: str, prefix: str, text: str, actor_class: type | None) -> Query | None:
        """Invert :meth:`text` on a node that has ``actor_class``. Return None unless it would select the same."""
        try:
            sent = read_json(text or "{}")
            if not sent.keys() <= _BY_KEY | _BY_FIELDS:  # from a later release
                return None
            if sent.keys() <= _BY_KEY:
                query = cls(name, prefix)
            elif actor_class is None:
                return None
            else:
                query = cls(actor_class, prefix)
                query.name = name  # an OrbitNode may have registered the class under another
                query._receive_fields(sent)
            query._receive_keys(sent)
        except (ValueError, TypeError, KeyError, AttributeError):
            return None
        versions = {key: sent[key] for key in ("schema", "fields") if key in sent}
        return query if versions == query._versions() else None

    def _receive_fields(self, sent: Mapping[str, Any]) -> None:
        where = {name: self._field(name).decode(data) for name, data in sent.get("where", {}).items()}
        self.filter_by(where, sent.get("order_by"), None, None)
        for argument in ("start", "stop", "after_value"):
            if argument in sent:
                self._bound(argument, self._field(sent["order_by"]).decode(sent[argument]))

    def _receive_keys(self, sent: Mapping[str, Any]) -> None:
        self._page(str.__str__(sent.get("after", "")), sent.get("limit"), reverse=sent.get("reverse", False))
        if "only" in sent:
            self._select_id(str.__str__(sent["only"]))
        if (self.only and self.fields) or (self.after and self.order_by and "after_value" not in self._bounds):
            raise ValueError("no client sends this query")


class Filter:
    """Computes the result of a query from the records of all actors with its prefix, one record at a time."""

    def __init__(self, query: Query, *, counts: bool) -> None:
        self._query = query
        self._counts = counts
        self._reader: FieldReader | None = None
        self._zones: Zones | None = None
        if query.fields and not isinstance(query.actor_type, str):
            self._reader = FieldReader(query.actor_type, query.fields)
            self._zones = self._reader.new_zones()
        self._low, self._high = query.span(query.fields)
        self._kept: SortedKeys[Entry] = SortedKeys(())
        """The entries of the result so far, each with its record. One sort at the end would block the event loop."""
        self._matches = 0

    def add(self, actor: str, text: str) -> None:
        """Take an actor's ID and record. Raises :class:`DecodeError`, also if the query would not select it."""
        entry = (actor, text) if self._reader is None else (*self._reader.ranks(actor, text), actor, text)
        if self._zones is not None:
            self._zones.add(entry[-3])
        if not self._low <= entry < self._high:
            return
        self._matches += 1
        if self._counts:
            return
        self._kept.add(entry)
        if self._matches > self._query.limited(self._matches):
            [last] = self._kept.between(self._low, self._high, 1, reverse=not self._query.reverse)
            self._kept.remove(last)

    @property
    def count(self) -> int:
        """The size of the result. Raises :class:`DecodeError`."""
        self._query.check_zones(self._zones)
        return self._query.limited(self._matches)

    def result(self) -> tuple[list[str], list[str]]:
        """Return the IDs of the result in its order, and their records. Raises :class:`DecodeError`."""
        self._query.check_zones(self._zones)
        entries = self._kept.between((), None, reverse=self._query.reverse)
        return [entry[-2] for entry in entries], [entry[-1] for entry in entries]
