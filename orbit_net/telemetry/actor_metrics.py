"""Metrics of actors, their invocations and the actor directory."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from orbit_net.observe import (
    ActorActivated,
    ActorDeactivated,
    InvocationEnded,
    InvocationRefused,
    InvocationRerouted,
    InvocationRetried,
    NodeChanged,
    NodeChecked,
    OwnerChanged,
    ReminderFired,
    SaveEnded,
    StoreChecked,
)
from orbit_net.telemetry.instruments import counter, gauge, histogram

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit_net.observe import Event
    from orbit_net.telemetry.registry import Labels, Tallies

__all__ = ["INSTRUMENTS", "KINDS", "count_actor", "duration_counter"]

_TYPE: Final = ("orbit.actor",)

_ACTIVE: Final = gauge("orbit.actors.active", "{actor}", _TYPE, "Active actors in this process, by type")
_ACTIVATIONS: Final = counter("orbit.actors.activations", "{actor}", _TYPE, "Actor activations")
_INVOCATION: Final = histogram(
    *("orbit.invocation.duration", "s", ("orbit.side", "orbit.actor", "orbit.method", "orbit.outcome")),
    "Invocation latency at the caller (client) and at the actor (server)",
)
_REFUSALS: Final = counter("orbit.invocation.refusals", "{invocation}", _TYPE, "Invocations that an actor rejected")
_RETRIES: Final = counter("orbit.invocation.retries", "{question}", _TYPE, "Invocation retries by callers")
_REROUTES: Final = counter("orbit.invocation.reroutes", "{invocation}", _TYPE, "Invocations forwarded to another node")
_MOVES: Final = counter("orbit.directory.corrections", "{actor}", _TYPE, "Corrections of an actor's cached owner")
_NODE: Final = gauge("orbit.directory.node_active", "{node}", ("orbit.node",), "1 for a node that is active, else 0")
_SAVES: Final = histogram(
    *("orbit.state.save.duration", "s", ("orbit.actor", "orbit.outcome")),
    "Latency of durable actors' commits to the state store",
)
_REMINDERS: Final = histogram(
    *("orbit.reminder.delay", "s", ("orbit.actor", "orbit.method", "orbit.outcome")),
    "Time from when a reminder was due until it fired",
)
_STORE: Final = gauge(
    *("orbit.state.store.failing", "{store}", ("orbit.node", "orbit.cause")),
    "1 while a node cannot use its state store, by cause: unavailable, unwritable or wrong_store",
)
_STORE_CAUSES: Final = ("unavailable", "unwritable", "wrong_store")
_ROLLBACKS: Final = counter(
    "orbit.state.store.rollbacks", "{rollback}", ("orbit.node",), "Times that the state store lost acknowledged saves"
)
_SERVING: Final = gauge("orbit.node.serving", "{node}", ("orbit.node",), "1 while a node can serve calls, else 0")
_UNREACHABLE: Final = gauge(
    *("orbit.node.unreachable", "{node}", ("orbit.node",)),
    "1 while a node takes no work because the other nodes cannot connect to it",
)
_FAILING_PEERS: Final = gauge(
    "orbit.node.failing_peers", "{node}", ("orbit.node",), "Running nodes to which a node's connections fail"
)
_MISSING_VOTERS: Final = gauge(
    "orbit.node.missing_voters", "{node}", ("orbit.node",), "Raft voters that a node finds stopped or cut off"
)
_CLOCK: Final = gauge(
    "orbit.node.clock_offset", "s", ("orbit.node",), "How far a node's clock is ahead of a majority of the Raft voters"
)
_NODE_AND_TYPE: Final = ("orbit.node", "orbit.actor")
_STORED: Final = gauge("orbit.actors.stored", "{actor}", _NODE_AND_TYPE, "Stored actors of a Raft group, by type")
_STORED_SIZE: Final = gauge("orbit.actors.stored_size", "By", _NODE_AND_TYPE, "Size of those actors' records")
_FAILING_REMINDERS: Final = gauge(
    "orbit.reminders.failing", "{reminder}", _NODE_AND_TYPE, "Reminders of the cluster with two failures or more"
)

INSTRUMENTS: Final = (
    _ACTIVE,
    _ACTIVATIONS,
    _INVOCATION,
    _REFUSALS,
    _RETRIES,
    _REROUTES,
    _MOVES,
    _NODE,
    _SAVES,
    _REMINDERS,
    _STORE,
    _ROLLBACKS,
    _SERVING,
    _UNREACHABLE,
    _FAILING_PEERS,
    _MISSING_VOTERS,
    _CLOCK,
    _STORED,
    _STORED_SIZE,
    _FAILING_REMINDERS,
)
KINDS: Final = (
    *(ActorActivated, ActorDeactivated, InvocationEnded, InvocationRefused, InvocationRerouted, InvocationRetried),
    *(NodeChanged, NodeChecked, OwnerChanged, ReminderFired, SaveEnded, StoreChecked),
)


def duration_counter(tallies: Tallies) -> Callable[[type[Event], Labels, float], None]:
    """Return the function that counts an invocation or a save like :func:`count_actor`, but without its event."""
    return tallies.counter({InvocationEnded: _INVOCATION, SaveEnded: _SAVES})


def count_actor(event: Event, tallies: Tallies) -> None:
    """Count an event of one of :data:`KINDS`."""
    match event:
        case InvocationEnded():
            labels = event.side, event.reference.addressable_type, event.method, event.outcome
            tallies.record(_INVOCATION, *labels, value=event.seconds)
        case SaveEnded():
            tallies.record(_SAVES, event.reference.addressable_type, event.outcome, value=event.seconds)
        case ReminderFired():
            tallies.record(_REMINDERS, event.reference.addressable_type, event.method, event.outcome, value=event.late)
        case ActorActivated():
            tallies.add(_ACTIVATIONS, event.reference.addressable_type)
            tallies.add(_ACTIVE, event.reference.addressable_type)
        case ActorDeactivated():
            tallies.add(_ACTIVE, event.reference.addressable_type, number=-1)
        case InvocationRefused():
            tallies.add(_REFUSALS, event.reference.addressable_type)
        case InvocationRetried():
            tallies.add(_RETRIES, event.reference.addressable_type)
        case InvocationRerouted():
            tallies.add(_REROUTES, event.reference.addressable_type)
        case OwnerChanged():
            tallies.add(_MOVES, event.reference.addressable_type)
        case StoreChecked():
            for cause in _STORE_CAUSES:
                tallies.set(_STORE, event.node, cause, number=event.outcome == cause)
            tallies.add(_ROLLBACKS, event.node, number=event.rolled_back)
        case NodeChecked():
            _set_node(event, tallies)
        case NodeChanged():
            tallies.set(_NODE, event.node, number=event.status == "ACTIVE")


def _set_node(event: NodeChecked, tallies: Tallies) -> None:
    tallies.set(_SERVING, event.node, number=event.serves)
    tallies.set(_UNREACHABLE, event.node, number=event.unreachable)
    tallies.set(_FAILING_PEERS, event.node, number=event.failing_peers)
    tallies.set(_MISSING_VOTERS, event.node, number=event.missing_voters)
    if event.clock_offset is None:
        tallies.drop(_CLOCK, event.node)
    else:
        tallies.set(_CLOCK, event.node, number=event.clock_offset)
    tallies.replace(_STORED, event.node, event.stored_actors)
    tallies.replace(_STORED_SIZE, event.node, event.stored_bytes)
    tallies.replace(_FAILING_REMINDERS, event.node, event.failing_reminders)


def clear_node(node: str, tallies: Tallies) -> None:
    """Clear the gauges of a node that has stopped."""
    for instrument in (_SERVING, _UNREACHABLE, _FAILING_PEERS, _MISSING_VOTERS):
        tallies.zero(instrument, node)
    tallies.drop(_CLOCK, node)
    for instrument in (_STORED, _STORED_SIZE, _FAILING_REMINDERS):
        tallies.replace(instrument, node, {})
    for cause in _STORE_CAUSES:
        tallies.zero(_STORE, node, cause)
