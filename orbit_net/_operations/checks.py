"""A node's checks of itself, for its metrics and its status report. Both kinds of node run this code.

Two checks cost requests: that of the other voters, and the count of the stored actors. Each runs in a task of its own,
and only on demand, so a scrape reads their last results and a node without metrics or an operator does nothing.
"""

from __future__ import annotations

import logging
from math import inf
from typing import TYPE_CHECKING, Final, Generic, NamedTuple, Protocol, TypeVar

import anyio

from orbit_net._base.aio.tasks import Signal
from orbit_net._base.log.rate_limit import OUTAGE, LogRateLimiter
from orbit_net._base.observe.subjects import subject_ended
from orbit_net._base.observe.topics import observed
from orbit_net._operations.clock_check import VoterResponses, voter_clock_warnings
from orbit_net.errors import OrbitError
from orbit_net.proto.orbit.node import StoredActorsReport

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Collection, Mapping

    from orbit_net._base.aio.tasks import TaskOwner
    from orbit_net._base.observe.topics import Audience
    from orbit_net._operations.voter_check import VoterCheck
    from orbit_net._rpc.client.channel_factory import ChannelFactory
    from orbit_net.model import NodeId
    from orbit_net.proto.orbit.node import GetReportResponse

Result = TypeVar("Result")

_log: Final = logging.getLogger("orbit_net.node")

_INTERVAL: Final = 1.0
"""Seconds between events, as for the checks of the state store. An observer may start at any time."""
_SURVEY_INTERVAL: Final = 5.0
"""Seconds between two costly checks for the metrics: less than a usual scrape interval."""
_REST: Final = 20.0
"""The pause after a count, as a multiple of its duration. So counting takes a twentieth of the time at most."""
_OUTDATED: Final = 60.0
"""Seconds by which a check may be overdue before its last result is discarded."""
_WAIT: Final = 0.5
"""Seconds for which a report waits for current results: far less than the timeout of a poll."""

unexported_metrics: Final[set[object]] = set()
"""The open metrics that only serve the reports of a node. They subscribe to its events, but are no demand."""


class Condition(NamedTuple):
    """A node's part in its cluster. :class:`~orbit_net.observe.NodeChecked` explains the fields."""

    serves: bool
    unreachable: bool = False
    failing_peers: int = 0
    missing_voters: int = 0


class StoredCounts(NamedTuple):
    """Figures of the whole cluster, by actor type. A type is missing where its figure is not known."""

    actors: Mapping[str, int]
    sizes: Mapping[str, int]
    failing_reminders: Mapping[str, int]


_NOT_COUNTED: Final = StoredCounts({}, {}, {})


class CheckedNode(Protocol):
    """The checks that differ between the kinds of node."""

    node_id: NodeId
    channels: ChannelFactory
    """Connects to its peers, as a member."""

    def condition(self, voters: VoterResponses | None) -> Condition | None:
        """Return the node's condition, or None if that needs the responses of the ``voters`` first."""

    def other_voters(self) -> Mapping[NodeId, str]:
        """Return the other Raft voters, each with its address if that is known."""

    def stored_types(self) -> Collection[str]:
        """Return the node's actor types that have state."""

    async def count_stored(self) -> StoredCounts | None:
        """Count what is stored. Returns None if the node cannot at present, and may raise :class:`OrbitError`."""


class _Survey(Generic[Result]):
    """The last ``result`` of ``measure``. After a run, none starts for ``rest`` times its duration."""

    def __init__(self, measure: Callable[[], Awaitable[Result | None]], rest: float = 0.0) -> None:
        self.result: Result | None = None
        self._measure = measure
        self._rest = rest
        self._ended_at = -inf
        self._rested_at = -inf
        self._is_running = False
        self._changed = Signal()
        self._errors = LogRateLimiter(OUTAGE)

    def request(self, max_age: float) -> None:
        """Start a run, unless the result is younger than ``max_age`` seconds."""
        now = anyio.current_time()
        is_current = self.result is not None and now < self._ended_at + max_age
        if self._is_running or is_current or now < self._rested_at:
            return
        self.discard_if_outdated()
        self._is_running = True
        self._changed.set()

    def discard_if_outdated(self) -> None:
        """Discard the result if no run has been requested for long."""
        if anyio.current_time() > self._rested_at + _OUTDATED:
            self.result = None

    async def wait(self) -> None:
        """Wait for the end of the current run, if there is one."""
        while self._is_running:
            await self._changed.wait()

    async def run(self) -> None:
        """Serve the requests until cancelled."""
        while True:
            while not self._is_running:
                await self._changed.wait()
            started = anyio.current_time()
            try:
                self.result = await self._measure()
            except Exception as error:  # noqa: BLE001 - a figure for the operator must not stop the node
                # Raft and the state store report their own failures.
                level = logging.DEBUG if isinstance(error, OrbitError) else self._errors.level(started, logging.ERROR)
                _log.log(level, "a check for the node's status failed, retrying", exc_info=error)
                self.result = None
            self._ended_at = anyio.current_time()
            self._rested_at = self._ended_at + self._rest * (self._ended_at - started)
            self._is_running = False
            self._changed.set()


