"""The methods by which a program reaches the actors of its own ``EmbeddedNode``. A cluster client has the same."""

from __future__ import annotations

from abc import abstractmethod
from typing import TYPE_CHECKING, Any, TypeVar, Unpack, overload

from orbit_net._base.aio.failing_loops import checkpoint_failures
from orbit_net._base.aio.lifecycle import Openable

if TYPE_CHECKING:
    from collections.abc import AsyncIterable, AsyncIterator, Iterable, Sequence
    from uuid import UUID

    from orbit_net._actors.classes.actor import Actor as Stateful
    from orbit_net._actors.client.reads import Filters, ScanOptions
    from orbit_net._actors.client.reference import ActorRef
    from orbit_net._actors.replicated.engine import GroupActors
    from orbit_net._actors.replicated.states import GroupStates
    from orbit_net._base.validation import Timeout
    from orbit_net.model import Int32Key, Key

Actor = TypeVar("Actor")
State = TypeVar("State")


class ActorAccess(Openable):
    """The part of a node that calls and reads the actors of its Raft group."""

    @abstractmethod
    def _engine(self) -> GroupActors:
        """Return the node's actor classes. Raises :class:`ConfigurationError` if it has none."""

    @abstractmethod
    def _open_states(self) -> GroupStates:
        """Return the group's states. Raises :class:`ConfigurationError` unless the node is an open member."""

    def actor(
        self,
        actor_class: type[Actor],
        key: Key | str | int | UUID | None = None,
        *,
        timeout: Timeout = None,
        idempotency_key: str | None = None,
    ) -> Actor:
        """Return a typed proxy of an actor of the group. Each call applies at most once, and once if it returns.

        A repetition with the same ``idempotency_key`` returns the first result, on any node, for 24 hours. ``timeout``
        limits each call, by default to 30 s.
        """
        proxy: Actor = self._engine().proxy(actor_class, key, timeout, idempotency_key)
        return proxy

    def ref(
        self,
        actor_type: type | str,
        key: Key | str | int | UUID | None = None,
        *,
        timeout: Timeout = None,
        idempotent: Sequence[str] = (),
    ) -> ActorRef:
        """Return a handle that invokes an actor's methods by name. ``idempotent`` matters only to a client's."""
        return self._engine().ref(actor_type, key, timeout)

    def keys(self, actor_type: type | str, *, prefix: str = "") -> AsyncIterator[str | int | Int32Key | None]:
        """Iterate over the keys of the stored actors of a type; see :meth:`orbit_net.actors.ActorNode.keys`."""
        return self._open_states().key_iterator(actor_type, prefix)

    # These are not inherited from StateReads, because a node without actors must not import their package.

    @overload
    async def get(
        self, actor_type: type[Stateful[State]], key: Key | str | int | UUID | None = None
    ) -> State | None: ...

    @overload
    async def get(self, actor_type: str, key: Key | str | int | UUID | None = None) -> Any: ...

    @checkpoint_failures
    async def get(self, actor_type: type | str, key: Key | str | int | UUID | None = None) -> Any:
        """Return the state of one actor, or None if it is not stored. It reads and raises as :meth:`scan` does."""
        return await self._open_states().reads().get(actor_type, key)

    @overload
    def scan(
        self, actor_type: type[Stateful[State]], **options: Unpack[ScanOptions]
    ) -> AsyncIterator[tuple[Any, State]]: ...

    @overload
    def scan(self, actor_type: str, **options: Unpack[ScanOptions]) -> AsyncIterator[tuple[Any, Any]]: ...

    def scan(self, actor_type: type | str, **options: Unpack[ScanOptions]) -> AsyncIterator[tuple[Any, Any]]:
        """Iterate over a type's keys and states at one instant; see :meth:`orbit_net.actors.ClusterClient.scan`.

        Iterating raises :class:`StorageError` without a leader.
        """
        return self._open_states().reads().scan(actor_type, **options)

    @checkpoint_failures
    async def count(self, actor_type: type | str, **filters: Unpack[Filters]) -> int:
        """Return the number of actors that a scan would yield; see :meth:`orbit_net.actors.ClusterClient.count`."""
        return await self._open_states().reads().count(actor_type, **filters)

    @overload
    def watch(
        self,
        actor_type: type[Stateful[State]],
        *,
        prefix: str = "",
        key: Key | str | int | UUID | None = None,
        initial: bool = True,
    ) -> AsyncIterator[tuple[Any, State | None]]: ...

    @overload
    def watch(
        self, actor_type: str, *, prefix: str = "", key: Key | str | int | UUID | None = None, initial: bool = True
    ) -> AsyncIterator[tuple[Any, Any]]: ...

    def watch(
        self,
        actor_type: type | str,
        *,
        prefix: str = "",
        key: Key | str | int | UUID | None = None,
        initial: bool = True,
    ) -> AsyncIterator[tuple[Any, Any]]:
        """Iterate over ``(key, state)`` for the stored actors of a type, and then for each change.

        The state is None after a deletion. A slow reader skips states, but always gets an actor's last one. The changes
        of one transaction arrive one by one. It waits while the node has no leader, and raises once the node has
        stopped. A cancelled wait loses no change, and the iterator need not be closed.

        ``key`` selects one actor. With ``initial=False`` it yields only the changes after the iteration has started.
        """
        return self._open_states().watch_iterator(actor_type, prefix, key, initial=initial)

    @checkpoint_failures
    async def load(
        self,
        actor_class: type[Stateful[State]],
        rows: Iterable[tuple[Any, State]] | AsyncIterable[tuple[Any, State]],
        *,
        replace: bool = False,
    ) -> int:
        """Store an actor for each ``(key, state)``, without calling a method. Return how many were written.

        ``rows`` may have any length. An actor that exists is skipped, so a load can be repeated; a warning reports
        those with another state. With ``replace`` it gets the new state, and keeps its reminders. A load is no
        transaction: after an error, the rows before the one that it names are stored.

        Raises:
            ConfigurationError: A key or a state is invalid, or this node lacks the class.
            StorageError: The group has no leader.
        """
        from orbit_net._actors.client.loading import Load  # noqa: PLC0415 - only if used

        self._open_states()
        return await Load(actor_class, self._engine().loader.load, replace=replace).run(rows)
