"""Classifies the responses that affect the retries and the route of an actor invocation.

The wire protocol has no code for these faults, so nodes recognise the texts in :mod:`reply_to`. Only this module
compares them. Rewording one would change how a cluster of mixed releases retries.
"""

from __future__ import annotations

from enum import Enum, auto
from typing import TYPE_CHECKING, Final

from orbit_net._transports.streams.reply_to import BLOCKED, LINK_FULL, LOST, NOT_JOINED, SHED, TIMED_OUT, UNDRAINED
from orbit_net.model import Failure, InvocationFailure

if TYPE_CHECKING:
    from orbit_net.model import Content, NodeId


class Fault(Enum):
    """The reason why a response has no outcome of the method. After the last three, the method may have run."""

    FULL = auto()
    """The actor's node has reached a limit."""
    SHED = auto()
    """The invocation could not have finished before its deadline."""
    LINK_FULL = auto()
    """A forwarding node's link to the next hop is full."""
    NOT_JOINED = auto()
    """The source of the response is not in the actor directory."""
    HOP_NOT_JOINED = auto()
    """A node behind that source is not in the actor directory."""
    HOP_FAILED = auto()
    """A forwarding node's next hop has stopped without draining."""
    UNDELIVERED = auto()
    """The invocation did not reach its actor for any other reason."""
    LOST = auto()
    """A connection or the activation has ended."""
    BLOCKED = auto()
    """The method blocked the event loop until its node lost its lease."""
    TIMED_OUT = auto()
    """A forwarding node got no response in time."""


INTERRUPTIONS: Final = frozenset(Fault) - {Fault.FULL, Fault.SHED, Fault.TIMED_OUT}
"""The faults of the path, after which the caller may send the invocation again in its original order."""


def classify(response: Content | None, source: NodeId | None = None) -> Fault | None:
    """Return the fault that a response from ``source`` reports, or None for a result or a final error."""
    if isinstance(response, Failure):
        return _of_overload(response.description) if response.full else _of_rejection(response.description, source)
    if not isinstance(response, InvocationFailure):
        return None
    if response.platform == LOST:
        return Fault.BLOCKED if response.description == BLOCKED else Fault.LOST
    return Fault.TIMED_OUT if response.platform == TIMED_OUT else None


def _of_overload(text: str) -> Fault:
    if text == SHED:
        return Fault.SHED
    return Fault.LINK_FULL if text.startswith(LINK_FULL) else Fault.FULL


def _of_rejection(text: str, source: NodeId | None) -> Fault:
    if text.endswith(UNDRAINED):
        return Fault.HOP_FAILED
    node, marker, _ = text.partition(NOT_JOINED)
    if not marker:
        return Fault.UNDELIVERED
    return Fault.NOT_JOINED if node == str(source) else Fault.HOP_NOT_JOINED
