"""Two-phase commit as sans-IO state machines for the coordinator and the participants, with their messages and
records.
"""

from orbit_net._cluster.transactions.core.coordinator import CoordinatorCore
from orbit_net._cluster.transactions.core.participant import ParticipantCore
from orbit_net._cluster.transactions.core.step import Step
from orbit_net._cluster.transactions.core.transaction import Transaction

__all__ = ["CoordinatorCore", "ParticipantCore", "Step", "Transaction"]
