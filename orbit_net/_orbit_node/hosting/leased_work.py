"""Paces an actor's method after its awaits too, when that is the only way to keep the node's lease.

The *pacer* keeps the iterations of a busy event loop short, by making calls wait. Normally it delays only the start of
a method.

Delaying the start is not enough for a burst of methods that await first and compute afterwards. Hundreds of them may
start before the first one computes. They would all resume in the same iteration of the loop, and delay the renewal of
the node's lease.

So the pacer can also delay a method after an await. Once user code has run for 0.25 s in one iteration, each further
method must wait for the pacer before it resumes.

This extra wait does not make the method's own timeouts fire. Suppose that a query has a timeout of 1 s and finishes
after 0.9 s, but the pacer resumes the method only at 1.2 s. The method still gets the query's result.

There is one exception: on trio, a timeout around a sleep can fire, because trio implements the end of a sleep as a
cancellation.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final

import anyio

from orbit_net._rpc.overload.start_queue import Lane
from orbit_net._rpc.overload.work import Work

if TYPE_CHECKING:
    from collections.abc import Coroutine

    from orbit_net._rpc.overload.pacer import Pacer

_STALL: Final = 0.25
"""Seconds of user code in one pass after which resumed methods wait. A lease renewal needs several passes."""


def protect_lease(pacer: Pacer) -> None:
    """Make calls wait for their start on a stalled loop, even if load control is off."""
    pacer.max_stall = _STALL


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
                if pacer.spent < _STALL or self._is_paced:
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
        pacer, backend = self._pacer, self._pacer.backend
        since = backend.clock()
        self.lag += pacer.spent
        # On trio the held result may itself be a cancellation. Behind a shield, a memory stream of anyio would take
        # the task for a live receiver, and hand it an item that is then lost.
        with anyio.CancelScope(shield=backend.asyncio_task is not None):
            await pacer.wait(self._name, since, lane=Lane.STARTED, new_wakeup=backend.new_firm_wakeup)
        self.lag += backend.clock() - since

    def _resume(self) -> Any:
        self.restart()
        try:
            return Work.send(self, self._held)
        finally:
            self._wait = self._held = None
