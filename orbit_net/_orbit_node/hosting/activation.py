"""An actor activation: its lifecycle, its mailbox, and the task that runs its turns one at a time.

``slow_turn`` and ``max_turn`` also apply to ``on_activate``. The warning or the cancellation may come up to 25 % later
than the configured time.
"""

from __future__ import annotations

import logging
from contextvars import Context, copy_context
from enum import Enum
from functools import partial
from math import inf
from typing import TYPE_CHECKING, Any, Final, TypeVar

import anyio

from orbit_net._actors.actor_stats import emit_lifecycle
from orbit_net._base.aio.backend import LoneSignal, current_backend
from orbit_net._base.aio.closing import working_task
from orbit_net._base.aio.user_errors import reraise_fatal
from orbit_net._base.observe.actors import InvocationEnded
from orbit_net._base.observe.topics import observed
from orbit_net._orbit_node.hosting.admission import BACKED_OFF, Admission, record
from orbit_net._orbit_node.hosting.leased_work import LeasedWork
from orbit_net._orbit_node.hosting.mailbox import OVERLOADED, Mailbox
from orbit_net._orbit_node.hosting.runner import INTERRUPTED
from orbit_net._rpc.call_variables import adopt
from orbit_net._rpc.overload.pacer import current_pacer
from orbit_net._transports.common.directory.incarnation import key_of_claim
from orbit_net._transports.streams.chain import calling, comes_back, free
from orbit_net._transports.streams.failure import failure_of, refusal
from orbit_net._transports.streams.fault import LOST_BY_BLOCKING
from orbit_net._transports.streams.inbound_request import Received, dropped
from orbit_net._transports.streams.invocation_report import InvocationReport
from orbit_net.errors import InvocationFailed
from orbit_net.model import Failure, InvocationFailure, InvocationValue

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Coroutine

    from anyio.abc import TaskGroup

    from orbit_net._actors.actor_type import ActorType
    from orbit_net._actors.quarantine import Quarantine
    from orbit_net._orbit_node.hosting.mailbox import Turn
    from orbit_net._orbit_node.hosting.runner import Runner
    from orbit_net._orbit_node.settings import ActorSettings
    from orbit_net._rpc.call_variables import CallVariables
    from orbit_net._rpc.overload.start_queue import Ticket
    from orbit_net._rpc.overload.work import Work
    from orbit_net.directory import ActorClaim
    from orbit_net.model import AddressableReference, InvocationResult

Result = TypeVar("Result")

_log = logging.getLogger("orbit_net.messaging")

_LEASE: Final = "the node lost its lease before the method started"


class Phase(Enum):
    """The lifecycle phases of an actor instance on its node.

    ALIVE accepts and runs invocations. CLOSING finishes the queued ones. LOST starts no more, because the node's
    membership lease expired or the actor's directory key is gone. GONE is fully deactivated.
    """

    ALIVE = "alive"
    CLOSING = "closing"
    LOST = "lost"
    GONE = "gone"


_ALIVE: Final = Phase.ALIVE
"""For the code that runs in each turn: on Python 3.11, reading a member of an enum costs as much as a call."""


