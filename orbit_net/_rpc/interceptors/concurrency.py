"""Load shedding: a server interceptor that limits the number of concurrent calls."""

from __future__ import annotations

from collections import deque
from math import inf
from typing import TYPE_CHECKING, Any, Final

import anyio
from grpclib.const import Status

from orbit_net._base.aio.backend import current_backend
from orbit_net._base.fork import fork_safe_lock
from orbit_net._base.lru import BoundedDict
from orbit_net._base.observe.topics import stopwatch
from orbit_net._base.public import set_module
from orbit_net._base.validation import invalid_argument, whole
from orbit_net._rpc.overload.adaptive_limit import AdaptiveLimit
from orbit_net._rpc.overload.limits import has_timed_out
from orbit_net._rpc.overload.pacer import current_pacer
from orbit_net._rpc.overload.shedding import SHED, SHED_STATUSES, is_essential
from orbit_net._rpc.overload.start_queue import MAX_KINDS

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from grpclib.exceptions import GRPCError

    from orbit_net._base.aio.backend import EventLoop
    from orbit_net._rpc.server.call import ServerStream


_counting: Final = fork_safe_lock()
"""Held while slots and queues change. One for all limits, so that they can be pickled for worker processes."""


@set_module("orbit_net.interceptors")
class ConcurrencyLimit:
    """A load-shedding server interceptor: runs at most ``limit`` calls, queues ``queue`` more, and rejects the rest.

    A rejected call fails immediately with ``status``: RESOURCE_EXHAUSTED, or UNAVAILABLE to make clients retry
    elsewhere. Either carries a ``RetryInfo``. The queue is FIFO; a call leaves it when it is cancelled or its deadline
    passes. Several servers can share one limit, also in different threads. For monitoring, ``active`` and ``waiting``
    count the running and queued calls, and ``shed`` all calls rejected so far.

    Without ``limit``, a unary method gets a limit of its own once all its calls have become slow and some have missed
    their deadlines. It keeps that limit only if the latency falls. A call without a deadline counts as late after 1 s
    plus three times the method's usual latency. Streams are then not limited, there is no queue, and the attribute
    ``limit`` is 0.

    Health checks, reflection, channelz, load reports and the services of a cluster are never counted or rejected.

    Put it after authentication, or unauthenticated calls use up the limit.
    """

    def __init__(self, limit: int | None = None, *, queue: int = 0, status: Status = Status.RESOURCE_EXHAUSTED) -> None:
        whole("ConcurrencyLimit.limit", limit, 1, optional=True)
        whole("ConcurrencyLimit.queue", queue, 0)
        if status not in SHED_STATUSES:
            raise invalid_argument("ConcurrencyLimit.status", status, "RESOURCE_EXHAUSTED or UNAVAILABLE")
        if limit is None and queue:
            raise invalid_argument("ConcurrencyLimit.queue", queue, "0 unless a limit is given")
        self._methods: BoundedDict[str, AdaptiveLimit] | None = BoundedDict(MAX_KINDS) if limit is None else None
        self.limit = limit or 0
        self.queue = queue
        self.active = 0
        self.shed = 0
        self._status = status
        self._queue: deque[tuple[EventLoop, anyio.Event]] = deque()

    @property
    def _side(self) -> str | None:
        """A fixed limit also works on a channel. The adaptive one needs a server's call."""
        return None if self._methods is None else "server"

    @property
    def waiting(self) -> int:
        """The number of queued calls."""
        return len(self._queue)

    async def __call__(
        self, call: ServerStream[Any, Any], proceed: Callable[[ServerStream[Any, Any]], Awaitable[None]], /
    ) -> None:
        """Run the call once fewer than ``limit`` calls are running, or reject it if the queue is full."""
        if is_essential(call.method):
            await proceed(call)
        elif self._methods is None:
            await self._enter(call)
            try:
                await proceed(call)
            finally:
                self._leave()
        elif call._call_state.client_streaming or call._call_state.server_streaming:
            await proceed(call)
        else:
            await self._run_adaptively(self._methods, call, proceed)

    async def _run_adaptively(
        self,
        methods: BoundedDict[str, AdaptiveLimit],
        call: ServerStream[Any, Any],
        proceed: Callable[[ServerStream[Any, Any]], Awaitable[None]],
    ) -> None:
        clock = stopwatch.now  # not an event loop's clock: the servers of several loops may share this limit
        began, deadline = clock(), call.deadline
        timeout = inf if deadline is None else deadline.time_remaining()
        connection = call._call_state.stream.connection.writer
        with _counting:
            limit = methods[call.method] = methods.get(call.method) or AdaptiveLimit()
            concurrency = limit.enter(call, connection, began)
            if not concurrency:
                raise self._rejection(call, f"{SHED} (ConcurrencyLimit)", is_overload=True)
            self.active += 1
        try:
            await proceed(call)
        finally:
            now = clock()
            with _counting:
                self.active -= 1
                limit.leave(call)
                if not call.cancelled or has_timed_out(now - began, timeout):
                    limit.observe(now, now - began, concurrency, timeout, is_cancelled=call.cancelled)

    def _rejection(self, call: ServerStream[Any, Any], message: str, *, is_overload: bool) -> GRPCError:
        self.shed += 1
        current_pacer().report_shed(call.method, "its ConcurrencyLimit is reached")
        return call._call_state.shed_error(message, self._status, is_overload=is_overload)

    async def _enter(self, call: ServerStream[Any, Any]) -> None:
        with _counting:
            if self.active < self.limit:
                self.active += 1
                return
            # Shed early: an unbounded queue would make every call late under overload.
            if len(self._queue) >= self.queue:
                message = f"the server is busy: {self.limit} calls are being handled (ConcurrencyLimit)"
                raise self._rejection(call, message, is_overload=False)
            turn = anyio.Event()
            waiter = current_backend(), turn
            self._queue.append(waiter)
        try:
            await turn.wait()
        except BaseException:
            with _counting:
                if waiter in self._queue:
                    self._queue.remove(waiter)
                else:  # it got a slot just before the cancellation
                    self._leave()
            raise

    def _leave(self) -> None:
        """Release a slot. Invariant: no call is queued while a slot is free."""
        with _counting:
            if self._queue:
                # Hand the slot over directly. If it were freed, a new call could take it and starve the queue.
                loop, turn = self._queue.popleft()
                loop.call(turn.set)
            else:
                self.active -= 1

    def __repr__(self) -> str:
        if self._methods is not None:
            return f"<ConcurrencyLimit adaptive, {self.active} active, {self.shed} shed>"
        return f"<ConcurrencyLimit {self.active} of {self.limit} active, {self.waiting} waiting, {self.shed} shed>"
