"""Emits the observer events of actors and invocations. Imported only when there is an observer."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING

import anyio

from orbit_net._base.observe.actors import (
    ActorActivated,
    ActorDeactivated,
    InvocationRefused,
    InvocationRerouted,
    InvocationRetried,
    ReminderFired,
    SaveEnded,
)
from orbit_net._base.observe.directory import LookupEnded, LookupStarted, search_numbers
from orbit_net._base.observe.topics import observed
from orbit_net._transports.common.model.message import context_of
from orbit_net._transports.streams.invocation_report import InvocationReport

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable
    from typing import TypeAlias

    from orbit_net._transports.common.directory.incarnation import ActorClaim
    from orbit_net.errors import OrbitError
    from orbit_net.model import AddressableReference, Failure, Invocation, InvocationFailure, NodeId

    Found: TypeAlias = tuple[NodeId, ActorClaim | None]


async def reported(invocation: Invocation, ask: Callable[[Invocation], Awaitable[str]]) -> str:
    """Run ``ask(invocation)`` with the observers' trace context, and emit its start and end."""
    audience = observed.actors
    if audience is None:
        return await ask(invocation)
    outcome, fields = "value", list(invocation.context)
    report = InvocationReport(audience, "client", invocation.reference, invocation.method, fields)
    if fields:
        invocation = replace(invocation, context=context_of(fields))
    try:
        return await ask(invocation)
    except BaseException as error:
        outcome = type(error).__name__
        raise
    finally:
        report.end(outcome)


async def searched(invocation: Invocation, search: Callable[[], Awaitable[Found]]) -> Found:
    """Run the directory lookup ``search``, and emit its start and end."""
    audience = observed.directory
    if audience is None:
        return await search()
    number, began, outcome = next(search_numbers), anyio.current_time(), ""
    audience.tell(LookupStarted(number, invocation.reference, invocation.context))
    try:
        found = await search()
        outcome = str(found[0])
        return found
    except BaseException as error:
        outcome = type(error).__name__
        raise
    finally:
        audience.tell(LookupEnded(number, invocation.reference, anyio.current_time() - began, outcome))


def emit_retry(invocation: Invocation, attempts: int, reason: OrbitError) -> None:
    """Emit that an invocation is retried after ``attempts`` attempts."""
    if observed.actors is not None:
        observed.actors.tell(InvocationRetried(invocation.reference, invocation.method, attempts, str(reason)))


def emit_lifecycle(reference: AddressableReference, *, begins: bool) -> None:
    """Emit that an actor was activated or deactivated."""
    if observed.actors is not None:
        observed.actors.tell(ActorActivated(reference) if begins else ActorDeactivated(reference))


def emit_rejection(invocation: Invocation, answer: Failure | InvocationFailure) -> None:
    """Emit that an invocation was rejected without running."""
    if observed.actors is not None:
        observed.actors.tell(InvocationRefused(invocation.reference, invocation.method, answer.description))


def emit_reroute(invocation: Invocation, node: NodeId, target: NodeId) -> None:
    """Emit that ``node`` forwards an invocation to ``target``."""
    if observed.actors is not None:
        facts = invocation.reference, invocation.method, str(node), str(target), invocation.context
        observed.actors.tell(InvocationRerouted(*facts))


def emit_save(reference: AddressableReference, actors: int, seconds: float, outcome: str) -> None:
    """Emit the outcome of a commit to the state store."""
    audience = observed.actors
    if audience is None:
        return
    if audience.only_counts:
        audience.count(SaveEnded, (reference.addressable_type, outcome), seconds)
    else:
        audience.tell(SaveEnded(reference, actors, seconds, outcome))


def emit_reminder(
    reference: AddressableReference, name: str, method: str, late: float, seconds: float, *, failed: bool
) -> None:
    """Emit the outcome of a reminder's turn."""
    if observed.actors is not None:
        observed.actors.tell(ReminderFired(reference, name, method, late, seconds, "failure" if failed else "value"))
