"""The load balancer: assigns each call of a channel to one of several backends.

::

    resolver ──endpoints──▶ backends ──READY──▶ policy ──pick──▶ subchannel ──▶ stream

A call waits in at most one queue.

- If no backend is available, the call waits in the :class:`PickQueue`. The policy picks for it again when a backend or
  the resolver's result changes.
- If the picked backend has no free stream, the call waits in the queue of that backend's subchannel. The policy picks
  for it again if the connection fails or the backend is removed.

Two failures end a call instead of letting it wait in the :class:`PickQueue`, unless the call is wait-for-ready:

- All backends have failed.
- The resolver has failed, and there is no backend.

The balancer never awaits while it picks a backend or handles a change of state. Work that has to wait runs in
background tasks: the timers, the resolver, health checks and load report streams.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING

import anyio

from orbit_net._base.aio.alarm import PeriodicAlarm
from orbit_net._base.aio.tasks import start_shared
from orbit_net._rpc.client.balancer.backend import Backends
from orbit_net._rpc.client.balancer.config import OutlierDetection, PickFirst, picking_policy
from orbit_net._rpc.client.balancer.policies.builtin import policy_for
from orbit_net._rpc.client.balancer.server_watch import ServerWatch
from orbit_net._rpc.client.balancer.subchannel_pool import SubchannelPool
from orbit_net._rpc.client.connectivity import Connectivity
from orbit_net._rpc.client.resolver.resolver_wrapper import ResolverWrapper
from orbit_net._rpc.client.stream_shortage import still_waiting
from orbit_net._rpc.client.transport import WrappedCall
from orbit_net._rpc.deadline import inherited_deadline
from orbit_net.errors import ConfigurationError, ConnectError, NetworkError

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence
    from random import Random

    from orbit_net._base.aio.tasks import Tasks
    from orbit_net._rpc.client.balancer.backend import Backend
    from orbit_net._rpc.client.balancer.plan import Plan
    from orbit_net._rpc.client.balancer.policies.policy import Picker, PickInfo, Policy
    from orbit_net._rpc.client.call_context import CallContext
    from orbit_net._rpc.client.config.service_config import ServiceConfig
    from orbit_net._rpc.client.dialer import Connectors
    from orbit_net._rpc.client.resolver.resolution import Resolution, ResolvedEndpoint, Resolver
    from orbit_net._rpc.client.resolver.schedule import ResolveSettings
    from orbit_net._rpc.client.settings import ChannelSettings
    from orbit_net._rpc.client.stream import ClientConnection, TransportStream
    from orbit_net._rpc.client.subchannel import Subchannel
    from orbit_net._rpc.client.transport import ClientTransport, PendingCall
    from orbit_net.errors import OrbitError


class PickQueue:
    """A FIFO queue of calls that have no backend yet.

    ``hand`` gives a call to the backend that ``picker`` chooses. ``refusal`` returns the error for calls that are not
    wait-for-ready, or None while all may wait.
    """

    __slots__ = ("_again", "_calls", "_hand", "_picker", "_refusal", "_serving")

    def __init__(
        self,
        picker: Picker[Backend],
        hand: Callable[[PendingCall, Backend], None],
        refusal: Callable[[], OrbitError | None],
    ) -> None:
        self._picker = picker
        self._hand = hand
        self._refusal = refusal
        self._calls: dict[PendingCall, None] = {}
        self._serving = False
        self._again = False

    def __len__(self) -> int:
        return len(self._calls)

    def __contains__(self, call: PendingCall) -> bool:
        return call in self._calls

    def add(self, call: PendingCall) -> None:
        """Queue a call."""
        self._calls[call] = None

    def withdraw(self, call: PendingCall) -> None:
        """Remove a call, if it is queued."""
        self._calls.pop(call, None)

    def drain(self) -> list[PendingCall]:
        """Remove and return all calls."""
        calls, self._calls = list(self._calls), {}
        return calls

    def serve(self, *, each: bool) -> None:
        """Pick again for the queued calls. With ``each``, continue past a call that gets no backend.

        A pick may start a connection that fails synchronously and reenters this method. That causes another round
        afterwards instead of recursion.
        """
        self._again = True
        if self._serving:
            return
        self._serving = True
        try:
            while self._again:
                self._again = False
                self._serve(each=each)
        finally:
            self._serving = False

    def _serve(self, *, each: bool) -> None:
        picker, hand = self._picker, self._hand
        # Copy only if necessary: the queue may be long, and usually the first failed pick ends the round.
        for call in list(self._calls) if each else self._first():
            backend = picker.pick(call)
            # Handing over one hedged attempt may withdraw another from this queue.
            if backend is not None and call in self._calls:
                del self._calls[call]
                hand(call, backend)
        # Refuse only after picking, so that calls which got a backend are not affected.
        error = self._refusal() if self._calls else None
        if error is not None:
            for call in [call for call in self._calls if not call.wait_for_ready]:
                self._calls.pop(call, None)
                call.refuse(error)

    def _first(self) -> Iterator[PendingCall]:
        """Yield the head of the queue until it stays queued."""
        last = None
        while self._calls and (call := next(iter(self._calls))) is not last:
            last = call
            yield call


_HEDGE_PICKS = 8
"""The number of extra picks that a hedged attempt makes to find a different backend."""


class QueuedCall(WrappedCall):
    """A call in one subchannel's queue. If that refuses it, another backend may still take it."""

    __slots__ = ("_queues", "backend")

    def __init__(self, call: PendingCall, backend: Backend, queues: StreamQueues, *, wait_for_ready: bool) -> None:
        self.call = call
        self.backend = backend
        self.wait_for_ready = wait_for_ready
        self._queues = queues

    def begin(self, connection: ClientConnection) -> TransportStream | None:
        """Start the call on ``connection``."""
        return self._queues.begun(self, connection)

    def refuse(self, error: OrbitError) -> None:
        """Handle the subchannel's failure."""
        self._queues.refused(self, error)


