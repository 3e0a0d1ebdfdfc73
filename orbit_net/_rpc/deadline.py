"""What a call inherits from the handler that makes it, and what is around each step of a coroutine."""

from __future__ import annotations

import operator
from contextlib import contextmanager
from contextvars import ContextVar
from types import coroutine
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine, Generator, Iterator


inherited_deadline: Final[ContextVar[float | None]] = ContextVar("orbit_net_deadline", default=None)
"""The deadline of the call being handled, in the event loop's time (``anyio.current_time()``), or None."""


@contextmanager
def detached() -> Iterator[None]:
    """Make calls in this block without the deadline of the call being handled.

    For work that must go on after the answer, such as an audit record. Cancellation is inherited by being in the same
    task: start a task of your own outside the handler for what must survive it.
    """
    token = inherited_deadline.set(None)
    try:
        yield
    finally:
        inherited_deadline.reset(token)


@coroutine
def in_steps(
    work: Coroutine[Any, Any, None],
    begin: Callable[[], None],
    end: Callable[[], None],
    run: Callable[[Any, Any], Any] = operator.call,
) -> Generator[Any, Any, None]:
    """Await ``work``, with ``begin()`` before each step and ``end()`` after it: up to where it waits, or ends.

    ``run(step, argument)`` takes a step, in another context for instance. Nothing else has a turn between the two.

    What goes into the work is in no local when an exception leaves it: such an exception, or what trio sends in place
    of one, would hold this frame and be held by it, with all that the work has in its frames, until a full collection.
    """
    step: Any = work.send
    argument: Any = None
    while True:
        begin()
        try:
            awaited = run(step, argument)
        except StopIteration:
            return
        finally:
            argument = None
            end()
        try:
            argument = yield awaited
            step = work.send
        except BaseException as error:  # noqa: BLE001 - cancellation included: it belongs to the work
            step, argument = work.throw, error
