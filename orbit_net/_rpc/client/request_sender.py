"""Sends the messages of an iterable while another task receives: what full duplex needs and a generator cannot own."""

from __future__ import annotations

import logging
from collections.abc import AsyncIterable, Generator
from typing import TYPE_CHECKING, Any, Final, Protocol

import anyio
import anyio.lowlevel

from orbit_net._base.aio.backend import home
from orbit_net._base.aio.user_errors import is_cancelled, is_silent, let_through
from orbit_net.errors import RpcError

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable, Callable, Iterable


_log = logging.getLogger("orbit_net.client")

_GRACE: Final = 1.0
"""Seconds that an iterator has to close: the call is over, and its caller wants to go on."""
_BURST: Final = 64
"""Messages after which the other tasks get a turn: an iterable that is never waited for would keep them from it."""


class SendingCall(Protocol):
    """What a sender does with a call: :class:`~orbit_net.client.ClientStream` says what each means."""

    @property
    def method(self) -> str:
        """The path of the method, for the log."""

    @property
    def answered(self) -> bool:
        """Whether the server has ended the call, so that it wants no more messages."""

    async def send_message(self, message: Any) -> None:
        """Send one message."""

    async def end(self) -> None:
        """End the request."""

    def fail_by(self, error: BaseException) -> bool:
        """End the call because of ``error``; False, without an effect, when its end is settled."""


class RequestSender:
    """Runs in a task of the channel, so that it outlives no channel and is bound to no cancel scope of the caller.

    Its one cancel scope is entered before the iterator is begun and left after that is closed, because a generator may
    hold scopes of its own where it yields: one of ours that is entered then and left later would be left too early.
    """

    def __init__(self, call: SendingCall, messages: Iterable[Any] | AsyncIterable[Any]) -> None:
        self._call = call
        self._messages = messages
        self._home = home()
        self._scope = anyio.CancelScope()
        self._done = anyio.Event()
        self._stopped = False
        self._asking = False  # the iterator for its next message
        self._count = 0

    async def run(self) -> None:
        """Send everything and the end, then close the iterator, here, where it ran.

        A failing iterable ends the call with its error, whatever that is. Stops when the server has answered: nobody
        wants the rest. Raises only a KeyboardInterrupt or SystemExit that came when the call was over already.
        """
        try:
            with self._scope:
                if not self._stopped:
                    await self._send()
        except BaseException as error:
            if isinstance(error, anyio.get_cancelled_exc_class()) and is_cancelled():
                raise
            # Where somebody waits for the call, KeyboardInterrupt and SystemExit reach the program there.
            if not self._call.fail_by(_for_the_receiver(error)):
                let_through(error)
        finally:
            self._done.set()

    async def _send(self) -> None:
        messages = self._messages
        if isinstance(messages, AsyncIterable):
            source = aiter(messages)
            try:
                await self._send_all(source)
            finally:
                await self._close(getattr(source, "aclose", None))
        else:
            iterator = iter(messages)
            try:
                for message in iterator:
                    # The call is over: what the iterator has yet to give would be made for nobody.
                    if not await self._send_one(message):
                        return
                await self._end()
            finally:
                await self._close(iterator.close if isinstance(iterator, Generator) else None)

    async def _send_all(self, source: AsyncIterator[Any]) -> None:
        while True:
            self._asking = True
            try:
                message = await anext(source)
            except StopAsyncIteration:
                break
            finally:
                self._asking = False
            if not await self._send_one(message):
                return
        await self._end()

    async def _end(self) -> None:
        if not (self._stopped or self._call.answered):
            await self._sent(self._call.end())

    async def _send_one(self, message: Any) -> bool:
        self._count += 1
        if not self._count % _BURST:
            # A list of a million messages never waits where the server's window is large: the task that receives would
            # get its first turn at the end.
            await anyio.lowlevel.checkpoint()
        return not (self._stopped or self._call.answered) and await self._sent(self._call.send_message(message))

    async def _sent(self, sending: Awaitable[None]) -> bool:
        """Whether it was sent; if the call has failed, the receiving side reports it."""
        try:
            await sending
        except RpcError as error:
            self._call.fail_by(error)  # it may be a hook's, of which the receiving side knows nothing
            return False
        return True

    async def _close(self, close: Callable[[], Awaitable[None] | None] | None) -> None:
        """Close a generator now, and not when it is collected. What it raises comes too late to count."""
        if close is None:
            return
        scope = self._scope
        # The channel may be cancelling its tasks: the clean-up of the generator, which may have awaits of its own, is
        # to run all the same, for a bounded time.
        scope.shield = True
        scope.deadline = min(scope.deadline, anyio.current_time() + _GRACE)
        try:
            closing = close()
            if closing is not None:
                await closing
        except BaseException as error:  # noqa: BLE001 - there is nobody left to be told
            let_through(error)
            if not is_silent(error):
                _log.error("the request iterator of %s failed when it was closed", self._call.method, exc_info=True)

    def stop(self) -> None:
        """Stop sending: the call is being closed.

        An iterator that is waited for is cancelled. One that has yielded is closed as soon as what it gave has failed,
        which the end of the call sees to, unless a hook of the user's keeps it.
        """
        if not self._stopped:
            self._stopped = True
            # The garbage collector may close a call in another thread, or after its event loop has ended.
            self._home.call(self._interrupt)

    def _interrupt(self) -> None:
        if self._asking:
            self._scope.cancel()
        elif not self._done.is_set():
            self._scope.deadline = anyio.current_time() + _GRACE

    async def finish(self) -> None:
        """Wait until the iterator of a call that was closed is closed too, but no longer than a moment.

        Not to be cancelled.
        """
        # Shielded: this is called where the call is left, often because its task was cancelled, and what is left to be
        # done there is the closing of a generator.
        if not self._done.is_set():
            with anyio.CancelScope(shield=True), anyio.move_on_after(_GRACE):
                await self._done.wait()


def _for_the_receiver(error: BaseException) -> BaseException:
    """Return what may be raised in another task: no cancellation and no GeneratorExit, which would mean that one."""
    if not isinstance(error, (GeneratorExit, anyio.get_cancelled_exc_class())):
        return error
    kind = "GeneratorExit" if isinstance(error, GeneratorExit) else "foreign cancellation"
    wrapped = RuntimeError(f"the request iterator let a {kind} escape")
    wrapped.__cause__ = error
    return wrapped