class StreamQueues:
    """Tracks which calls wait in which subchannel's queue.

    A shared subchannel serves the calls of all its channels in FIFO order. ``resubmit`` picks another backend for a
    call; ``final`` means that there is no other.
    """

    __slots__ = ("_by_call", "_resubmit", "final")

    def __init__(self, resubmit: Callable[[PendingCall], None]) -> None:
        self._resubmit = resubmit
        self._by_call: dict[PendingCall, QueuedCall] = {}
        self.final = False

    def __len__(self) -> int:
        return len(self._by_call)

    def hand(self, call: PendingCall, backend: Backend) -> None:
        """Start ``call`` on ``backend``, or queue it there if no stream is free."""
        if (connection := backend.queue.free()) is not None:
            stream = call.begin(connection)
            if stream is not None and backend.watched:
                stream.watcher = backend
            return
        # A failing backend refuses its queue, and those calls are picked again. A wait-for-ready call stays only if
        # there is no other backend.
        queued = QueuedCall(call, backend, self, wait_for_ready=self.final and call.wait_for_ready)
        self._by_call[call] = queued
        backend.subchannel.submit(queued)

    def begun(self, queued: QueuedCall, connection: ClientConnection) -> TransportStream | None:
        """Start a queued call, for which a stream is now free."""
        call = queued.call
        del self._by_call[call]
        stream = call.begin(connection)
        if stream is not None and queued.backend.watched:
            stream.watcher = queued.backend
        return stream

    def refused(self, queued: QueuedCall, error: OrbitError) -> None:
        """Pick again for a call whose backend failed, or refuse it if there is no other."""
        del self._by_call[queued.call]
        if self.final:
            queued.call.refuse(error)
        else:
            self._resubmit(queued.call)

    def withdraw(self, call: PendingCall) -> None:
        """Remove a call from its subchannel's queue, if it is in one."""
        queued = self._by_call.pop(call, None)
        if queued is not None:
            queued.backend.subchannel.withdraw(queued)

    def report_timeout(self, call: PendingCall) -> str | None:
        """Report the timeout of a call to the subchannel in whose queue it waits, if there is one."""
        queued = self._by_call.get(call)
        return None if queued is None else queued.backend.subchannel._report_timeout(queued)  # noqa: SLF001

    def recall(self, backend: Backend) -> list[PendingCall]:
        """Remove this balancer's calls from a backend's queue, and return them in order."""
        by_call = self._by_call
        ours = [one for one in backend.subchannel.queue if isinstance(one, QueuedCall) and one.backend is backend]
        for queued in ours:
            del by_call[queued.call]
            backend.subchannel.withdraw(queued)
        return [queued.call for queued in ours]


