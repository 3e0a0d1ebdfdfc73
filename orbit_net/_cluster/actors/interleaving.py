"""The activation of an actor with ``@reentrant`` methods, which run beside its other turns."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import anyio

from orbit_net._base.observe.topics import observed
from orbit_net._cluster.actors.activation import INTERRUPTED, Activation, Phase
from orbit_net._cluster.actors.chain import WaitChain, calling, comes_back, free
from orbit_net._cluster.actors.failure import refusal
from orbit_net._cluster.actors.inbound_request import dropped
from orbit_net.model import InvocationValue

if TYPE_CHECKING:
    from anyio.abc import TaskGroup

    from orbit_net._cluster.actors.actor_stats import InvocationReport
    from orbit_net._cluster.actors.mailbox import Turn
    from orbit_net.model import Failure, InvocationResult


class InterleavingActivation(Activation):
    """Starts each re-entrant turn in a task of its own. Deactivation waits for them, and they count as queued."""

    __slots__ = ("_group", "_interleaved")

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._group: TaskGroup | None = None
        self._interleaved = 0

    @property
    def size(self) -> int:
        """The number of queued turns and of running re-entrant ones."""
        return super().size + self._interleaved

    def _is_reentrant(self, turn: Turn) -> bool:
        return turn.invocation.method in self._type.reentrant

    def add(self, turn: Turn) -> None:
        """Start a re-entrant turn, or queue any other."""
        if not self._is_reentrant(turn) or self._is_lost():
            super().add(turn)
            return
        waits = self.reference in turn.callers or (turn.caller is not None and self.reference in turn.caller.chain())
        # A closing actor still takes the calls that its own turns wait for.
        if self._group is not None and (waits or self.phase is Phase.ALIVE):
            self._start(self._group, turn)
        elif waits:  # a hook is running
            turn.reply_to.answer(refusal(comes_back(self.reference)))
        else:
            super().add(turn)

    def _start(self, group: TaskGroup, turn: Turn) -> None:
        self._interleaved += 1
        self._touch()
        with free():
            group.start_soon(self._interleave, turn)

    def _touch(self) -> None:
        if self.quiet_since is not None:
            self.quiet_since = anyio.current_time()

    async def _serve(self) -> None:
        if not self._type.reentrant:
            await super()._serve()
            return
        try:
            async with anyio.create_task_group() as self._group:
                turns = self._mailbox.turns
                for _ in range(len(turns)):
                    turn = turns.popleft()
                    if self._is_reentrant(turn):
                        self._start(self._group, turn)
                    else:
                        turns.append(turn)
                await super()._serve()
                self._group = None
        except BaseExceptionGroup as group:  # only fatal errors get here, and the node expects them unwrapped
            raise group.exceptions[0] from None
        finally:
            self._group = None

    async def _interleave(self, turn: Turn) -> None:
        result: InvocationResult | Failure = INTERRUPTED
        report, limit = self._report(turn), self._settings.max_turn
        try:
            if not turn.reply_to.wanted:
                dropped(turn.reply_to)
            elif not self._is_lost():
                with anyio.move_on_after(limit) as scope:
                    result = await self._interleaved_result(turn)
                if self._is_lost():
                    result = INTERRUPTED
                elif scope.cancelled_caught:
                    name = f"{self.reference}.{turn.invocation.method}"
                    result = refusal(f"{name} was cancelled after running for more than {limit:g} s (actors.max_turn)")
        finally:
            self._interleaved -= 1
            self._touch()
            turn.reply_to.answer(result)
            if report is not None:
                report.end("value" if isinstance(result, InvocationValue) else "failure")

    async def _interleaved_result(self, turn: Turn) -> InvocationResult | Failure:
        waiting = WaitChain(self.reference, (turn,), self._claim)
        calling.set(waiting)
        try:
            return await self._result(turn)
        finally:
            waiting.end()

    @staticmethod
    def _report(turn: Turn) -> InvocationReport | None:
        """Report the start of a turn to observers, if there are any."""
        if observed.actors is None:
            return None
        from orbit_net._cluster.actors.actor_stats import InvocationReport  # noqa: PLC0415 - few observe

        return InvocationReport(observed.actors, "server", turn.invocation)
