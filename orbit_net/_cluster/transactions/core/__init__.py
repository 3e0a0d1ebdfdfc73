"""The cores of two-phase commit: pure state machines of coordinator and participants, and what they say and store."""

from orbit_net._cluster.transactions.core.coordinator import CoordinatorCore
from orbit_net._cluster.transactions.core.participant import ParticipantCore
from orbit_net._cluster.transactions.core.step import Step
from orbit_net._cluster.transactions.core.transaction import Transaction

__all__ = ["CoordinatorCore", "ParticipantCore", "Step", "Transaction"]