def _pick_untried(call: PendingCall, backend: Backend, picker: Picker[Backend]) -> Backend:
    """Try to pick a backend that no other attempt of the call uses. Fall back to the last pick."""
    for _ in range(_HEDGE_PICKS):
        # Pick again instead of scanning the backends, so that weights apply to hedges too.
        if not any(connection in call.tried for connection in backend.queue.connections):
            break
        backend = picker.pick(call) or backend
    return backend


_EAGER_REBUILD_LIMIT = 256
"""Up to this many backends, the picker is rebuilt after every change."""
_REBUILD_INTERVAL = 1e-5
"""Seconds between picker rebuilds for each further backend: ten times the cost of a rebuild."""


class Balancer:
    """The :class:`~orbit_net._rpc.client.transport.ClientTransport` of a channel that balances over several addresses.

    Resolution starts with the first call or :meth:`connect`; ``error`` holds its last failure. ``plan`` applies until
    the first result. ``configure`` then receives each result's service config, or None, and returns the new plan.
    ``context_for`` returns the context for internal calls on a subchannel. ``observer`` is called after each change of
    ``state`` and must not block. ``on_capacity`` is as for a stream queue, and must be set before the first resolution.
    """

    def __init__(
        self,
        target: str,
        resolver: Resolver,
        connectors: Connectors,
        settings: ChannelSettings,
        *,
        plan: Plan,
        configure: Callable[[ServiceConfig | None], Plan],
        context_for: Callable[[ClientTransport], CallContext],
        observer: Callable[[Balancer], None],
        resolve: ResolveSettings,
        pool: SubchannelPool | None,
        random: Random,
    ) -> None:
        self.state = Connectivity.IDLE
        self.error: OrbitError | None = None
        self.on_capacity: Callable[[], None] | None = None
        self.plan = plan
        self.policy: Policy[Backend] = policy_for(plan.balancing, random)
        self._target = target
        self._configure = configure
        self._observer = observer
        self._random = random
        self._private = pool is None
        self._pool = SubchannelPool() if pool is None else pool
        on_connection, on_state = self._on_connection, self._on_backend_state
        self.backends = Backends(
            target, connectors, settings, random, self._pool, on_connection=on_connection, on_state=on_state
        )
        self._resolving = ResolverWrapper(
            resolver,
            resolve,
            target,
            random,
            timeout=settings.connect_timeout,
            on_resolution=self.on_resolution,
            on_error=self._on_resolver_error,
        )
        self._server_watch = ServerWatch(context_for, settings.backoff, random)
        self._stream_queues = StreamQueues(self.submit)
        self._pick_queue = PickQueue(self, self._stream_queues.hand, self._refusal)
        self._picker: Picker[Backend] | None = None
        self._idle: dict[Backend, None] = {}
        self._stale = True
        self._rebuild_at = -math.inf
        self._failed = False
        self._started = False
        self._tasks: Tasks | None = None
        self._scope: anyio.CancelScope | None = None
        self._alarm = PeriodicAlarm(lambda: dict(self._periods()))

    # --- lifecycle -------------------------------------------------------------------------------

    def start(self, tasks: Tasks) -> None:
        """Start the background tasks in ``tasks``. Does not resolve or connect."""
        self._tasks = tasks
        if self._private:
            self._pool.attach(tasks)
        start_shared(tasks, self._run)

    async def _run(self) -> None:
        inherited_deadline.set(None)
        if self.state is Connectivity.SHUTDOWN:
            return
        with anyio.CancelScope() as self._scope:
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(self._resolving.run)
                tasks.start_soon(self._alarm.run)

    def connect(self) -> None:
        """Start resolving if that has not happened yet, and reconnect idle backends."""
        if self.state is Connectivity.SHUTDOWN:
            return
        if not self._started:
            self._started = True
            self._resolving.resolve_soon()
        self._connect_idle()
        if self.policy.lazy:
            for backend in list(self.backends)[:1]:
                backend.subchannel.connect()
        self._update_state()

    def close(self) -> None:
        """Fail queued calls and close the connections. Those of a shared pool stay open for its other users."""
        if self.state is Connectivity.SHUTDOWN:
            return
        self.state, self._failed = Connectivity.SHUTDOWN, True  # stops all picks
        if self._scope is not None:
            self._scope.cancel()
        waiting = self._pick_queue.drain()
        for backend in list(self.backends):
            waiting += self._stream_queues.recall(backend)
            self._release(backend)
        if self._private:
            self._pool.close()
        for call in waiting:
            call.refuse(NetworkError("the channel is closed"))
        self._observer(self)
        self._notify()

    def _notify(self) -> None:
        if self.on_capacity is not None:
            self.on_capacity()

    async def wait_idle(self) -> None:
        """Wait until the balancer's unshared connections have ended."""
        if self._private:
            await self._pool.wait_idle()

    @property
    def subchannels(self) -> tuple[Subchannel, ...]:
        """The subchannels, in resolver order."""
        return tuple(backend.subchannel for backend in self.backends)

    @property
    def last_error(self) -> OrbitError | None:
        """The reason why no backend can be picked; None if one is READY or the first resolution is pending."""
        return self.backends.last_error if len(self.backends) else self.error

    @property
    def capacity(self) -> int | None:
        """The sum of the connected servers' concurrent stream limits; None if none is connected."""
        known = [one.capacity for one in self.subchannels]
        return sum(capacity for capacity in known if capacity is not None) if any(known) else None

    # --- calls -----------------------------------------------------------------------------------

    def submit(self, call: PendingCall) -> None:
        """Give ``call`` a stream now or when one is free, or refuse it."""
        if self._idle:
            self._connect_idle()
        backend = self.pick(call)
        if backend is None:
            self._delay(call)
            return
        # Send a hedge to a different server. Not with a lazy policy, where the key determines the backend and further
        # picks would open needless connections.
        if call.tried and not self.policy.lazy:
            backend = _pick_untried(call, backend, self)
        self._stream_queues.hand(call, backend)

    def offer(self, call: PendingCall) -> bool:
        """Start ``call`` if a stream is free for it. Return whether it was started.

        If the picked backend is full, another is used, unless the call's key determines the backend.
        """
        if self._idle:
            self._connect_idle()
        backend = self.pick(call)
        if backend is None:
            return False
        if call.tried and not self.policy.lazy:
            backend = _pick_untried(call, backend, self)
        if backend.queue.free() is None:
            if self.policy.lazy:
                backend.subchannel.connect()
                return False
            free = [other for other in self.backends.ready if other.queue.free() is not None]
            if not free:
                return False
            backend = min(free, key=lambda other: other.active)
        self._stream_queues.hand(call, backend)
        return True

    def pick(self, call: PickInfo) -> Backend | None:
        """Return the backend for a call, or None when it has to wait."""
        if self._failed:
            return None
        if self._stale and anyio.current_time() >= self._rebuild_at:
            self._rebuild_picker()
        picker = self._picker
        backend = None if picker is None else picker.pick(call)
        # The picker may be stale. Rebuild it before using a backend that was lost, or making the call wait.
        if self._stale and (backend is None or not (self.policy.lazy or backend.state is Connectivity.READY)):
            self._rebuild_picker()
            picker = self._picker
            backend = None if picker is None else picker.pick(call)
        return backend

    def _rebuild_picker(self) -> None:
        """Rebuild the picker from the READY backends.

        With many backends, rebuilds are rate-limited, so a new backend may be used late. A lost one is noticed when
        picked.
        """
        now, ready = anyio.current_time(), self.backends.ready
        self._stale = False
        self._picker = self.policy.update_state(ready, now)
        self.backends.emit_weights(now)
        # The interval starts afterwards: on a busy machine a rebuild can outlast it, and every pick would then rebuild.
        interval = max(0, len(self.backends) - _EAGER_REBUILD_LIMIT) * _REBUILD_INTERVAL
        self._rebuild_at = anyio.current_time() + interval

    def _delay(self, call: PendingCall) -> None:
        if self._tasks is None:
            raise ConfigurationError("the channel is not open: use it inside 'async with Channel(...) as channel'")
        if self.state is Connectivity.SHUTDOWN:
            call.refuse(NetworkError("the channel is closed"))
            return
        if not self._started:
            self.connect()
        if self._failed:
            self.backends.demand()
        # After a freeze, the resolver's error may be older than its backoff.
        is_overdue = self.error is not None and self._resolving.schedule.due < anyio.current_time()
        error = None if call.wait_for_ready or is_overdue else self._refusal()
        if error is not None:
            call.refuse(error)
        else:
            self._pick_queue.add(call)

    def withdraw(self, call: PendingCall) -> None:
        """Remove ``call`` from its queue, if it is in one."""
        self._pick_queue.withdraw(call)
        self._stream_queues.withdraw(call)

    def _report_timeout(self, call: PendingCall) -> str | None:
        """Return what ``call``, which has timed out, was waiting for. A shortage of streams is also logged."""
        if call in self._pick_queue and self.last_error is None:
            return still_waiting(self._target, is_resolving=not len(self.backends))
        return self._stream_queues.report_timeout(call)

    def _refusal(self) -> OrbitError | None:
        """Return the error for calls that are not wait-for-ready; None while they may wait."""
        return self.last_error if self._failed or not len(self.backends) else None

    # --- the states of backends ------------------------------------------------------------------

    def _on_connection(self, backend: Backend) -> None:
        """Handle a state change of a backend's subchannel."""
        state, merged, rested = backend.subchannel.state, self.policy.merged, backend.subchannel.rested
        if state is Connectivity.READY:
            self._watch_server(backend)
        else:
            self._server_watch.end(backend)
        backend.update_state()
        # The server may have moved, so re-resolve, unless our idle timeout closed the connection.
        if state in (Connectivity.IDLE, Connectivity.TRANSIENT_FAILURE) and not rested:
            self._resolving.resolve_soon()
        # Eager policies keep all backends connected, and lazy ones keep retrying failed backends (gRFC A61). After an
        # idle timeout, wait for the next call, or an unused channel would reconnect forever.
        if state is Connectivity.IDLE and (backend.failing or not self.policy.lazy):
            if rested:
                self._idle[backend] = None
            else:
                backend.subchannel.connect()
        # After GOAWAY, move queued calls to other backends. With pick first there are none, so the calls wait for the
        # next connection.
        if state is Connectivity.IDLE and not merged:
            for call in self._stream_queues.recall(backend):
                self.submit(call)
        elif state is Connectivity.SHUTDOWN:
            self.close()  # the shared subchannel pool was closed

    def _on_backend_state(self, backend: Backend, before: Connectivity) -> None:
        """Handle a backend's state change, unless it has been removed."""
        if backend in self.backends:
            self.backends.changed(backend, before)
            self._stale = True
            self._update_state()
            self._notify()
            # CONNECTING makes nothing new pickable.
            if len(self._pick_queue) and backend.state is not Connectivity.CONNECTING:
                self._pick_queue.serve(each=self.policy.lazy)

    def _connect_idle(self) -> None:
        """Reconnect the backends that the idle timeout disconnected."""
        idle, self._idle = self._idle, {}
        for backend in idle:
            if backend in self.backends:
                backend.subchannel.connect()

    def _watch_server(self, backend: Backend) -> None:
        assert self._tasks is not None
        self._server_watch.begin(backend, None if self.policy.merged else self.plan.health_check, self._tasks)

    def _release(self, backend: Backend) -> None:
        self._server_watch.end(backend)
        self._idle.pop(backend, None)
        self.backends.release(backend)

    def _update_state(self) -> None:
        """Recompute the aggregate state."""
        if self.state is Connectivity.SHUTDOWN:
            return
        self._failed = self.backends.failed and not self.policy.merged
        if len(self.backends):
            state = self.policy.aggregate(self.backends.counts)
        elif self.error is not None:
            state = Connectivity.TRANSIENT_FAILURE
        else:
            state = Connectivity.CONNECTING if self._started else Connectivity.IDLE
        if state is not self.state:
            self.state = state
            self._observer(self)

    # --- resolver results ------------------------------------------------------------------------

    def _on_resolver_error(self, error: OrbitError) -> None:
        """Keep the current backends. If there are none, calls fail with ``error``."""
        self.error = error
        self._update_state()
        self._pick_queue.serve(each=self.policy.lazy)

    def on_resolution(self, resolution: Resolution) -> None:
        """Apply a resolver result. Raises :class:`ConnectError` if it has no endpoints."""
        if self.state is Connectivity.SHUTDOWN:
            return
        plan = self._configure(resolution.service_config)
        dropped: list[Backend] = []
        if plan != self.plan:
            dropped = self.backends.renew(())
            self.policy = policy_for(plan.balancing, self._random)
        self.plan = plan
        self.error = None if resolution.endpoints else ConnectError(f"{self._target} has no address")
        self._update_backends(resolution.endpoints, dropped)
        if self.error is not None:
            raise self.error

    def _update_backends(self, endpoints: Sequence[ResolvedEndpoint], dropped: list[Backend]) -> None:
        policy, backends, settings = self.policy, self.backends, picking_policy(self.plan.balancing)
        self._stream_queues.final = policy.merged
        if policy.merged and endpoints:
            assert isinstance(settings, PickFirst)
            dropped += backends.merge(endpoints, self._target, settings)
        else:
            dropped += backends.renew(endpoints)
        backends.configure(self.plan.weighted, self._detection)
        backends.set_max_connections(self.plan.max_connections)
        self._alarm.nudge()
        policy.update_backends(list(backends))
        self._picker, self._stale = None, True
        # Recall calls from removed backends before releasing them, which would refuse the calls. Resubmit them last,
        # since a pick may connect a backend.
        calls = [call for backend in dropped for call in self._stream_queues.recall(backend)]
        for backend in dropped:
            self._release(backend)
        for backend in backends:
            if self.on_capacity is not None:
                backend.queue.on_capacity = self.on_capacity
            if backend.state is Connectivity.IDLE and backend.subchannel.state is Connectivity.READY:
                # Already connected by another channel or the previous policy, so no state change will start the health
                # check.
                self._watch_server(backend)
            backend.update_state()
            if not policy.lazy:
                backend.subchannel.connect()
        self._update_state()
        for call in calls:
            self.submit(call)
        self._notify()
        self._pick_queue.serve(each=self.policy.lazy)

    @property
    def _detection(self) -> OutlierDetection | None:
        # Outlier detection does not apply to pick first, whose subchannel fails over by itself.
        balancing = self.plan.balancing
        return balancing if isinstance(balancing, OutlierDetection) and not self.policy.merged else None

    # --- timers ----------------------------------------------------------------------------------

    def _periods(self) -> Iterator[tuple[Callable[[float], None], float]]:
        """Yield each periodic job and its period."""
        detection, weighted = self._detection, self.plan.weighted
        if detection is not None:
            yield self.backends.sweep, detection.interval
        if weighted is not None:
            yield self._weigh, weighted.update_period

    def _weigh(self, now: float) -> None:
        self.policy.tick(now)
        self.backends.emit_weights(now)

    def __repr__(self) -> str:
        ready = self.backends.counts.get(Connectivity.READY, 0)
        shown = [f"{self.policy.name} {self.state.value}", f"{ready} of {len(self.backends)} ready"]
        shown.append(f"{len(self._pick_queue) + len(self._stream_queues)} waiting")
        if self.error is not None:
            shown.append(str(self.error))
        return f"<Balancer {', '.join(shown)}{self.backends!r}>"
