"""The decisions about unreachable and crashing nodes, without I/O."""

from itertools import permutations
from random import Random

import pytest

from orbit_net._orbit_node.node.reach.crashes import Crashes
from orbit_net._orbit_node.node.reach.evidence import Evidence, Failure, Fault, Steadiness, Verdict
from orbit_net._orbit_node.node.reach.state import ReachState
from orbit_net._orbit_node.node.reach.withdrawal import Withdrawal
from orbit_net.model import NodeId, NodeStatus

A, B, C = map(NodeId, "abc")
LEASE, LONG = 10, 1_000
FAILS, REACHES, UNKNOWN = Verdict(error="refused", failing_for=LEASE), Verdict(reached=True), Verdict()

# --- evidence ------------------------------------------------------------------------------------


def failed(*times, fault=Fault.ADDRESS, steady_for=LONG, evidence=None):
    evidence = evidence or Evidence()
    for now in times:
        evidence.failed(B, Failure(fault, "refused", now - 2), now, steady_for=steady_for)
    return evidence


def test_two_failures_in_a_row_are_evidence_and_one_success_clears_it():
    assert failed(5).verdict(B) == UNKNOWN
    evidence = failed(5, 15)
    assert (evidence.failing(), evidence.verdict(B)) == ({B: 5}, FAILS)
    evidence.succeeded(B, 16)
    assert (evidence.failing(), evidence.verdict(B)) == ({}, REACHES)


def test_failure_during_a_stall_of_the_observer_is_no_evidence():
    assert failed(5, 15, steady_for=1).failing() == {}
    assert failed(50, steady_for=1, evidence=failed(5, 15)).verdict(B) == FAILS


def test_failed_handshakes_count_only_while_the_peer_reports_that_it_was_steady():
    evidence = failed(5, 15, fault=Fault.HANDSHAKE)
    assert evidence.failing() == {}
    evidence.heard(B, 16, steady_for=3)
    assert evidence.verdict(B) == FAILS
    evidence.heard(B, 17, steady_for=3)
    assert evidence.failing() == {}


def test_peer_that_registers_is_trusted_but_keeps_its_streak_if_it_fails_again():
    evidence = failed(5, 6, 7)
    evidence.registered(B)
    assert evidence.failing() == {}
    assert failed(15, evidence=evidence).verdict(B) == FAILS


def test_stall_is_noticed_before_the_late_timer_runs_and_overload_counts_as_one():
    steadiness = Steadiness(0)
    steadiness.tick(10, 11)
    assert (steadiness.duration(11.25), steadiness.duration(12)) == (11.25, 0)
    steadiness.tick(12, 13)
    assert steadiness.duration(13) == 1
    steadiness.tick(13, 14, is_overloaded=True)
    assert steadiness.duration(13) == 0


def test_placement_prefers_a_crashing_node_to_an_unreachable_one_and_that_to_none():
    state = ReachState(failing={A: 0}, crashing=frozenset({B}))
    assert [state.preferred(hosts) for hosts in ([A, B, C], [A, B], [A], [])] == [[C], [B], [A], []]


# --- withdrawal ----------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("verdicts", "peers", "steady_for", "withdraws"),
    [
        ([FAILS, FAILS], 2, LONG, True),
        ([FAILS, FAILS, REACHES], 3, LONG, True),
        ([FAILS], 1, LONG, False),
        ([FAILS, FAILS], 4, LONG, False),
        ([FAILS, FAILS._replace(failing_for=LEASE - 1)], 2, LONG, False),
        ([FAILS, FAILS], 2, LEASE - 1, False),
    ],
)
def test_withdrawal_needs_a_majority_of_at_least_two_for_a_whole_lease(verdicts, peers, steady_for, withdraws):
    withdrawal = Withdrawal(LEASE)
    withdrawal.update(0, verdicts, peers=peers, steady_for=steady_for)
    assert withdrawal.is_withdrawn is withdraws


@pytest.mark.parametrize(
    ("verdicts", "returns"), [([REACHES] * 2, True), ([FAILS, REACHES], True), ([], True), ([FAILS], False)]
)
def test_node_returns_after_a_lease_unless_most_reports_still_fail(verdicts, returns):
    withdrawal = Withdrawal(LEASE)
    withdrawal.update(0, [FAILS, FAILS], peers=2, steady_for=LONG)
    withdrawal.update(LEASE - 1, verdicts, peers=2, steady_for=LONG)
    assert withdrawal.is_withdrawn
    withdrawal.update(LEASE, verdicts, peers=2, steady_for=LONG)
    assert withdrawal.is_withdrawn is not returns


def test_each_relapse_doubles_the_wait_up_to_a_limit_and_a_calm_period_resets_it():
    withdrawal, now, waits = Withdrawal(LEASE), 0, []
    for calm in (*[20] * 7, 600):
        now = began = now + calm
        withdrawal.update(now, [FAILS, FAILS], peers=2, steady_for=LONG)
        while withdrawal.is_withdrawn:
            now += 1
            withdrawal.update(now, [REACHES, REACHES], peers=2, steady_for=LONG)
        waits.append(now - began)
    assert waits == [10, 20, 40, 80, 160, 320, 320, 10]


