"""The node and fault parameters of the transaction simulation, derived from a seed."""

from __future__ import annotations

from dataclasses import dataclass

from orbit_net.client import TransportConfig
from orbit_net.transactions import ParticipantConfig, TransactionConfig
from support.simulation.network import Conditions

__all__ = ["Variant"]

_NETWORK = Conditions(loss=0.05, repeat=0.05, spread=0.1)
_TRANSACTIONS = TransactionConfig()
_PARTICIPANTS = ParticipantConfig()
_TRANSPORT = TransportConfig(request_timeout=1.5, retry_attempts=2)


@dataclass(frozen=True)
class Variant:
    """Parameters of a run. ``pace`` and ``trouble`` are the mean seconds between transactions and between faults.

    ``old`` nodes respond as Orbit-RS does; with ``exchanges`` the others use streams. Each log is checkpointed after
    ``checkpoint`` writes. With ``own_resolver``, senders have an unreliable resolver without a cache.
    """

    nodes: int = 3
    accounts: int = 3
    old: int = 0
    pace: float = 0.2
    trouble: float = 2.0
    checkpoint: int = 30
    exchanges: bool = False
    own_resolver: bool = False
    network: Conditions = _NETWORK
    transactions: TransactionConfig = _TRANSACTIONS
    participants: ParticipantConfig = _PARTICIPANTS
    transport: TransportConfig = _TRANSPORT

    @classmethod
    def of(cls, random):
        """Generate a random variant."""
        return cls(
            nodes=random.choice([2, 3, 3, 4]),
            accounts=random.choice([1, 2, 5]),
            old=random.choice([0, 0, 0, 1]),
            pace=random.choice([0.05, 0.2, 0.5]),
            trouble=random.choice([0.7, 2.0, 10.0]),
            checkpoint=random.choice([3, 10, 1_000]),
            network=Conditions(
                loss=random.choice([0.0, 0.02, 0.1, 0.25]),
                repeat=random.choice([0.0, 0.05, 0.3]),
                spread=random.choice([0.003, 0.05, 0.3]),
                late=random.choice([8.0, 100.0]),
            ),
            transactions=TransactionConfig(
                timeout=random.choice([1.0, 4.0]),
                idle_timeout=10.0,
                completion_timeout=1.0,
                resend_initial=random.choice([0.2, 0.5]),
                resend_max=4.0,
                lock_timeout=random.choice([0.5, 2.0]),
                max_transactions=random.choice([3, 1_000, 1_000]),
            ),
            participants=ParticipantConfig(
                ask_initial=random.choice([0.05, 0.2, 1.0]),
                ask_max=4.0,
                remembered=random.choice([1, 5, 1_000]),
                lock_timeout=random.choice([0.2, 1.0]),
                max_waiting=random.choice([1, 64]),
            ),
        )
