"""The future of a channel's readiness."""

from __future__ import annotations

from concurrent import futures
from contextlib import suppress
from math import inf
from typing import TYPE_CHECKING, Any

from orbit_net._rpc.sync.loops import current_threads
from orbit_net.grpcio._interfaces import Future
from orbit_net.grpcio._types import ChannelConnectivity, FutureCancelledError, FutureTimeoutError

if TYPE_CHECKING:
    from collections.abc import Callable
    from threading import Lock

    from orbit_net.grpcio._interfaces import Channel


class _ChannelReadyFuture(Future):
    def __init__(self, channel: Channel) -> None:
        self._future: futures.Future[bool] = futures.Future()  # False means cancelled
        self._waiters: set[Lock] = set()
        self._future.add_done_callback(self._wake)
        self._future.add_done_callback(lambda _: channel.unsubscribe(self._on_state))
        channel.subscribe(self._on_state, try_to_connect=True)

    def _wake(self, _: object) -> None:
        for waiter in self._waiters.copy():
            waiter.release()

    def _on_state(self, state: ChannelConnectivity) -> None:
        if state is ChannelConnectivity.READY:
            self._finish(ready=True)

    def _finish(self, *, ready: bool) -> bool:
        with suppress(futures.InvalidStateError):
            self._future.set_result(ready)
            return True
        return False

    def cancel(self) -> bool:
        return self._finish(ready=False)

    def cancelled(self) -> bool:
        return self._future.done() and not self._future.result()

    def running(self) -> bool:
        return not self._future.done()

    def done(self) -> bool:
        return self._future.done()

    def result(self, timeout: float | None = None) -> None:
        # Not the future's own wait, which would freeze a browser.
        threads = current_threads()
        waiter = threads.new_lock()
        waiter.acquire()
        self._waiters.add(waiter)
        try:
            if not (self.done() or threads.acquire(waiter, inf if timeout is None else timeout)):
                raise FutureTimeoutError
        finally:
            self._waiters.discard(waiter)
        if not self._future.result():
            raise FutureCancelledError

    exception = traceback = result

    def add_done_callback(self, fn: Callable[[Any], object]) -> None:
        self._future.add_done_callback(lambda _: fn(self))


def channel_ready_future(channel: Channel) -> Future:
    """Start connecting, and return a future that is done when the channel is READY."""
    return _ChannelReadyFuture(channel)
