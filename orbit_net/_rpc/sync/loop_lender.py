"""Lends the background event loop to a thread that waits for it, which saves two thread switches per blocking call.

The loop's own thread lends it from inside the selector's wait, where no callback is in progress, and sleeps there. A
caller then runs iterations of the loop until its operation has ended. The loop's thread resumes as soon as there is
other work, or when no caller has come for a moment.
"""

from __future__ import annotations

import _signal  # type: ignore[import-not-found]  # the signal module converts to enums, at ten times the cost
import selectors
import sys
import threading
from contextlib import suppress
from time import monotonic
from typing import TYPE_CHECKING, Any, Final

from orbit_net._base.aio.backend import (
    any_loop_runs,
    asyncio_module,
    attach_asyncio,
    has_callbacks,
    has_due_timer,
    run_iteration,
)
from orbit_net._base.fork import reset_in_child

if TYPE_CHECKING:
    from collections.abc import Callable, Sized

_PAUSE: Final = 0.01
"""Seconds between the owner's checks for an unused loop. The loop can stay paused for twice this time."""
_TURN: Final = 0.1
"""Seconds after which a caller returns the loop and just waits."""
_OTHER_SIGNALS: Final = tuple(_signal.valid_signals() - {_signal.SIGINT})


class LoopLender:
    """An asyncio event loop that one thread owns and others may borrow.

    ``is_needed()`` tells whether there is work that only the owner would attend to. ``borrower`` is the ID of the
    thread that runs the loop in the owner's place, or None.
    """

    def __init__(self, is_needed: Callable[[], bool]) -> None:
        self.borrower: int | None = None
        self._is_needed = is_needed
        self._free = threading.Lock()  # held by whichever thread runs the loop
        self._free.acquire()
        self._recalled = threading.Lock()  # released to wake the owner
        self._recalled.acquire()
        self._lent = self._wanted = self._polled = False
        self._turns = 0
        self._turn_ends = 0.0
        self._interrupt_handlers: tuple[Any, Any] | None = None
        """From the main thread's last turn, our SIGINT handler and the program's."""
        reset_in_child(self, LoopLender._restore_interrupt_handler)

    def _restore_interrupt_handler(self) -> None:
        # If another thread forks during a turn, that turn never ends in the child.
        handlers = self._interrupt_handlers
        if handlers is not None and _signal.getsignal(_signal.SIGINT) is handlers[0]:
            _signal.signal(_signal.SIGINT, handlers[1])

    # --- the owner's thread ---

    def new_loop(self) -> Any:
        """Create the event loop."""
        selector = selectors.DefaultSelector()
        self._poll = selector.select
        selector.select = self._select  # type: ignore[method-assign]
        self._loop = asyncio_module().SelectorEventLoop(selector)
        return self._loop

    def _select(self, timeout: float | None = None) -> Any:
        if self.borrower is not None:
            if timeout == 0:
                # Callbacks are ready. Polling in every other iteration is enough to be fair to the sockets.
                self._polled = not self._polled
                return self._poll(0) if self._polled else ()
            self._polled = True
            left = max(0.0, self._turn_ends - monotonic())
            return self._poll(left if timeout is None or left < timeout else timeout)
        if self._wanted and timeout != 0 and not self._is_needed() and not self._loop.get_debug():
            self._lend()
            return ()
        return self._poll(timeout)

    def _lend(self) -> None:
        self._hooks = sys.get_asyncgen_hooks()
        self._recalled.acquire(blocking=False)
        self._wanted, self._lent = False, True
        self._free.release()
        # Another thread may have added work just before it could see that the loop is lent.
        if has_callbacks(self._loop):
            self.recall()
        turns = self._turns
        while not self._recalled.acquire(timeout=_PAUSE) and (self._turns != turns or self.borrower is not None):
            turns = self._turns
        self._lent = False
        self._free.acquire()

    # --- other threads ---

    def recall(self) -> None:
        """Have the owner run the loop again, after the turn of the current borrower. Does not wait."""
        if self._lent:
            self._lent = False
            with suppress(RuntimeError):  # another thread was first
                self._recalled.release()

    def borrow(self, start: Callable[[], object], is_done: Callable[[], bool]) -> bool:
        """Run ``start()`` on the loop, and the loop until ``is_done()``. Return False, doing nothing, if it is in use.

        It may also return True earlier, after a long wait or a Ctrl-C. The owner then continues the work.
        """
        if any_loop_runs():
            return False
        if not self._lent:
            self._wanted = True
            return False
        if threading.get_ident() != threading.main_thread().ident:
            return self._take_turn(start, is_done)
        # A signal handler that raises inside the loop would leave a connection half updated. So Ctrl-C is deferred to
        # the end of the turn. Other handlers are not ours to replace.
        if any(map(callable, map(_signal.getsignal, _OTHER_SIGNALS))):
            return False
        handler = _signal.getsignal(_signal.SIGINT)
        if not callable(handler):
            return self._take_turn(start, is_done)
        frames: list[Any] = []

        def defer(_: int, frame: Any) -> None:
            frames.append(frame)
            self._loop.call_soon_threadsafe(int)  # ends the selector's wait

        self._interrupt_handlers = defer, handler
        try:
            _signal.signal(_signal.SIGINT, defer)
        except ValueError:  # a subinterpreter, which runs no signal handlers
            return self._take_turn(start, is_done)
        try:
            return self._take_turn(start, is_done, frames)
        finally:
            _signal.signal(_signal.SIGINT, handler)
            if frames:
                handler(_signal.SIGINT, frames.pop())

    def _take_turn(self, start: Callable[[], object], is_done: Callable[[], bool], interrupts: Sized = ()) -> bool:
        loop, hooks = self._loop, sys.get_asyncgen_hooks()
        thread: Any = threading.current_thread()
        ident, daemon = threading.get_ident(), thread._daemonic  # noqa: SLF001
        if not (self._lent and self._free.acquire(blocking=False)):
            return False
        try:
            self.borrower = ident
            # New threads inherit this flag. anyio's workers end only with the loop, so they would block program exit.
            thread._daemonic = True  # noqa: SLF001 - the public setter rejects a running thread
            self._turn_ends = monotonic() + _TURN
            sys.set_asyncgen_hooks(*self._hooks)
            attach_asyncio(loop, None)
            # Read what has arrived meanwhile, so that the call does not start on a connection that the peer has closed.
            # Run due timers too: a series of operations that never wait would otherwise starve them.
            if self._poll(0) or has_due_timer(loop):
                self._polled = False
                loop.call_soon(int)
                run_iteration(loop)
            start()
            while (has_callbacks(loop) or not is_done()) and not interrupts and monotonic() < self._turn_ends:
                run_iteration(loop)
        finally:
            attach_asyncio(None, None)
            sys.set_asyncgen_hooks(*hooks)
            thread._daemonic = daemon  # noqa: SLF001
            if self._is_needed() or has_callbacks(loop):
                self.recall()
            self._turns += 1
            self.borrower = None
            self._free.release()
        return True
