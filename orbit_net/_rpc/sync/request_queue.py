"""Request messages on their way from the thread that makes them to the event loop that sends them."""

from __future__ import annotations

from collections import deque
from collections.abc import Generator
from contextlib import suppress
from contextvars import copy_context
from typing import TYPE_CHECKING, Final, Generic, Self, TypeVar

from orbit_net._base.aio.tasks import Signal
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from collections.abc import Iterable

    from orbit_net._rpc.sync.loop_thread import LoopThread


Request = TypeVar("Request")

_AHEAD: Final = 32
"""Messages that an iterable may be ahead of the call: enough that its thread seldom has to wait for the other one."""


class RequestQueue(Generic[Request]):
    """A plain iterable, which may block, as an asynchronous one: :meth:`feed` runs it, in a thread that may wait.

    That thread waits while the queue is full, and so for the window of the server.
    """

    def __init__(self, thread: LoopThread) -> None:
        self._thread = thread
        self._messages: deque[Request] = deque()
        self._added = Signal()
        self._taken = Signal()
        self._called = False
        self._ended = False
        self._closed = False
        self._error: BaseException | None = None

    # --- in the thread that makes the messages ---------------------------------------------------

    def feed(self, messages: Iterable[Request]) -> None:
        """Queue all of ``messages`` and the end, or as many as are wanted. Raises what the iterable does."""
        iterator = iter(messages)
        try:
            for message in iterator:
                if len(self._messages) >= _AHEAD:
                    self._thread.run(self._room)
                if self._closed:
                    break
                self._messages.append(message)
                self._wake()
        finally:
            if isinstance(iterator, Generator):
                iterator.close()  # now, and not when it is collected
        self._end()

    def _end(self, error: BaseException | None = None) -> None:
        self._error = error
        self._ended = True
        self._wake()

    def _wake(self) -> None:
        # Once for all that is queued until the loop has its turn: it looks at the queue after that and misses nothing.
        if not self._called:
            self._called = True
            self._thread.call_soon(self._look)

    # --- in the loop -----------------------------------------------------------------------------

    def _look(self) -> None:
        self._called = False
        self._added.set()

    async def _room(self) -> None:
        while len(self._messages) > _AHEAD // 2 and not self._closed:
            await self._taken.wait()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Request:
        while not self._messages:
            if self._ended and not self._messages:  # the last one may have come between the two
                if self._error is not None:
                    raise self._error
                raise StopAsyncIteration
            await self._added.wait()
        self._taken.set()
        return self._messages.popleft()

    async def aclose(self) -> None:
        """Want no more: the iterable is closed when it gives its next message."""
        self._closed = True
        self._taken.set()


class RequestThread(RequestQueue[Request]):
    """The same for a thread that has something else to do: ``messages`` run in one of their own, in its context."""

    def __init__(self, thread: LoopThread, messages: Iterable[Request]) -> None:
        super().__init__(thread)
        self._iterable = messages
        self._context = copy_context()

    def __aiter__(self) -> Self:
        # A daemon: an iterable that waits for something must not keep the program from its end.
        self._thread.threads.start(self._context.run, self._run)
        return self

    def _run(self) -> None:
        with suppress(ConfigurationError):  # the program ends
            try:
                self.feed(self._iterable)
            except BaseException as error:  # noqa: BLE001 - the call raises it where its replies are received
                self._end(error)
