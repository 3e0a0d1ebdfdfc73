"""Cancels a user's coroutine as asyncio programs expect: once, so that its cleanup can await.

:class:`Cancellation` is used only on asyncio. It cancels three kinds of user code, all in the same way: a server's
handlers, a server's background tasks, and a client's iterators of request messages. The text below uses a handler as
its example.

The problem
-----------

This handler is ordinary asyncio code::

    try:
        await work()
    finally:
        await database.rollback()

Neither of the two usual ways to cancel it is right. A cancelled anyio scope cancels *every* later await, so the
rollback never runs. ``Task.cancel()`` fires once, but ignores anyio's shielded scopes, so it can interrupt a critical
section. It is also invisible to anyio's checkpoints and worker threads, which look only at scopes.

The idea
--------

A handler runs in two nested scopes::

    with outer:          # cancelled when the call is
        with inner:      # becomes a shield once the handler has got its CancelledError
            await handler(call)

When ``outer`` is cancelled, the handler gets a CancelledError at the first await that it has not shielded itself. As
soon as that exception is scheduled, ``inner`` becomes a shield, so later awaits are not cancelled.

A timer starts when ``outer`` is cancelled. If the handler is still running when the timer fires, ``inner`` is cancelled
too, and then every await outside the handler's own shields fails. Time that the handler spends in a shield of its own
counts as well, and so may leave no time for the cleanup.

The shield has to go up at the right moment: after the CancelledError is on its way, and before the cleanup awaits. To
catch that moment, :class:`Cancellation` wraps the handler's coroutine, and checks the scopes each time the handler
resumes or suspends.

States
------

A cancellation is in one of four states. The state is not stored as such, but follows from the values in this table:

========= =========================================== ============== ===================== ================
State     Meaning                                     ``_delivered`` ``_is_first_step``    ``inner.shield``
========= =========================================== ============== ===================== ================
pending   anyio cannot cancel the handler yet         false          true until it resumes off, see below
requested anyio has called ``Task.cancel()``          true           true                  on
delivered the handler has its exception; cleanup runs true           false                 on
expired   the handler has outlasted the timer         true           false                 irrelevant
========= =========================================== ============== ===================== ================

``_delivered`` is true as soon as the CancelledError is certain to be raised. That is why it is already true in the
state *requested*, where asyncio will raise the exception when the task next runs.

The transitions between the states are:

========= ========================================================================= ==========
From      Event                                                                     To
========= ========================================================================= ==========
(start)   the handler is waiting, outside any shield of its own                     requested
(start)   the handler is in a shield of its own, or is about to resume anyway       pending
requested the task throws the CancelledError into the handler                       delivered
pending   the handler awaits outside its own shields, so we call ``Task.cancel()``  delivered
pending   the handler awaits inside a shield or a cancelled scope of its own        pending
pending   the task throws a CancelledError that anyio has raised for ``outer``      delivered
pending   such an exception of a worker thread is raised inside the handler         delivered
any       the timer fires                                                           expired
========= ========================================================================= ==========

An example
----------

The client cancels while this handler waits for ``commit``::

    try:
        with anyio.CancelScope(shield=True):
            await commit()    # 1
        await notify()        # 2
    finally:
        await release()       # 3

1. The handler's own shield keeps ``outer.cancel()`` from having any effect. The state is *pending*, and the commit
   finishes.
2. The handler has left its own shield, so :class:`Cancellation` calls ``Task.cancel()``, and ``await notify()`` raises
   CancelledError. At the same time, ``inner`` becomes a shield. The state is *delivered*.
3. ``await release()`` runs to its end, because ``inner`` shields it from ``outer``.

A timeout just before the cancellation
--------------------------------------

Suppose that the handler awaits inside ``anyio.move_on_after(1)``. That timeout expires, and the call is cancelled
before the handler has woken up. The handler should still continue after the ``move_on_after`` block. But an anyio scope
does not catch its CancelledError while an enclosing scope is cancelled too.

So :class:`Cancellation` hides the call's cancellation for a moment: ``inner`` is a shield from the handler's wake-up
until its next await. The timeout's scope then catches its exception as usual. This is the only time that ``inner`` is a
shield in the state *pending*.

Two dependences on anyio's internals
------------------------------------

:meth:`Cancellation.throw` must recognise a CancelledError that anyio has raised for ``outer``. The exception identifies
its scope only in its text, which is "Cancelled via cancel scope" and the scope's address. So the method searches that
text for the address of ``outer``. ``tests/support/tricks.py`` lists this dependence, and a test fails if anyio changes
the text.

A worker thread gets such an exception from ``from_thread.check_cancelled()``. From anyio 4.17 on, ``run_sync`` raises
it in the middle of a step of the handler, so it never passes through ``throw``. But on its way out it leaves the shield
of ``run_sync``, and anyio then reads ``inner.cancel_called`` to resume the delivery. In the state *pending*, ``inner``
is therefore of a subclass that checks at each such read which exception is being handled. If anyio does not read it,
the handler's next await is cancelled, as after a thread that has returned normally.
"""

from __future__ import annotations

import sys
from contextlib import suppress
from functools import cache
from typing import TYPE_CHECKING, Any, Final, TypeAlias

from orbit_net._base.aio.backend import asyncio_module
from orbit_net._base.aio.user_errors import cancelled_once, is_scope_cancelled

if TYPE_CHECKING:
    from collections.abc import Callable

    from anyio import CancelScope

    from orbit_net._base.aio.steps import Steps

_RETRY_INTERVAL: Final = 0.1
"""Seconds between two calls of ``_repeat``. It bounds how long a task can spin, and costs little while waiting."""

