"""Applies *repairs*: the changes that an operator makes to an actor's stored record.

No attribute, timer or hook that has seen the old state may outlive a repair. So if the actor is active, it is
deactivated first: it finishes its queued calls and runs ``on_deactivate``. Meanwhile the repair and all later calls
wait.

The repair then runs in a separate activation, which creates no instance of the actor's class and calls none of its
hooks. The waiting calls run in the activation after that one.
"""

from __future__ import annotations

from math import inf
from typing import TYPE_CHECKING, Final

import anyio

from orbit_net._actors.classes.encoding.values import Converters
from orbit_net._actors.classes.repair import Repair, apply
from orbit_net._actors.state.ids import id_of
from orbit_net._base.strict_json import read_json, write_json
from orbit_net._orbit_node.hosting.runner import INTERRUPTED
from orbit_net._transports.common.model.message import REPAIR, DurableInvocation
from orbit_net._transports.streams.failure import refusal
from orbit_net._transports.streams.inbound_request import Received, dropped
from orbit_net.model import Failure, InvocationValue

if TYPE_CHECKING:
    from orbit_net._actors.classes.definition import ActorDefinition
    from orbit_net._orbit_node.durable.turns.host import Host
    from orbit_net._orbit_node.hosting.activation import Activation
    from orbit_net._orbit_node.hosting.mailbox import Turn
    from orbit_net.model import AddressableReference, InvocationResult

_HEADER: Final = "[]"
"""No handle of an actor sends it, so a program that passes on its users' method names cannot send a repair."""
INVALID: Final = "the arguments of the repair are invalid"
"""Starts the response of a node that does not know a repair's action."""
_read_repair: Final = Converters().of(Repair).decode


def invocation_of(reference: AddressableReference, repair: Repair) -> DurableInvocation:
    """Return the invocation that takes a repair to its actor's node."""
    return DurableInvocation(reference, REPAIR, write_json(repair), header=_HEADER)


def admit(turn: Turn, activation: Activation, *, is_late: bool) -> Turn | None:
    """Return an arriving repair, unless it is rejected. If it ``is_late`` for this activation, end that."""
    invocation, reply_to = turn.invocation, turn.reply_to
    is_client = isinstance(reply_to, Received) and reply_to.client is not None
    if is_client or getattr(invocation, "header", None) != _HEADER:
        reply_to.answer(refusal("only cluster members may send a repair; operators use 'orbit-net state'"))
        return None
    if is_late:
        activation.close()
    return turn


async def run(host: Host, definition: ActorDefinition, activation: Activation) -> Failure:
    """Apply the queued repairs, and leave all other turns to the next activation. No turn gets the result."""
    turns = activation.mailbox.turns
    while not activation.is_lost() and (turn := next((one for one in turns if one.invocation.method == REPAIR), None)):
        turns.remove(turn)
        reply_to = turn.reply_to
        if not reply_to.wanted:
            dropped(reply_to)
        elif anyio.current_time() >= getattr(reply_to, "until", inf):
            reply_to.answer(Failure("the caller's deadline expired before the repair started"))
        else:
            result: InvocationResult = INTERRUPTED
            try:
                result = await _apply(host, definition, activation, turn.invocation.arguments)
            finally:
                reply_to.answer(result)
    activation.defer_queued()
    return Failure("the actor was repaired")


async def _apply(host: Host, definition: ActorDefinition, activation: Activation, arguments: str) -> InvocationResult:
    try:
        repair = _read_repair(read_json(arguments))
    except ValueError as error:
        return refusal(f"{INVALID}: {error}")
    if host.node.store() is None:
        return refusal("the actor's node has no state store")
    fence = None if activation.claim is None else activation.claim.fence
    outcome = await apply(host.store, id_of(activation.reference), repair, definition, fence)
    if outcome.due is not None:
        host.expect_reminder(outcome.due)
    return InvocationValue(write_json(outcome))
