"""Runs a decoder with a limit on its work, so that it does not hold the event loop for long.

The decoder can run in either of two places:

- On the event loop's thread. If the decoder reaches the limit there, it is aborted, and its work so far is lost.
- In a thread of its own. There the decoder pauses each time it reaches the limit, and continues later. Each stretch of
  decoding up to the next pause is a *slice*, and takes about 4 ms.

The decoders are plain recursive functions, which cannot yield. A thread gives a decoder a stack that can be suspended.
The thread does not run in parallel with the event loop, though. The loop's thread blocks while the decoder does one
slice, and the decoder blocks while the loop runs::

    loop     advance() ......... other tasks   advance() ......... other tasks
    thread             slice 1                           slice 2

The two threads alternate because a decoder that ran in parallel would cause three problems:

- The loop would wait 5 ms for the GIL after each system call.
- Overload control would not see the decoder's work, because it only times the steps of a call.
- A virtual clock would skip ahead, because the loop would seem idle.

There is one exception to the alternation. A slice can end only when the decoder reports its work, and some code, such
as another library's parser, reports nothing for a long time. After 20 ms the loop therefore stops waiting for the
slice, and the two threads share the GIL as threads usually do.
"""

from __future__ import annotations

from contextlib import suppress
from contextvars import copy_context
from math import inf
from queue import Empty, SimpleQueue
from threading import Thread
from typing import TYPE_CHECKING, Any, Final

from orbit_net._base.observe.topics import stopwatch
from orbit_net._base.process_memory import free_address_space
from orbit_net._rpc.codec.meter import current_meter

if TYPE_CHECKING:
    from collections.abc import Callable

SLICE: Final = 12_000
"""Units of work in one slice: 3 to 5 ms. A small call needs three passes of the loop, and a switch costs 0.1 ms."""
_SLICE_SECONDS: Final = 0.004
"""The time after which a slice ends earlier. A unit of some input, such as deeply nested groups, takes much longer."""
_ATTEMPT_SECONDS: Final = 0.025
"""The same for an attempt. Ordinary data uses up its allowance first."""
_PATIENCE: Final = 0.02
"""Seconds for which the event loop waits for one slice."""
_SPARE_ADDRESS_SPACE: Final = 300 * 2**20
"""The address space that must be free for one more thread, whose stack and glibc arena take a quarter of that."""


class _Threads:
    """Counts the decoders' threads. One that ends leaves its address space to the next, so only a peak costs any."""

    def __init__(self) -> None:
        self._running: set[object] = set()
        self._peak = 0

    def enter(self, decoding: object) -> bool:
        """Count a thread that is about to start. Return False if the process cannot afford it."""
        if len(self._running) >= self._peak and free_address_space() < _SPARE_ADDRESS_SPACE:
            return False
        self._running.add(decoding)
        self._peak = max(self._peak, len(self._running))
        return True

    def leave(self, decoding: object) -> None:
        self._running.discard(decoding)


_threads: Final = _Threads()


class Stopped(BaseException):
    """Unwinds a decoder. It is no :class:`Exception`, which a decoder would take for invalid input."""


class Attempt:
    """The meter of a decoding on the event loop's thread, which gives up after ``allowance`` units."""

    __slots__ = ("_allowance", "_until", "units")

    def __init__(self, allowance: float = inf) -> None:
        self._allowance = allowance
        self._until = inf if allowance == inf else stopwatch.now() + _ATTEMPT_SECONDS
        self.units = 0

    def run(self, decode: Callable[[bytes], Any], data: bytes) -> Any:
        """Return ``decode(data)``. Raises :class:`Stopped` if that needs more work than the allowance."""
        token = current_meter.set(self)
        try:
            return decode(data)
        finally:
            current_meter.reset(token)

    def add(self, units: int) -> None:
        self.units += units
        if self.units > self._allowance or stopwatch.now() > self._until:
            raise Stopped

    def before_user_code(self) -> None:
        self._allowance = self._until = inf  # starting again would run that code twice


class SlicedDecoding:
    """The meter of ``decode(data)`` in a thread, which runs only during :meth:`advance`.

    Attributes:
        units: The work so far.
        needs_loop: The decoder has stopped before it ran any code of the program, or no thread can start.
    """

    def __init__(self, decode: Callable[[bytes], Any], data: bytes) -> None:
        self.units = 0
        self._is_running = False
        self.needs_loop = False
        self._job: tuple[Callable[[bytes], Any], bytes] | None = (decode, data)
        self._is_finished = False
        self._is_abandoned = False
        self._pause_at = SLICE
        self._until = inf
        self._message: Any = None
        self._error: BaseException | None = None
        # SimpleQueue.put() may be called from a finalizer, unlike the methods of an Event.
        self._to_thread: SimpleQueue[None] = SimpleQueue()
        self._to_loop: SimpleQueue[None] = SimpleQueue()

    # --- on the event loop ---

    def advance(self) -> bool:
        """Let the decoder do one slice, and return whether it has finished. Blocks for that long."""
        if not (self._is_running or self._is_finished):
            self._is_running = True
            self._until = stopwatch.now() + _SLICE_SECONDS
            if self._job is None:
                self._to_thread.put(None)
            else:
                self._start(*self._job)
        with suppress(Empty):
            while self._is_running and not self._is_finished:
                self._to_loop.get(timeout=_PATIENCE)
        return self._is_finished

    def _start(self, decode: Callable[[bytes], Any], data: bytes) -> None:
        self._job = None
        if _threads.enter(self):
            arguments = self._run, decode, data
            with suppress(RuntimeError):  # in a browser, at a limit on threads, or while the interpreter exits
                Thread(target=copy_context().run, args=arguments, name="orbit_net.decoder", daemon=True).start()
                return
        _threads.leave(self)
        self.needs_loop = True
        self._is_finished = True
        self._is_running = False

    @property
    def has_started(self) -> bool:
        """Whether :meth:`advance` was called."""
        return self._job is None

    def take(self) -> Any:
        """Return the message of a finished decoder, or raise its exception."""
        try:
            if self._error is not None:
                raise self._error
            return self._message
        finally:
            self._message = self._error = None

    def abandon(self) -> None:
        """Make the decoder stop at its next report. Does not block, and is safe in any thread."""
        self._is_abandoned = True
        self._message = self._error = None
        self._to_thread.put(None)

    # --- in the thread ---

    def _run(self, decode: Callable[[bytes], Any], data: bytes) -> None:
        current_meter.set(self)
        try:
            self._message = decode(data)
        except Stopped:
            pass
        except BaseException as error:  # noqa: BLE001 - take() raises it
            self._error = error
        if self._is_abandoned:
            self._message = self._error = None
        _threads.leave(self)
        self._is_finished = True
        self._hand_back()

    def _hand_back(self) -> None:
        self._is_running = False
        self._to_loop.put(None)

    def add(self, units: int) -> None:
        self.units += units
        is_due = self.units >= self._pause_at or stopwatch.now() > self._until
        if is_due and not self._is_abandoned:
            self._pause_at = self.units + SLICE
            self._hand_back()
            self._to_thread.get()
        if self._is_abandoned:
            raise Stopped

    def before_user_code(self) -> None:
        self.needs_loop = True
        raise Stopped
