"""A pool's FIFO queue for one endpoint, where calls wait until any connection to that endpoint has a free stream.

A *member* is one of the pool's connections to the endpoint. While any member is connected, calls wait only in the
endpoint's queue, which this module implements. The oldest call gets the next free stream of any member, and the pool
connects further members for the calls that still wait.

If no member is connected, a waiting call has to behave as on an ordinary channel. It must trigger a connection attempt,
and fail if that attempt fails, unless it is wait-for-ready. To get that behaviour, the call also joins one member's own
queue, where it is *parked*. It keeps its position in the endpoint's queue meanwhile.

When a member connects, it must not start its parked calls, because older calls may be parked on other members. So the
endpoint's queue first takes all parked calls back, and then hands out the streams, oldest call first.
"""

from __future__ import annotations

from collections import OrderedDict
from typing import TYPE_CHECKING

from orbit_net._rpc.client.connectivity import Connectivity
from orbit_net._rpc.client.stream_shortage import StreamShortage
from orbit_net._rpc.client.subchannel import Subchannel, queue_of
from orbit_net._rpc.client.transport import WrappedCall
from orbit_net._rpc.transport.freeze import is_catching_up
from orbit_net._rpc.transport.sockets.redaction import without_credentials
from orbit_net.errors import NetworkError

if TYPE_CHECKING:
    from orbit_net._rpc.client.pool.endpoint import Endpoint, Member
    from orbit_net._rpc.client.pool.pooled_connection import PooledCall
    from orbit_net._rpc.client.stream import ClientConnection, TransportStream
    from orbit_net._rpc.client.transport import PendingCall
    from orbit_net.errors import OrbitError


class _Waiter(WrappedCall):
    """A queued attempt of the call ``owner``. ``member`` is the one that it is parked on, or being offered to."""

    __slots__ = ("_queue", "member", "owner")

    def __init__(self, queue: CallQueue, owner: PooledCall, call: PendingCall) -> None:
        self.call = call
        self.owner = owner
        self.member = owner.member
        self.wait_for_ready = call.wait_for_ready
        self._queue = queue

    def begin(self, connection: ClientConnection) -> TransportStream | None:
        self._queue.withdraw(self.call)
        self.owner.move(self.member, self.call)
        return self.call.begin(connection)

    def refuse(self, error: OrbitError) -> None:
        self._queue.withdraw(self.call)
        self.call.refuse(error)


