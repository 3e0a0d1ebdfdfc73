"""``get()``, ``scan()`` and ``count()``, which both kinds of node, the client and the test fixture share."""

from __future__ import annotations

from abc import ABC, abstractmethod
from typing import TYPE_CHECKING, Any, TypedDict, TypeVar, Unpack, overload

from orbit_net._actors.client.states import StateIterator
from orbit_net._base.aio.failing_loops import checkpoint_failures

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Mapping
    from uuid import UUID

    from orbit_net._actors.classes.actor import Actor
    from orbit_net._actors.classes.records.queries import Query
    from orbit_net._actors.client.pages import StateSource
    from orbit_net.model import Key

State = TypeVar("State")


class Filters(TypedDict, total=False):
    """The options of ``count()``."""

    prefix: str
    where: Mapping[str, Any] | None
    order_by: str | None
    start: Any
    stop: Any


class ScanOptions(Filters, total=False):
    """The options of ``scan()``."""

    reverse: bool
    limit: int | None
    after: Any


def new_query(actor_type: type | str, prefix: str = "") -> Query:
    """Return the query of all actors with a prefix."""
    from orbit_net._actors.classes.records.queries import Query  # noqa: PLC0415 - plain actors need none

    return Query(actor_type, prefix)


def watch_query(actor_type: type | str, prefix: str, key: Key | str | int | UUID | None) -> Query:
    """Return the selection of a watch."""
    query = new_query(actor_type, prefix)
    if key is not None:
        query.select_key(key)
    return query


class StateReads(ABC):
    """Reads stored states without calling their actors."""

    @abstractmethod
    def _state_source(self) -> StateSource:
        """Return what runs the queries. Raises :class:`ConfigurationError` if there is none."""

    @overload
    async def get(self, actor_type: type[Actor[State]], key: Key | str | int | UUID | None = None) -> State | None: ...

    @overload
    async def get(self, actor_type: str, key: Key | str | int | UUID | None = None) -> Any: ...

    @checkpoint_failures
    async def get(self, actor_type: type | str, key: Key | str | int | UUID | None = None) -> Any:
        """Return the state of one actor, or None if it is not stored. It reads and raises as :meth:`scan` does."""
        query = new_query(actor_type)
        query.select_key(key)
        states = [state async for _, state in StateIterator(self._state_source().scan, query)]
        return states[0] if states else None

    @overload
    def scan(
        self, actor_type: type[Actor[State]], **options: Unpack[ScanOptions]
    ) -> AsyncIterator[tuple[Any, State]]: ...

    @overload
    def scan(self, actor_type: str, **options: Unpack[ScanOptions]) -> AsyncIterator[tuple[Any, Any]]: ...

    def scan(
        self,
        actor_type: type | str,
        *,
        prefix: str = "",
        where: Mapping[str, Any] | None = None,
        order_by: str | None = None,
        start: Any = None,
        stop: Any = None,
        reverse: bool = False,
        limit: int | None = None,
        after: Any = None,
    ) -> AsyncIterator[tuple[Any, Any]]:
        """Iterate over ``(key, state)`` for the stored actors of a type, by default in the order of ``keys()``.

        All states are those of one instant, after every call that returned before the iteration began. It holds up no
        call, and need not be closed.

        Args:
            actor_type: The class. For the name of a class or of a replicated participant, the states are JSON, and
                ``where`` and ``order_by`` are refused.
            prefix: Unless it is empty, only string keys that start with it.
            where: The values that fields of the state must equal.
            order_by: The field to sort by. None sorts first, and ties are in the order of the keys.
            start: The lowest value of ``order_by``.
            stop: The value of ``order_by`` just above the range.
            reverse: Reverses the whole order. Without ``order_by``, an integer key in the result is refused.
            limit: The maximum number of actors.
            after: The last key of the previous page, or with ``order_by`` the pair of its value and key.

        Raises:
            ConfigurationError: A field is unknown, or a value has the wrong type.
            DecodeError: The class cannot read a state. With ``where`` or ``order_by``, that may be any with the prefix.
                Or ``start`` or ``stop`` has no time zone, and all stored times have one, or the reverse.
            StorageError: On a node, the Raft group has no leader, or the state store has failed.
            RpcError: On a client, no node can serve it, or its node is lost.
        """
        query = new_query(actor_type, prefix)
        query.filter_by(where, order_by, start, stop)
        query.page(after, limit, reverse=reverse)
        return StateIterator(self._state_source().scan, query)

    @checkpoint_failures
    async def count(
        self,
        actor_type: type | str,
        *,
        prefix: str = "",
        where: Mapping[str, Any] | None = None,
        order_by: str | None = None,
        start: Any = None,
        stop: Any = None,
    ) -> int:
        """Return the number of actors that :meth:`scan` would yield with the same arguments."""
        query = new_query(actor_type, prefix)
        query.filter_by(where, order_by, start, stop)
        return await self._state_source().count(query)
