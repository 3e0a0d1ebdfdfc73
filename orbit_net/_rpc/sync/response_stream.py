"""The replies of a call, for a thread that blocks."""

from __future__ import annotations

from collections import deque
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final, Generic, Self, TypeVar

from orbit_net._base.public import set_module
from orbit_net._rpc.client.stub import CallFacts
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable
    from types import TracebackType

    from orbit_net._rpc.client.call import ClientStream as AsyncStream
    from orbit_net._rpc.sync.loop_thread import LoopThread


Reply = TypeVar("Reply")
Result = TypeVar("Result")

_BURST: Final = 64
"""Messages that are fetched from the loop in one go if they are there."""


@set_module("orbit_net.sync")
class ResponseStream(CallFacts, Generic[Reply]):
    """The replies of a call, to be iterated over. Its request is on its way already.

    Leaving its ``with`` block, :meth:`close`, and dropping it cancel the call if it is still open: the server is told.
    So does a KeyboardInterrupt that comes while a message is waited for. Raises
    :class:`~orbit_net.errors.RpcError` when the call fails. One thread may receive at a time.
    """

    _over = True  # until there is something to close

    def __init__(self, thread: LoopThread, call: AsyncStream[Any, Reply], owner: object) -> None:
        super().__init__(call)
        self._thread = thread
        self._owner = owner  # the channel, which would be closed when nobody has it any more
        self._arrived: deque[Reply | None] = deque()
        self._error: BaseException | None = None
        self._over = False

    def _run(self, function: Callable[..., Awaitable[Result]], *args: Any) -> Result:
        return self._thread.run(function, *args, interrupted=self._call.close)

    def _receive(self) -> Reply | None:
        if not self._arrived:
            if self._error is not None:
                raise self._error
            self._run(self._fetch)
        return self._arrived.popleft()

    async def _fetch(self) -> None:
        """Take what has arrived, after a wait for the first; an error comes after the messages before it."""
        try:
            while True:
                message = await self._call.recv_message()
                self._arrived.append(message)
                if message is None or len(self._arrived) == _BURST or not self._call.arrived:
                    return
        except Exception as error:
            if not self._arrived:
                raise
            self._error = error

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Reply:
        try:
            message = None if self._over else self._receive()
        except BaseException:
            self.close()
            raise
        if message is None:
            self.close()
            raise StopIteration
        return message

    def close(self) -> None:
        """Cancel the call if it is still open. Does not wait, may be called more than once and by any thread."""
        if not self._over:
            with suppress(ConfigurationError):  # the program ends, or this is a forked process
                self._thread.call_soon(self._call.close)
            self._over = True

    def cancel(self) -> None:
        """Do the same."""
        self.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def __del__(self) -> None:
        self.close()

    def __repr__(self) -> str:
        return f"<{type(self).__name__} of {self._call!r}>"