Running: TypeAlias = "tuple[Any, Steps]"
"""The asyncio task that runs a handler, and the handler's coroutine."""

_pending: Final[dict[CancelScope, Cancellation]] = {}
"""The cancellations that started in the state *pending*, by ``inner`` scope, until their handlers end."""


class Cancellation:
    """The cancellation of one handler, which starts when this is created. It then stands in for the coroutine.

    After ``seconds`` the ``inner`` scope is cancelled, and with it every unshielded await. ``expired()`` is called
    then.
    """

    __slots__ = ("_delivered", "_inner", "_is_first_step", "_native", "_outer", "_task", "_timer", "_work")

    def __init__(
        self, running: Running, outer: CancelScope, inner: CancelScope, seconds: float, expired: Callable[[], object]
    ) -> None:
        self._task, steps = running
        self._work, steps.work = steps.work, self
        self._outer, self._inner = outer, inner
        cancelled_once.update((outer, id(self._task)))  # the tasks of its groups are cancelled too
        self._timer = self._task.get_loop().call_later(seconds, self._expire, expired)
        self._is_first_step = True  # the handler has not run since
        self._native = False  # Task.cancel() was called here, and not by anyio
        requests = self._task.cancelling()
        outer.cancel()
        # Shield now, and not when the handler resumes: anyio would meanwhile cancel a task that it awaits again.
        self._delivered = self._task.cancelling() > requests
        inner.shield = self._delivered
        if not self._delivered:
            self._task.get_loop().call_later(_RETRY_INTERVAL, self._repeat)
            _pending[inner] = self
            scope_class: Any = type(inner)
            with suppress(TypeError):  # a later anyio may allow no subclass
                inner.__class__ = _observed(scope_class)

    def _repeat(self) -> None:
        """Have anyio cancel the tasks that ``from_thread.run`` has started since, which would spin on a free lock."""
        if not self._delivered:
            # Lowering a shield makes anyio deliver the cancellation of the enclosing scopes again.
            self._inner.shield = True
            self._inner.shield = False
            self._task.get_loop().call_later(_RETRY_INTERVAL, self._repeat)

    def send(self, value: Any) -> Any:
        """Resume the handler for one step."""
        return self._suspended(self._work.send(value))

    def throw(self, *error: Any) -> Any:
        """Raise an exception inside the handler, and run it for one step."""
        cancelled = asyncio_module().CancelledError
        if error[0] is cancelled and len(error) > 1 and type(error[1]) is cancelled:  # PyPy passes three arguments
            error = (error[1],)
        if type(error[0]) is cancelled:
            was_requested = self._is_first_step and self._delivered
            # An exception can also come from a worker thread, which has called from_thread.check_cancelled(). If it
            # were not recognised, the next await would be cancelled too.
            if was_requested or names_scope(error[0], self._outer):
                self._delivered = True
                self._inner.shield = True
                error = (cancelled(),)  # a task group of anyio would suppress anyio's own exception
            elif self._is_first_step:
                # A scope of the handler was cancelled just before. It catches its exception only behind a shield.
                self._inner.shield = True
        try:
            return self._suspended(self._work.throw(*error))
        finally:
            del error  # avoid a reference cycle with this frame

    def notice_exception(self) -> None:
        """Count the cancellation as delivered if the caller is the handler, and is handling its CancelledError."""
        error = sys.exception()
        if self._delivered or error is None or type(error) is not asyncio_module().CancelledError:
            return
        with suppress(RuntimeError):  # the caller is a worker thread
            if asyncio_module().current_task() is self._task and names_scope(error, self._outer):
                self._delivered = True
                self._inner.shield = True
                error.args = ()  # a task group of anyio would suppress anyio's own exception

    def _suspended(self, awaited: Any) -> Any:
        """Deliver the cancellation, unless the handler waits in a shielded or cancelled scope of its own."""
        self._is_first_step = False
        if self._delivered:
            return awaited
        self._inner.shield = False
        if not is_scope_cancelled():  # the handler is in a shield of its own
            return awaited
        # Hide ``outer``. A scope that still shows as cancelled belongs to the handler, and anyio delivers that first.
        self._inner.shield = True
        if is_scope_cancelled():
            self._inner.shield = False
            return awaited
        self._delivered = True
        self._native = True
        self._task.cancel()
        return awaited

    def _expire(self, expired: Callable[[], object]) -> None:
        expired()
        self._delivered = True
        self._is_first_step = False
        self._inner.cancel()

    def end(self) -> None:
        """Stop, because the handler has ended and exited ``inner``."""
        self._delivered = True
        self._timer.cancel()
        _pending.pop(self._inner, None)
        cancelled_once.difference_update((self._outer, id(self._task)))
        if self._native:
            self._task.uncancel()
        with suppress(RuntimeError):  # the event loop has closed
            self._inner.cancel()  # for the threads that the handler has abandoned

    def __getattr__(self, name: str) -> Any:
        """Return the coroutine's ``cr_frame``, ``cr_await`` and the like, which debuggers follow."""
        return getattr(self._work, name)


@cache
def _observed(scope_class: Any) -> Any:
    """Return a subclass of anyio's cancel scope that notifies its cancellation when ``cancel_called`` is read."""

    class ObservedScope(scope_class):  # type: ignore[misc]
        __slots__ = ()

        @property
        def cancel_called(self) -> bool:
            if (cancellation := _pending.get(self)) is not None:
                cancellation.notice_exception()
            return bool(super().cancel_called)

    return ObservedScope


def names_scope(error: BaseException, scope: CancelScope) -> bool:
    """Return whether anyio has raised this CancelledError for ``scope``. Only its text shows that."""
    return f"{id(scope):x}" in str(error)
