"""An actor activation: the instance, its mailbox, and the task that runs its invocations one at a time."""

from __future__ import annotations

import logging
from enum import Enum
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import anyio

from orbit_net._base.aio.backend import LoneSignal, current_backend
from orbit_net._base.aio.user_errors import reraise_fatal
from orbit_net._base.observe.topics import observed
from orbit_net._base.strict_json import write_json
from orbit_net._cluster.actors.chain import WaitChain, calling
from orbit_net._cluster.actors.failure import failure_of, refusal
from orbit_net._cluster.actors.inbound_request import Received, dropped
from orbit_net._cluster.actors.mailbox import Mailbox
from orbit_net._cluster.actors.reply_to import DEADLOCK, LOST, PLATFORM
from orbit_net.errors import InvocationFailed
from orbit_net.model import Failure, InvocationFailure, InvocationValue

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterable

    from orbit_net._cluster.actors.actor_type import ActorType
    from orbit_net._cluster.actors.chain import WaitingTurn
    from orbit_net._cluster.actors.mailbox import Turn
    from orbit_net._cluster.actors.settings import ActorSettings
    from orbit_net.directory import ActorClaim
    from orbit_net.model import AddressableReference, InvocationResult


_log = logging.getLogger("orbit_net.messaging")

_LEASE: Final = "the node lost its lease before the method started"
INTERRUPTED: Final = InvocationFailure("the node stopped, or lost its lease, while the method ran", LOST)
"""Reported as LOST, not as undelivered, because the method may have had partial effects."""


class Phase(Enum):
    """The lifecycle phases of an actor instance on its node.

    ALIVE accepts and runs invocations. CLOSING finishes the queued ones. LOST starts no more, because the node's
    membership lease expired. GONE is fully deactivated.
    """

    ALIVE = "alive"
    CLOSING = "closing"
    LOST = "lost"
    GONE = "gone"


