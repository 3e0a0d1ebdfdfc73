"""Fairness of the coordinator's actor queues and of the participants' locks."""

from collections import Counter
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from orbit_net._transports.transactions.core.coordinator import ActorQueues
from orbit_net._transports.transactions.core.lock_table import Claim, LockTable, Place
from orbit_net.model import AddressableReference, NodeId, StringKey
from orbit_net.transactions import ParticipantConfig, TransactionId
from support.simulation import Conditions
from support.simulation.transactions.bank import Bank
from support.simulation.transactions.variant import Variant

NEVER = 1e9
ACTORS = [AddressableReference("Account", StringKey(name)) for name in "abcd"]


def id_of(number, tried=0):
    return TransactionId.generate(NodeId("n1"), random=Random(number), previous_attempts=tried)


@pytest.mark.slow
@given(st.lists(st.sets(st.sampled_from(ACTORS), min_size=1), max_size=12), st.randoms(use_true_random=False))
def test_transaction_scheduler_runs_all_transactions_and_never_two_on_one_actor_at_once(wanted, chance):
    queues, under_way, left = ActorQueues(), {}, dict(enumerate(wanted))
    ids = {id_of(number): number for number in left}
    for identity, number in ids.items():
        if queues.enter(identity, wanted[number]):
            under_way[identity] = wanted[number]
    while under_way:
        assert max(Counter(actor for actors in under_way.values() for actor in actors).values()) == 1
        identity = chance.choice(list(under_way))
        del left[ids[identity]]
        for turn in queues.leave(identity, under_way.pop(identity)):
            under_way[turn] = wanted[ids[turn]]
    assert not left
    assert " 0, 0 waiting" in repr(queues)


def state(shared):
    """Return what an actor has after a transaction; one that only reads has none."""
    return None if shared else "{}"


@pytest.mark.slow
@given(st.lists(st.tuples(st.integers(0, 3), st.booleans(), st.booleans()), max_size=40))
def test_write_locks_are_exclusive_and_only_older_transactions_keep_waiting(moves):
    table, holders, waiting = LockTable(ParticipantConfig(max_waiting=3)), {}, {}
    for now, (tried, shared, release) in enumerate(moves):
        if release and holders:
            name = next(iter(holders))
            table.release(name, state(holders.pop(name)), 0.1)
            while (claim := table.pop(ACTORS[0], now)) is not None:
                table.hold(claim.name, state(claim.shared))
                holders[claim.name] = claim.shared
                del waiting[claim.name]
        else:
            claim = Claim((ACTORS[0], id_of(now, tried)), (), shared, NEVER)
            match table.claim(claim, now):
                case Place.FIRST:
                    table.hold(claim.name, state(shared))
                    holders[claim.name] = shared
                case Place.WAITING:
                    waiting[claim.name] = claim
        assert len(holders) <= 1 or all(holders.values())
        assert holders or not waiting
        assert len(waiting) <= 3
        assert table.patience < 1.0
        for name in table.late(now + 1.0):
            del waiting[name]
        assert all(name[1].rank < holder[1].rank for name in waiting for holder in holders)


def test_deadlocks_less_than_double_the_adaptive_2pc_lock_timeout():
    table, name = LockTable(ParticipantConfig()), (ACTORS[0], id_of(1))

    def release(held):
        table.hold(name, "{}")
        table.release(name, "{}", held)

    for _ in range(100):
        release(1.0)
    usual = table.patience
    for place in range(100):
        release(table.patience if place % 3 == 0 else 1.0)
    assert usual < table.patience < 2 * usual
    for _ in range(100):
        release(0.01)
    assert table.patience < 0.1


@pytest.mark.slow
@pytest.mark.once
@pytest.mark.parametrize("coordinators", [1, 4])
def test_no_client_starves_under_heavy_lock_contention(coordinators):
    commits = Counter()

    async def work(member, client):
        while True:
            await bank.clients.touch(member, accounts=bank.world.random.sample(bank.accounts, 2))
            commits[client] += 1

    with Bank(1, Variant(nodes=4, accounts=1, pace=NEVER, trouble=NEVER, network=Conditions(spread=0.001))) as bank:
        bank.world.run(1.0)
        members = list(bank.members.values())[:coordinators]
        for client in range(64):
            members[client % coordinators].host.spawn(work, members[client % coordinators], client)
        bank.world.run(3.0)
    assert commits.total() > 2.0 * 90
    assert len(commits) == 64
    assert len(bank.ledger.operations) < 64 + 1.25 * commits.total()
