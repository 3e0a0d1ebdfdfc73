"""Deterministic simulation of embedded nodes with replicated participants, mixed transactions and keys."""

from dataclasses import replace
from functools import partial
from unittest import mock

import pytest

from orbit_net._transports.transactions.core.participant import ParticipantCore
from orbit_net._transports.transactions.participating.host import ParticipantHost
from support.mutation import Bug
from support.simulation.group.bugs import BUGS, STRANDING_BUGS
from support.simulation.group.cluster import Cluster, Variant
from support.simulation.group.faults import GroupFaults
from support.simulation.group.run import count, simulate
from support.simulation.runs import assert_detected, assert_deterministic

pytestmark = [pytest.mark.once, pytest.mark.slow]


@pytest.mark.gate
def test_group_is_strictly_serializable_under_simulated_faults():
    totals = count(simulate(9))
    assert all(totals.values()), totals


def simulate_hosted(seed):
    """Run a group in which each request comes with others that are only for the accounts of one voter."""

    def start_requests():
        start_request()
        for delay in (0.0, 0.2, 0.201, 0.5):
            cluster.world.after(delay, cluster.clients.start_hosted_request, cluster.members["a"], ["Till/0", "Till/1"])

    variant = replace(Variant.of(seed), hosts={"Till": "a"}, pace=0.6, every=4.0, ambush=0.03, themes=())
    with Cluster(seed, variant) as cluster:
        cluster.clients._limit = lambda: None  # a vote timeout would select two phases
        start_request, cluster.clients.start_request = cluster.clients.start_request, start_requests
        cluster.run(60)


def test_commits_in_one_phase_are_strictly_serializable_under_simulated_faults():
    confirm = ParticipantCore.confirm
    with mock.patch.object(ParticipantCore, "confirm", autospec=True, side_effect=confirm) as confirmed:
        simulate_hosted(2)
    assert confirmed.call_count > 10


@pytest.mark.stress
@pytest.mark.parametrize(
    "bug",
    [
        Bug(ParticipantCore, "could_vote", "if not self._locks.is_free(", "if False and ("),
        Bug(ParticipantHost, "commit_in_one_phase", "self.driver.persist(records,", "self.driver.persist((),"),
    ],
    ids=["locks are ignored", "nothing is written"],
)
def test_group_simulation_finds_a_bug_in_one_phase(monkeypatch, bug):
    bug.inject(monkeypatch)
    assert_detected(simulate_hosted, bug)


def simulate_stranded(seed):
    """Pause the coordinator of each of the first mixed transactions before its decision, and destroy the next one."""
    variant = replace(Variant.of(seed), hosts={"Till": "h"}, voters="abc", every=1e6, ambush=0.0, themes=())
    decisions = iter(range(4))

    def strand(faults, host):
        number = next(decisions, None)
        if number == 3:
            host.pause(1)
            faults.world.after(0, partial(faults.lose_disk, cluster.members[host.name], is_final=True))
        elif number is not None:
            host.pause(9)
            faults.quiet_until = faults.world.now + 10

    with Cluster(seed, variant) as cluster, mock.patch.object(GroupFaults, "strand", strand):
        cluster._lose_coordinator = lambda: None
        cluster.clients._limit = lambda: None
        cluster.run(60)


@pytest.mark.stress
@pytest.mark.parametrize("name", STRANDING_BUGS)
def test_group_simulation_finds_a_bug_around_a_stranded_coordinator(monkeypatch, name):
    simulate_stranded(1)
    STRANDING_BUGS[name].inject(monkeypatch)
    assert_detected(simulate_stranded, STRANDING_BUGS[name])


@pytest.mark.release
def test_group_simulation_is_deterministic_across_processes():
    assert_deterministic(
        "from support.simulation.group.run import simulate\n"
        "cluster = simulate(4, 60)\n"
        "print(cluster.world.turns, cluster.world.story(400))"
    )


def test_every_group_mutation_still_applies_to_the_source():
    for bug in (BUGS | STRANDING_BUGS).values():
        with pytest.MonkeyPatch.context() as patch:
            bug.inject(patch)


@pytest.mark.stress
@pytest.mark.parametrize("name", BUGS)
def test_group_simulation_finds_every_injected_bug(monkeypatch, name):
    BUGS[name].inject(monkeypatch)
    assert_detected(simulate, BUGS[name])
