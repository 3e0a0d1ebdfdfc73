"""Runs a node's reachability checks, and acts on their results.

Every node queries each peer periodically. When A queries B, the query tests whether A can reach B, and the response
reports whether B can reach A. So if no peer can connect to A, A still learns of the fault from the responses to its own
queries.

Writing these reports to the actor directory instead would not work. The unreachable node may be the Raft leader of the
directory's store, and then no other node can write to the directory.
"""

from __future__ import annotations

import logging
from math import inf
from typing import TYPE_CHECKING, Any, Final

import anyio

from orbit_net._base.log.escape import quoted
from orbit_net._orbit_node.node.features import Feature
from orbit_net._orbit_node.node.gates.proven_members import ProvenMembers
from orbit_net._orbit_node.node.hosted_types import hosted_types
from orbit_net._orbit_node.node.reach.crashes import Crashes
from orbit_net._orbit_node.node.reach.evidence import Evidence, Steadiness, Verdict
from orbit_net._orbit_node.node.reach.handover import Handover
from orbit_net._orbit_node.node.reach.needs import Needs
from orbit_net._orbit_node.node.reach.probe import Dialing, Probe
from orbit_net._orbit_node.node.reach.withdrawal import Withdrawal, is_outvoted
from orbit_net._orbit_node.node.readiness import Stage
from orbit_net._transports.common.auth.member_gate import is_member
from orbit_net.model import NodeStatus
from orbit_net.proto.orbit.shared import ReachQueryProto, ReachReportProto

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from orbit_net._base.aio.tasks import TaskOwner
    from orbit_net._orbit_node.node.directories import JoinedDirectory
    from orbit_net._orbit_node.node.parts import NodeParts
    from orbit_net._orbit_node.node.readiness import Readiness
    from orbit_net.model import NodeId
    from orbit_net.proto.orbit.node import GetReportResponse
    from orbit_net.server import ServerStream

_log: Final = logging.getLogger("orbit_net.node")

_TICKS_PER_LEASE: Final = 10
_MAX_TICK: Final = 1.0
"""Seconds between decisions, and between checks while something fails: a tenth of the lease, and at most this."""
_HEALTHY_TICKS: Final = 5
"""Ticks between the checks of a healthy peer, which add to the time until a fault is noticed."""
_MAX_RATE: Final = 10
"""Checks of healthy peers per second, so that their cost does not grow with the cluster."""
_STOP_TIMEOUT: Final = 0.25
"""Seconds by which a silent peer may delay a node that stops: a round trip between continents."""
_UNREACHED_LEASES: Final = 2
"""Leases until a node that no peer reaches logs a warning. One that can withdraw has done so by then."""
_MAX_ERROR: Final = 200
"""Characters of a peer's error that are logged."""


