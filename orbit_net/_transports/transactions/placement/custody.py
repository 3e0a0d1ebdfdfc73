"""Hooks that guard, list, export and import the two-phase commit state of a :class:`TransactionNode`."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from orbit_net._base.aio.tasks import start_shared
from orbit_net._transports.common.feature_settings import ParticipantConfig
from orbit_net._transports.transactions.coordinating.coordinator import engine_of
from orbit_net._transports.transactions.core.participant import ParticipantCore
from orbit_net._transports.transactions.core.records import Stored
from orbit_net._transports.transactions.participating.participants import host_of
from orbit_net._transports.transactions.storage.disk import DiskVoteLog, Votes, local_directory
from orbit_net.model import NodeId

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Coroutine
    from pathlib import Path

    from orbit_net._transports.transactions.node import TransactionNode
    from orbit_net._transports.transactions.participating.host import Admission, ParticipantHost
    from orbit_net._transports.transactions.participating.participants import DurableParticipants
    from orbit_net._transports.transactions.placement.pause import Pause
    from orbit_net.model import AddressableReference


async def export_states(host: ParticipantHost) -> Stored:
    """Return the committed states and the history of this moment, once they are durable."""
    stored = host.core.export()
    await host.driver.sync()
    return stored


class Custody:
    """Puts the state of ``node`` under the control of ``admission``, and lets ``pause`` hold its coordinator."""

    def __init__(self, node: TransactionNode, admission: Admission, pause: Pause) -> None:
        self._host = host_of(node.participants)
        self._core = self._host.core
        self._host.admit_with(admission)
        engine_of(node.coordinator).hold_with(pause.wait_resumed)

    @property
    def log_id(self) -> int | None:
        """The ID of the open vote log; None for a log in memory."""
        log = self._host.log
        return log.log_id if isinstance(log, DiskVoteLog) else None

    @property
    def writes(self) -> int:
        """The number of writes to the vote log since it was opened."""
        return self._host.driver.writes

    @property
    def used(self) -> bool:
        """Whether any actor has a committed state."""
        return bool(self._core.states)

    def has_state(self, actor: AddressableReference) -> bool:
        """Return whether an actor has a committed state."""
        return actor in self._core.states

    async def export(self) -> Stored:
        """Return what :func:`export_states` does."""
        return await export_states(self._host)

    async def add(self, stored: Stored) -> None:
        """Add states and history durably. Raises :class:`StorageError`."""
        await self._host.merge(stored)


class Inventory:
    """The actors that have a state in ``participants``, for the check of their placement."""

    def __init__(self, participants: DurableParticipants) -> None:
        self._host = host = host_of(participants)
        self._core = host.core
        self._tasks = host.driver.tasks

    @property
    def directory(self) -> Path | None:
        """The directory of the vote log, if it has one."""
        return local_directory(self._host.log)

    def actors(self) -> list[AddressableReference]:
        """Return the actors with a committed or prepared state."""
        return [*self._core.states, *self._host.voting_actors()]

    def has_state(self, actor: AddressableReference) -> bool:
        """Return whether an actor has a committed state."""
        return actor in self._core.states

    def has_voted(self, actor: AddressableReference) -> bool:
        """Return whether an actor has a vote in doubt here, which shows that it was placed here."""
        return self._core.is_locked(actor)

    def possibly_manual(self, actors: Collection[AddressableReference]) -> list[AddressableReference]:
        """Return those of ``actors`` that, as far as the history shows, only manual transactions may have written."""
        if not actors:
            return []
        applied, horizons = self._core.history.export()
        known = (*applied, *self._core.votes)
        manual = {actor for actor, identity in known if not identity.log_id}
        has_pruned_manual = any(not log_id for _, log_id in horizons)
        if not manual and not has_pruned_manual:
            return []
        coordinated = {actor for actor, identity in known if identity.log_id}
        return [actor for actor in actors if (has_pruned_manual or actor in manual) and actor not in coordinated]

    def start_task(self, task: Callable[..., Coroutine[Any, Any, None]], *args: object) -> None:
        """Run a task until the participants close."""
        start_shared(self._tasks, task, *args)


class _OfflineVotes(Votes):
    def discard(self, actors: Collection[AddressableReference]) -> None:
        """Remove the states of ``actors``, which no record can do."""
        for actor in actors:
            del self._states[actor]


class OfflineVoteLog(DiskVoteLog):
    """The vote log of a stopped node, with the export and import that :class:`Custody` has for a running one.

    Each change blocks, and is one checkpoint. So it is atomic, and needs no record of its own.
    """

    _votes: _OfflineVotes
    _content_class = _OfflineVotes

    def _check_usable(self) -> None:
        """Accept a log that is part of an unfinished move."""

    def _core(self) -> ParticipantCore:
        core = ParticipantCore(NodeId("offline"), ParticipantConfig(), {})
        core.recover(self._votes.load(), 0.0)
        return core

    def copy_to(self, other: OfflineVoteLog, actors: Collection[AddressableReference]) -> None:
        """Add the states of ``actors`` to another log, with the history that detects duplicates of their commits."""
        stored = self._core().export()
        states = {actor: stored.states[actor] for actor in actors}
        applied = [name for name in stored.applied if name[0] in states]
        other.add(Stored(states, (), applied, stored.horizons))

    def add(self, stored: Stored) -> None:
        """Add states and history."""
        self._votes.write(self._core().merge(stored).records)
        self.checkpoint()

    def discard(self, actors: Collection[AddressableReference]) -> None:
        """Remove the states of ``actors``. Their history stays, so that a duplicate cannot create them again."""
        if actors:
            self._votes.discard(actors)
            self.checkpoint()
