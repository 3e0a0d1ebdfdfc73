"""A two-phase commit coordinator's status report of one transaction."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Mapping

    from orbit_net._transports.transactions.core.messages import TransactionState
    from orbit_net.model import AddressableReference, NodeId


@dataclass(frozen=True, slots=True)
class Report:
    """The state and participants of a transaction. ``updated_at`` is in Unix milliseconds.

    ``participants`` maps each reference in text form to the original one. ``homes`` has the nodes from which some of
    them voted.
    """

    state: TransactionState
    participants: Mapping[AddressableReference, AddressableReference]
    updated_at: int
    homes: Mapping[AddressableReference, NodeId] = field(default_factory=dict)
