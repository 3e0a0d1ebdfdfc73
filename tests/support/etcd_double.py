"""An in-process fake etcd that uses the event loop's clock, for tests in virtual time.

Serve it by a :class:`~orbit_net.testing.MemoryNetwork`, or whatever else brings byte streams::

    async with EtcdDouble() as etcd:
        network.serve("etcd:2379", etcd.serve_stream)
"""

from contextlib import contextmanager
from copy import deepcopy

import anyio

from orbit_net._base.aio.alarm import Alarm
from orbit_net._base.aio.lifecycle import Openable
from orbit_net._base.aio.tasks import Signal, TaskOwner
from orbit_net.proto.etcdserverpb import (
    LeaseGrantResponse,
    LeaseKeepAliveResponse,
    LeaseRevokeResponse,
    LeaseTimeToLiveResponse,
    WatchResponse,
)
from orbit_net.proto.etcdserverpb.services import KvBase, LeaseBase, WatchBase
from orbit_net.server import Server
from support.etcd_store import EtcdStore


class _Keys(KvBase):
    def __init__(self, store):
        self._store = store

    async def range(self, request):
        return self._store.range(request)

    async def put(self, request):
        return self._store.put(request)

    async def delete_range(self, request):
        return self._store.delete_range(request)

    async def txn(self, request):
        return self._store.txn(request)


class _Leases(LeaseBase):
    def __init__(self, store, alarm):
        self._store = store
        self._alarm = alarm

    async def lease_grant(self, request):
        number = self._store.grant(request.ttl, request.id, anyio.current_time())
        self._alarm.nudge()
        return LeaseGrantResponse(header=self._store.header, id=number, ttl=self._store.leases[number].ttl)

    async def lease_revoke(self, request):
        self._store.revoke(request.id)
        return LeaseRevokeResponse(header=self._store.header)

    async def lease_keep_alive(self, stream):
        async for request in stream:
            ttl = self._store.keep_alive(request.id, anyio.current_time())
            await stream.send_message(LeaseKeepAliveResponse(header=self._store.header, id=request.id, ttl=ttl))

    async def lease_time_to_live(self, request):
        lease = self._store.leases.get(request.id)
        if lease is None:
            return LeaseTimeToLiveResponse(header=self._store.header, id=request.id, ttl=-1)
        return LeaseTimeToLiveResponse(
            header=self._store.header,
            id=request.id,
            ttl=int(lease.ends - anyio.current_time()),
            granted_ttl=lease.ttl,
            keys=sorted(lease.keys) if request.keys else [],
        )


class _Watches(WatchBase):
    """Each watch reads the history from where it is."""

    def __init__(self, store, changed):
        self._store = store
        self._changed = changed

    async def watch(self, stream):
        watches, answers = {}, []
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(self._tell, stream, watches, answers)
            async for request in stream:
                answers.append(self._answer(request, watches))
                self._changed.set()
            tasks.cancel_scope.cancel()

    def _answer(self, request, watches):
        """Handle a watch create, cancel or progress request."""
        header = self._store.header
        if request.progress_request is not None:
            return WatchResponse(header=header, watch_id=-1)
        if request.cancel_request is not None:
            watches.pop(request.cancel_request.watch_id, None)
            return WatchResponse(header=header, watch_id=request.cancel_request.watch_id, canceled=True)
        wanted, number = request.create_request, max(watches, default=-1) + 1
        watches[number] = wanted, wanted.start_revision or self._store.revision + 1
        return WatchResponse(header=header, watch_id=number, created=True)

    async def _tell(self, stream, watches, answers):
        while True:
            news = answers[:]
            answers.clear()
            for number in list(watches):
                news += self._news(number, watches)
            for answer in news:
                await stream.send_message(answer)
            if not news:
                await self._changed.wait()

    def _news(self, number, watches):
        """Yield a watch's unsent events and advance its revision."""
        header, (wanted, start) = self._store.header, watches[number]
        if start < self._store.compacted:
            del watches[number]
            yield WatchResponse(header=header, watch_id=number, canceled=True, compact_revision=self._store.compacted)
            return
        watches[number] = wanted, max(start, self._store.revision + 1)
        for events in self._store.since(start, wanted.key, wanted.range_end, before=wanted.prev_kv):
            yield WatchResponse(header=header, watch_id=number, events=events)


class EtcdDouble(Openable):
    """A single-member etcd. ``store`` is its durable state, which survives :meth:`kill`."""

    def __init__(self, store=None):
        self._changed = Signal()
        self.store = store or EtcdStore()
        self.store.changed = self._changed.set
        self._alarm = Alarm(self.store.next_end, lambda: self.store.expire(anyio.current_time()))
        self._tasks = TaskOwner("an etcd")
        self._server = None
        self._lives = set()

    async def open(self):
        await self._tasks.open()
        await self.start()
        return self

    async def aclose(self):
        """End the process, and all connections."""
        await self._tasks.aclose()

    async def start(self):
        """Start the process, resetting every lease to its full TTL."""
        self.store.renew(anyio.current_time())
        self._server = await self._tasks.start(self._live)

    async def _live(self, *, task_status):
        services = [_Keys(self.store), _Leases(self.store, self._alarm), _Watches(self.store, self._changed)]
        with self._mortal():
            async with Server(services) as server:
                task_status.started(server)
                await self._alarm.run()

    @contextmanager
    def _mortal(self):
        with anyio.CancelScope() as life:
            self._lives.add(life)
            try:
                yield
            finally:
                self._lives.discard(life)

    def backup(self):
        """Return a copy of what it holds, for :meth:`restore`."""
        return deepcopy({name: getattr(self.store, name) for name in ("revision", "keys", "leases", "history")})

    def restore(self, backup):
        """Replace what a killed process holds."""
        vars(self.store).update(deepcopy(backup))

    def kill(self):
        """Kill the process without waiting. Connections break, and leases stop expiring."""
        self._server = None
        for life in list(self._lives):
            life.cancel()

    async def serve_stream(self, stream):
        """Serve a connection, or close it immediately if the process is down."""
        if self._server is None:
            await stream.aclose()
            return
        with self._mortal():
            await self._server.serve_stream(stream)

    def __repr__(self):
        state = "dead" if self._server is None else "alive"
        return f"<EtcdDouble {state}, {len(self.store.keys)} keys, {len(self.store.leases)} leases>"
