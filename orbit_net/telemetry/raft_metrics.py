"""Metrics of the nodes of a Raft cluster."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from orbit_net.observe import (
    ApplyLag,
    KeysRetained,
    ProposalEnded,
    RaftCommitted,
    RaftRoleChanged,
    SnapshotInstalled,
    SnapshotTaken,
)
from orbit_net.telemetry.instruments import counter, gauge, histogram

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit_net.observe import Event
    from orbit_net.telemetry.registry import Labels, Tallies

__all__ = ["INSTRUMENTS", "KINDS", "clear_raft", "count_raft", "proposal_counter"]

_NODE: Final = ("orbit.node",)

_TERM: Final = gauge("orbit.raft.term", "{term}", _NODE, "The node's current term")
_LEADS: Final = gauge("orbit.raft.leads", "{node}", _NODE, "1 while the node is the leader, else 0")
_FOLLOWS: Final = gauge("orbit.raft.knows_leader", "{node}", _NODE, "1 while the node knows a leader, else 0")
_CHANGES: Final = counter("orbit.raft.role_changes", "{change}", (*_NODE, "orbit.role"), "Role changes, by new role")
_COMMITTED: Final = gauge("orbit.raft.committed", "{entry}", _NODE, "The node's commit index")
_APPLIED: Final = gauge("orbit.raft.applied", "{entry}", _NODE, "The last index applied to the state machine")
_LAG: Final = gauge("orbit.raft.apply_lag", "{entry}", _NODE, "Committed entries that wait for the state machine")
_PROPOSAL: Final = histogram(
    *("orbit.raft.proposal.duration", "s", (*_NODE, "orbit.outcome")),
    "Time from proposing a command until it is applied",
)
_TAKEN: Final = counter("orbit.raft.snapshots.taken", "{snapshot}", _NODE, "Snapshots taken")
_INSTALLED: Final = counter("orbit.raft.snapshots.installed", "{snapshot}", _NODE, "Snapshots received from a leader")
_SIZE: Final = gauge("orbit.raft.snapshot.size", "By", _NODE, "Size of the last snapshot taken")
_KEYS: Final = gauge("orbit.raft.idempotency.keys", "{key}", _NODE, "Idempotency keys that the node retains")
_RETENTION: Final = gauge(
    *("orbit.raft.idempotency.retention", "s", _NODE),
    "How long idempotency keys with the default time hold; under 24 hours at the limit",
)

INSTRUMENTS: Final = (
    *(_TERM, _LEADS, _FOLLOWS, _CHANGES, _COMMITTED, _APPLIED, _LAG, _PROPOSAL),
    *(_TAKEN, _INSTALLED, _SIZE, _KEYS, _RETENTION),
)
KINDS: Final = (RaftRoleChanged, RaftCommitted, ApplyLag, ProposalEnded, SnapshotTaken, SnapshotInstalled, KeysRetained)


def proposal_counter(tallies: Tallies) -> Callable[[type[Event], Labels, float], None]:
    """Return the function that counts a proposal like :func:`count_raft`, but without its event."""
    return tallies.counter({ProposalEnded: _PROPOSAL})


def count_raft(event: Event, tallies: Tallies) -> None:
    """Count an event of one of :data:`KINDS`."""
    match event:
        case ApplyLag():
            tallies.set(_APPLIED, event.node, number=event.applied)
            tallies.set(_LAG, event.node, number=event.behind)
        case RaftCommitted():
            tallies.set(_COMMITTED, event.node, number=event.index)
        case ProposalEnded():
            tallies.record(_PROPOSAL, event.node, event.outcome, value=event.seconds)
        case RaftRoleChanged():
            tallies.set(_TERM, event.node, number=event.term)
            tallies.set(_LEADS, event.node, number=event.role == "leader")
            tallies.set(_FOLLOWS, event.node, number=event.leader is not None)
            tallies.add(_CHANGES, event.node, event.role)
        case SnapshotTaken():
            tallies.add(_TAKEN, event.node)
            tallies.set(_SIZE, event.node, number=event.size)
        case SnapshotInstalled():
            tallies.add(_INSTALLED, event.node)
        case KeysRetained():
            tallies.set(_KEYS, event.node, number=event.keys)
            tallies.set(_RETENTION, event.node, number=event.seconds)


def clear_raft(node: str, tallies: Tallies, *, has_failed: bool) -> None:
    """Clear the gauges of a node that has stopped. One that has failed goes on reporting that it lacks a leader."""
    tallies.zero(_LEADS, node)
    tallies.zero(_LAG, node)
    if has_failed:
        tallies.zero(_FOLLOWS, node)
    else:
        tallies.drop(_FOLLOWS, node)
