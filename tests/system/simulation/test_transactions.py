"""Coordinators, participants, journals and logs as they are, in the world of the simulation."""

import re

import pytest

from orbit_net.errors import TransactionAborted
from orbit_net.transactions import TransactionConfig
from support.simulation import Broken
from support.simulation.runs import assert_repeated, assert_seen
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
]
"""Bugs that the first transactions show."""

NEVER = 1e9


@pytest.mark.parametrize("seed", [1, 2, 3])
def test_what_is_promised_holds_in_bad_conditions(seed):
    """Money is conserved, all agree, reads are of one moment; and when the faults are over nothing is left."""
    bank = simulate(seed, 60)
    assert len(bank.ledger.decisions) > 5
    assert bank.clients.aborted > 5


@pytest.mark.slow
def test_a_seed_repeats_in_another_process():
    """To the turn: failures can be repeated."""
    assert_repeated(
        "from support.simulation.transactions.run import simulate\n"
        "bank = simulate(4, 40)\n"
        "print(bank.world.turns, bank.world.story(400))"
    )


def test_who_stood_still_knows_how_it_ended():
    """His time is up when the transaction has its turn, for the process had none: he is told that it is aborted."""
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


@pytest.mark.slow
def test_a_broken_promise_is_told_with_the_command_that_repeats_it(monkeypatch):
    """And with what happened before."""
    BUGS["a decision is told only once"].plant(monkeypatch)
    said = []
    assert not run(1, 3, said.append)
    story, _, end = said[0].partition("\nBroken: ")
    assert " starts" in story
    assert re.search(r"is not over: .*\nreplay: make sim-tx SEED=\d RUNS=1$", end)


@pytest.mark.slow
@pytest.mark.parametrize("name", QUICK)
def test_a_bug_is_seen_at_once(monkeypatch, name):
    """At the first seed."""
    BUGS[name].plant(monkeypatch)
    with pytest.raises(Broken):
        simulate(BUGS[name].seed)


@pytest.mark.stress
@pytest.mark.parametrize("name", BUGS)
def test_every_planted_bug_is_seen(monkeypatch, name):
    """At the seed that the page names, or at one of the next."""
    BUGS[name].plant(monkeypatch)
    assert_seen(simulate, BUGS[name])
