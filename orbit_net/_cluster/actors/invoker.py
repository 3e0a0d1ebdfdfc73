"""The retry loop of actor invocations: find the owner, send, and retry where that is safe."""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import anyio

from orbit_net._base.lru import BoundedDict
from orbit_net._base.observe.topics import observed
from orbit_net._cluster.actors.actor_stats import emit_retry
from orbit_net._cluster.actors.chain import calling, chain_of, comes_back
from orbit_net._cluster.actors.failure import error_of
from orbit_net._cluster.actors.pending_invocation import AwaitedInvocation, oversize
from orbit_net._cluster.actors.reply_to import (
    ABORTED,
    BLOCKED,
    CONFLICT,
    DEADLOCK,
    LOST,
    PLATFORM,
    SAVE_FAILED,
    SAVE_IN_DOUBT,
    SHED,
    STALE,
    TIMED_OUT,
)
from orbit_net._rpc.deadline import inherited_deadline
from orbit_net._rpc.overload.pacer import current_pacer
from orbit_net._rpc.overload.start_queue import Lane
from orbit_net.errors import (
    ConfigurationError,
    ConnectionLost,
    InvocationFailed,
    NodeNotFound,
    OrbitError,
    OrbitTimeout,
    Overloaded,
    SaveFailed,
    SaveInDoubt,
    TransactionAborted,
)
from orbit_net.model import Failure, InvocationFailure, InvocationValue, Message, RoutedUnicast, Unicast

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Collection, Sequence
    from random import Random

    from orbit_net._cluster.actors.chain import WaitChain
    from orbit_net._cluster.actors.deadlock import DeadlockDetector
    from orbit_net._cluster.actors.link_pool import LinkPool
    from orbit_net._cluster.actors.reply_to import ReplyTo
    from orbit_net._cluster.actors.settings import LinkSettings
    from orbit_net._cluster.directory.lookup import Lookup
    from orbit_net.model import AddressableReference, Invocation, NodeId, Target


_MAX_CALLEES: Final = 1_024
"""The called actors whose last response is recorded. One with a queue responds often, and so is never evicted."""
_DURABLE_ERRORS: Final[dict[str, Callable[[str], OrbitError]]] = {
    SAVE_FAILED: SaveFailed,
    STALE: SaveFailed,
    SAVE_IN_DOUBT: SaveInDoubt,
    CONFLICT: partial(TransactionAborted, retryable=True),
    ABORTED: TransactionAborted,
}