class Activation:
    """Runs one turn (method invocation) at a time, in mailbox order.

    A started turn runs to completion even if its caller has gone, so that a caller cannot interrupt a state change. A
    turn whose caller has gone or timed out before it started is skipped.

    With a ``claim``, the actor is valid only while the node's lease is. The lease is checked before each turn. A result
    produced after it expired is discarded, because the next activation may have started without it.
    """

    __slots__ = (
        "_actor",
        "_cancel_result",
        "_claim",
        "_life",
        "_mailbox",
        "_reported",
        "_running",
        "_scope",
        "_settings",
        "_type",
        "_work",
        "late",
        "phase",
        "quiet_since",
        "reference",
    )

    def __init__(
        self,
        reference: AddressableReference,
        actor_type: ActorType,
        settings: ActorSettings,
        claim: ActorClaim | None,
        running: dict[Activation, tuple[str, float]],
    ) -> None:
        self.reference = reference
        self.phase = Phase.ALIVE
        self.quiet_since: float | None = None
        self.late: list[Turn] = []
        self._type = actor_type
        self._settings = settings
        self._claim = claim
        self._life = anyio.CancelScope()
        self._running = running
        """Shared by all activations: the method or hook that each runs now and its start time, the oldest first."""
        self._scope: anyio.CancelScope | None = None
        """Around ``on_activate``, then around all turns until one is cancelled: a scope per turn would be slow."""
        self._cancel_result = INTERRUPTED
        self._mailbox = Mailbox()
        self._work = LoneSignal()
        self._actor: Any = None
        self._reported = False

    @property
    def size(self) -> int:
        """The number of queued turns."""
        return len(self._mailbox.turns) + len(self.late)

    @property
    def is_quiet(self) -> bool:
        """Whether the actor is active and has no running or queued turn."""
        return self.quiet_since is not None and self.phase is Phase.ALIVE

    def sweep(self) -> None:
        """Drop queued turns whose callers have timed out or disconnected."""
        self._mailbox.sweep(anyio.current_time())

    def let_go(self) -> None:
        """Drop queued turns whose caller's stream has ended."""
        self._mailbox.let_go()
        late, self.late[:] = self.late[:], [turn for turn in self.late if turn.reply_to.wanted]
        for turn in late:
            if not turn.reply_to.wanted:
                dropped(turn.reply_to)

    def add(self, turn: Turn) -> None:
        """Queue a turn. While the actor is closing, the turn is kept for the next activation."""
        if isinstance(turn.reply_to, Received):
            turn.reply_to.keeper = self
        if self.phase is Phase.LOST:
            turn.reply_to.answer(Failure(_LEASE))
            return
        # A closing actor saves its state in on_deactivate. A turn that ran now could lose its effect, so it goes to the
        # next activation, on this node or another.
        if self.phase is not Phase.ALIVE:
            self.late.append(turn)
            return
        self._mailbox.turns.append(turn)
        self._work.set()

    def close(self) -> None:
        """Start deactivation: drain the mailbox first, unless the lease has expired. Does not wait."""
        if not self._is_lost() and self.phase is Phase.ALIVE:
            self.phase = Phase.CLOSING
            self._work.set()

    def cancel_turn(self, failure: InvocationFailure) -> bool:
        """Cancel the running method or ``on_activate``, whose callers get ``failure``; return whether there was one."""
        if self._scope is None or self._scope.cancel_called or self not in self._running:
            return False
        self._cancel_result = failure
        self._scope.cancel()
        return True

    def defer_queued(self) -> None:
        """Close without running the queued turns: they are delivered again after the deactivation."""
        self.close()
        self.late[:0] = self._mailbox.turns
        self._mailbox.turns.clear()

    def queued_callers(self) -> list[AddressableReference]:
        """Return the actors whose invocations have not started."""
        callers = dict.fromkeys(turn.calling_actor for turn in (*self._mailbox.turns, *self.late))
        return [caller for caller in callers if caller is not None]

    def reject_queued(self, caller: AddressableReference, failure: InvocationFailure) -> None:
        """Fail the invocations by one actor that have not started."""
        for turns in (self._mailbox.turns, self.late):
            rejected = [turn for turn in turns if turn.calling_actor == caller]
            kept = [turn for turn in turns if turn.calling_actor != caller]
            turns.clear()
            turns.extend(kept)
            for turn in rejected:
                turn.reply_to.answer(failure)

    def _is_lost(self) -> bool:
        """Return whether the node's lease has expired; if so, fail all queued turns."""
        if self._claim is None or not self._claim.incarnation.is_over(anyio.current_time()):
            return False
        if self.phase in (Phase.ALIVE, Phase.CLOSING):
            self.phase = Phase.LOST
            self.abandon(_LEASE)
            self._work.set()
            if self._settings.cancel_lost:
                self._life.cancel()
        return True

    async def run(self, release: Callable[[AddressableReference], Awaitable[None]]) -> None:
        """Activate the actor, run turns until it is closed, deactivate it, and release its directory entry.

        Raises only the errors that :func:`~orbit_net._base.aio.user_errors.reraise_fatal` passes on; they stop the
        node.
        """
        try:
            with self._life:
                if await self._activate():
                    self._emit_lifecycle(begins=True)
                    await self._serve()
                    await self._shutdown_step("on_deactivate", self._deactivate)
                    _log.debug("actor %s is deactivated", self.reference, extra={"actor": str(self.reference)})
                await self._shutdown_step("the release", partial(release, self.reference))
        except BaseException:
            self.abandon()
            raise
        finally:
            self.phase = Phase.GONE
            if self._reported:
                self._emit_lifecycle(begins=False)

    def _emit_lifecycle(self, *, begins: bool) -> None:
        """Report the activation or deactivation to observers."""
        if observed.actors is not None:
            from orbit_net._cluster.actors.actor_stats import emit_lifecycle  # noqa: PLC0415 - few observe

            self._reported = begins
            emit_lifecycle(self.reference, begins=begins)

    def abandon(self, reason: str = "the node stopped before the method began") -> None:
        """Fail all queued turns."""
        failure = Failure(reason)
        self._mailbox.empty(failure)
        for turn in self.late:
            turn.reply_to.answer(failure)
        self.late.clear()

    async def _activate(self) -> bool:
        if self._is_lost() or not self._has_valid_turn():
            return False
        # The callers of the queued turns also wait for any actor that the hook invokes.
        waiting = self._hook_chain(self._mailbox.turns)
        calling.set(waiting)
        try:
            self._actor = self._make()
            hook = getattr(self._actor, "on_activate", None)
            if hook is not None:
                self._running[self] = "on_activate", anyio.current_time()
                with anyio.CancelScope() as self._scope:
                    await hook()
                if self._scope.cancelled_caught:
                    self.phase = Phase.CLOSING
                    self._mailbox.empty(self._cancel_result)
                    return False
        except BaseException as error:  # noqa: BLE001 - an actor may raise anything
            reraise_fatal(error)
            _log.error("activating actor %s failed", self.reference, exc_info=True)
            # Later turns wait for the next activation attempt. The queued turns fail now; keeping them would retry the
            # activation without end.
            self.phase = Phase.CLOSING
            what = f"activating {self.reference}"
            if isinstance(error, InvocationFailed):
                failure = refusal(f"{what} failed: {error.reason}", platform_of(error))
            else:
                failure = failure_of(what, error)
            self._mailbox.empty(failure)
            return False
        finally:
            waiting.end()
            self._running.pop(self, None)
        _log.debug("actor %s is activated", self.reference, extra={"actor": str(self.reference)})
        return True

    def _make(self) -> Any:
        return self._type.make(self.reference)

    def _hook_chain(self, asked: Iterable[WaitingTurn]) -> WaitChain:
        return WaitChain(self.reference, asked, self._claim)

    def _has_valid_turn(self) -> bool:
        """Reject leading turns with an unknown method or bad arguments; return whether a valid turn remains."""
        turns = self._mailbox.turns
        while turns:
            first = turns[0]
            try:
                turns[0] = first._replace(arguments=self._type.bind(first.invocation))
            except InvocationFailed as error:
                turns.popleft()
                first.reply_to.answer(refusal(error.reason))
            else:
                return True
        self.phase = Phase.CLOSING
        return False

    async def _deactivate(self) -> None:
        waiting = self._hook_chain(())  # the next activation waits for this hook
        calling.set(waiting)
        try:
            hook = getattr(self._actor, "on_deactivate", None)
            if hook is not None:
                self._running[self] = "on_deactivate", anyio.current_time()
                await hook()
        finally:
            waiting.end()
            self._running.pop(self, None)

    async def _shutdown_step(self, name: str, step: Callable[[], Awaitable[None]]) -> None:
        """Run a shutdown step with the deactivation timeout. Failures are logged, since no caller waits for it."""
        # Without the lease there is nothing to release, and saving state could overwrite newer state.
        if self._is_lost():
            return
        with anyio.move_on_after(self._settings.deactivation) as scope:
            try:
                await step()
            except BaseException as error:  # noqa: BLE001 - as above
                reraise_fatal(error)
                _log.error("%s of actor %s failed", name, self.reference, exc_info=True)
        if scope.cancelled_caught:
            text = "%s of %s timed out after %g s (actors.deactivation)"
            _log.warning(text, name, self.reference, self._settings.deactivation, extra={"actor": str(self.reference)})

    async def _serve(self) -> None:
        """Run turns until closed. After a cancelled turn the actor goes on, as after one that raised."""
        while True:
            self._cancel_result = INTERRUPTED
            with anyio.CancelScope() as self._scope:
                await self._run_turns()
            if not self._scope.cancel_called:
                self._scope = None
                return

    async def _run_turns(self) -> None:
        mailbox, turns = self._mailbox, self._mailbox.turns
        leased, current_time = self._claim is not None, current_backend().clock
        now = current_time()
        # A turn that arrives at an idle actor cannot have expired, so the clock is not read again for it.
        while True:
            while not (leased and self._is_lost()):
                turn = mailbox.take(now)
                if turn is None:
                    break
                self._running[self] = turn.invocation.method, current_time()
                await self._run_turn(turn)
                if self._cancel_result is not INTERRUPTED:
                    return  # the method finished despite its cancellation, which must not hit the next one
                if turns:
                    now = current_time()
            if self.phase is not Phase.ALIVE:
                return
            self.quiet_since = now = current_time()
            await self._work.wait()
            self.quiet_since = None

    async def _run_turn(self, turn: Turn) -> None:
        waiting = WaitChain(self.reference, (turn,), self._claim)
        calling.set(waiting)
        result: InvocationResult | None = None
        report: InvocationReport | None = None
        audience = observed.actors
        if audience is not None:
            from orbit_net._cluster.actors.actor_stats import InvocationReport  # noqa: PLC0415 - few observe

            report = InvocationReport(audience, "server", turn.invocation)
        try:
            result = await self._result(turn)
            if self._claim is not None and self._is_lost():
                result = INTERRUPTED
        finally:
            waiting.end()
            del self._running[self]
            turn.reply_to.answer(self._cancel_result if result is None else result)
            if report is not None:
                report.end("value" if isinstance(result, InvocationValue) else "failure")

    async def _result(self, turn: Turn) -> InvocationResult:
        method = turn.invocation.method
        returned = False
        try:
            # Arguments are parsed here, not on arrival: queued JSON text takes a tenth of the memory.
            positional, named = turn.arguments or self._type.bind(turn.invocation)
            value = await getattr(self._actor, method)(*positional, **named)
            # From here on, an error must say that the method did run, so that the caller does not retry it.
            returned = True
            return InvocationValue(write_json(value))
        except InvocationFailed as error:
            return refusal(error.reason, platform_of(error))
        except BaseException as error:  # noqa: BLE001 - an actor may raise anything
            reraise_fatal(error)
            _log.error("actor method %s.%s failed", self.reference, method, exc_info=True)
            if returned:
                return refusal(f"the value of {method} cannot be written as JSON: {_json_text(error)}")
            return failure_of("the invocation", error)

    def __repr__(self) -> str:
        return f"<Activation {self.reference} {self.phase.value}, {self.size} waiting>"


def platform_of(error: InvocationFailed) -> str:
    """Keep a deadlock retryable on its way up the call chain."""
    return DEADLOCK if error.platform == DEADLOCK else PLATFORM


def _json_text(error: BaseException) -> str:
    """Return the JSON encoder's message, but only the type of other errors, whose text may be confidential."""
    return str(error) if type(error) in (TypeError, ValueError) else type(error).__name__
