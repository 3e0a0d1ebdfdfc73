"""The events that :mod:`orbit_net.observe` delivers about actors: activation, deactivation and invocations."""

from __future__ import annotations

from dataclasses import field
from itertools import count
from typing import TYPE_CHECKING, Any, ClassVar, Final

from orbit_net._base.observe.event import Event, event
from orbit_net._base.public import set_module

if TYPE_CHECKING:
    from collections.abc import Mapping

    from orbit_net._base.observe.calls import Side


invocation_numbers: Final = count(1)
"""The source of process-wide invocation IDs, for clients and servers."""


class CallbackFields(list[tuple[str, str]]):
    """The trace context of an invocation whose task also inherits the context of its stream's interceptors."""

    __slots__ = ()


@set_module("orbit_net.observe")
@event
class ActorActivated(Event):
    """An actor was activated: its ``on_activate`` has run.

    In all actor events, ``reference`` is an :class:`~orbit_net.model.AddressableReference`.
    """

    topics: ClassVar = ("actors",)
    reference: Any


@set_module("orbit_net.observe")
@event
class ActorDeactivated(Event):
    """An active actor was deactivated, for any reason."""

    topics: ClassVar = ("actors",)
    reference: Any


@set_module("orbit_net.observe")
@event
class InvocationStarted(Event):
    """An actor invocation started. Emitted in the caller's task, and on the server when the method starts.

    ``invocation`` is a process-wide ID that the matching :class:`InvocationEnded` repeats; each side has its own. To
    propagate trace context to the server, a client's observer appends ASCII key-value pairs such as ``("traceparent",
    "00-…")`` to ``fields``: at most 16, of 4,096 characters in total.
    """

    topics: ClassVar = ("actors",)
    invocation: int
    side: Side
    reference: Any
    method: str
    fields: list[tuple[str, str]]


@set_module("orbit_net.observe")
@event
class InvocationEnded(Event):
    """An actor invocation finished. Emitted once for each :class:`InvocationStarted`.

    ``outcome`` is ``value`` if the method returned, ``failure`` if the method raised, or the name of the exception that
    the caller gets.
    """

    topics: ClassVar = ("actors",)
    invocation: int
    side: Side
    reference: Any
    method: str
    seconds: float
    outcome: str


@set_module("orbit_net.observe")
@event
class InvocationRefused(Event):
    """The actor's node rejected an invocation without running it: the method is unknown, or there is no capacity."""

    topics: ClassVar = ("actors",)
    reference: Any
    method: str
    reason: str


@set_module("orbit_net.observe")
@event
class InvocationRetried(Event):
    """An actor invocation is retried after ``attempts`` attempts that did not reach the actor.

    Emitted in the caller's task, after the invocation's :class:`InvocationStarted`.
    """

    topics: ClassVar = ("actors",)
    reference: Any
    method: str
    attempts: int
    reason: str


@set_module("orbit_net.observe")
@event
class InvocationRerouted(Event):
    """A node forwarded an actor invocation to the node ``target``, which hosts the actor.

    ``fields`` is the trace context: the key-value pairs that observers added to the client's
    :class:`InvocationStarted`.
    """

    topics: ClassVar = ("actors",)
    reference: Any
    method: str
    node: str
    target: str
    fields: tuple[tuple[str, str], ...]


@set_module("orbit_net.observe")
@event
class SaveEnded(Event):
    """A commit of a durable actor to the state store finished. Emitted in the task of its turn.

    ``actors`` is the number of actors in the commit. ``outcome`` is ``saved``, ``conflict``, ``fenced``, ``failed`` or
    ``unknown``.
    """

    topics: ClassVar = ("actors",)
    reference: Any
    actors: int
    seconds: float
    outcome: str


@set_module("orbit_net.observe")
@event
class StoreChecked(Event):
    """A node with durable actors checked its state store, as it does every second.

    ``outcome`` is ``ok``, ``unavailable``, ``unwritable`` or ``wrong_store``. ``rolled_back`` is whether this check
    found that the store has lost acknowledged saves.
    """

    topics: ClassVar = ("actors",)
    node: str
    outcome: str
    rolled_back: bool


@set_module("orbit_net.observe")
@event
class NodeChecked(Event):
    """A node checked its part in the cluster, as it does every second.

    ``unreachable`` is whether an ``OrbitNode`` has withdrawn because the other nodes cannot connect to it.
    ``failing_peers`` counts the running nodes to which its connections fail, and ``missing_voters`` the Raft voters
    that are stopped or cut off. ``clock_offset`` is how far its clock is ahead of a majority of the voters, or None.

    The last three fields have the whole cluster's figures by actor type, as far as they are known. Only an
    ``EmbeddedNode`` counts ``stored_actors`` and ``stored_bytes``. A reminder is failing from its second failure on.
    """

    topics: ClassVar = ("actors",)
    node: str
    serves: bool
    unreachable: bool
    failing_peers: int
    missing_voters: int
    clock_offset: float | None = None
    stored_actors: Mapping[str, int] = field(default_factory=dict)
    stored_bytes: Mapping[str, int] = field(default_factory=dict)
    failing_reminders: Mapping[str, int] = field(default_factory=dict)


@set_module("orbit_net.observe")
@event
class ReminderFired(Event):
    """The turn of a reminder finished. It started ``late`` seconds after the reminder was due.

    ``outcome`` is ``value``, or ``failure`` if the reminder will fire again.
    """

    topics: ClassVar = ("actors",)
    reference: Any
    name: str
    method: str
    late: float
    seconds: float
    outcome: str
