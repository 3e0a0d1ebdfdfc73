"""Where what a user's code raises comes to its end.

Handlers, interceptors, listeners, actors, state machines, participants, resolvers, codecs and iterators run in tasks of
ours, beside calls that have nothing to do with them. The rule: what such code raises ends what it was called for, and
nothing else. Three things go further, and :func:`escaping` is the one place that knows them::

    try:
        await users_code()
    except BaseException as error:
        let_through(error)
        ...  # what the error means for this call

They are

- the cancellation that a scope around the task has asked for: swallowed, it would come again at the next wait;
- KeyboardInterrupt and SystemExit, which are for the program (:class:`TaskOwner` brings them there);
- whatever is raised while no event loop runs: then the task itself is being thrown away.

A cancellation that nobody has asked of the task is not among them: asyncio raises ``CancelledError`` also for awaiting
*another* task that was cancelled.
"""

from __future__ import annotations

import logging
from inspect import isasyncgen
from typing import TYPE_CHECKING, Final

import anyio

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator


_log: Final = logging.getLogger("orbit_net.containment")


def is_cancelled() -> bool:
    """Whether this task is really being cancelled, by a scope that encloses this line."""
    return anyio.current_effective_deadline() == float("-inf")


def escaping(error: BaseException) -> BaseException | None:
    """Return what has to leave the task in which a user's code has raised ``error``; None when the call takes it.

    An exception group counts for what it holds: the first KeyboardInterrupt or SystemExit in it, else the cancellation.
    """
    leaves = list(_leaves(error))
    for leaf in leaves:
        if isinstance(leaf, (KeyboardInterrupt, SystemExit)):
            return leaf
    try:
        cancelled = is_cancelled()
    except RuntimeError:  # no event loop runs; the name of the exception depends on the version of anyio
        return error
    if cancelled:
        for leaf in leaves:
            if isinstance(leaf, anyio.get_cancelled_exc_class()):
                return leaf
    return None


def reraise_fatal(error: BaseException) -> None:
    """Raise what of ``error`` is :func:`escaping`; return when there is no such thing.

    No frame keeps the exception in a local afterwards: the two would hold each other until a full collection.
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


def is_silent(error: BaseException, *also: type[BaseException]) -> bool:
    """Whether nothing in ``error`` is worth a line in a log when the work that raised it was given up.

    That is true of cancellation, of GeneratorExit, of what is for the program, and of the kinds in ``also``.
    """
    kinds = (anyio.get_cancelled_exc_class(), GeneratorExit, KeyboardInterrupt, SystemExit, *also)
    return all(isinstance(leaf, kinds) for leaf in _leaves(error))


def _leaves(error: BaseException) -> Iterator[BaseException]:
    if isinstance(error, BaseExceptionGroup):
        for inner in error.exceptions:
            yield from _leaves(inner)
    else:
        yield error


def raised_by(function: Callable[[], object]) -> BaseException | None:
    """Return what ``function()`` raises: the way out of a worker thread.

    A GeneratorExit that asyncio's future brings from there would close the coroutines that wait for it, one by one.
    """
    try:
        function()
    except BaseException as error:  # noqa: BLE001 - it is returned
        return error
    return None


async def close_iterator(iterator: object, whose: str) -> None:
    """Close an async generator of a user's in the task that has run it; no effect on other iterators.

    Closing throws GeneratorExit at the ``yield`` where the generator waits; a task group around that ``yield`` hands it
    on in an exception group, which is as good an end. What else the generator raises is logged, with ``whose`` it is:
    there is nobody left to be told. Raises only what :func:`escaping` lets through.
    """
    if not isasyncgen(iterator):
        return
    try:
        await iterator.aclose()
    except BaseException as error:  # noqa: BLE001 - the reason is above
        if not is_silent(error):
            _log.error("closing %s failed", whose, exc_info=True)
        reraise_fatal(error)
