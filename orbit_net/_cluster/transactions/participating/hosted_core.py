"""The participants' state machine, with the hooks and queries that a node uses beyond the public ones."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from orbit_net._cluster.transactions.core.effects import Effects
from orbit_net._cluster.transactions.core.participant import ParticipantCore
from orbit_net._cluster.transactions.core.records import Kept, Known, Stored

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from orbit_net._cluster.transactions.core.history import History, Name
    from orbit_net._cluster.transactions.core.operations import OnDeletion
    from orbit_net._cluster.transactions.core.records import KeptRecord
    from orbit_net._cluster.transactions.transaction_id import TransactionId
    from orbit_net.model import AddressableReference


class HostedCore(ParticipantCore):
    """The core of :class:`DurableParticipants`. Unlike its base class it is private, so it can gain methods."""

    # --- hooks -----------------------------------------------------------------------------------

    def review_with(self, on_deletion: OnDeletion, on_state: Callable[[AddressableReference, Any, str], None]) -> None:
        """Set the callbacks that review what a behaviour does. ``on_state`` gets each new state, and its JSON."""
        self._on_deletion = on_deletion
        self._on_state = on_state

    def admit_with(self, admit: Callable[[AddressableReference, TransactionId], None]) -> None:
        """Set the callback that runs before each vote. Its :class:`TransactionRefused` becomes a no vote."""
        self._admit = admit

    # --- queries ---------------------------------------------------------------------------------

    @property
    def states(self) -> Mapping[AddressableReference, str]:
        """The committed states as JSON. An actor that has only its initial state is absent."""
        return self._states

    @property
    def votes(self) -> Mapping[Name, str | None]:
        """The in-doubt votes, each with its prepared state, or with None for a read."""
        return self._votes

    @property
    def history(self) -> History:
        """The finished transactions that are retained."""
        return self._history

    def is_locked(self, actor: AddressableReference) -> bool:
        """Return whether a transaction holds an actor's lock."""
        return self._locks.holder(actor) is not None

    # --- moving states ---------------------------------------------------------------------------

    def export(self) -> Stored:
        """Return a copy of the committed states and the history, without the votes."""
        return Stored(dict(self._states), (), *self._history.export())

    def merge(self, stored: Stored) -> Effects[KeptRecord]:
        """Add committed states and history that another node has exported."""
        self._states.update(stored.states)
        pruned = self._history.merge(stored.applied, stored.horizons)
        kept = (Kept(*each) for each in stored.states.items())
        return Effects(records=(*pruned, *kept, *(Known(*name) for name in stored.applied)))
