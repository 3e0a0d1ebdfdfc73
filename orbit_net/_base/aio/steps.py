"""Runs callbacks around each *step* of a coroutine: its code from one suspension to the next.

For example, a call buffers its outgoing frames when a step starts, and sends them when the step ends. All frames that
one step produces thus go out in one write.

A callback after a step must not set what the step has begun to wait for. The task has not suspended yet, and waking it
then corrupts trio's scheduler.
"""

from __future__ import annotations

import operator
from contextlib import suppress
from operator import attrgetter
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine, Generator


def in_steps(work: Coroutine[Any, Any, None], begin: Callable[[], object], end: Callable[[], object]) -> Steps:
    """Await ``work``, calling ``begin()`` before and ``end()`` after each step (from one suspension to the next)."""
    return Steps(work, begin, end, operator.call)


class Steps:
    """The awaitable of :func:`in_steps`. It is not a generator, which would hide ``work`` from task stack dumps.

    ``run(step, argument)`` executes a step, for example in another context.
    """

    __slots__ = ("_begin", "_end", "_run", "work")

    def __init__(
        self,
        work: Coroutine[Any, Any, None],
        begin: Callable[[], object],
        end: Callable[[], object],
        run: Callable[[Any, Any], Any],
    ) -> None:
        self.work: Any = work
        self._begin = begin
        self._end = end
        self._run = run

    def __await__(self) -> Generator[Any, Any, Any]:
        return self  # type: ignore[return-value]  # it has the methods of a generator that an await uses

    def send(self, value: Any = None) -> Any:
        """Resume the coroutine for one step."""
        self._begin()
        try:
            return self._run(self.work.send, value)
        finally:
            del value  # trio sends exceptions too, which would form a reference cycle with this frame
            self._end()

    __next__ = send

    def throw(self, *error: Any) -> Any:
        """Raise an exception inside the coroutine, and run it for one step."""
        self._begin()
        try:
            return self._run(self._throw, error)
        finally:
            del error
            self._end()

    def _throw(self, error: tuple[Any, ...]) -> Any:
        try:
            return self.work.throw(*error)
        finally:
            del error

    def close(self) -> None:
        """Close the coroutine, which runs its ``finally`` blocks."""
        with suppress(GeneratorExit, StopIteration):
            self.throw(GeneratorExit)
            raise RuntimeError("coroutine ignored GeneratorExit")

    # The coroutine's attributes, which debuggers follow. A __getattr__ would slow down reading any other attribute.
    __name__ = property(attrgetter("work.__name__"))
    cr_await = property(attrgetter("work.cr_await"))
    cr_code = property(attrgetter("work.cr_code"))
    cr_frame = property(attrgetter("work.cr_frame"))
    cr_origin = property(attrgetter("work.cr_origin"))
    cr_running = property(attrgetter("work.cr_running"))
    cr_suspended = property(attrgetter("work.cr_suspended"))


class Replaceable(Steps):
    """Awaits ``work`` without callbacks, only so that a wrapper can take its place between two steps."""

    __slots__ = ()

    def __init__(self, work: Coroutine[Any, Any, None]) -> None:
        self.work = work

    def send(self, value: Any = None) -> Any:
        """Resume the coroutine for one step."""
        try:
            return self.work.send(value)
        finally:
            del value

    __next__ = send

    def throw(self, *error: Any) -> Any:
        """Raise an exception inside the coroutine, and run it for one step."""
        try:
            return self.work.throw(*error)
        finally:
            del error
