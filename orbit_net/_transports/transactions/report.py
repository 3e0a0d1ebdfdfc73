"""A two-phase commit coordinator's status report of one transaction."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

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


class ReportedParticipants(dict["AddressableReference", "AddressableReference"]):
    """The mapping ``Report.participants``, which can also be indexed and compared as a tuple."""

    __slots__ = ()

    def __getitem__(self, key: Any) -> Any:
        return tuple(self)[key] if isinstance(key, (int, slice)) else super().__getitem__(key)

    def __eq__(self, other: object) -> bool:
        return tuple(self) == other if isinstance(other, tuple) else super().__eq__(other)

    def __ne__(self, other: object) -> bool:
        return not self == other

    __hash__ = None