class ReachMonitor(Feature):
    """Maintains ``parts.reach``. ``refused`` returns how many connections the server has rejected at its limits."""

    def __init__(
        self, parts: NodeParts, directory: JoinedDirectory, readiness: Readiness, refused: Callable[[], int]
    ) -> None:
        self._parts = parts
        self._state = parts.reach
        self._directory = directory
        self._readiness = readiness
        self._refused = refused
        self._lease = parts.config.directory.lease
        self._tick = min(self._lease / _TICKS_PER_LEASE, _MAX_TICK)
        self._gate = ProvenMembers(parts).gate
        self._dialing = Dialing(parts)
        self._steadiness = Steadiness(0.0)
        self._evidence = Evidence()
        self._needs = Needs(parts.node_id)
        self._judged_at: dict[NodeId, float] = {}
        """The peers that judge this node, each with the last time at which its report was available."""
        self._reached_by: set[NodeId] = set()
        """The peers that have queried this node since they registered."""
        self._withdrawal = Withdrawal(self._lease)
        self._crashes = Crashes(parts.node_id, self._lease)
        self._probes: dict[NodeId, Probe] = {}
        self._warn_at: float | None = None
        self._logged: set[NodeId] = set()
        """The peers that were logged as unreachable."""
        self._abandoned: set[NodeId] = set()
        """The withdrawn peers whose links were closed."""

    def start(self, tasks: TaskOwner) -> None:
        """Start the checks. They do not wait for the join, which an unreachable leader prevents."""
        self._steadiness = Steadiness(anyio.current_time())
        # A cycle: the monitor needs the node's parts, of which that service is one.
        self._parts.actor_parts.service.report_reach = self._respond
        self._directory.subscribe(self._node_changed)
        tasks.start_soon(self._run)
        tasks.start_soon(self._hand_over)

    def not_ready(self) -> str | None:
        """Return a reason while the node is withdrawn."""
        if not self._state.withdrawn:
            return None
        reporters = ", ".join(node.key for node in self._state.reporters)
        detail = f"reported by {reporters}" if reporters else "it returns once that has stayed fixed"
        return f"other nodes cannot connect to this node at {self._checked_address} ({detail})"

    def report(self, report: GetReportResponse) -> None:
        """Add a warning for each peer on probation, which itself does not know why it gets no actors."""
        for peer, seconds in sorted(self._crashes.on_probation(anyio.current_time()).items()):
            report.warnings.append(f"{peer.key} keeps crashing, and gets no actors from here for {seconds:.0f} s more")

    async def announce_stop(self) -> None:
        """Tell the peers that this node stops on purpose, although it has not drained."""
        query = ReachQueryProto(withdrawn=self._state.withdrawn, stopping=True)
        with anyio.move_on_after(_STOP_TIMEOUT):
            async with anyio.create_task_group() as tasks:
                for probe in self._probes.values():
                    tasks.start_soon(probe.tell, query)

    @property
    def _has_work(self) -> bool:
        """Whether peers need to connect to this node. One that only calls actors may well listen on loopback."""
        return self._parts.config.has_raft or bool(self._parts.actors.actors.addressable_types)

    @property
    def _checked_address(self) -> str:
        """This node's address in the :meth:`_targets` of its peers."""
        parts = self._parts
        is_host = parts.actors.actors.addressable_types and self._directory.knows(parts.node_id)
        return parts.members.address if is_host or not parts.config.has_raft else parts.address

    @property
    def _is_running(self) -> bool:
        return self._readiness.stage in (Stage.STARTING, Stage.SERVING)

    async def _run(self) -> None:
        refused = self._refused()
        async with self._dialing.channels, anyio.create_task_group() as checks:
            while True:
                now = anyio.current_time()
                self._steadiness.tick(now, now + self._tick, is_overloaded=self._refused() > refused)
                refused = self._refused()
                self._update_needs()
                self._update_probes()
                self._update_peers(now)
                if self._is_running and self._has_work:
                    self._update_withdrawal(now)
                    self._warn_if_unreached(now)
                for probe in self._probes.values():
                    if now >= probe.due:
                        probe.due = inf
                        checks.start_soon(self._check, probe)
                await anyio.sleep(self._tick)

    async def _hand_over(self) -> None:
        handover = Handover(self._parts, self._directory)
        while self._is_running:
            await handover.advance()
            await anyio.sleep(self._tick)

    # --- connections to the peers ----------------------------------------------------------------

    def _update_needs(self) -> None:
        parts = self._parts
        links = parts.actors._links  # noqa: SLF001 - not public
        considered = self._state.considered
        called = [info.id for info in self._directory.nodes if info.id in considered or links.get(info.id) is not None]
        considered.clear()
        voters = {voter for feature in parts.features for voter in feature.voters()}
        self._needs.update(voters, hosted_types(self._directory.nodes, parts.placement), called)

    def _usable_peers(self) -> Iterator[NodeId]:
        """Yield the peers that this node can connect to, and that have not withdrawn."""
        for peer in self._probes:
            if self._evidence.is_reached(peer) and peer not in self._state.withdrawn_peers:
                yield peer

    def _targets(self) -> dict[NodeId, str]:
        """Return the other nodes. Raft members count without a lease too, which an unreachable leader costs them."""
        parts = self._parts
        targets = {}
        if parts.config.has_raft:
            targets = {node: at for node, at in parts.members.addresses().items() if parts.members.is_member(node)}
        for info in self._directory.nodes:
            # Only invocations go to the registered address. Behind NAT, Raft may use another one.
            if info.id not in targets or self._needs.is_host(info.id):
                targets[info.id] = info.target
        targets.pop(parts.node_id, None)
        return targets

    def _update_probes(self) -> None:
        targets = self._targets()
        self._reached_by.intersection_update(targets)
        for peer, probe in list(self._probes.items()):
            if targets.get(peer) != probe.target:
                del self._probes[peer]
                probe.disconnect()
                self._evidence.forget(peer)
                self._logged.discard(peer)
                self._abandoned.discard(peer)
        for peer in targets.keys() - self._probes.keys():
            self._probes[peer] = Probe(self._parts.node_id, peer, targets[peer], self._dialing)

    async def _check(self, probe: Probe) -> None:
        started = anyio.current_time()
        query = ReachQueryProto(steady_seconds=self._steadiness.duration(started), withdrawn=self._state.withdrawn)
        try:
            failure = await probe.check(query, self._is_node)
        except OSError as error:
            _log.debug("failed to check the connection to %s, retrying: %s", probe.peer, error)
            probe.due = started
            return
        if self._probes.get(probe.peer) is not probe:
            probe.disconnect()
            return
        now = anyio.current_time()
        if failure is None:
            self._evidence.succeeded(probe.peer, now)
        else:
            self._evidence.failed(probe.peer, failure, now, steady_for=self._steadiness.duration(now))
        self._state.failing = self._evidence.failing()
        is_reported = probe.report is not None and bool(probe.report.error)
        is_healthy = failure is None and probe.responds and not is_reported
        # A firewall between tiers is there to stay, and must not cost a connection attempt per tick.
        is_irrelevant = probe.peer in self._state.unneeded and probe.peer not in self._state.reporters
        is_settled = failure is None or probe.peer in self._state.failing
        interval = max(_HEALTHY_TICKS * self._tick, len(self._probes) / _MAX_RATE)
        probe.due = started + interval if is_healthy or (is_irrelevant and is_settled) else started

    def _is_node(self, node: NodeId) -> bool:
        return node == self._parts.node_id or node in self._probes

    def _node_changed(self, node: NodeId, status: NodeStatus) -> None:
        now = anyio.current_time()
        self._crashes.see(node, status, now)
        if status is NodeStatus.ACTIVE:
            self._evidence.registered(node)
        elif status is NodeStatus.STOPPED and node != self._parts.node_id:
            self._needs.forget(node)
        self._update_peers(now)

    def _update_peers(self, now: float) -> None:
        state = self._state
        own = self._parts.node_id
        state.failing = self._evidence.failing()
        state.withdrawn_peers = frozenset(peer for peer, report in self._reports().items() if report.withdrawn)
        others = [peer for peer in self._probes if not self._parts.members.is_member(peer)]
        state.unneeded = frozenset(peer for peer in others if not self._needs.is_needed(peer))
        # A peer that is down loses its registration within a lease, and is not logged here.
        for peer in state.faults.keys() - self._logged:
            verdict = self._evidence.verdict(peer)
            if verdict.failing_for >= self._lease and self._directory.knows(peer):
                self._logged.add(peer)
                text = "%s cannot connect to %s, and places new actors on other nodes: %s"
                _log.warning(text, own, peer, verdict.error, extra={"node": str(own), "peer": str(peer)})
        for peer in [peer for peer in self._logged if self._evidence.is_reached(peer)]:
            self._logged.discard(peer)
            _log.info("%s can connect to %s again", own, peer, extra={"node": str(own), "peer": str(peer)})
        if self._parts.config.directory.kind == "raft":
            for peer in state.reporters:  # they run, but cannot renew their leases if the leader is on this side
                self._crashes.clear(peer)
        probation = self._crashes.on_probation(now)
        for peer in probation.keys() - state.crashing:
            text = "%s keeps crashing, so %s gives it no actors until it has stayed up for %.0f s"
            _log.warning(text, peer, own, probation[peer], extra={"node": str(own), "peer": str(peer)})
        state.crashing = frozenset(probation)

    def _respond(self, call: ServerStream[Any, Any], peer: NodeId, query: ReachQueryProto) -> ReachReportProto | None:
        """Return this node's report for a member, or None for any other caller."""
        if not is_member(self._gate, call.peer, peer):
            return None
        self._reached_by.add(peer)
        if query.stopping:
            self._crashes.see(peer, NodeStatus.DRAINING, anyio.current_time())
        self._evidence.heard(peer, anyio.current_time(), steady_for=query.steady_seconds)
        self._crashes.heard(peer, anyio.current_time(), steady_for=query.steady_seconds)
        verdict = self._needs.report(peer, self._evidence.verdict(peer), self._usable_peers())
        probe = self._probes.get(peer)
        if not query.withdrawn:
            self._abandoned.discard(peer)
        elif verdict.error and probe is not None and not probe.responds and peer not in self._abandoned:
            # Its actors move, and their new calls would wait behind those that are stuck on the silent link.
            self._abandoned.add(peer)
            self._parts.actor_parts.abandon_link(peer)
        return ReachReportProto(
            reached=verdict.reached,
            error=verdict.error,
            failing_seconds=verdict.failing_for,
            withdrawn=self._state.withdrawn,
        )

    # --- connections to this node ----------------------------------------------------------------

    def _reports(self) -> dict[NodeId, ReachReportProto]:
        return {peer: probe.report for peer, probe in self._probes.items() if probe.report is not None}

    def _update_judges(self, now: float) -> dict[NodeId, Verdict]:
        """Return the reports that count."""
        verdicts = {}
        for peer, report in self._reports().items():
            verdict = Verdict(report.reached, report.error, report.failing_seconds)
            if self._needs.counts(peer, verdict):
                verdicts[peer] = verdict
                self._judged_at[peer] = now
        # A judge stays for a lease, so that one slow response does not turn a minority into a majority.
        self._judged_at = {peer: at for peer, at in self._judged_at.items() if now - at < self._lease}
        return verdicts

    def _deciding(self, reports: dict[NodeId, Verdict], now: float) -> tuple[list[Verdict], int]:
        """Return the reports that decide on a withdrawal, and the number of judges of which it needs a majority."""
        usable = list(self._usable_peers())
        if not any(map(self._needs.can_take_over, usable)):
            return [], 0
        verdicts = {peer: self._evidence.one_way(peer, reports[peer], now) for peer in usable if peer in reports}
        # Other judges cannot outvote the voters, which need a leader that they can reach.
        voters = [peer for peer in self._judged_at if self._needs.is_fellow_voter(peer)]
        of_voters = [verdicts[peer] for peer in voters if peer in verdicts]
        if is_outvoted(of_voters, len(voters)):
            return of_voters, len(voters)
        return list(verdicts.values()), self._count_judges(verdicts)

    def _count_judges(self, verdicts: dict[NodeId, Verdict]) -> int:
        """Return the number of peers of which a withdrawal needs a majority. Weaker evidence makes it larger."""
        failing_fellows = {peer for peer, verdict in verdicts.items() if verdict.error and self._needs.is_fellow(peer)}
        if not failing_fellows:  # a node of 0.6 never abstains, so it looks like a caller
            return len(self._probes)
        if failing_fellows & self._reached_by:
            return len(self._judged_at)
        # Hosts that could never connect may be separated by design. Idle peers that can connect may still call.
        without_fault = {peer for peer, report in self._reports().items() if not report.error}
        return len(without_fault.union(self._judged_at))

    def _warn_if_unreached(self, now: float) -> None:
        """Log once that no peer can connect, even if none needs this node yet."""
        reports = self._reports().values()
        failures = sum(1 for report in reports if report.error)
        if self._state.withdrawn or not failures or failures < len(self._probes):
            self._warn_at = None
        elif self._warn_at is None:
            self._warn_at = now + _UNREACHED_LEASES * self._lease
        elif now >= self._warn_at:
            self._warn_at = inf
            own = self._parts.node_id
            text = "no peer can connect to %s at %s: check node.advertise and the firewall"
            _log.warning(text, own, self._checked_address, extra={"node": str(own)})

    def _update_withdrawal(self, now: float) -> None:
        state = self._state
        reports = self._update_judges(now)
        state.reporters = tuple(sorted(peer for peer, report in reports.items() if report.error))
        if not self._parts.config.directory.withdraw:
            return
        verdicts, judges = self._deciding(reports, now)
        self._withdrawal.update(now, verdicts, peers=judges, steady_for=self._steadiness.duration(now))
        if self._withdrawal.is_withdrawn == state.withdrawn:
            return
        state.withdrawn = self._withdrawal.is_withdrawn
        own = self._parts.node_id
        if state.withdrawn:
            _log.error(
                "%s hands over its actors and its leadership, because %s cannot connect to it at %s: %s. Check that "
                "node.advertise, or its entry in [peers], is an address of this node that the others can reach, that "
                "node.listen covers it, and that no firewall blocks the port",
                own,
                ", ".join(node.key for node in state.reporters),
                self._checked_address,
                quoted(reports[state.reporters[0]].error, _MAX_ERROR),
                extra={"node": str(own)},
            )
        else:
            _log.info("%s is no longer reported as unreachable, and takes work again", own, extra={"node": str(own)})
        self._readiness.update()
