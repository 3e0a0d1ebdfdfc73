"""Lists the actors of a state store in pages. The cost of a page does not depend on the number of stored actors."""

from __future__ import annotations

import re
from collections import deque
from typing import TYPE_CHECKING, Final, NamedTuple, Self, TypeAlias

from orbit_net._actors.state.failing import failing_in
from orbit_net._actors.state.ids import actor_of, id_of, reference_of
from orbit_net._base.strict_json import read_json
from orbit_net._base.validation import invalid_argument
from orbit_net.errors import StorageError
from orbit_net.model import AddressableReference, Int32Key, NoKey, StringKey

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from orbit_net._actors.state.failing import FailingReminder
    from orbit_net._actors.state.store import Record, StateStore

PlainKey: TypeAlias = str | int | Int32Key | None

MAX_PAGE: Final = 1_000
LAST: Final = "\x7f"
"""A character that sorts after every character of an ID."""
_HAS_STATE: Final = re.compile(rb'\{"format":\d+,"schema":\d+,"state":[^n\s]')


class Listed(NamedTuple):
    """The summary of a record. ``size`` is in bytes."""

    actor: str
    version: int
    size: int
    due: int | None
    failing: tuple[FailingReminder, ...] = ()


def may_lack_state(record: Record) -> bool:
    """Return False for nearly every record that has state, without parsing it."""
    return not _HAS_STATE.match(record.data)


def is_tombstone(record: Record) -> bool:
    """Return whether a record has neither state nor reminders. An unreadable one may have either."""
    if record.due is not None or not may_lack_state(record):
        return False
    try:
        return read_json(record.data)["state"] is None
    except (ValueError, TypeError, KeyError):
        return False


def just_before(start: str) -> str:
    """Return a text after which the next ID is ``start``, or else the first one above it."""
    return f"{start[:-1]}{chr(ord(start[-1]) - 1)}{LAST}"


async def list_actors(
    store: StateStore, actor_type: str, prefix: str, after: str, limit: int = MAX_PAGE
) -> tuple[list[Listed], str]:
    """Return the actors among the ``limit`` records that follow ``after``, and the next ``after``, empty at the end.

    An empty ``actor_type`` selects all types. Raises :class:`StorageError`.
    """
    found: list[Listed] = []

    def add(record: Record) -> None:
        if not is_tombstone(record) and actor_of(record.actor) is not None:
            found.append(Listed(record.actor, record.version, len(record.data), record.due, failing_in(record)))

    start = ""
    if actor_type:
        # The actor without a key is apart from the others: ``Type.Other/key`` sorts in between.
        alone = id_of(AddressableReference(actor_type, NoKey()))
        if not prefix and after < alone and (record := await store.load(alone)) is not None:
            add(record)
            after, limit = alone, limit - 1
        start = id_of(AddressableReference(actor_type, StringKey(prefix)))
        after = max(after, just_before(start))
    while limit > 0:
        if after.startswith("#"):  # the runtime's own records
            after = max(after, f"#{LAST}")
        page = await store.scan(after=after, limit=limit)
        if page and page[-1].actor == after:
            raise StorageError(f"the state store has a record whose ID is not UTF-8, near {after!r}: delete it")
        for record in page:
            if not record.actor.startswith(start):
                return found, ""
            add(record)
        if not page:
            return found, ""
        after, limit = page[-1].actor, limit - len(page)
    return found, after


async def has_records(store: StateStore, actor_type: str) -> bool:
    """Return whether a type has any record, also a tombstone. Raises :class:`StorageError`."""
    found, after = await list_actors(store, actor_type, "", "", 1)
    return bool(found or after)


async def list_ids(store: StateStore, actor_type: str, prefix: str, after: str) -> tuple[list[str], str]:
    """Return a page of :func:`list_actors` with only the IDs."""
    found, after = await list_actors(store, actor_type, prefix, after)
    return [one.actor for one in found], after


class KeyIterator:
    """An async iterator over the keys of a type. ``read`` is like :func:`list_ids` without its first argument.

    It is no generator, so that leaving it early needs no cleanup, and a failed read can be repeated.
    """

    def __init__(
        self, read: Callable[[str, str, str], Awaitable[tuple[list[str], str]]], actor_type: str, prefix: object
    ) -> None:
        if not actor_type:
            raise invalid_argument("actor_type", actor_type, "a class, or the name of a type")
        if not isinstance(prefix, str):
            raise invalid_argument("prefix", prefix, "a string")
        self._read = read
        self._selection = str.__str__(actor_type), str.__str__(prefix)
        self._after: str | None = ""
        self._keys: deque[PlainKey] = deque()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> PlainKey:
        if not self._keys:
            self._keys.extend(await self.next_page())
        if not self._keys:
            raise StopAsyncIteration
        return self._keys.popleft()

    async def next_page(self) -> list[PlainKey]:
        """Read the next keys; none only at the end."""
        actors: list[str] = []
        while not actors and self._after is not None:
            actors, after = await self._read(*self._selection, self._after)
            self._after = after or None
        return list(map(plain_key, actors))


def plain_key(actor: str) -> PlainKey:
    """Return the key in an actor's ID, as a program passes it."""
    _, slash, text = actor.partition("/")
    if slash and "%" not in text and "#" not in text:  # hot path: a string without escapes
        return text
    key = reference_of(actor).key
    # A plain integer would name the actor with the 64-bit key.
    return key if isinstance(key, Int32Key) else getattr(key, "key", None)
