"""The calls of a balancer that have a backend and wait for a free stream there.

Where a call waits, and what ends that:

    it has no backend          PickQueue              a backend has another state, the resolver has news: picked again
    its backend has no stream  queue of a Subchannel  a stream is free, the connection is made: it begins
                                                      the connection fails: picked again (or refused, where it is final)
                                                      the connection is lost, the backend gone: recalled, picked again
    either                                            its caller leaves it: withdrawn; the channel is closed: refused

A call stands in one queue at a time. Why it does not wait in the balancer alone, to be picked again for each stream
that is free: ``docs/decisions/waiting.md``.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from orbit_net._rpc.client.balancer.backend import Backend
    from orbit_net._rpc.client.balancer.policies.policy import Picker
    from orbit_net._rpc.client.transport import PendingCall
    from orbit_net._rpc.http2.hpack import Field
    from orbit_net._rpc.transport.connection import Connection
    from orbit_net._rpc.transport.stream import Stream
    from orbit_net.errors import OrbitError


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