class Invoker:
    """Runs the invocations of one node's callers. ``here`` receives those for local actors."""

    def __init__(
        self,
        node_id: NodeId,
        directory: Lookup,
        links: LinkPool,
        settings: LinkSettings,
        random: Random,
        here: Callable[[Invocation, ReplyTo], None],
        deadlocks: DeadlockDetector,
    ) -> None:
        self.node_id = node_id
        self.directory = directory
        self.settings = settings
        self._links = links
        self._random = random
        self._here = here
        self._deadlocks = deadlocks
        self._nested_ends: BoundedDict[AddressableReference, float] = BoundedDict(_MAX_CALLEES)
        self.reentrant: set[tuple[str, str]] = set()
        """The known re-entrant methods, as actor type and method name."""
        self._running = False
        self._backing_off: dict[anyio.Event, None] = {}
        """One event per caller: leaving a shared asyncio event takes time proportional to its waiters."""
        self._local_pending: dict[AwaitedInvocation, None] = {}  # an ordered set

    def start(self) -> None:
        """Start accepting invocations."""
        self._running = True

    def stop(self) -> None:
        """Stop accepting and retrying invocations. Does not wait."""
        self._running = False
        for wakeup in self._backing_off:
            wakeup.set()

    def close(self) -> None:
        """Fail the invocations that wait for a local actor. Does not wait."""
        for pending in list(self._local_pending):
            pending.undelivered(ConnectionLost("the node has stopped"))

    async def invoke(
        self, invocation: Invocation, *, timeout: float | None, idempotent: bool, via: Sequence[NodeId]
    ) -> str:
        """Return the result as JSON; see :meth:`ActorNode.invoke`."""
        if self._running:
            self._links.timers.check_home("a node or cluster client")
        refusal = oversize(invocation, self.settings.max_message)
        if refusal is not None:
            raise refusal
        now = self._links.timers.now()
        until = _sooner(now + (self.settings.timeout if timeout is None else timeout), inherited_deadline.get())
        caller, wait = calling.get(), None
        if caller is not None:
            _check_chain(invocation, caller, self.reentrant)
            wait = self._deadlocks.add(caller, invocation.reference, now)
        began = now
        attempts, lost_nodes, blocked, may_have_run = 0, 0, 0, False
        refused_in = 0.0  # seconds that the last overload rejection took
        last: OrbitError | None = None
        outcome: str | OrbitError | None
        try:
            while True:
                # An attempt that times out has an unknown outcome. If less time is left than the last rejection took,
                # fail now with the certainty that nothing ran.
                self._check(invocation, until, last, now + refused_in, may_have_run=may_have_run)
                asked = now
                try:
                    pending = await self._attempt(invocation, until, idempotent, via, attempts)
                except NodeNotFound as error:
                    # The owner left between the two lookups. That is normal once or twice; more often, the directory is
                    # inconsistent.
                    lost_nodes += 1
                    if lost_nodes > 2:
                        raise
                    last = error
                except OrbitError as error:
                    if not error.retryable:
                        raise
                    last = error
                else:
                    try:
                        outcome = _outcome(invocation, pending, idempotent=idempotent)
                    except OrbitTimeout as error:
                        if last is None:
                            raise
                        # The last attempt had only the rest of the time, so the earlier one shows the cause.
                        raise OrbitTimeout(f"{error}; an earlier attempt failed: {last}") from last
                    if isinstance(outcome, str):
                        return outcome
                    last = outcome
                    may_have_run = may_have_run or pending.may_have_run
                    if str(last) == SHED:  # a retry would have even less time, and would follow later calls
                        self._check(invocation, until, last, until, may_have_run=may_have_run)
                    if (blocked := blocked + (str(last) == BLOCKED)) > 1:  # once may be a paused process
                        raise last
                # It did not reach an actor, so the cached owner may be stale.
                self.directory.forget(invocation.reference)
                refused_in = anyio.current_time() - asked if isinstance(last, Overloaded) else 0.0
                attempts += 1
                await self._pause(invocation, attempts, until, last)
                now = anyio.current_time()
        finally:
            last = outcome = None  # break the reference cycle through the error's traceback
            if wait is not None:
                self._deadlocks.remove(wait)
            if caller is not None:
                caller.queued = (caller.queued or 0.0) + self._time_in_queue(invocation, began)

    def _time_in_queue(self, invocation: Invocation, began: float) -> float:
        """Return how long a nested call, which ends now, has waited behind other calls.

        Its latency is no evidence of that, and the response does not say. This node can measure two queues itself.
        """
        now, reference = self._links.timers.now(), invocation.reference
        # Nested calls wait for this event loop. Nodes that share their actors share such overload too.
        for_loop = min(now - began, current_pacer().delay(now, Lane.STARTED))
        if (reference.addressable_type, invocation.method) in self.reentrant:
            return for_loop
        # An actor runs one call at a time, so this call started after the previous one had ended.
        previous_end = self._nested_ends.get(reference, began)
        self._nested_ends[reference] = now
        return max(for_loop, previous_end - began)

    async def _pause(self, invocation: Invocation, attempts: int, until: float, reason: OrbitError) -> None:
        """Back off before a retry, at most until the deadline."""
        if observed.actors is not None:
            emit_retry(invocation, attempts, reason)
        delay = min(self.settings.backoff.delay(attempts, self._random), until - anyio.current_time())
        wakeup = anyio.Event()
        if not self._running:
            wakeup.set()
        self._backing_off[wakeup] = None
        try:
            with anyio.move_on_after(delay):
                await wakeup.wait()
        finally:
            del self._backing_off[wakeup]

    def _check(
        self, invocation: Invocation, until: float, last: OrbitError | None, earliest: float, *, may_have_run: bool
    ) -> None:
        """Raise the final error if another attempt, answered at ``earliest`` at best, would be pointless."""
        if not self._running:
            if may_have_run and not isinstance(last, ConnectionLost):  # only the last attempt was refused
                raise ConnectionLost(f"the node has stopped; the invocation may have been executed: {last}") from last
            try:
                raise last or ConfigurationError(f"the node {self.node_id} is not running: use it inside 'async with'")
            finally:
                del last
        if earliest >= until:
            # An earlier attempt of an idempotent invocation may have run, even if the last one did not.
            what = "timed out and may have been executed" if may_have_run else "timed out and was not executed"
            text = f"{invocation.reference}.{invocation.method} {what}"
            kind = Overloaded if isinstance(last, Overloaded) and not may_have_run else OrbitTimeout
            raise kind(text if last is None else f"{text}: {last}") from last

    async def _attempt(
        self, invocation: Invocation, until: float, idempotent: bool, via: Sequence[NodeId], attempts: int
    ) -> AwaitedInvocation:
        reference = invocation.reference
        owner = self.directory.cached_owner(reference)
        if owner is None:
            owner = await self._in_time(until, self.directory.resolve_addressable, reference)
        if owner == self.node_id and not via:
            return await self._invoke_local(invocation, until)
        caller = calling.get()
        if caller is not None:
            invocation = replace(invocation, callers=chain_of(caller))
        target: Target = RoutedUnicast((*via, owner)) if via else Unicast(owner)
        first = via[0] if via else owner
        link = self._links.get(first)
        # A retry resolves the address again, since the node may have restarted elsewhere.
        if link is None or attempts:
            link = await self._in_time(until, self._links.open, first)
        pending = await link.ask(
            invocation,
            until=until,
            idempotent=idempotent,
            target=target,
            attempts=attempts,
            lease=self.directory.incarnation_of(owner),
        )
        if isinstance(pending.content, InvocationValue) and pending.source not in (None, owner):
            self.directory.disowned(reference, owner, found=pending.source)  # another node had the actor
        return pending

    async def _in_time(self, until: float, ask: Callable[[Any], Awaitable[Any]], about: object) -> Any:
        with anyio.CancelScope(deadline=until):
            return await ask(about)
        raise OrbitTimeout(f"the actor directory lookup of {about} timed out")

    async def _invoke_local(self, invocation: Invocation, until: float) -> AwaitedInvocation:
        timers = self._links.timers
        pending = AwaitedInvocation(Message(0, invocation), timers.new_wakeup(), idempotent=False, until=until)
        pending.caller = calling.get()
        timer = timers.add(until, pending)
        self._local_pending[pending] = None
        try:
            self._here(invocation, pending)
            await pending.event.wait()
        finally:
            self._local_pending.pop(pending, None)
            pending.over = True
            timers.cancel(timer)
        # Apply the remote size limit, so that a method does not start failing when its actor moves.
        value, limit = pending.content, self.settings.max_message
        if isinstance(value, InvocationValue) and len(value.value) > limit:
            reason = f"the result of {len(value.value)} bytes exceeds max_message ({limit})"
            pending.content = InvocationFailure(reason, PLATFORM)
        return pending