class CallQueue:
    """Gives the waiting calls of ``endpoint`` their streams. No method blocks.

    Invariant: a call is in ``waiting`` and in at most one of ``_unparked`` and ``_parked``.
    """

    __slots__ = ("_again", "_endpoint", "_parked", "_serving", "_shortage", "_unparked", "waiting")

    def __init__(self, endpoint: Endpoint) -> None:
        self.waiting: OrderedDict[PendingCall, _Waiter] = OrderedDict()
        self._unparked: dict[_Waiter, None] = {}
        self._parked: dict[_Waiter, None] = {}
        self._endpoint = endpoint
        self._serving = self._again = False
        setting = "TransportConfig.max_connections_per_endpoint"
        self._shortage = StreamShortage(without_credentials(endpoint.name), setting)

    def add(self, owner: PooledCall, call: PendingCall) -> None:
        """Queue an attempt of ``owner``, and start it if a stream is free."""
        waiter = self.waiting[call] = _Waiter(self, owner, call)
        self._unparked[waiter] = None
        self.serve()

    def withdraw(self, call: PendingCall) -> None:
        """Remove ``call``, if it is queued."""
        waiter = self.waiting.pop(call, None)
        if waiter is not None:
            self._unpark(waiter)
            del self._unparked[waiter]

    def report_timeout(self, call: PendingCall) -> str | None:
        """If ``call``, which has timed out, is queued because all streams are in use, log that and return the text."""
        if self.waiting.get(call) not in self._unparked:
            return None
        transports = [member.channel.transport for member in self._endpoint.usable()]
        connections = [each for one in transports for sub in one.subchannels for each in queue_of(sub).connections]
        full = [connection for connection in connections if not (connection.can_open or is_catching_up(connection))]
        error = next((one.last_error for one in transports if one.last_error is not None), None)
        limit = self._endpoint.context.config.max_connections_per_endpoint
        return self._shortage.report(full, limit, error) if full else None

    def report_connecting(self, call: PendingCall) -> str | None:
        """If ``call``, which has timed out, waits for a connection attempt, return the text for its error."""
        waiter = self.waiting.get(call)
        return None if waiter is None else waiter.member.channel.transport._report_timeout(waiter)  # noqa: SLF001

    def serve(self) -> None:
        """Pick again for the waiting calls. A change that this causes leads to another round, not to recursion."""
        self._again = True
        if self._serving or not self.waiting:
            return
        self._serving = True
        try:
            while self._again and self.waiting:
                self._again = False
                self._serve()
        finally:
            self._serving = False

    def _serve(self) -> None:
        if self._endpoint.context.is_closed():
            while self.waiting:
                next(iter(self.waiting.values())).refuse(NetworkError("the connection pool is closed"))
            return
        members = self._endpoint.usable()
        connected = [member for member in members if member.channel.state is Connectivity.READY]
        if not connected:
            self._park(members)
            return
        for waiter in list(self._parked):
            self._unpark(waiter)
        if any(map(_picks_by_key, connected)):
            # The backend of one key may be full while that of the next is not.
            for waiter in list(self.waiting.values()):
                if waiter in self._unparked:
                    self._offer(waiter, connected)
        else:
            while self.waiting and self._offer(next(iter(self.waiting.values())), connected):
                pass
        if self.waiting and not self._again:
            self._connect_more(members, connected)

    def _offer(self, waiter: _Waiter, connected: list[Member]) -> bool:
        for member in connected:
            waiter.member = member
            if member.streams.offer(waiter):
                return True
        return False

    def _connect_more(self, members: list[Member], connected: list[Member]) -> None:
        """Connect as many members as the waiting calls need. One that is backing off counts, and is not replaced."""
        if any(queue_of(one).is_catching_up for member in connected for one in member.channel.transport.subchannels):
            return
        # A new connection probably has the same limit as the others.
        capacity = max(member.capacity() or 1 for member in connected)
        idle = [member for member in members if member.channel.state is Connectivity.IDLE]
        pending = len(members) - len(idle) - len(connected) + sum(map(_connects_by_key, connected))
        needed = -(-len(self.waiting) // capacity) - pending
        allowed = self._endpoint.context.config.max_connections_per_endpoint - len(members)
        for number in range(min(needed, len(idle) + allowed)):
            (idle[number] if number < len(idle) else self._endpoint.open()).channel.connect()

    def _park(self, members: list[Member]) -> None:
        for waiter in list(self._unparked):
            if waiter in self._unparked:  # refusing an earlier call may have withdrawn it
                member = waiter.owner.member
                if member not in members:  # it has expired
                    member = self._endpoint.take()
                    waiter.owner.move(member, waiter.call)
                waiter.member = member
                self._parked[waiter] = self._unparked.pop(waiter)
                member.channel.transport.submit(waiter)

    def _unpark(self, waiter: _Waiter) -> None:
        if waiter in self._parked:
            self._unparked[waiter] = self._parked.pop(waiter)
            waiter.member.channel.transport.withdraw(waiter)


def _picks_by_key(member: Member) -> bool:
    """Return whether the member balances by ring hash, which connects a backend only when a call's key needs it."""
    transport = member.channel.transport
    return not isinstance(transport, Subchannel) and transport.policy.lazy


def _connects_by_key(member: Member) -> bool:
    """Return whether the member is connecting to a backend that a call's key needs."""
    subchannels = member.channel.transport.subchannels
    return _picks_by_key(member) and any(
        one.state is Connectivity.CONNECTING and one.last_error is None for one in subchannels
    )