class Model:
    """Nodes that check each other once a second, over links that are cut, or fail with the probability ``loss``."""

    def __init__(self, seed, loss=0.0):
        self.random, self.loss, self.now = Random(seed), loss, 0
        self.nodes = [NodeId(f"n{index}") for index in range(self.random.randint(3, 5))]
        self.links = list(permutations(self.nodes, 2))
        self._evidence = {node: Evidence() for node in self.nodes}
        self._states = {node: Withdrawal(LEASE) for node in self.nodes}

    def withdrawn(self):
        return {node for node, state in self._states.items() if state.is_withdrawn}

    def run(self, seconds, cut):
        """Return the nodes that were withdrawn at any time."""
        seen = set()
        for _ in range(seconds):
            self.now += 1
            for node in self.random.sample(self.nodes, len(self.nodes)):
                self._step(node, cut)
            seen |= self.withdrawn()
        return seen

    def _step(self, node, cut):
        evidence, verdicts = self._evidence[node], []
        for peer in self.nodes:
            if peer is node:
                continue
            if (node, peer) in cut or self.random.random() < self.loss:
                evidence.failed(peer, Failure(Fault.ADDRESS, "cut", self.now), self.now, steady_for=LONG)
                continue
            evidence.succeeded(peer, self.now)
            if not self._states[peer].is_withdrawn:
                verdicts.append(evidence.one_way(peer, self._evidence[peer].verdict(node), self.now))
        self._states[node].update(self.now, verdicts, peers=len(self.nodes) - 1, steady_for=LONG)


@pytest.mark.parametrize("seed", range(6))
def test_under_loss_only_the_blocked_node_withdraws_and_it_stays_out_until_the_block_ends(seed):
    model = Model(seed, loss=0.05)
    one, other = model.random.sample(model.nodes, 2)
    assert not model.run(30, {(one, other), (other, one)})
    assert not model.run(30, {(one, peer) for peer in model.nodes})
    assert not model.run(30, set(model.links))
    assert not model.run(3, set())
    blocked = {(peer, one) for peer in model.nodes}
    assert model.run(20, blocked) == {one}
    for _ in range(30):
        model.run(1, blocked)
        assert model.withdrawn() == {one}
    model.run(LEASE + 3, set())
    assert not model.withdrawn()


@pytest.mark.parametrize("seed", range(6))
def test_no_sequence_of_cuts_makes_all_nodes_withdraw(seed):
    model = Model(seed)
    for _ in range(8):
        cut = set(model.random.sample(model.links, model.random.randint(1, len(model.links))))
        for _ in range(model.random.randint(5, 25)):
            model.run(1, cut)
            assert len(model.withdrawn()) < len(model.nodes)


# --- crashes -------------------------------------------------------------------------------------


def probation_after(*lives):
    """Return the probation of a node after ``lives``: each is its uptime before a crash, or None for a drain."""
    crashes, now = Crashes(A, LEASE), 0
    for uptime in lives:
        crashes.see(B, NodeStatus.ACTIVE, now)
        now += uptime or 1
        if uptime is None:
            crashes.see(B, NodeStatus.DRAINING, now)
        crashes.see(B, NodeStatus.STOPPED, now)
    crashes.see(B, NodeStatus.ACTIVE, now)
    probation = crashes.on_probation(now).get(B, 0)
    assert not crashes.on_probation(now + probation)
    return probation


@pytest.mark.parametrize(
    ("lives", "probation"),
    [
        ([5], 0),
        ([None] * 5, 0),
        ([None, 5], 0),
        ([5, 5, None], 0),
        ([5, 5, 600], 0),
        ([LONG, 5], 60),
        ([5, 90, 5], 180),
        ([5, 500], 600),
    ],
)
def test_probation_follows_repeated_crashes_and_outlasts_the_time_between_them(lives, probation):
    assert probation_after(*lives) == probation


@pytest.mark.parametrize(("steady_for", "is_crashing"), [(LONG, False), (LEASE, True)])
def test_node_that_ran_steadily_while_its_lease_expired_has_not_crashed(steady_for, is_crashing):
    crashes = Crashes(A, LEASE)
    crashes.see(B, NodeStatus.ACTIVE, 0)
    for now in (100, 200):
        crashes.see(B, NodeStatus.STOPPED, now)
        crashes.see(B, NodeStatus.ACTIVE, now + 1)
        crashes.heard(B, now + 2, steady_for=steady_for)
    assert bool(crashes.on_probation(203)) is is_crashing


def test_leases_that_all_nodes_lose_in_an_outage_of_the_directory_are_no_crashes():
    crashes = Crashes(A, LEASE)
    crashes.see(B, NodeStatus.ACTIVE, 0)
    for now in (100, 200, 300):
        crashes.see(A, NodeStatus.STOPPED, now)
        crashes.see(A, NodeStatus.ACTIVE, now + 30)
        crashes.see(B, NodeStatus.STOPPED, now + 31)
        crashes.see(B, NodeStatus.ACTIVE, now + 31)
    assert not crashes.on_probation(331)