def _sooner(deadline: float, inherited: float | None) -> float:
    return deadline if inherited is None else min(deadline, inherited)


def _check_chain(invocation: Invocation, caller: WaitChain, reentrant: Collection[tuple[str, str]]) -> None:
    """Reject an invocation of an actor that is waiting in the same call chain, unless the method is re-entrant."""
    if invocation.reference in caller.chain():
        if (invocation.reference.addressable_type, invocation.method) in reentrant:
            return
        raise InvocationFailed(
            comes_back(invocation.reference),
            actor_type=invocation.reference.addressable_type,
            method=invocation.method,
            platform=PLATFORM,
        )


def _failed(invocation: Invocation, failure: InvocationFailure) -> OrbitError:
    error = error_of(invocation, failure)
    # Not retried here: the calling actor has to end its turn first, or the cycle would close again.
    error.retryable = failure.platform == DEADLOCK
    kind = _DURABLE_ERRORS.get(failure.platform)
    if kind is None:
        return error
    specific = kind(str(error))
    specific.__cause__ = error
    return specific


def _outcome(invocation: Invocation, pending: AwaitedInvocation, *, idempotent: bool) -> str | OrbitError:
    """Return the result, or a retryable error. Raises a final error."""
    content = pending.content
    if isinstance(content, InvocationValue):
        return content.value
    if isinstance(content, InvocationFailure):
        if content.platform not in (LOST, TIMED_OUT):
            raise _failed(invocation, content)
        error: OrbitError = ConnectionLost(content.description)
        if content.platform == TIMED_OUT:
            error = OrbitTimeout(content.description)
    elif isinstance(content, Failure):
        return Overloaded(content.description) if content.full else ConnectionLost(content.description)
    elif content is not None:
        error = ConnectionLost(f"unexpected {type(content).__name__} in response to an invocation")
    else:
        assert pending.error is not None
        error, pending.error = pending.error, None  # avoid a reference cycle through the traceback
        if not pending.reached and error.retryable:
            return error
    # It was sent and may have run, so retry only if it is idempotent.
    if idempotent and isinstance(error, ConnectionLost):
        return error
    try:
        raise error
    finally:
        del error
