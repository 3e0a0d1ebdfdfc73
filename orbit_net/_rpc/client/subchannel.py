"""The connection to one endpoint: connect when needed, once, with backoff; calls wait in order for a free stream.

    IDLE ──call──▶ CONNECTING ──SETTINGS──▶ READY ──GOAWAY, loss──▶ IDLE
                     ▲    └──failure──▶ TRANSIENT_FAILURE ──backoff over──▶ IDLE, or CONNECTING if calls wait

A GOAWAY makes room for a new connection at once, while the old one finishes its calls. Of several addresses the first
that answers with SETTINGS is used (:mod:`orbit_net._rpc.client.dialer`).
"""

from __future__ import annotations

from collections import OrderedDict
from typing import TYPE_CHECKING, Final

import anyio

from orbit_net._base.aio.tasks import Signal
from orbit_net._base.aio.user_errors import reraise_fatal
from orbit_net._base.deprecation import RenamedMember, renamed_keywords
from orbit_net._base.observe.topics import observed
from orbit_net._base.public import set_module
from orbit_net._base.validation import shown
from orbit_net._rpc.client.connectivity import Connectivity
from orbit_net._rpc.client.dialer import ClosedBeforeUse, Dialer
from orbit_net._rpc.http2 import Counters
from orbit_net.errors import ConfigurationError, ConnectError, NetworkError

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Sequence
    from random import Random

    from orbit_net._base.aio.tasks import Tasks
    from orbit_net._rpc.client.dialer import Connector, Route
    from orbit_net._rpc.client.settings import ChannelSettings
    from orbit_net._rpc.client.transport import PendingCall
    from orbit_net._rpc.transport.connection import Connection
    from orbit_net.errors import OrbitError


_FAREWELLS: Final = 3
"""How often in a row a server may send GOAWAY on a connection that was just made, before that is a failure.

It drained while the connection waited to be accepted; another server, or its successor, answers the next attempt.
"""


