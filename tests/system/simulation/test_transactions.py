"""Deterministic simulation of two-phase commit."""

import re
from unittest import mock

import pytest

from orbit_net._transports.transactions.coordinating.engine import CoordinatorEngine
from orbit_net._transports.transactions.core.participant import ParticipantCore
from orbit_net.client import ClientStream
from orbit_net.errors import TransactionAborted
from orbit_net.server import ServerStream
from orbit_net.transactions import TransactionConfig
from support.mutation import Bug, mutate
from support.simulation import InvariantViolation
from support.simulation.network import Conditions
from support.simulation.runs import assert_detected, assert_deterministic
from support.simulation.transactions.bank import Bank
from support.simulation.transactions.bugs import BUGS
from support.simulation.transactions.run import run, simulate
from support.simulation.transactions.variant import Variant

pytestmark = pytest.mark.once

QUICK = [
    "the decision is told before it is durable",
    "the vote is said before it is durable",
    "a commit is acknowledged before it is durable",
    "one vote is enough",
    "an actor is not locked",
    "lazy records are lost",
    "a restarted participant forgets its votes",
    "an unknown transaction is presumed to be committed",
    "a broadcast after its lookups never ends",
]
"""Bugs that the first transactions show."""

NEVER = 1e9


@pytest.mark.slow
@pytest.mark.parametrize("seed", [1, 2, 3, 6])
def test_transaction_invariants_hold_under_simulated_faults(seed):
    """Money is conserved, all agree, reads are of one moment; and when the faults are over nothing is left."""
    bank = simulate(seed, 60)
    assert len(bank.ledger.decisions) > 5
    assert bank.clients.aborted > 5


def simulate_snapshots(seed):
    """Run a bank with streams, in which half of the operations are snapshots of one host."""
    with (
        # The simulation's hooks only watch. Those of a program would select two phases.
        mock.patch.object(ClientStream, "has_message_hooks", False),
        mock.patch.object(ServerStream, "has_message_hooks", False),
        Bank(seed, Variant(exchanges=True, pace=0.03, network=Conditions(spread=0.003))) as bank,
    ):
        bank.clients.add_kind(bank.clients.snapshot_of_one_host)
        bank.run(200)
        return bank


@pytest.mark.slow
def test_snapshots_of_one_host_are_strictly_serializable_under_simulated_faults():
    assert simulate_snapshots(1).clients.snapshots > 20


@pytest.mark.slow
def test_simulation_finds_a_snapshot_that_ignores_locks(monkeypatch):
    bug = Bug(ParticipantCore, "could_vote", "if not self._locks.is_free(", "if False and (")
    bug.inject(monkeypatch)
    assert_detected(simulate_snapshots, bug)


@pytest.mark.release
def test_transaction_simulation_is_deterministic_across_processes():
    assert_deterministic(
        "from support.simulation.transactions.run import simulate\n"
        "bank = simulate(4, 40)\n"
        "print(bank.world.turns, bank.world.story(400))"
    )


def test_transactions_that_expire_while_the_coordinator_is_paused_abort():
    ends = []

    async def transfer(coordinator):
        try:
            async with coordinator.transaction() as transaction:
                for account in bank.accounts:
                    await transaction.add_operation(account, "add", 0)
        except Exception as error:  # noqa: BLE001 - it is looked at
            ends.append(type(error))

    variant = Variant(nodes=2, accounts=1, pace=NEVER, trouble=NEVER, transactions=TransactionConfig(timeout=4.0))
    with Bank(1, variant) as bank:
        bank.world.run(1.0)
        here, there = bank.members.values()
        there.host.pause(1_000)
        here.host.spawn(transfer, here.coordinator)  # nobody votes, until its time is up
        bank.world.run(4.5)
        here.host.spawn(transfer, here.coordinator)  # it waits for the first
        bank.world.run(4.6)
        here.host.pause(100)
        bank.world.run(130.0)
    assert ends == [TransactionAborted, TransactionAborted]


def pause_at_each_step():
    """Pause a coordinator beyond all timeouts, at each turn of a transfer. Return how many of these commit."""
    variant = Variant(
        nodes=2, accounts=1, pace=NEVER, trouble=NEVER, network=Conditions(loss=0, repeat=0, spread=0.003)
    )
    committed = turns = 0
    while True:
        turns += 1
        with Bank(1, variant) as bank:
            bank.world.run(1.0)
            here, _ = bank.members.values()
            here.host.spawn(bank.clients.run, here, bank.clients.transfer)
            bank.world.run(turns=turns)
            if bank.clients.committed:
                return committed
            here.host.pause(100)
            bank.world.run(130.0)
            bank.clients.check()
            committed += bank.clients.committed


@pytest.mark.slow
def test_caller_learns_the_outcome_after_a_pause_at_any_step():
    assert pause_at_each_step() > 0


@pytest.mark.slow
def test_pause_at_each_step_finds_a_caller_that_does_not_wait_for_the_decision(monkeypatch):
    """Random faults find this bug in only one of several hundred seeds: the pause must begin during one sync."""
    timeout = 'self._abort_if_undecided(transaction_id, "the transaction timed out")'
    mutate(monkeypatch, CoordinatorEngine, "_prepare", timeout, "return waiter")
    with pytest.raises(InvariantViolation, match="does not know how"):
        pause_at_each_step()


@pytest.mark.release
def test_transaction_simulation_failure_prints_history_and_replay_command(monkeypatch):
    BUGS["a decision is told only once"].inject(monkeypatch)
    said = []
    assert not run(1, 3, said.append)
    story, _, end = said[0].partition("\nInvariantViolation: ")
    assert " starts" in story
    assert re.search(r"unfinished after .* without faults: .*\nreplay: make sim-tx SEED=\d RUNS=1$", end)


@pytest.mark.slow
@pytest.mark.parametrize("name", QUICK)
def test_transaction_simulation_finds_an_injected_bug_at_its_recorded_seed(monkeypatch, name):
    BUGS[name].inject(monkeypatch)
    with pytest.raises(InvariantViolation):
        simulate(BUGS[name].seed)


@pytest.mark.slow
def test_every_transaction_mutation_still_applies_to_the_source():
    for bug in BUGS.values():
        with pytest.MonkeyPatch.context() as patch:
            bug.inject(patch)  # fails if the text to replace is gone


@pytest.mark.stress
@pytest.mark.parametrize("name", BUGS)
def test_transaction_simulation_finds_every_injected_bug(monkeypatch, name):
    BUGS[name].inject(monkeypatch)
    assert_detected(simulate, BUGS[name])
