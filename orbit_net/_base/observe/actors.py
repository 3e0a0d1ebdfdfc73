"""The events of actors."""

from __future__ import annotations

from itertools import count
from typing import TYPE_CHECKING, Any, ClassVar, Final

from orbit_net._base.observe.event import Occurrence, event
from orbit_net._base.public import set_module

if TYPE_CHECKING:
    from orbit_net._base.observe.calls import Side


invocation_numbers: Final = count(1)
"""The numbers of the invocations of this process, on both sides."""


@set_module("orbit_net.observe")
@event
class ActorActivated(Occurrence):
    """An actor has come to life: its ``on_activate`` has run.

    ``reference`` is the :class:`~orbit_net.model.AddressableReference` here and in all events of actors.
    """

    topics: ClassVar = ("actors",)
    reference: Any


@set_module("orbit_net.observe")
@event
class ActorDeactivated(Occurrence):
    """An actor that was activated is gone, however that came about."""

    topics: ClassVar = ("actors",)
    reference: Any


@set_module("orbit_net.observe")
@event
class InvocationStarted(Occurrence):
    """An invocation begins: at the client in the task of its caller, at the server in that of the actor, at its turn.

    ``invocation`` is its number in this process, which its end has too; caller and actor have one each. What a client
    appends to ``fields``, pairs of ASCII text such as ``("traceparent", "00-…")``, the server is told, on whatever way
    the invocation comes to its actor: at most 16, of 4,096 characters together.
    """

    topics: ClassVar = ("actors",)
    invocation: int
    side: Side
    reference: Any
    method: str
    fields: list[tuple[str, str]]


@set_module("orbit_net.observe")
@event
class InvocationEnded(Occurrence):
    """An invocation is over: told once for each :class:`InvocationStarted`.

    ``outcome`` is ``value``, ``failure`` where the method has failed, or the name of the exception that the caller
    gets.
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
class InvocationRefused(Occurrence):
    """An invocation has reached the node of its actor, and is not run: there is no such method, or no room."""

    topics: ClassVar = ("actors",)
    reference: Any
    method: str
    reason: str


@set_module("orbit_net.observe")
@event
class InvocationRetried(Occurrence):
    """A caller has asked for an invocation ``attempts`` times, none has reached the actor, and it asks again.

    Told in the task of the caller, after the :class:`InvocationStarted` of the same invocation.
    """

    topics: ClassVar = ("actors",)
    reference: Any
    method: str
    attempts: int
    reason: str


@set_module("orbit_net.observe")
@event
class InvocationRerouted(Occurrence):
    """A node has an invocation for an actor that lives on another one, and sends it on.

    ``fields`` are those of its :class:`InvocationStarted` at the client.
    """

    topics: ClassVar = ("actors",)
    reference: Any
    method: str
    node: str
    target: str
    fields: tuple[tuple[str, str], ...]
