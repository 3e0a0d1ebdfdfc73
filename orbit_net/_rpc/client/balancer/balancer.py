"""Puts each call of a channel on one of many connections.

    resolver ──endpoints──▶ backends ──READY──▶ policy ──pick──▶ subchannel ──▶ stream

A call without a backend waits here, in order, or is refused when all backends fail. A call whose backend has no free
stream waits there, and comes back when that backend is lost. Nothing here waits: everything is decided in the task of
whoever brings the call or the news, and tasks of their own keep the time, ask the resolver, and ask servers for their
health and load.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING

import anyio

from orbit_net._base.aio.timer import PeriodicAlarm
from orbit_net._rpc.client.balancer.backend import Backends
from orbit_net._rpc.client.balancer.config import OutlierDetection, PickFirst, picking_policy
from orbit_net._rpc.client.balancer.policies.registry import policy_for
from orbit_net._rpc.client.balancer.server_watch import ServerWatch
from orbit_net._rpc.client.balancer.subchannel_pool import SubchannelPool
from orbit_net._rpc.client.connectivity import Connectivity
from orbit_net._rpc.client.resolver.resolver_wrapper import ResolverWrapper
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
    from orbit_net._rpc.client.subchannel import Subchannel
    from orbit_net._rpc.client.transport import ClientTransport, PendingCall
    from orbit_net._rpc.http2.header_block import Field
    from orbit_net._rpc.transport.connection import Connection
    from orbit_net._rpc.transport.stream import Stream
    from orbit_net.errors import OrbitError


class PickQueue:
    """Calls in the order of their coming.

    Each is given by ``hand`` to the backend that ``picker`` has for it, as soon as it has one; ``refusal`` says why
    those that may not wait are refused, None while they may.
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

    def add(self, call: PendingCall) -> None:
        """Let a call wait."""
        self._calls[call] = None

    def withdraw(self, call: PendingCall) -> None:
        """Take a call out; no effect when it does not wait."""
        self._calls.pop(call, None)

    def drain(self) -> list[PendingCall]:
        """Take all of them out."""
        calls, self._calls = list(self._calls), {}
        return calls

    def serve(self, *, each: bool) -> None:
        """Pick for them again; ``each`` says that what one call does not get, another one may get.

        A pick may begin to connect, and a connection that fails at once comes back here: then once more, when this
        round is over, instead of a round within the round.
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
        # Copied only where each has to be looked at: of ten thousand calls all but the first may have to wait on.
        for call in list(self._calls) if each else self._first():
            backend = picker.pick(call)
            # To hand over another one may have withdrawn this one: attempts of a hedged call wait here side by side.
            if backend is not None and call in self._calls:
                del self._calls[call]
                hand(call, backend)
        # After the picks: who has got a backend in this round is not refused for the failure of another one.
        error = self._refusal() if self._calls else None
        if error is not None:
            for call in [call for call in self._calls if not call.wait_for_ready]:
                self._calls.pop(call, None)
                call.refuse(error)

    def _first(self) -> Iterator[PendingCall]:
        """Yield the first call, again and again, until it has to wait on."""
        last = None
        while self._calls and (call := next(iter(self._calls))) is not last:
            last = call
            yield call


# The calls of a balancer that have a backend and wait for a free stream there.
#
# Where a call waits, and what ends that:
#
#     it has no backend          PickQueue              a backend has another state, the resolver has news: picked again
#     its backend has no stream  queue of a Subchannel  a stream is free, the connection is made: it begins
#                                                       the connection fails: picked again (or refused, where it is
# final)
#                                                       the connection is lost, the backend gone: recalled, picked again
#     either                                            its caller leaves it: withdrawn; the channel is closed: refused
#
# A call stands in one queue at a time. Why it does not wait in the balancer alone, to be picked again for each stream
# that is free: ``docs/decisions/waiting.md``.

_OTHERS = 8
"""Picks that a hedged call has to find another server."""


class QueuedCall:
    """A call in the queue of one backend. Its refusal there is no refusal yet: another backend may take it."""

    __slots__ = ("_queues", "backend", "call", "fields", "hash_key", "wait_for_ready")

    def __init__(self, call: PendingCall, backend: Backend, queues: StreamQueues, *, wait_for_ready: bool) -> None:
        self.call = call
        self.backend = backend
        self.fields: Sequence[Field] = call.fields
        self.hash_key = call.hash_key
        self.wait_for_ready = wait_for_ready
        self._queues = queues

    @property
    def tried(self) -> Sequence[Connection]:
        """The connections that the call would rather avoid."""
        return self.call.tried

    def begin(self, connection: Connection) -> Stream | None:
        """Let the call begin."""
        return self._queues.begun(self, connection)

    def refuse(self, error: OrbitError) -> None:
        """Look for another backend."""
        self._queues.refused(self, error)


class StreamQueues:
    """Which call waits in the queue of which backend's subchannel.

    That queue may have calls of other channels too, which share the subchannel: they are served in the order of their
    coming, whosever they are. ``resubmit`` has another backend chosen for a call; ``final`` says that there is no other
    to ask.
    """

    __slots__ = ("_by_call", "_resubmit", "final")

    def __init__(self, resubmit: Callable[[PendingCall], None]) -> None:
        self._resubmit = resubmit
        self._by_call: dict[PendingCall, QueuedCall] = {}
        self.final = False

    def __len__(self) -> int:
        return len(self._by_call)

    def hand(self, call: PendingCall, backend: Backend) -> None:
        """Give a call to a backend, at once if it has room."""
        subchannel = backend.subchannel
        current = subchannel.connection
        # A stream that is free belongs to who waits for it: a newcomer that took it would overtake, and under load
        # those who wait would never have one.
        if current is not None and not subchannel.waiting and current.can_open:
            stream = call.begin(current)
            if stream is not None and backend.watched:
                stream.watcher = backend
            return
        # A backend that fails refuses what waits there, and the call comes back to be picked for once more. Only where
        # there is no other backend does a call that is patient wait there until it is well again.
        queued = QueuedCall(call, backend, self, wait_for_ready=self.final and call.wait_for_ready)
        self._by_call[call] = queued
        subchannel.submit(queued)

    def begun(self, queued: QueuedCall, connection: Connection) -> Stream | None:
        """A backend has room for a call."""
        call = queued.call
        del self._by_call[call]
        stream = call.begin(connection)
        if stream is not None and queued.backend.watched:
            stream.watcher = queued.backend
        return stream

    def refused(self, queued: QueuedCall, error: OrbitError) -> None:
        """A backend has no connection any more."""
        del self._by_call[queued.call]
        if self.final:
            # The only backend has no connection: neither has the channel.
            queued.call.refuse(error)
        else:
            self._resubmit(queued.call)

    def withdraw(self, call: PendingCall) -> None:
        """Take a call out; no effect when it does not wait here."""
        queued = self._by_call.pop(call, None)
        if queued is not None:
            queued.backend.subchannel.withdraw(queued)

    def recall(self, backend: Backend) -> list[PendingCall]:
        """Take our calls out of the queue of a backend, and return them in their order."""
        by_call = self._by_call
        ours = [one for one in backend.subchannel.queue if isinstance(one, QueuedCall) and one.backend is backend]
        for queued in ours:
            del by_call[queued.call]
            backend.subchannel.withdraw(queued)
        return [queued.call for queued in ours]


def elsewhere(call: PendingCall, backend: Backend, picker: Picker[Backend]) -> Backend:
    """Return a backend that no other attempt of the call was sent to, if one turns up soon; else the last chosen."""
    for _ in range(_OTHERS):
        # A hedge to the server of the first attempt waits behind the same slow thing. By picking again, and not by
        # going through the backends, so that weights and keys count for hedges too.
        if backend.subchannel.connection not in call.tried:
            break
        backend = picker.pick(call) or backend
    return backend


_FEW = 256
"""Backends of which a policy is told at each change."""
_RENEWAL = 1e-5
"""Seconds for each further one between two such reports: ten times what they cost."""


class Balancer:
    """The :class:`~orbit_net._rpc.client.transport.ClientTransport` of a channel that has more than one address.

    The resolver is asked at the first call, or by :meth:`connect`. ``error`` says why the resolver had no answer.

    ``plan`` is what holds until there is an answer; then ``configure`` takes the service config that came with it, None
    for none, and returns the plan. ``context_for`` gives what a call of our own on one connection needs. ``observer``
    is called with the balancer after each change of ``state``, and must not block.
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
            resolver, resolve, target, random, on_resolution=self.on_resolution, on_error=self._on_resolver_error
        )
        self._server_watch = ServerWatch(context_for, settings.backoff, random)
        # A call waits in the one until there is a backend for it, in the other until that has a free stream.
        self._stream_queues = StreamQueues(self.submit)
        self._pick_queue = PickQueue(self, self._stream_queues.hand, self._refusal)
        self._picker: Picker[Backend] | None = None
        self._resting: dict[Backend, None] = {}
        self._stale = True
        self._renew_at = -math.inf
        self._failed = False
        self._begun = False
        self._tasks: Tasks | None = None
        self._scope: anyio.CancelScope | None = None
        self._alarm = PeriodicAlarm(lambda: dict(self._periods()))

    # --- life ------------------------------------------------------------------------------------

    def start(self, tasks: Tasks) -> None:
        """Name the task group that everything runs in; nobody is asked for anything yet."""
        self._tasks = tasks
        if self._private:
            self._pool.attach(tasks)
        tasks.start_soon(self._run)

    async def _run(self) -> None:
        inherited_deadline.set(None)
        if self.state is Connectivity.SHUTDOWN:
            return
        with anyio.CancelScope() as self._scope:
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(self._resolving.run)
                tasks.start_soon(self._alarm.run)

    def connect(self) -> None:
        """Ask the resolver, if nobody has, and connect what has gone to rest."""
        if self.state is Connectivity.SHUTDOWN:
            return
        if not self._begun:
            self._begun = True
            self._resolving.want()
        self._connect_resting()
        if self.policy.lazy:
            for backend in list(self.backends)[:1]:
                backend.subchannel.connect()
        self._update_state()

    def close(self) -> None:
        """Refuse what waits, fail what is open; connections of a shared pool go on while others use them."""
        if self.state is Connectivity.SHUTDOWN:
            return
        self.state, self._failed = Connectivity.SHUTDOWN, True  # so nothing is picked: see _delay
        if self._scope is not None:
            self._scope.cancel()
        waiting = self._pick_queue.drain()
        for backend in list(self.backends):
            waiting += self._stream_queues.recall(backend)
            self._let_go(backend)
        if self._private:
            self._pool.close()
        for call in waiting:
            call.refuse(NetworkError("the channel is closed"))
        self._observer(self)

    async def wait_idle(self) -> None:
        """Wait until no connection of our own is open or ending."""
        if self._private:
            await self._pool.wait_idle()

    @property
    def subchannels(self) -> tuple[Subchannel, ...]:
        """The connections, in the order of the resolver."""
        return tuple(backend.subchannel for backend in self.backends)

    @property
    def last_error(self) -> OrbitError | None:
        """Why no backend can be picked; None while one is READY, or nothing was heard of the resolver."""
        return self.backends.last_error if len(self.backends) else self.error

    @property
    def capacity(self) -> int | None:
        """How many calls all connected servers take at a time; None without one."""
        known = [one.capacity for one in self.subchannels]
        return sum(capacity for capacity in known if capacity is not None) if any(known) else None

    # --- calls -----------------------------------------------------------------------------------

    def submit(self, call: PendingCall) -> None:
        """Give ``call`` a stream now, or as soon as there is one, or refuse it."""
        if self._resting:
            self._connect_resting()
        backend = self.pick(call)
        if backend is None:
            self._delay(call)
            return
        # A hedge on the server of the attempt before it would wait behind that. Not where the policy is lazy: there the
        # pick is the place of the key, and to pick on would connect servers that no call is for.
        if call.tried and not self.policy.lazy:
            backend = elsewhere(call, backend, self)
        self._stream_queues.hand(call, backend)

    def pick(self, call: PickInfo) -> Backend | None:
        """Return the backend for a call, or None when it has to wait."""
        if self._failed:
            return None
        if self._stale and anyio.current_time() >= self._renew_at:
            self._renew()
        picker = self._picker
        backend = None if picker is None else picker.pick(call)
        # The picker may go by what was READY a moment ago. A backend that was lost since then is not handed the call,
        # and one that has come since then is worth asking for before the call has to wait.
        if self._stale and (backend is None or not (self.policy.lazy or backend.state is Connectivity.READY)):
            self._renew()
            picker = self._picker
            backend = None if picker is None else picker.pick(call)
        return backend

    def _renew(self) -> None:
        """Have a new picker, for who is READY. Of many not at each change: while thousands connect, some may come late.

        One that is lost is noticed when it is picked.
        """
        now, ready = anyio.current_time(), self.backends.ready
        self._stale = False
        self._renew_at = now + max(0, len(self.backends) - _FEW) * _RENEWAL
        self._picker = self.policy.update_state(ready, now)
        self.backends.tell_weights(now)

    def _delay(self, call: PendingCall) -> None:
        if self._tasks is None:
            raise ConfigurationError("the channel is not open: use it inside 'async with Channel(...) as channel'")
        if self.state is Connectivity.SHUTDOWN:
            call.refuse(NetworkError("the channel is closed"))
            return
        if not self._begun:
            self.connect()
        if self._failed:
            self.backends.demand()
        error = None if call.wait_for_ready else self._refusal()
        if error is not None:
            call.refuse(error)
        else:
            self._pick_queue.add(call)

    def withdraw(self, call: PendingCall) -> None:
        """Take a waiting call out; no effect when it does not wait."""
        self._pick_queue.withdraw(call)
        self._stream_queues.withdraw(call)

    def _refusal(self) -> OrbitError | None:
        """Return why calls that may not wait are refused; None while they may."""
        return self.last_error if self._failed or not len(self.backends) else None

    # --- the states of backends ------------------------------------------------------------------

    def _on_connection(self, backend: Backend) -> None:
        """The connection of a backend has another state."""
        state, merged, rested = backend.subchannel.state, self.policy.merged, backend.subchannel.rested
        if state is Connectivity.READY:
            self._watch_server(backend)
        else:
            self._server_watch.end(backend)
        backend.update_state()
        # A server that went away may have moved, so the resolver is asked again. One that rests is still there: only
        # nobody had calls for it.
        if state in (Connectivity.IDLE, Connectivity.TRANSIENT_FAILURE) and not rested:
            self._resolving.want()
        # Policies keep all their backends connected, and a lazy one keeps at it where it has failed (gRFC A61: what was
        # TRANSIENT_FAILURE leaves that by READY alone). One that rests is connected by the next call instead: else a
        # channel that nobody uses would connect for ever, only to be closed by the idle timeout again.
        if state is Connectivity.IDLE and (backend.failing or not self.policy.lazy):
            if rested:
                self._resting[backend] = None
            else:
                backend.subchannel.connect()
        # A server says GOAWAY while calls wait for a stream there: they are given to the others. A failed one refuses
        # what waits there by itself, and one that is being connected is worth waiting for. Where all addresses are one
        # backend there are no others, and the calls wait for its next connection.
        if state is Connectivity.IDLE and not merged:
            for call in self._stream_queues.recall(backend):
                self.submit(call)
        elif state is Connectivity.SHUTDOWN:
            self.close()  # the pool that we share was closed: nobody connects any more

    def _on_backend_state(self, backend: Backend, before: Connectivity) -> None:
        """A backend has another state than before; one that was dropped meanwhile counts no more."""
        if backend in self.backends:
            self.backends.changed(backend, before)
            self._stale = True
            self._update_state()
            # CONNECTING is no news for calls that wait: nothing can be picked that could not be before.
            if len(self._pick_queue) and backend.state is not Connectivity.CONNECTING:
                self._pick_queue.serve(each=self.policy.lazy)

    def _connect_resting(self) -> None:
        """Connect again what had no calls for a while: now there are some."""
        resting, self._resting = self._resting, {}
        for backend in resting:
            if backend in self.backends:
                backend.subchannel.connect()

    def _watch_server(self, backend: Backend) -> None:
        assert self._tasks is not None
        self._server_watch.begin(backend, None if self.policy.merged else self.plan.health_check, self._tasks)

    def _let_go(self, backend: Backend) -> None:
        self._server_watch.end(backend)
        self._resting.pop(backend, None)
        self.backends.give_back(backend)

    def _update_state(self) -> None:
        """Find out the state of all together."""
        if self.state is Connectivity.SHUTDOWN:
            return
        self._failed = self.backends.failed and not self.policy.merged
        if len(self.backends):
            state = self.policy.aggregate(self.backends.counts)
        elif self.error is not None:
            state = Connectivity.TRANSIENT_FAILURE
        else:
            state = Connectivity.CONNECTING if self._begun else Connectivity.IDLE
        if state is not self.state:
            self.state = state
            self._observer(self)

    # --- the answers of the resolver -------------------------------------------------------------

    def _on_resolver_error(self, error: OrbitError) -> None:
        """Go on with what is known; without anything, calls fail."""
        self.error = error
        self._update_state()
        self._pick_queue.serve(each=self.policy.lazy)

    def on_resolution(self, resolution: Resolution) -> None:
        """Take other endpoints, and another service config if there is one; raises when there is no address."""
        if self.state is Connectivity.SHUTDOWN:
            return
        plan = self._configure(resolution.service_config)
        dropped: list[Backend] = []
        if plan != self.plan:
            dropped = self.backends.renew(())
            self.plan, self.policy = plan, policy_for(plan.balancing, self._random)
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
        self._alarm.nudge()
        policy.update_backends(list(backends))
        self._picker, self._stale = None, True
        # Calls for a server that is no longer listed are taken back before it is let go, which would refuse them, and
        # submitted when everything else is in its place: each may be the first call for a backend, and connect it.
        calls = [call for backend in dropped for call in self._stream_queues.recall(backend)]
        for backend in dropped:
            self._let_go(backend)
        for backend in backends:
            if backend.state is Connectivity.IDLE and backend.subchannel.state is Connectivity.READY:
                # Another channel of a shared pool, or the policy before this one, has connected it: READY is no change,
                # so nobody has told us, and nobody asks this server for its health yet.
                self._watch_server(backend)
            backend.update_state()
            if not policy.lazy:
                backend.subchannel.connect()
        self._update_state()
        for call in calls:
            self.submit(call)
        self._pick_queue.serve(each=self.policy.lazy)

    @property
    def _detection(self) -> OutlierDetection | None:
        # Nobody is left out of one backend: its subchannel goes to the next address by itself.
        balancing = self.plan.balancing
        return balancing if isinstance(balancing, OutlierDetection) and not self.policy.merged else None

    # --- time ------------------------------------------------------------------------------------

    def _periods(self) -> Iterator[tuple[Callable[[float], None], float]]:
        """Give what is to be done now and then, and how often."""
        detection, weighted = self._detection, self.plan.weighted
        if detection is not None:
            yield self.backends.sweep, detection.interval
        if weighted is not None:
            yield self._weigh, weighted.update_period

    def _weigh(self, now: float) -> None:
        self.policy.tick(now)
        self.backends.tell_weights(now)

    def __repr__(self) -> str:
        ready = self.backends.counts.get(Connectivity.READY, 0)
        shown = [f"{self.policy.name} {self.state.value}", f"{ready} of {len(self.backends)} ready"]
        shown.append(f"{len(self._pick_queue) + len(self._stream_queues)} waiting")
        if self.error is not None:
            shown.append(str(self.error))
        return f"<Balancer {', '.join(shown)}{self.backends!r}>"
