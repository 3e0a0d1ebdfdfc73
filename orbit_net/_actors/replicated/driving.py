"""Awaits a turn's coroutine step by step, which ``await`` hides: to give it a context, or to notice that it waits."""

from __future__ import annotations

import types
from typing import TYPE_CHECKING, Any, TypeVar

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine, Generator
    from contextvars import Context

T = TypeVar("T")


@types.coroutine
def in_context(
    context: Context, coroutine: Coroutine[Any, Any, T], on_wait: Callable[[], None] | None = None
) -> Generator[Any, Any, T]:
    """Await a coroutine with other context variables, in the current task. Call ``on_wait`` whenever it suspends."""
    resume: Callable[[Any], Any] = coroutine.send
    value: Any = None
    while True:
        try:
            trap = context.run(resume, value)
        except StopIteration as end:
            result: T = end.value
            return result
        finally:
            value = None  # an exception would refer to itself through this frame
        if on_wait is not None:
            on_wait()
        try:
            value = yield trap
            resume = coroutine.send
        except BaseException as error:  # noqa: BLE001 - it is the coroutine's
            value = error
            resume = coroutine.throw
