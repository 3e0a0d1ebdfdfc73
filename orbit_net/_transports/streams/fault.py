"""Classifies the responses that affect the retries and the route of an actor invocation.

A response carries the name of its :class:`Fault` as a code, so those names are part of the wire protocol.
The text of a response decides nothing.
"""

from __future__ import annotations

from enum import Enum, auto
from typing import TYPE_CHECKING, Final

from orbit_net._transports.common.model.message import ClassifiedFailure, CodedFailure
from orbit_net._transports.streams.reply_to import BLOCKED, LOST, TIMED_OUT
from orbit_net.errors import ConnectionLost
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


class HopFailed(ConnectionLost):
    """A link was closed because its peer has stopped without draining."""


def rejection(fault: Fault, description: str, node: NodeId | None = None) -> Failure:
    """Return the response to an invocation that was not run because of ``fault``. NOT_JOINED needs its ``node``."""
    is_full = fault in (Fault.SHED, Fault.LINK_FULL)
    return CodedFailure(description, is_full, fault.name, "" if node is None else str(node))


LOST_BY_BLOCKING: Final = ClassifiedFailure(BLOCKED, LOST, reason=Fault.BLOCKED.name)
"""The response with the fault BLOCKED."""

_REJECTIONS: Final = {fault.name: fault for fault in (Fault.SHED, Fault.LINK_FULL, Fault.NOT_JOINED, Fault.HOP_FAILED)}


def classify(response: Content | None, source: NodeId | None = None) -> Fault | None:
    """Return the fault that a response from ``source`` reports, or None for a result or a final error."""
    if isinstance(response, Failure):
        return _of_rejection(response, source)
    if not isinstance(response, InvocationFailure):
        return None
    if response.platform != LOST:
        return Fault.TIMED_OUT if response.platform == TIMED_OUT else None
    if isinstance(response, ClassifiedFailure) and response.reason == Fault.BLOCKED.name:
        return Fault.BLOCKED
    return Fault.LOST


def _of_rejection(response: Failure, source: NodeId | None) -> Fault:
    if not isinstance(response, CodedFailure) or response.reason not in _REJECTIONS:
        return Fault.FULL if response.full else Fault.UNDELIVERED
    fault = _REJECTIONS[response.reason]
    if fault is Fault.NOT_JOINED and response.node != str(source):
        return Fault.HOP_NOT_JOINED
    return fault
