"""Observing: what happens in the library, told as events to whoever wants to know (docs/observability.md)."""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit_net._base.lazy import lazy_exports

if TYPE_CHECKING:
    from orbit_net._base.observe.actors import (
        ActorActivated,
        ActorDeactivated,
        InvocationEnded,
        InvocationRefused,
        InvocationRerouted,
        InvocationRetried,
        InvocationStarted,
    )
    from orbit_net._base.observe.calls import (
        AttemptEnded,
        AttemptStarted,
        CallEnded,
        CallStarted,
        MessageReceived,
        MessageSent,
        PickDelayed,
        RetryScheduled,
    )
    from orbit_net._base.observe.connections import (
        BreakerMoved,
        ConnectionDrained,
        ConnectionLost,
        ConnectionOpened,
        ConnectionRefused,
        OutlierEjected,
        OutlierReturned,
        OutlierSpared,
        PoolConnectionClosed,
        PoolConnectionOpened,
        PoolConnectionReused,
        ServerLoad,
        SubchannelChanged,
        WeightsUpdated,
    )
    from orbit_net._base.observe.directory import NodeChanged, OwnerChanged, SearchEnded, SearchStarted
    from orbit_net._base.observe.event import Occurrence
    from orbit_net._base.observe.observation import Observation, Observer, observe
    from orbit_net._base.observe.raft import (
        ApplyLag,
        EntryPhase,
        ProposalEnded,
        ProposalStarted,
        RaftCommitted,
        RaftRoleChanged,
        SnapshotInstalled,
        SnapshotTaken,
    )
    from orbit_net._base.observe.transactions import TransactionPhase
else:
    # A program that observes nothing loads none of this.
    __getattr__, __dir__ = lazy_exports(
        __name__,
        {
            "orbit_net._base.observe.actors": [
                "ActorActivated",
                "ActorDeactivated",
                "InvocationEnded",
                "InvocationRefused",
                "InvocationRerouted",
                "InvocationRetried",
                "InvocationStarted",
            ],
            "orbit_net._base.observe.calls": [
                "AttemptEnded",
                "AttemptStarted",
                "CallEnded",
                "CallStarted",
                "MessageReceived",
                "MessageSent",
                "PickDelayed",
                "RetryScheduled",
            ],
            "orbit_net._base.observe.connections": [
                "BreakerMoved",
                "ConnectionDrained",
                "ConnectionLost",
                "ConnectionOpened",
                "ConnectionRefused",
                "OutlierEjected",
                "OutlierReturned",
                "OutlierSpared",
                "PoolConnectionClosed",
                "PoolConnectionOpened",
                "PoolConnectionReused",
                "ServerLoad",
                "SubchannelChanged",
                "WeightsUpdated",
            ],
            "orbit_net._base.observe.directory": ["NodeChanged", "OwnerChanged", "SearchEnded", "SearchStarted"],
            "orbit_net._base.observe.observation": ["Observation", "Observer", "observe"],
            "orbit_net._base.observe.event": ["Occurrence"],
            "orbit_net._base.observe.raft": [
                "ApplyLag",
                "EntryPhase",
                "ProposalEnded",
                "ProposalStarted",
                "RaftCommitted",
                "RaftRoleChanged",
                "SnapshotInstalled",
                "SnapshotTaken",
            ],
            "orbit_net._base.observe.transactions": ["TransactionPhase"],
        },
    )

__all__ = [
    "ActorActivated",
    "ActorDeactivated",
    "ApplyLag",
    "AttemptEnded",
    "AttemptStarted",
    "BreakerMoved",
    "CallEnded",
    "CallStarted",
    "ConnectionDrained",
    "ConnectionLost",
    "ConnectionOpened",
    "ConnectionRefused",
    "EntryPhase",
    "InvocationEnded",
    "InvocationRefused",
    "InvocationRerouted",
    "InvocationRetried",
    "InvocationStarted",
    "MessageReceived",
    "MessageSent",
    "NodeChanged",
    "Observation",
    "Observer",
    "Occurrence",
    "OutlierEjected",
    "OutlierReturned",
    "OutlierSpared",
    "OwnerChanged",
    "PickDelayed",
    "PoolConnectionClosed",
    "PoolConnectionOpened",
    "PoolConnectionReused",
    "ProposalEnded",
    "ProposalStarted",
    "RaftCommitted",
    "RaftRoleChanged",
    "RetryScheduled",
    "SearchEnded",
    "SearchStarted",
    "ServerLoad",
    "SnapshotInstalled",
    "SnapshotTaken",
    "SubchannelChanged",
    "TransactionPhase",
    "WeightsUpdated",
    "observe",
]

__path__: list[str] = []  # so that Python looks for moved submodules
