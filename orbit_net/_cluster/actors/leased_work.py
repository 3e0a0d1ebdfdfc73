"""Paces an actor's method after its awaits too, when that is the only way to keep the node's lease.

The pacer learns from finished calls that a method computes after an await. In a first burst, hundreds have started by
then, and would all resume in one pass of the event loop.

A timeout around a held await does not fire, except around a sleep on trio, which itself ends by cancellation.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final

import anyio

from orbit_net._base.observe.topics import stopwatch
from orbit_net._rpc.overload import BUDGET, Lane
from orbit_net._rpc.pacer import Work

if TYPE_CHECKING:
    from collections.abc import Coroutine

_STALL: Final = 0.25
"""Seconds of consecutive user code after which resumed methods wait."""


class LeasedWork(Work):
    """Holds back the result of an await while the loop is stalled. To the method, its task is only scheduled late."""

    _wait: Coroutine[Any, Any, None] | None = None
    _held: Any = None

    @property
    def is_held(self) -> bool:
        """Whether a step waits for the pacer."""
        return self._wait is not None

    def send(self, value: Any = None) -> Any:
        """Resume the coroutine for one step, or the wait before that step."""
        pacer = self._pacer
        try:
            if self._wait is None:
                if pacer.spent < _STALL or self._first < 0 or stopwatch.now() - pacer.step_ended > BUDGET:
                    return Work.send(self, value)
                self._wait, self._held, value = self._wait_for_pacer(), value, None
            with suppress(StopIteration):
                return self._wait.send(value)
            return self._resume()
        finally:
            del value  # as in Steps

    __next__ = send

    def throw(self, *error: Any) -> Any:
        """Raise an exception inside the coroutine. A cancellation that ends a wait comes after the held result."""
        try:
            if (wait := self._wait) is None:
                return super().throw(*error)
            self._wait = None
            try:
                with suppress(anyio.get_cancelled_exc_class()):
                    wait.throw(*error)
            except GeneratorExit:
                return super().throw(*error)
        finally:
            del error
        # Only asyncio's Task.cancel() passes the shield. If it is from the timeout of the await that has succeeded, the
        # step withdraws it.
        task: Any = self._pacer.backend.current_task()
        requests = task.cancelling()
        try:
            return self._resume()
        finally:
            if task.cancelling() >= requests:
                task.uncancel()
                task.cancel()

    async def _wait_for_pacer(self) -> None:
        with anyio.CancelScope(shield=True):
            await self._pacer.wait(self._name, None, Lane.STARTED)

    def _resume(self) -> Any:
        before = self._later
        try:
            return Work.send(self, self._held)
        finally:
            self._wait = self._held = None
            self._pacer.starting += self._later - before