class Activation:
    """Runs one turn (method invocation) at a time, in mailbox order.

    A started turn runs to completion even if its caller has gone, so that a caller cannot interrupt a state change. A
    turn whose caller has gone or timed out before it started is skipped. Turns and hooks start through the pacer.

    With a ``claim``, the actor is valid only while the node's lease is. The lease is checked before each turn. A result
    produced after it expired is discarded, because the next activation may have started without it. The loss of
    the actor's directory key has the same effects.

    Each turn of a ``@reentrant`` method has a task of its own. Deactivation waits for them, and they count as queued.

    A turn runs with the ``call_variables`` of its ``reply_to``, and both hooks with those of the first turn. They are
    not taken from the task that delivers the turn: after a lookup or a retry, that may be another caller's.

    A :class:`Runner`, made by ``new_runner``, calls the methods and saves what they change.
    """

    __slots__ = (
        "_actor",
        "_admission",
        "_call_variables",
        "_cancel_result",
        "_context",
        "_current",
        "_group",
        "_interleaved",
        "_key",
        "_life",
        "_reported",
        "_runner",
        "_running",
        "_scope",
        "_settings",
        "_work",
        "actor_type",
        "claim",
        "clock",
        "is_moving",
        "late",
        "mailbox",
        "phase",
        "quiet_since",
        "reference",
    )

    def __init__(
        self,
        reference: AddressableReference,
        actor_type: ActorType,
        new_runner: Callable[[Activation], Runner],
        settings: ActorSettings,
        claim: ActorClaim | None,
        running: dict[Activation, tuple[str, float]],
        quarantine: Quarantine,
    ) -> None:
        self.reference = reference
        self.actor_type = actor_type
        self.claim = claim
        self._key = key_of_claim(claim)
        self.phase = Phase.ALIVE
        self.quiet_since: float | None = None
        self.is_moving = False
        self.mailbox = Mailbox(report_shed, report_expired)
        self.late: list[Turn] = []
        self._settings = settings
        self.clock = current_backend().clock
        self._admission = Admission(reference, actor_type.name, quarantine, is_leased=claim is not None)
        self._current: Work | None = None
        """Whether the next turn has passed the pacer already, for ``on_activate``."""
        self._life = anyio.CancelScope()
        self._running = running
        """Shared by all activations: the method or hook that each runs now and its start time, the oldest first."""
        self._scope: anyio.CancelScope | None = None
        """Around ``on_activate``, then around all turns until one is cancelled: a scope per turn would be slow."""
        self._cancel_result = INTERRUPTED
        self._work = LoneSignal(current_backend().new_wakeup)
        self._group: TaskGroup | None = None
        self._context: Context
        """The context in which the tasks of ``_group`` start: the actor's own, and not that of a turn's deliverer."""
        self._interleaved: dict[anyio.CancelScope, InvocationFailure | None] = {}
        """The scope of each re-entrant turn, and its result if it was cancelled."""
        self._actor: Any = None
        self._call_variables: CallVariables = None
        """Those that the actor's task has now."""
        self._reported = False
        self._runner = new_runner(self)

    # --- the mailbox -----------------------------------------------------------------------------

    @property
    def size(self) -> int:
        """The number of queued turns and of running re-entrant ones."""
        return len(self.mailbox.turns) + len(self.late) + len(self._interleaved)

    @property
    def is_quiet(self) -> bool:
        """Whether the actor is active and has no running or queued turn."""
        return self.quiet_since is not None and self.phase is Phase.ALIVE

    @property
    def is_held(self) -> bool:
        """Whether the running turn could continue, but waits for the pacer."""
        return isinstance(self._current, LeasedWork) and self._current.is_held

    def running_turns(self) -> list[object]:
        """Return one object for each running turn or hook, which keeps its identity until that ends."""
        turns: list[object] = [*self._interleaved]
        if self in self._running:
            turns.append(self._running[self])
        return turns

    def sweep(self) -> None:
        """Drop queued turns whose callers have timed out or disconnected."""
        self.mailbox.sweep(anyio.current_time())

    def let_go(self) -> None:
        """Drop queued turns whose caller's stream has ended."""
        self.mailbox.let_go(self.clock())
        late, self.late[:] = self.late[:], [turn for turn in self.late if turn.reply_to.wanted]
        for turn in late:
            if not turn.reply_to.wanted:
                dropped(turn.reply_to)

    def add(self, arriving: Turn) -> None:
        """Queue a turn, or start a re-entrant one. While the actor is closing, it is kept for the next activation."""
        turn = self._runner.admit(arriving)
        if turn is None or (turn.invocation.method in self.actor_type.reentrant and self._add_reentrant(turn)):
            return
        if isinstance(turn.reply_to, Received):
            turn.reply_to.keeper = self
        if self.phase is _ALIVE:
            self.mailbox.turns.append(turn)
            self._work.set()
        elif self.phase is Phase.LOST:
            turn.reply_to.answer(Failure(_LEASE))
        else:
            # A closing actor saves its state in on_deactivate. A turn that ran now could lose its effect, so it goes to
            # the next activation, on this node or another.
            self.late.append(turn)

    def wake(self) -> None:
        """Make the actor's task check its runner for a turn again."""
        self._work.set()

    def close(self) -> None:
        """Start deactivation: drain the mailbox first, unless the lease has expired. Does not wait."""
        if not self.is_lost() and self.phase is Phase.ALIVE:
            self.phase = Phase.CLOSING
            self._work.set()

    @property
    def can_move(self) -> bool:
        """Whether another node could activate the actor without any loss, and without calls waiting for user code."""
        if self.phase is not Phase.ALIVE:
            return False
        # A closing actor holds new calls until its re-entrant turns end, and those may be waiting for such a call.
        if self.actor_type.reentrant:
            return False
        # A hook may be slow, or fail on the other node only.
        has_hook = self.actor_type.has_on_activate or self.may_have_on_deactivate()
        return not has_hook and getattr(self._runner, "is_all_stored", False)

    def move(self) -> None:
        """Deactivate the actor between two turns, if it can move then. Its queued turns are routed again."""
        self.is_moving = True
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
        self.late[:0] = self.mailbox.turns
        self.mailbox.turns.clear()

    def queued_callers(self) -> list[AddressableReference]:
        """Return the actors whose invocations have not started."""
        callers = dict.fromkeys(turn.calling_actor for turn in (*self.mailbox.turns, *self.late))
        return [caller for caller in callers if caller is not None]

    def reject_queued(self, caller: AddressableReference, failure: InvocationFailure) -> None:
        """Fail the invocations by one actor that have not started."""
        for turns in (self.mailbox.turns, self.late):
            rejected = [turn for turn in turns if turn.calling_actor == caller]
            kept = [turn for turn in turns if turn.calling_actor != caller]
            turns.clear()
            turns.extend(kept)
            for turn in rejected:
                turn.reply_to.answer(failure)

    # --- the lifecycle ---------------------------------------------------------------------------

    def is_lost(self) -> bool:
        """Return whether the node's lease has expired or the actor's key is gone; if so, fail all queued turns."""
        if self.claim is None:
            return False
        is_key_lost = self._key is not None and self._key.is_lost
        if not (is_key_lost or self.claim.incarnation.is_over(self.clock())):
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
        if self._key is not None:
            self._key.on_lost = self.is_lost
        try:
            with self._life:
                if await self._activate():
                    self._emit_lifecycle(begins=True)
                    of_hooks = self._call_variables if self.may_have_on_deactivate() else None
                    await self._serve()
                    self._adopt(of_hooks)
                    if self.may_have_on_deactivate():
                        await self._admission.wait_for_hook("on_deactivate", self.clock())
                    deactivate = partial(self._run_hook, "on_deactivate", self._deactivate)
                    await self._shutdown_step("on_deactivate", deactivate)
                    _log.debug("actor %s is deactivated", self.reference, extra={"actor": str(self.reference)})
                await self._shutdown_step("the release", partial(release, self.reference))
        except BaseException:
            self.abandon()
            raise
        finally:
            self.phase = Phase.GONE
            if self._key is not None:
                self._key.on_lost = None
            self._runner.close()
            del self._runner, self._actor  # both refer to this object
            if self._reported:
                self._emit_lifecycle(begins=False)

    def _adopt(self, variables: CallVariables) -> None:
        """Make the actor's task work for a server call, or for none."""
        self._call_variables = variables
        adopt(variables)

    def _adopt_first_turn(self) -> None:
        if self.mailbox.turns:
            self._adopt(getattr(self.mailbox.turns[0].reply_to, "call_variables", None))

    def _emit_lifecycle(self, *, begins: bool) -> None:
        """Report the activation or deactivation to observers."""
        if observed.actors is not None:
            self._reported = begins
            emit_lifecycle(self.reference, begins=begins)

    def abandon(self, reason: str = "the node stopped before the method began") -> None:
        """Fail all queued turns."""
        failure = Failure(reason)
        self.mailbox.empty(failure)
        for turn in self.late:
            turn.reply_to.answer(failure)
        self.late.clear()

    async def _activate(self) -> bool:
        """Create the instance and run ``on_activate``; return whether ``on_deactivate`` has to follow."""
        if self.is_lost() or not self._has_valid_turn():
            return False
        self._adopt_first_turn()
        if (unavailable := await self._runner.load()) is not None:
            self._fail_queued(unavailable)
            return False
        if not self.actor_type.has_on_activate:
            # Not shed: releasing the actor would cost more than creating it.
            await self._admission.wait_for_hook("on_activate", self.clock())
        elif not await self._pace_activation():
            self.close()
            return False
        if self._admission.is_backed_off("on_activate", self.clock()):
            self._fail_queued(BACKED_OFF)
            return False
        self._adopt_first_turn()  # the earlier one may have expired
        return not self.is_lost() and await self._run_hook("on_activate", self._create)

    async def _create(self) -> bool:
        # The callers of the queued turns also wait for any actor that the hook invokes.
        waiting = self._runner.start_hook(self.mailbox.turns)
        calling.set(waiting)
        try:
            self._actor = self._runner.create()
            hook = getattr(self._actor, "on_activate", None)
            if hook is not None:
                self._running[self] = "on_activate", anyio.current_time()
                with anyio.CancelScope() as self._scope:
                    await hook()
                if self._scope.cancelled_caught:
                    self._fail_queued(self._cancel_result)
                    return False
        except BaseException as error:  # noqa: BLE001 - an actor may raise anything
            reraise_fatal(error)
            _log.error("activating actor %s failed", self.reference, exc_info=True)
            what = f"activating {self.reference}"
            self._fail_queued(failure_of(what, error, f"{what} failed: "))
            return False
        finally:
            waiting.end()
            self._running.pop(self, None)
        _log.debug("actor %s is activated", self.reference, extra={"actor": str(self.reference)})
        if (failure := await self._runner.finish_hook("on_activate")) is not None:
            self._fail_queued(failure)
        return True

    def _fail_queued(self, failure: Failure | InvocationFailure) -> None:
        """End a failed activation. Later turns wait for the next; keeping the queued ones would retry without end."""
        self.close()
        self.mailbox.empty(failure)

    def _has_valid_turn(self) -> bool:
        """Reject leading turns with an unknown method or bad arguments; return whether a valid turn remains."""
        turns = self.mailbox.turns
        while turns:
            try:
                self._runner.check(turns[0])
            except InvocationFailed as error:
                turns.popleft().reply_to.answer(refusal(error.reason))
            else:
                return True
        self.phase = Phase.CLOSING
        return False

    def may_have_on_deactivate(self) -> bool:
        """Return False if the instance certainly has no such hook now."""
        try:
            return hasattr(self._actor, "on_deactivate")
        except Exception:  # noqa: BLE001 - the user's __getattr__ may fail, as it does before its delegate is set
            return True

    async def _deactivate(self) -> None:
        waiting = self._runner.start_hook(())  # the next activation waits for this hook
        calling.set(waiting)
        try:
            hook = getattr(self._actor, "on_deactivate", None)
            if hook is not None:
                self._running[self] = "on_deactivate", anyio.current_time()
                await hook()
        finally:
            waiting.end()
            self._running.pop(self, None)
        if (failure := await self._runner.finish_hook("on_deactivate")) is not None:
            _log.error("on_deactivate of actor %s failed: %s", self.reference, failure.description)

    async def _shutdown_step(self, name: str, step: Callable[[], Awaitable[None]]) -> None:
        """Run a shutdown step with the deactivation timeout. Failures are logged, since no caller waits for it."""
        # Without the lease there is nothing to release, and saving state could overwrite newer state.
        if self.is_lost():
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

    # --- turns -----------------------------------------------------------------------------------

    async def _serve(self) -> None:
        """Run turns until closed, and wait for the re-entrant ones."""
        if not self.actor_type.reentrant:
            await self._serve_mailbox()
            return
        with free():
            self._context = copy_context()
        try:
            async with anyio.create_task_group() as self._group:
                turns = self.mailbox.turns
                for _ in range(len(turns)):
                    turn = turns.popleft()
                    if turn.invocation.method in self.actor_type.reentrant:
                        self._start_reentrant(self._group, turn)
                    else:
                        turns.append(turn)
                await self._serve_mailbox()
                self._group = None
        except BaseExceptionGroup as group:  # only fatal errors get here, and the node expects them unwrapped
            raise group.exceptions[0] from None
        finally:
            self._group = None

    async def _serve_mailbox(self) -> None:
        """Run the queued turns until closed. After a cancelled turn the actor goes on, as after one that raised."""
        while True:
            self._cancel_result = INTERRUPTED
            with anyio.CancelScope() as self._scope:
                await self._run_turns()
            if not self._scope.cancel_called:
                self._scope = None
                return

    async def _run_turns(self) -> None:
        runner, take = self._runner, self._runner.take
        leased, clock = self.claim is not None, self.clock
        idle_since = None
        while not (leased and self.is_lost()):
            turn = take(now := clock())
            if turn is not None:
                await self._run_turn(turn, now)
                if self._cancel_result is not INTERRUPTED:
                    return  # the method finished despite its cancellation, which must not hit the next one
                if not turn.background:
                    idle_since = None
            elif runner.is_locked:
                await self._work.wait()
            elif self.phase is not _ALIVE:
                return
            else:
                self.quiet_since = now if idle_since is None else idle_since
                await self._work.wait()
                idle_since, self.quiet_since = self.quiet_since, None

    async def _run_turn(self, turn: Turn, now: float) -> None:
        runner, admission = self._runner, self._admission
        ticket = None
        variables = getattr(turn.reply_to, "call_variables", None)
        if variables is not self._call_variables:
            self._adopt(variables)
        if (loading := runner.prepare(turn)) is not None:
            if not await self._prepare(turn, loading):
                return
            now = self.clock()
        method = runner.method_of(turn)
        if admission.quarantine.entries and admission.is_backed_off(method, now):
            turn.reply_to.answer(BACKED_OFF)
            return
        if not admission.pacer.is_open():
            self.mailbox.turns.appendleft(turn)
            if (ticket := await self._pace_head(method)) is None:
                return
            self.mailbox.turns.popleft()
            now = self.clock()
        admission.has_waited = False
        if (work := admission.work_of(turn, method, runner.run)) is None:
            turn.reply_to.answer(OVERLOADED)
            return
        self._running[self] = turn.invocation.method, now
        self._current = work
        result: InvocationResult | Failure | None = None
        audience = observed.actors
        report = None if audience is None or audience.only_counts else _report(turn)
        try:
            result = await work
        except BaseException:
            result = self._cancel_result
            raise
        finally:
            self._running.pop(self, None)
            self._current = None
            record(turn, work, ticket)
            if work.blocked and self._has_cost_lease(work, method):
                runner.back_off(work.blocked)
                result = LOST_BY_BLOCKING if result is INTERRUPTED else result
            if result is not None:
                turn.reply_to.answer(result)
            outcome = "value" if isinstance(result, InvocationValue) else "failure"
            if report is not None:
                report.end(outcome)
            elif audience is not None:
                labels = "server", self.reference.addressable_type, turn.invocation.method, outcome
                audience.count(InvocationEnded, labels, self.clock() - now)

    async def _prepare(self, turn: Turn, loading: Awaitable[Failure | InvocationFailure | None]) -> bool:
        """Wait for the state that a turn needs, and return whether the turn should still run."""
        self._running[self] = turn.invocation.method, self.clock()
        failure = None
        try:
            failure = await loading
        except BaseException:
            failure = self._cancel_result
            raise
        finally:
            if (failure := self.end_cancellable() or failure) is not None:
                turn.reply_to.answer(failure)
                if (report := _report(turn)) is not None:
                    report.end("failure")
        return failure is None and self.mailbox.is_due(turn, self.clock())

    def end_cancellable(self) -> InvocationFailure | None:
        """Keep the rest of the running turn from being cancelled. If it was, or the lease has expired, return why."""
        self._running.pop(self, None)
        return self._cancel_result if self._cancel_result is not INTERRUPTED or self.is_lost() else None

    async def confine(self, step: Callable[[], Awaitable[Result]]) -> Result | InvocationFailure:
        """Run the cancellable part of a turn, such that the turn continues after a cancellation and gets its reason."""
        outer = self._scope
        result: Result | InvocationFailure = INTERRUPTED
        try:
            with anyio.CancelScope() as self._scope:
                result = await step()
        finally:
            self._scope = outer
        failure, self._cancel_result = self.end_cancellable(), INTERRUPTED
        return failure or result

    # --- pacing ----------------------------------------------------------------------------------

    async def _pace_head(self, method: str) -> Ticket | None:
        """Wait until the first queued turn may start. None means that it has left the mailbox instead.

        It stays queued meanwhile, so that a drain, a lost lease and ``max_turn`` treat it as not started.
        """
        turns = self.mailbox.turns
        turn = turns[0]
        ticket = await self._admission.wait(turn, method)
        if self.is_lost() or not turns or turns[0] is not turn:
            return None
        if ticket is None:
            turn.reply_to.answer(OVERLOADED)
        elif self.mailbox.is_due(turn, self.clock()):
            return ticket
        turns.popleft()
        return None

    async def _pace_activation(self) -> bool:
        """Wait until ``on_activate`` may start, and return whether a turn still needs it."""
        self.sweep()
        while self.mailbox.turns:
            if self._admission.pacer.is_open() or await self._pace_head("on_activate"):
                self._admission.has_waited = True
                return True
            self.sweep()
        return False

    async def _run_hook(self, name: str, hook: Callable[[], Coroutine[Any, Any, Result]]) -> Result:
        work = self._admission.work_of_hook(name, hook())
        try:
            result: Result = await work
        finally:
            self._has_cost_lease(work, name)
        return result

    def _has_cost_lease(self, work: Work, method: str) -> bool:
        """If work that has ended has cost the lease, back its method off and return True."""
        if not (work.blocked and self.is_lost()):
            return False
        self._admission.back_off(method, work.blocked, self.clock())
        return True

    # --- re-entrant turns ------------------------------------------------------------------------

    def _add_reentrant(self, turn: Turn) -> bool:
        """Start or reject a re-entrant turn; return False if it has to be queued."""
        if self.is_lost():
            return False
        waits = self.reference in turn.callers or (turn.caller is not None and self.reference in turn.caller.chain())
        # A closing actor still takes the calls that its own turns wait for.
        if self._group is not None and (waits or self.phase is Phase.ALIVE):
            self._start_reentrant(self._group, turn)
            return True
        if waits:  # a hook is running
            turn.reply_to.answer(refusal(comes_back(self.reference)))
        return waits

    def _start_reentrant(self, group: TaskGroup, turn: Turn) -> None:
        scope = anyio.CancelScope()
        self._interleaved[scope] = None
        self._touch()
        self._context.copy().run(group.start_soon, self._run_reentrant, turn, scope)

    def cancel_reentrant(self, failure: InvocationFailure) -> bool:
        """Cancel the re-entrant turns, whose callers get ``failure``; return whether there were any."""
        for scope in self._interleaved:
            self._interleaved[scope] = failure
            scope.cancel()
        return bool(self._interleaved)

    def _touch(self) -> None:
        if self.quiet_since is not None:
            self.quiet_since = anyio.current_time()

    async def _run_reentrant(self, turn: Turn, scope: anyio.CancelScope) -> None:
        result: InvocationResult | Failure | None = INTERRUPTED
        admission = self._admission
        method = turn.invocation.method
        limit = self._settings.max_turn
        adopt(getattr(turn.reply_to, "call_variables", None))
        report = _report(turn)
        work = ticket = None
        working_task.set(anyio.get_current_task().id)
        try:
            if admission.quarantine.entries and not self.is_lost() and admission.is_backed_off(method, self.clock()):
                result = BACKED_OFF
            elif not admission.pacer.is_open() and (ticket := await admission.wait(turn, method)) is None:
                result = OVERLOADED
            elif not self.mailbox.is_due(turn, now := self.clock()):
                result = None
            elif self.is_lost():
                result = INTERRUPTED
            elif (work := admission.work_of(turn, method, self._runner.run_reentrant)) is None:
                result = OVERLOADED
            else:
                scope.deadline = now + (limit or inf)
                with scope:
                    result = await work
                if self.is_lost():
                    result = INTERRUPTED
                elif scope.cancelled_caught:
                    name = f"{self.reference}.{turn.invocation.method}"
                    result = self._interleaved[scope] or refusal(
                        f"{name} was cancelled after running for more than {limit:g} s (actors.max_turn)"
                    )
        finally:
            del self._interleaved[scope]
            self._touch()
            if work is not None:
                record(turn, work, ticket)
                if self._has_cost_lease(work, method):
                    result = LOST_BY_BLOCKING
            if result is not None:
                turn.reply_to.answer(result)
            if report is not None:
                report.end("value" if isinstance(result, InvocationValue) else "failure")

    def __repr__(self) -> str:
        return f"<Activation {self.reference} {self.phase.value}, {self.size} waiting>"


def report_shed(turn: Turn) -> None:
    """Count a turn that has waited too long for its overloaded actor."""
    current_pacer().report_shed(_method_name(turn), "its actor is busy")


def report_expired(turn: Turn) -> None:
    """Count a turn that has expired before its start, for a cause that its actor does not know."""
    current_pacer().report_expired(_method_name(turn))


def _method_name(turn: Turn) -> str:
    return f"{turn.invocation.reference.addressable_type}.{turn.invocation.method}"


def _report(turn: Turn) -> InvocationReport | None:
    """Report the start of a turn to observers, if there are any."""
    if observed.actors is None:
        return None
    invocation = turn.invocation
    return InvocationReport(
        observed.actors, "server", invocation.reference, invocation.method, list(invocation.context)
    )
