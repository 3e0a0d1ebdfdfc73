"""What travels on the actor stream."""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import IntEnum
from typing import TYPE_CHECKING, Any, Final, TypeAlias

from orbit_net._base.public import set_module
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from collections.abc import Collection
    from inspect import Signature

    from orbit_net._cluster.model.node import NodeId
    from orbit_net._cluster.model.reference import AddressableReference


_INT64 = 1 << 63

MAX_CALLERS: Final = 64
"""Actors of one chain that an invocation names: a longer chain that comes back to its begin ends by its timeout."""
MAX_DECLINED: Final = 64
"""Nodes that an invocation names because they had no room for its actor: beyond that it fails, and is tried again."""
_CONTEXT: Final = 16
"""Pairs that observers may say to each other."""
_CONTEXT_TEXT: Final = 4_096
"""Characters of all of them: trace context takes 70, and baggage usually little more."""
MAX_HOPS: Final = 32
"""Nodes in one route: more than any sensible cluster has between two of its nodes."""


def context_of(pairs: Collection[Any]) -> tuple[tuple[str, str], ...]:
    """Return ``pairs`` as an invocation may carry them: none, unless all are printable ASCII and they are not too many.

    An invocation does not fail for what observers say.
    """
    if len(pairs) > _CONTEXT:
        return ()
    room = _CONTEXT_TEXT
    for pair in pairs:
        if not (isinstance(pair, tuple) and len(pair) == 2 and all(isinstance(text, str) for text in pair)):
            return ()
        text = "".join(pair)
        room -= len(text)
        if room < 0 or not (text.isascii() and text.isprintable()):
            return ()
    return tuple(pairs)


@set_module("orbit_net.model")
class InvocationReason(IntEnum):
    """Why an invocation comes to a node; the numbers are those of the wire."""

    INVOCATION = 0
    REROUTED = 1


@set_module("orbit_net.model")
@dataclass(frozen=True, slots=True)
class Invocation:
    """Asks an actor to run a method; ``arguments`` is JSON: an object of named arguments, or an array.

    ``callers`` are the actors on other nodes whose methods wait for it, at most :data:`MAX_CALLERS`; ``declined`` the
    nodes that have sent it on because they take no more actors, at most :data:`MAX_DECLINED`. ``signature`` is the
    method's, with self, where it is known; it does not travel, and gives named arguments their order. ``wrapped`` says
    that each argument may be ``{"value": …, "type_name": "dynamic"}``, and then is the value. ``context`` is what
    observers of the caller say to those of the actor, see :func:`context_of`.
    """

    reference: AddressableReference
    method: str
    arguments: str = "{}"
    reason: InvocationReason = InvocationReason.INVOCATION
    callers: tuple[AddressableReference, ...] = ()
    declined: tuple[NodeId, ...] = ()
    signature: Signature | None = field(default=None, compare=False, repr=False)
    wrapped: bool = field(default=False, compare=False, repr=False)
    context: tuple[tuple[str, str], ...] = field(default=(), repr=False)

    def __post_init__(self) -> None:
        if len(self.callers) > MAX_CALLERS:
            raise ConfigurationError(f"{len(self.callers)} actors wait for the invocation; at most {MAX_CALLERS} may")
        if len(self.declined) > MAX_DECLINED:
            raise ConfigurationError(f"{len(self.declined)} nodes have declined it; at most {MAX_DECLINED} may")
        if not self.method:
            raise ConfigurationError(f"the invocation of {self.reference} needs a method that is not empty")


@set_module("orbit_net.model")
@dataclass(frozen=True, slots=True)
class InvocationValue:
    """The value that a method returned, as JSON."""

    value: str


@set_module("orbit_net.model")
@dataclass(frozen=True, slots=True)
class InvocationFailure:
    """How a method failed; ``platform`` is for the failing side's language only, and may be empty."""

    description: str
    platform: str = ""


InvocationResult: TypeAlias = InvocationValue | InvocationFailure
"""What came of an invocation that reached its actor."""


@set_module("orbit_net.model")
@dataclass(frozen=True, slots=True)
class Failure:
    """A message could not be handled; nothing reached an actor. ``full``: for want of room."""

    description: str
    full: bool = False


@set_module("orbit_net.model")
@dataclass(frozen=True, slots=True)
class InfoRequest:
    """Asks a node who it is."""


@set_module("orbit_net.model")
@dataclass(frozen=True, slots=True)
class InfoResponse:
    """Says who a node is."""

    node_id: NodeId


Content: TypeAlias = Failure | InfoRequest | InfoResponse | Invocation | InvocationValue | InvocationFailure
"""What a message says."""


@set_module("orbit_net.model")
@dataclass(frozen=True, slots=True)
class Unicast:
    """Straight to one node."""

    target: NodeId


@set_module("orbit_net.model")
@dataclass(frozen=True, slots=True)
class RoutedUnicast:
    """To the last node of the list, by way of those before it; the next one is first."""

    targets: tuple[NodeId, ...]

    def __post_init__(self) -> None:
        object.__setattr__(self, "targets", tuple(self.targets))
        if not self.targets:
            raise ConfigurationError("a routed unicast needs at least one node")


Target: TypeAlias = Unicast | RoutedUnicast
"""Where a message goes."""


@set_module("orbit_net.model")
@dataclass(frozen=True, slots=True)
class Message:
    """A question or an answer; an answer repeats the ``message_id`` of its question.

    ``source`` and ``target`` may be None, for Orbit leaves them out where the stream itself says them. ``attempts``
    tells how often the delivery was tried before.
    """

    message_id: int
    content: Content
    source: NodeId | None = None
    target: Target | None = None
    attempts: int = 0

    def __post_init__(self) -> None:
        if not -_INT64 <= self.message_id < _INT64:
            raise ConfigurationError(f"Message.message_id is {self.message_id!r}; it must have 64 bits")
        if not 0 <= self.attempts < _INT64:
            raise ConfigurationError(f"Message.attempts is {self.attempts!r}; it must be from 0 to 2**63 - 1")
