"""Reuses the connections of a transport that was never opened, and that its program will therefore never close.

A single call opens and closes its own connection, so it leaves nothing behind. A call that soon follows a successful
one to the same address keeps its connection, in a background task. That task ends when the connection has been idle for
``_IDLE``, when a call on it fails, when its owner is closed or garbage-collected, or when the event loop shuts down.
"""

from __future__ import annotations

import logging
from contextlib import suppress
from contextvars import Context
from math import inf
from typing import TYPE_CHECKING, ClassVar, Final, TypeVar

import anyio

from orbit_net._base.aio.backend import current_backend
from orbit_net._base.aio.tasks import Signal
from orbit_net._base.lru import BoundedDict
from orbit_net.errors import NetworkError, OrbitTimeout

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from orbit_net._base.aio.backend import EventLoop
    from orbit_net.client import Channel

Result = TypeVar("Result")
_log: Final = logging.getLogger("orbit_net.raft")

_IDLE: Final = 5.0
"""Seconds for which an unused connection is kept: longer than any usual interval between heartbeats."""
_CLOSE_GRACE: Final = 0.2
"""Seconds that closing waits for the peer to read the last frames."""
_MAX_ADDRESSES: Final = 1_000
"""The addresses whose last call is tracked: as many as a Raft cluster can have members."""


class LingeringChannels:
    """The kept channels of one event loop. Calls from any other loop each open their own."""

    def __init__(self) -> None:
        self._home: EventLoop | None = None
        self._kept: dict[str, _KeptChannel] = {}
        self._succeeded_at: BoundedDict[str, float] = BoundedDict(_MAX_ADDRESSES)

    async def call(
        self, address: str, make: Callable[[], Channel], call: Callable[[Channel], Awaitable[Result]]
    ) -> Result:
        """Await ``call`` with a channel to ``address``. ``make`` creates one."""
        if not self._claim_loop():
            async with make() as channel:
                return await call(channel)
        try:
            kept = self._kept_for(address, make)
            if kept is not None and await kept.wait_open():
                result = await kept.use(call)
            else:
                async with make() as channel:
                    result = await call(channel)
        except (NetworkError, OrbitTimeout):
            self.drop(address)  # the next call connects again, without a backoff
            raise
        self._succeeded_at[address] = anyio.current_time()
        return result

    def _claim_loop(self) -> bool:
        """Return whether the channels belong to the running event loop, which takes over from one that has ended."""
        if self._home is None or self._home.has_ended():
            self._kept, self._succeeded_at = {}, BoundedDict(_MAX_ADDRESSES)
            self._home = current_backend()
        return self._home.is_here()

    def _kept_for(self, address: str, make: Callable[[], Channel]) -> _KeptChannel | None:
        kept = self._kept.get(address)
        if kept is not None and not kept.is_retired:
            return kept
        self._kept = {name: each for name, each in self._kept.items() if not each.is_retired}
        if anyio.current_time() - self._succeeded_at.get(address, -inf) > _IDLE:
            return None
        kept = self._kept[address] = _KeptChannel(make())
        return kept

    def drop(self, address: str) -> None:
        """Close the channel to an address once its calls have ended. Does not wait."""
        if self._home is not None and self._home.is_here():
            self._succeeded_at.pop(address, None)
            if address in self._kept:
                self._kept[address].retire()

    async def aclose(self) -> None:
        """Close the idle channels. One with open calls closes after them."""
        if self._home is None or not self._home.is_here():
            return
        kept, self._kept = self._kept.values(), {}
        self._succeeded_at = BoundedDict(_MAX_ADDRESSES)
        for each in kept:
            each.retire()
        for each in kept:
            await each.wait_closed_if_idle()

    def __del__(self) -> None:
        for kept in self._kept.values():
            assert self._home is not None
            with suppress(RuntimeError):  # the event loop has closed
                self._home.call_soon(kept.retire)


class _KeptChannel:
    """A channel with the task that opens and closes it."""

    _running: ClassVar[set[_KeptChannel]] = set()
    """The open ones, since asyncio keeps only weak references to tasks."""

    def __init__(self, channel: Channel) -> None:
        self.is_retired = False
        self._channel = channel
        self._calls = 0
        self._idle_until = anyio.current_time() + _IDLE
        self._changed = Signal()
        self._opened = anyio.Event()
        self._closed = anyio.Event()
        # The connection outlives this call, so it must not inherit its deadline or identity.
        self._task = Context().run(current_backend().spawn, self._run)

    async def _run(self) -> None:
        self._running.add(self)
        try:
            with anyio.CancelScope() as scope:
                async with self._channel:
                    self._opened.set()
                    await self._wait_unused()
                    scope.deadline = anyio.current_time() + _CLOSE_GRACE
        except Exception:  # noqa: BLE001 - the next call opens its own channel, and gets that error
            _log.debug("the kept channel to %s failed", self._channel.target, exc_info=True)
        finally:
            self.is_retired = True
            self._running.discard(self)
            self._opened.set()
            self._closed.set()

    async def _wait_unused(self) -> None:
        while self._calls or not self.is_retired:
            with anyio.move_on_at(inf if self.is_retired else self._idle_until):
                await self._changed.wait()
            if self._calls:
                self._idle_until = anyio.current_time() + _IDLE
            elif anyio.current_time() >= self._idle_until:
                self.is_retired = True

    async def wait_open(self) -> bool:
        """Wait for the task to open the channel, and return whether it takes calls."""
        if not self._opened.is_set():
            await self._opened.wait()
        return not self.is_retired

    async def use(self, call: Callable[[Channel], Awaitable[Result]]) -> Result:
        """Await ``call``, and keep the channel open meanwhile."""
        self._calls += 1
        try:
            return await call(self._channel)
        finally:
            self._calls -= 1
            self._idle_until = anyio.current_time() + _IDLE
            if self.is_retired:
                self._changed.set()

    def retire(self) -> None:
        """Take no more calls, and close after the open ones."""
        self.is_retired = True
        self._changed.set()

    async def wait_closed_if_idle(self) -> None:
        """Wait until a retired channel has closed, unless it has open calls."""
        if not self._calls:
            await self._closed.wait()
