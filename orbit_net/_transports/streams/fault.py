"""Classifies the responses that affect the retries and the route of an actor invocation.

A response carries the name of its :class:`Fault` as a code, so those names are part of the wire protocol. A node of
0.12.0 sends no code, and drops it from a response that it forwards. Only then does the text decide, in one function.
"""

from __future__ import annotations

from enum import Enum, auto
from typing import TYPE_CHECKING, Final

from orbit_net._transports.common.model.message import ClassifiedFailure, CodedFailure
from orbit_net._transports.streams.reply_to import BLOCKED, LINK_FULL, LOST, NOT_JOINED, SHED, TIMED_OUT, UNDRAINED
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
    if isinstance(response, ClassifiedFailure) and response.reason:
        reason = response.reason
    else:
        reason, _ = _reason_from_0_12(response)
    return Fault.BLOCKED if reason == Fault.BLOCKED.name else Fault.LOST


def _of_rejection(response: Failure, source: NodeId | None) -> Fault:
    if isinstance(response, CodedFailure):
        reason, node = response.reason, response.node
    else:
        reason, node = _reason_from_0_12(response)
    fault = _REJECTIONS.get(reason)
    if fault is None:
        return Fault.FULL if response.full else Fault.UNDELIVERED
    if fault is Fault.NOT_JOINED and node != str(source):
        return Fault.HOP_NOT_JOINED
    return fault


def _reason_from_0_12(response: Failure | InvocationFailure) -> tuple[str, str]:
    """Return the reason and the node of a response that has no code, as far as its text has them."""
    text = response.description
    if isinstance(response, InvocationFailure):
        if text == BLOCKED:
            return Fault.BLOCKED.name, ""
    elif response.full:
        if text == SHED:
            return Fault.SHED.name, ""
        if text.startswith(LINK_FULL):
            return Fault.LINK_FULL.name, ""
    elif text.endswith(UNDRAINED):
        return Fault.HOP_FAILED.name, ""
    elif NOT_JOINED in text:
        node, _, _ = text.partition(NOT_JOINED)
        return Fault.NOT_JOINED.name, node
    return "", ""