@set_module("orbit_net.client")
@renamed_keywords(ways="routes")
class Subchannel:
    """At most one usable connection, and the calls that wait for it.

    ``connector`` opens the byte stream; or ``routes`` gives several of them, which are raced, anew for each attempt.
    The connection is closed when there were no calls for a while, and pings less often after a server has complained.
    ``observers`` are called with the subchannel after each change of ``state`` and must not block; ``last_error`` says
    why the last attempt to connect has failed, None once one has succeeded; ``counters`` is the sum over the
    connections that have ended, None before the first; ``rested``: the last one was closed because it had no calls.
    """

    __slots__ = (
        "__weakref__",
        "_connections",
        "_connector",
        "_current",
        "_dialer",
        "_ended",
        "_failures",
        "_name",
        "_pause",
        "_pause_least",
        "_queue",
        "_random",
        "_scope",
        "_settings",
        "_slower",
        "_state",
        "_tasks",
        "counters",
        "last_error",
        "observers",
        "rested",
        "route",
        "routes",
    )

    # Deprecated names.
    error = RenamedMember("last_error")
    trouble = RenamedMember("last_error")
    traffic = RenamedMember("counters")
    way = RenamedMember("route")
    ways = RenamedMember("routes")

    def __init__(
        self,
        connector: Connector | None = None,
        *,
        name: str,
        settings: ChannelSettings,
        random: Random,
        routes: Callable[[], Awaitable[Sequence[Route]]] | None = None,
        attempt_delay: float = 0.25,
        observer: Callable[[Subchannel], None] | None = None,
    ) -> None:
        self.observers: tuple[Callable[[Subchannel], None], ...] = () if observer is None else (observer,)
        self.counters: Counters | None = None
        self.last_error: OrbitError | None = None
        self.rested = False
        self.routes = routes
        self.route: str | None = None
        """The name of the route that the current connection took, where there were several."""
        self._state = Connectivity.IDLE
        self._connector = connector
        self._name = name
        self._settings = settings
        self._dialer = Dialer(name, settings, attempt_delay)
        self._slower = 1
        self._random = random
        self._failures = 0
        self._tasks: Tasks | None = None
        self._scope: anyio.CancelScope | None = None
        self._pause: anyio.CancelScope | None = None
        self._pause_least = 0.0
        self._current: Connection | None = None
        self._connections: dict[Connection, None] = {}
        self._ended = Signal()
        self._queue: OrderedDict[PendingCall, None] = OrderedDict()

    def start(self, tasks: Tasks) -> None:
        """Name the task group that connections run in; nothing is connected yet."""
        self._tasks = tasks

    @property
    def name(self) -> str:
        """Where it connects to."""
        return self._name

    @property
    def state(self) -> Connectivity:
        """Whether there is a connection."""
        return self._state

    @state.setter
    def state(self, state: Connectivity) -> None:
        if state is not self._state:
            before, self._state = self._state, state
            if observed.connections is not None:
                from orbit_net._rpc.client.state_stats import tell_state  # noqa: PLC0415 - few observe

                tell_state(self.name, self.route, before, state)
            for observer in self.observers:
                observer(self)

    @property
    def connections(self) -> tuple[Connection, ...]:
        """Those that have not ended."""
        return tuple(self._connections)

    @property
    def capacity(self) -> int | None:
        """How many calls the server takes at a time on the connection; None while there is no connection."""
        return None if self._current is None else self._current.wire.peer.max_concurrent_streams

    @property
    def connection(self) -> Connection | None:
        """The connection for new calls, if there is one."""
        return self._current

    @property
    def active(self) -> int:
        """How many calls are open on the connection or wait for a stream."""
        return len(self._queue) + (0 if self._current is None else self._current.open_streams)

    @property
    def waiting(self) -> int:
        """How many calls wait for a stream."""
        return len(self._queue)

    @property
    def queue(self) -> tuple[PendingCall, ...]:
        """The calls that wait for a stream, in their order."""
        return tuple(self._queue)

    @property
    def streams(self) -> int:
        """How many calls are open, also on connections that take no new ones."""
        return sum(connection.open_streams for connection in self._connections)

    @property
    def lives(self) -> bool:
        """Whether any connection is open or ending."""
        return bool(self._connections)

    @property
    def subchannels(self) -> tuple[Subchannel, ...]:
        """The subchannel itself, as the only one."""
        return (self,)

    @property
    def _closed(self) -> bool:
        return self.state is Connectivity.SHUTDOWN

    # --- calls -----------------------------------------------------------------------------------

    def submit(self, call: PendingCall) -> None:
        """Give ``call`` a stream now, or as soon as there is one, or refuse it."""
        current = self._current
        # Not past those that wait: the stream that is free now is the one that the first of them has waited for.
        if current is not None and not self._queue and current.can_open:
            call.begin(current)
            return
        if self._tasks is None:
            raise ConfigurationError("the channel is not open: use it inside 'async with Channel(...) as channel'")
        if self.state is Connectivity.SHUTDOWN:
            call.refuse(NetworkError("the channel is closed"))
        elif self.state is Connectivity.TRANSIENT_FAILURE and not (self.demand() or call.wait_for_ready):
            call.refuse(self.last_error or ConnectError(f"no connection to {self._name}"))
        else:
            self._queue[call] = None
            if self.state is Connectivity.IDLE:
                self._connect()

    def withdraw(self, call: PendingCall) -> None:
        """Take a waiting call out of the queue; no effect when it is not in it."""
        self._queue.pop(call, None)

    def _serve_queue(self) -> None:
        current = self._current
        while self._queue and current is not None and current.can_open:
            call, _ = self._queue.popitem(last=False)
            call.begin(current)

    def _refuse_queued(self, error: OrbitError, *, everyone: bool = False) -> None:
        for call in [call for call in self._queue if everyone or not call.wait_for_ready]:
            if call in self._queue:  # the refusal of another one may have taken it out
                del self._queue[call]
                call.refuse(error)

    # --- connections -----------------------------------------------------------------------------

    def connect(self) -> None:
        """Begin to connect, if there is no connection and none under way, and no backoff."""
        if self.state is Connectivity.IDLE and self._tasks is not None:
            self._connect()

    def demand(self) -> bool:
        """Have the delay before the next attempt end as soon as a call may end it; whether it is over now."""
        return self._settings.backoff.on_demand is not None and self._cut_pause(self._pause_least)

    def connect_now(self) -> None:
        """Begin to connect, if there is no connection and none under way; a delay before that is cut short."""
        self.connect()
        self._cut_pause(0.0)

    def _cut_pause(self, until: float) -> bool:
        if self._pause is None:
            return False
        now = anyio.current_time()
        self._pause.deadline = min(self._pause.deadline, max(until, now))
        if until > now:
            return False
        self._pause = None
        self.state = Connectivity.CONNECTING  # what is asked for from now on waits for the attempt
        return True

    def _connect(self) -> None:
        assert self._tasks is not None
        self.rested = False
        self.state = Connectivity.CONNECTING
        self._tasks.start_soon(self._attempts)

    async def _attempts(self) -> None:
        with anyio.CancelScope() as self._scope:
            farewells = 0
            while not self._closed:
                self.state = Connectivity.CONNECTING
                started = anyio.current_time()
                error = await self._attempt()
                if error is None or self._closed:
                    return
                if isinstance(error, ClosedBeforeUse) and farewells < _FAREWELLS:
                    farewells += 1
                    continue
                farewells = 0
                if not await self._back_off(started, error):
                    return

    async def _back_off(self, started: float, error: OrbitError) -> bool:
        """Wait until the next attempt is due; whether somebody waits for it."""
        self._failures += 1
        self.last_error = error
        self.state = Connectivity.TRANSIENT_FAILURE
        delay = self._settings.backoff.delay(self._failures, self._random)
        self._dialer.note_failure(error, delay)
        self._refuse_queued(error)
        # From the beginning of the attempt (gRPC's connection-backoff.md): one that took 20 seconds to fail has waited.
        with anyio.CancelScope(deadline=started + delay) as self._pause:
            self._pause_least = started + (self._settings.backoff.on_demand or 0.0)
            await anyio.sleep_forever()
        self._pause = None
        # Without anybody who waits the channel goes back to IDLE: it does not knock at a server that nobody calls.
        if self._queue or self._closed or self.state is Connectivity.CONNECTING:
            return True
        self.state = Connectivity.IDLE
        return False

    async def _attempt(self) -> OrbitError | None:
        """Make one connection and wait for its SETTINGS; return what went wrong, or None."""
        assert self._tasks is not None
        try:
            if self.routes is not None:
                with anyio.fail_after(self._settings.connect_timeout):
                    routes = await self.routes()
            else:
                assert self._connector is not None
                routes = [("", self._connector)]
            self.route, connection = await self._dialer.dial(routes, self._slower, self._tasks, self._run)
        except NetworkError as error:
            return error
        except TimeoutError:
            return ConnectError(f"no address of {self._name} within {self._settings.connect_timeout:g} s")
        except BaseException as error:  # noqa: BLE001 - the calls that wait for this attempt must fail
            reraise_fatal(error)
            return ConnectError(f"cannot connect to {self._name}: {shown(error)}")
        self._adopt(connection)
        return None

    def _adopt(self, connection: Connection) -> None:
        if self.state is Connectivity.SHUTDOWN:
            connection.close("the channel was closed")
            return
        connection.on_change = self._on_change
        self._current = connection
        self._failures = 0
        self.last_error = None
        self.state = Connectivity.READY
        self._on_change()

    async def _run(self, connection: Connection) -> None:
        self._connections[connection] = None
        try:
            await connection.run()
        finally:
            self._connections.pop(connection, None)
            self._ended.set()
            self.counters = self.counters or Counters()
            self.counters.add(connection.counters)
            self._slow_keepalive(connection)

    def _slow_keepalive(self, connection: Connection) -> None:
        """Ask half as often, on all later connections of the channel, if the server complained (gRFC A8)."""
        if connection.pinged_too_often:
            connection.pinged_too_often = False
            self._slower *= 2

    def _on_change(self) -> None:
        """Look at the current connection again: it has room, or is going away, or is gone."""
        current = self._current
        if current is not None and not current.usable:
            # GOAWAY, or lost. The connection goes on in its own task to the end of its calls, or is gone; those that
            # wait here have not begun, so another connection is made for them, and for nobody else.
            self._slow_keepalive(current)
            self._current = None
            if self.state is Connectivity.READY:
                # No error and no GOAWAY: it was our own idle timeout that has closed it.
                self.rested = current.error is None and current.wire.goaway_received is None
                self.state = Connectivity.IDLE
                if self._queue:
                    self.connect()
        elif self._queue:
            self._serve_queue()

    def close(self) -> None:
        """Refuse what waits, fail what is open, say GOAWAY; the connections end by themselves soon after."""
        self._stop()
        for connection in list(self._connections):
            connection.close("the channel was closed")

    def retire(self) -> None:
        """Take no more calls; the connection closes when those that are open have ended."""
        self._stop()
        for connection in list(self._connections):
            self._retire(connection)

    def _stop(self) -> None:
        self.state = Connectivity.SHUTDOWN
        self._current = None
        self._refuse_queued(NetworkError("the channel is closed"), everyone=True)
        if self._scope is not None:
            self._scope.cancel()

    def leave(self) -> None:
        """Make another connection when a call needs one; the current one finishes its calls."""
        current, self._current = self._current, None
        if current is not None:
            self._retire(current)
            if self.state is Connectivity.READY:
                self.state = Connectivity.IDLE
                if self._queue:
                    self.connect()

    def _retire(self, connection: Connection) -> None:
        def close_when_idle() -> None:
            if not connection.open_streams and connection.lives:
                connection.on_change = None
                connection.close("no more calls are sent to this address")

        connection.on_change = close_when_idle
        close_when_idle()

    async def wait_idle(self) -> None:
        """Wait until no connection is open or ending."""
        while self._connections:
            await self._ended.wait()

    def __repr__(self) -> str:
        return f"<Subchannel {self._name} {self.state.value}, {self.streams} streams, {len(self._queue)} waiting>"
