"""One living actor: its mailbox, and the task that runs its invocations one after the other."""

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
    from collections.abc import Awaitable, Callable

    from orbit_net._cluster.actors.actor_type import ActorType
    from orbit_net._cluster.actors.mailbox import Turn
    from orbit_net._cluster.actors.settings import ActorSettings
    from orbit_net.directory import ActorClaim
    from orbit_net.model import AddressableReference, InvocationResult


_log = logging.getLogger("orbit_net.messaging")

_LEASE: Final = "the node has lost its lease, and the method did not begin"
_CUT: Final = InvocationFailure("the node stopped, or lost its lease, while the method ran", LOST)
"""LOST and not undelivered: half of the method's work may be done."""


class Phase(Enum):
    """ALIVE takes invocations and runs them; CLOSING runs what it has; LOST, when the lease of its node is over, begins
    nothing more; GONE has left the table.
    """

    ALIVE = "alive"
    CLOSING = "closing"
    LOST = "lost"
    GONE = "gone"


class Activation:
    """Runs one turn at a time, in the order of its mailbox.

    A turn that has begun runs to its end whoever is still there to hear of it: half a debit would be worse than a
    debit that nobody sees. One whose caller has gone, or waits no more, before it began is not begun.

    With a ``claim``, the actor lives as long as the claim's incarnation and no longer: whatever begins looks at that
    first, and a result that comes later is not told, for the next activation may have begun without it.
    """

    __slots__ = (
        "_actor",
        "_claim",
        "_cut",
        "_life",
        "_mailbox",
        "_running",
        "_scope",
        "_settings",
        "_told",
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
        self._cut = _CUT
        self._mailbox = Mailbox()
        self._work = LoneSignal()
        self._actor: Any = None
        self._told = False

    @property
    def size(self) -> int:
        """How many turns wait."""
        return len(self._mailbox.turns) + len(self.late)

    @property
    def is_quiet(self) -> bool:
        """Whether the actor lives and nobody has anything of it."""
        return self.quiet_since is not None and self.phase is Phase.ALIVE

    def sweep(self) -> None:
        """Make room of those who do not wait any more."""
        self._mailbox.sweep(anyio.current_time())

    def let_go(self) -> None:
        """Keep no turn that nobody waits for and that has not begun: its stream has ended."""
        self._mailbox.let_go()
        late, self.late[:] = self.late[:], [turn for turn in self.late if turn.reply_to.wanted]
        for turn in late:
            if not turn.reply_to.wanted:
                dropped(turn.reply_to)

    def add(self, turn: Turn) -> None:
        """Put a turn at the end; one that comes while the actor is closing waits for what comes after it."""
        if isinstance(turn.reply_to, Received):
            turn.reply_to.keeper = self
        if self.phase is Phase.LOST:
            turn.reply_to.answer(Failure(_LEASE))
            return
        # An actor that closes writes its state in on_deactivate. What comes now is for its next life, here or
        # elsewhere, which begins with that state; run in this life, its effect would be lost.
        if self.phase is not Phase.ALIVE:
            self.late.append(turn)
            return
        self._mailbox.turns.append(turn)
        self._work.set()

    def close(self) -> None:
        """Finish what is in the mailbox, then deactivate; begin nothing more if the lease is over. Does not wait."""
        if not self._is_lost() and self.phase is Phase.ALIVE:
            self.phase = Phase.CLOSING
            self._work.set()

    def cancel_turn(self, failure: InvocationFailure) -> bool:
        """Cancel the running method or ``on_activate``, whose callers get ``failure``; return whether there was one."""
        if self._scope is None or self._scope.cancel_called or self not in self._running:
            return False
        self._cut = failure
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
        """Whether the actor may not live any more, which is the end of all that has not begun."""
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
        """Activate, run turns until closed, deactivate, and let go of the actor's place.

        Raises only what goes through :func:`~orbit_net._base.aio.user_errors.reraise_fatal`: then the node stops.
        """
        try:
            with self._life:
                if await self._activate():
                    self._tell(begins=True)
                    await self._serve()
                    await self._last("on_deactivate", self._deactivate)
                    _log.debug("%s is deactivated", self.reference, extra={"actor": str(self.reference)})
                await self._last("the release", partial(release, self.reference))
        except BaseException:
            self.abandon()
            raise
        finally:
            self.phase = Phase.GONE
            if self._told:
                self._tell(begins=False)

    def _tell(self, *, begins: bool) -> None:
        """Tell observers that the actor lives, and then that it is gone."""
        if observed.actors is not None:
            from orbit_net._cluster.actors.actor_stats import tell_life  # noqa: PLC0415 - few observe

            self._told = begins
            tell_life(self.reference, begins=begins)

    def abandon(self, reason: str = "the node stopped before the method began") -> None:
        """Answer the turns that have not begun."""
        failure = Failure(reason)
        self._mailbox.empty(failure)
        for turn in self.late:
            turn.reply_to.answer(failure)
        self.late.clear()

    async def _activate(self) -> bool:
        if self._is_lost() or not self._is_called():
            return False
        # Whoever is there when the hook invokes somebody.
        waiting = WaitChain(self.reference, self._mailbox.turns, self._claim)
        calling.set(waiting)
        try:
            self._actor = self._type.make(self.reference)
            hook = getattr(self._actor, "on_activate", None)
            if hook is not None:
                self._running[self] = "on_activate", anyio.current_time()
                with anyio.CancelScope() as self._scope:
                    await hook()
                if self._scope.cancelled_caught:
                    self.phase = Phase.CLOSING
                    self._mailbox.empty(self._cut)
                    return False
        except BaseException as error:  # noqa: BLE001 - an actor may raise anything
            reraise_fatal(error)
            _log.error("activating %s failed", self.reference, exc_info=True)
            # Who comes from now on waits for the next life, which tries the activation anew. Those who are here are
            # told why there was none: to keep them would be to fail for them again and again.
            self.phase = Phase.CLOSING
            what = f"activating {self.reference}"
            if isinstance(error, InvocationFailed):
                failure = refusal(f"{what} failed: {error.reason}", _platform_of(error))
            else:
                failure = failure_of(what, error)
            self._mailbox.empty(failure)
            return False
        finally:
            waiting.end()
            self._running.pop(self, None)
        _log.debug("%s is activated", self.reference, extra={"actor": str(self.reference)})
        return True

    def _is_called(self) -> bool:
        """Whether the first of the mailbox can be run; those that cannot are refused, and bring nothing to life."""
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
        waiting = WaitChain(self.reference, (), self._claim)  # itself: its next life begins after this hook
        calling.set(waiting)
        try:
            hook = getattr(self._actor, "on_deactivate", None)
            if hook is not None:
                self._running[self] = "on_deactivate", anyio.current_time()
                await hook()
        finally:
            waiting.end()
            self._running.pop(self, None)

    async def _last(self, name: str, step: Callable[[], Awaitable[None]]) -> None:
        """Do what is left to do, and take no longer than the settings say: nobody is told how it ends."""
        # Whoever has lost its lease has nothing to release, and what it would write is older than what is there.
        if self._is_lost():
            return
        with anyio.move_on_after(self._settings.deactivation) as scope:
            try:
                await step()
            except BaseException as error:  # noqa: BLE001 - as above
                reraise_fatal(error)
                _log.error("%s of %s failed", name, self.reference, exc_info=True)
        if scope.cancelled_caught:
            text = "%s of %s timed out after %g s (actors.deactivation)"
            _log.warning(text, name, self.reference, self._settings.deactivation, extra={"actor": str(self.reference)})

    async def _serve(self) -> None:
        """Run turns until closed. After a cancelled turn the actor goes on, as after one that raised."""
        while True:
            self._cut = _CUT
            with anyio.CancelScope() as self._scope:
                await self._run_turns()
            if not self._scope.cancel_called:
                self._scope = None
                return

    async def _run_turns(self) -> None:
        mailbox, turns = self._mailbox, self._mailbox.turns
        leased, current_time = self._claim is not None, current_backend().clock
        now = current_time()
        # Whoever comes while nobody waits is not late: for that one turn the time is the one at which it became quiet.
        while True:
            while not (leased and self._is_lost()):
                turn = mailbox.take(now)
                if turn is None:
                    break
                self._running[self] = turn.invocation.method, current_time()
                await self._run_turn(turn)
                if self._cut is not _CUT:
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
                result = _CUT
        finally:
            waiting.end()
            del self._running[self]
            turn.reply_to.answer(self._cut if result is None else result)
            if report is not None:
                report.end("value" if isinstance(result, InvocationValue) else "failure")

    async def _result(self, turn: Turn) -> InvocationResult:
        method = turn.invocation.method
        returned = False
        try:
            # Read here and not when it came: what waits is text, which takes a tenth of the memory.
            positional, named = turn.arguments or self._type.bind(turn.invocation)
            value = await getattr(self._actor, method)(*positional, **named)
            # From here on it has run. A caller that is told so looks at the value, and does not try the method again.
            returned = True
            return InvocationValue(write_json(value))
        except InvocationFailed as error:
            return refusal(error.reason, _platform_of(error))
        except BaseException as error:  # noqa: BLE001 - an actor may raise anything
            reraise_fatal(error)
            _log.error("%s.%s failed", self.reference, method, exc_info=True)
            if returned:
                return refusal(f"the value of {method} cannot be written as JSON: {_json_text(error)}")
            return failure_of("the invocation", error)

    def __repr__(self) -> str:
        return f"<Activation {self.reference} {self.phase.value}, {self.size} waiting>"


def _platform_of(error: InvocationFailed) -> str:
    """Keep a deadlock retryable on its way up the call chain."""
    return DEADLOCK if error.platform == DEADLOCK else PLATFORM


def _json_text(error: BaseException) -> str:
    """Return what json says of a value; what a value's own code says may be private."""
    return str(error) if type(error) in (TypeError, ValueError) else type(error).__name__
