"""Propagates a server call's deadline to the calls that its handler makes.

Also has a wrapper that runs callbacks whenever a coroutine resumes and suspends.
"""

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
    """Return a context manager in which outgoing calls do not inherit the deadline of the current server handler.

    Use it for work that may outlast the deadline, such as writing an audit record. The block is still cancelled with
    the handler; work that must survive that needs a task outside the handler.
    """
    token = inherited_deadline.set(None)
    try:
        yield
    finally:
        inherited_deadline.reset(token)


@coroutine
def in_steps(
    work: Coroutine[Any, Any, None],
    begin: Callable[[], object],
    end: Callable[[], object],
    run: Callable[[Any, Any], Any] = operator.call,
) -> Generator[Any, Any, None]:
    """Await ``work``, calling ``begin()`` before and ``end()`` after each step (from one suspension to the next).

    ``run(step, argument)`` executes a step, for example in another context. ``argument`` is cleared before an exception
    propagates, or the exception and this frame would form a reference cycle.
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
        except BaseException as error:  # noqa: BLE001 - forwarded to the coroutine, cancellation included
            step, argument = work.throw, error
