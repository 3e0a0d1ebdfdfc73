"""What observers are told of actors and their invocations. Loaded only where there are some."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING

import anyio

from orbit_net._base.observe.actors import (
    ActorActivated,
    ActorDeactivated,
    InvocationEnded,
    InvocationRefused,
    InvocationRerouted,
    InvocationRetried,
    InvocationStarted,
    invocation_numbers,
)
from orbit_net._base.observe.directory import SearchEnded, SearchStarted, search_numbers
from orbit_net._base.observe.topics import observed
from orbit_net.model import context_of

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable
    from typing import TypeAlias

    from orbit_net._base.observe.calls import Side
    from orbit_net._base.observe.topics import Audience
    from orbit_net.directory import ActorClaim
    from orbit_net.errors import OrbitError
    from orbit_net.model import AddressableReference, Failure, Invocation, InvocationFailure, NodeId

    Found: TypeAlias = tuple[NodeId, ActorClaim | None]


class InvocationReport:
    """Tells that an invocation begins, and then once how it has ended."""

    __slots__ = ("_audience", "_began", "_number", "_side", "_what")

    def __init__(
        self, audience: Audience, side: Side, invocation: Invocation, fields: list[tuple[str, str]] | None = None
    ) -> None:
        self._audience = audience
        self._side: Side = side
        self._what = invocation.reference, invocation.method
        self._number = next(invocation_numbers)
        self._began = anyio.current_time()
        fields = list(invocation.context) if fields is None else fields
        audience.tell(InvocationStarted(self._number, side, *self._what, fields))

    def end(self, outcome: str) -> None:
        """Tell the end."""
        seconds = anyio.current_time() - self._began
        self._audience.tell(InvocationEnded(self._number, self._side, *self._what, seconds, outcome))


async def reported(invocation: Invocation, ask: Callable[[Invocation], Awaitable[str]]) -> str:
    """Invoke by ``ask`` with what observers add, and tell of the beginning and the end."""
    audience = observed.actors
    if audience is None:
        return await ask(invocation)
    outcome, fields = "value", list(invocation.context)
    report = InvocationReport(audience, "client", invocation, fields)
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
    """Look for the actor of an invocation by ``search``, and tell of the beginning and the end."""
    audience = observed.directory
    if audience is None:
        return await search()
    number, began, outcome = next(search_numbers), anyio.current_time(), ""
    audience.tell(SearchStarted(number, invocation.reference, invocation.context))
    try:
        found = await search()
        outcome = str(found[0])
        return found
    except BaseException as error:
        outcome = type(error).__name__
        raise
    finally:
        audience.tell(SearchEnded(number, invocation.reference, anyio.current_time() - began, outcome))


def tell_retry(invocation: Invocation, attempts: int, reason: OrbitError) -> None:
    """Tell that an invocation was asked ``attempts`` times and is asked again."""
    if observed.actors is not None:
        observed.actors.tell(InvocationRetried(invocation.reference, invocation.method, attempts, str(reason)))


def tell_life(reference: AddressableReference, *, begins: bool) -> None:
    """Tell that an actor is activated, or gone."""
    if observed.actors is not None:
        observed.actors.tell(ActorActivated(reference) if begins else ActorDeactivated(reference))


def tell_refusal(invocation: Invocation, answer: Failure | InvocationFailure) -> None:
    """Tell that an invocation is answered without being run."""
    if observed.actors is not None:
        observed.actors.tell(InvocationRefused(invocation.reference, invocation.method, answer.description))


def tell_reroute(invocation: Invocation, node: NodeId, target: NodeId) -> None:
    """Tell that an invocation is sent on from ``node`` to ``target``."""
    if observed.actors is not None:
        facts = invocation.reference, invocation.method, str(node), str(target), invocation.context
        observed.actors.tell(InvocationRerouted(*facts))
