"""Catches exceptions from user callbacks, so that they cannot break the library's own tasks.

Handlers, interceptors, actors, state machines, resolvers, codecs and other user code run in our tasks, next to
unrelated calls. Their exceptions fail only the operation that called them::

    try:
        await users_code()
    except BaseException as error:
        reraise_fatal(error)
        ...  # fail this call

Three kinds of exception are fatal, and do propagate. :func:`escaping` is the one place that defines them:

- a cancellation requested by an enclosing scope, which would recur at the next await;
- KeyboardInterrupt and SystemExit, which :class:`TaskOwner` delivers to the program;
- anything raised while no event loop runs, because the task is then being garbage-collected.

A ``CancelledError`` that no enclosing scope has requested is not fatal. asyncio raises one, for example, when user code
awaits *another* task that was cancelled.
"""

from __future__ import annotations

import logging
from contextvars import ContextVar
from inspect import isasyncgen
from typing import TYPE_CHECKING, Final

import anyio

from orbit_net._base.aio.backend import is_loop_shutdown

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator


_log: Final = logging.getLogger("orbit_net.containment")


task_scope: Final[ContextVar[anyio.CancelScope | None]] = ContextVar("orbit_net_task", default=None)
"""The outermost scope of the ``TaskOwner``'s task that the current task is, or descends from."""

cancelled_once: Final[set[object]] = set()
"""The outermost scopes and task IDs of cancelled handlers on asyncio, which are shielded for their cleanup."""


def is_cancelled() -> bool:
    """Return whether an enclosing cancel scope is cancelled."""
    if cancelled_once and (task_scope.get() in cancelled_once or anyio.get_current_task().id in cancelled_once):
        return True
    return is_scope_cancelled()


def is_scope_cancelled() -> bool:
    """Return whether the next checkpoint raises a scope's cancellation. False in a handler's shielded cleanup."""
    return anyio.current_effective_deadline() == float("-inf")


def escaping(error: BaseException) -> BaseException | None:
    """Return the fatal part of an exception from user code, or None if it should only fail the operation.

    In an exception group, that is the first KeyboardInterrupt or SystemExit, or else the cancellation.
    """
    leaves = list(leaves_of(error))
    for leaf in leaves:
        if isinstance(leaf, (KeyboardInterrupt, SystemExit)):
            return leaf
    try:
        cancelled = is_cancelled()
    except RuntimeError:  # no event loop is running
        return error
    if cancelled:
        for leaf in leaves:
            if isinstance(leaf, anyio.get_cancelled_exc_class()):
                return leaf
    return None


def reraise_fatal(error: BaseException) -> None:
    """Raise the fatal part of ``error`` (see :func:`escaping`), if there is one.

    Clears its locals, to avoid a reference cycle between the exception and this frame.
    """
    outside = escaping(error)
    if outside is None:
        return
    same = outside is error
    try:
        raise outside
    finally:
        if not same:
            outside.__context__ = None  # the group that it was in
        del outside, error


def reraise_for_caller(error: BaseException) -> None:
    """Do what :func:`reraise_fatal` does, in code that may run in the task of the program's own call.

    There a native asyncio cancellation of the task propagates too, such as that of ``asyncio.timeout()``.
    """
    try:
        if is_loop_shutdown(error):
            raise error
        reraise_fatal(error)
    finally:
        del error  # avoids a reference cycle with this frame


def is_silent(error: BaseException, *also: type[BaseException]) -> bool:
    """Return whether an exception from abandoned work needs no log line.

    True if it consists only of cancellation, GeneratorExit, KeyboardInterrupt, SystemExit and the types in ``also``.
    """
    kinds = (anyio.get_cancelled_exc_class(), GeneratorExit, KeyboardInterrupt, SystemExit, *also)
    return all(isinstance(leaf, kinds) for leaf in leaves_of(error))


def leaves_of(error: BaseException) -> Iterator[BaseException]:
    """Yield an exception, or those in a group and its subgroups."""
    if isinstance(error, BaseExceptionGroup):
        for inner in error.exceptions:
            yield from leaves_of(inner)
    else:
        yield error


def raised_by(function: Callable[[], object]) -> BaseException | None:
    """Call ``function()`` and return its exception, or None. For use in worker threads.

    A GeneratorExit raised through an asyncio future would close the coroutines that await it.
    """
    try:
        function()
    except BaseException as error:  # noqa: BLE001 - it is returned
        return error
    return None


async def close_iterator(iterator: object, whose: str) -> None:
    """Close a user's async generator in the task that ran it. No effect on other iterators.

    A GeneratorExit, also one wrapped by a task group around the ``yield``, is a normal end. Other exceptions are logged
    with the description ``whose``, and only fatal ones propagate.
    """
    if not isasyncgen(iterator):
        return
    try:
        await iterator.aclose()
    except BaseException as error:  # noqa: BLE001 - user code
        if not is_silent(error):
            _log.error("closing %s failed", whose, exc_info=True)
        reraise_fatal(error)


def is_from_signal_handler(error: BaseException) -> bool:
    """Return whether a signal handler raised an exception. A handler has its caller's frame as an argument."""
    trace = error.__traceback__
    while trace is not None and (inner := trace.tb_next) is not None:
        for value in inner.tb_frame.f_locals.values():
            if any(one is trace.tb_frame for one in (value if type(value) is tuple else (value,))):
                return True
        trace = inner
    return False