class NodeChecks:
    """Emits the ``NodeChecked`` events of ``node``, and adds the same figures to its reports."""

    def __init__(self, node: CheckedNode) -> None:
        self._node = node
        self._tasks: TaskOwner | None = None
        self._voter_check: VoterCheck | None = None
        self._voters = _Survey(self._call_voters)
        self._stored = _Survey(node.count_stored, _REST)

    def start(self, tasks: TaskOwner) -> None:
        """Check until ``tasks`` close."""
        self._tasks = tasks
        tasks.start_soon(self._voters.run)
        tasks.start_soon(self._stored.run)
        tasks.start_soon(self._keep_publishing)

    async def _keep_publishing(self) -> None:
        try:
            while True:
                if observed.actors is not None:
                    await self._publish(observed.actors)
                await anyio.sleep(_INTERVAL)
        finally:
            subject_ended("node", str(self._node.node_id))

    async def _call_voters(self) -> VoterResponses:
        voters = self._node.other_voters()
        if self._voter_check is None:
            if not voters:
                return VoterResponses(frozenset(), None)
            from orbit_net._operations import voter_check  # noqa: PLC0415 - only with Raft

            assert self._tasks is not None
            self._voter_check = voter_check.VoterCheck(self._node.channels, self._tasks)
        return await self._voter_check.call(voters)

    async def _refresh(self, max_age: float, timeout: float) -> None:
        self._voters.request(max_age)
        self._stored.request(max_age)
        with anyio.move_on_after(timeout):
            await self._voters.wait()
            await self._stored.wait()

    @property
    def _clock_offset(self) -> float | None:
        return None if self._voters.result is None else self._voters.result.clock_offset

    async def _publish(self, audience: Audience) -> None:
        from orbit_net._base.observe.actors import NodeChecked  # noqa: PLC0415 - importing a node does not need it

        if len(audience[NodeChecked]) > len(unexported_metrics):
            await self._refresh(_SURVEY_INTERVAL, _WAIT)
        else:  # a report may have left results, which nothing would update
            self._voters.discard_if_outdated()
            self._stored.discard_if_outdated()
        condition = self._node.condition(self._voters.result)
        if condition is None:
            return
        stored = self._stored.result or _NOT_COUNTED
        event = NodeChecked(
            node=str(self._node.node_id),
            serves=condition.serves,
            unreachable=condition.unreachable,
            failing_peers=condition.failing_peers,
            missing_voters=condition.missing_voters,
            clock_offset=self._clock_offset,
            stored_actors=stored.actors,
            stored_bytes=stored.sizes,
            failing_reminders=stored.failing_reminders,
        )
        audience.tell(event)

    async def add_to(self, report: GetReportResponse, time_left: float) -> None:
        """Repeat the costly checks, and add what is known after a short wait. The caller waits ``time_left`` s."""
        await self._refresh(0.0, min(_WAIT, time_left / 4))
        report.clock_offset = self._clock_offset
        report.warnings += voter_clock_warnings(self._clock_offset)
        stored = self._stored.result or _NOT_COUNTED
        report.stored = [
            StoredActorsReport(
                type=name,
                actors=stored.actors.get(name),
                size=stored.sizes.get(name),
                failing_reminders=stored.failing_reminders.get(name),
            )
            for name in sorted({*self._node.stored_types(), *stored.failing_reminders})
        ]
