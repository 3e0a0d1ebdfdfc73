"""A participant whose key a program writes both as a number and as text has one state."""

import logging
from contextlib import asynccontextmanager
from itertools import count, islice, permutations

import anyio
import pytest

from orbit_net import orbit_rs as orbit
from orbit_net._transports.transactions.sending.messenger import Messenger
from orbit_net.directory import StaticNodeResolver
from orbit_net.errors import TransactionAborted
from support.by_hand import is_yes, prepare_of, run_transaction, running

pytestmark = [pytest.mark.anyio, pytest.mark.usefixtures("virtual_time")]

NAMES = ("app", "b", "c")
NODES = [orbit.NodeInfo(orbit.NodeId(name), name, 1, orbit.NodeCapabilities(("Account",))) for name in NAMES]
DIRECTORY = StaticNodeResolver(NODES)


def text_key(number):
    return orbit.StringKey(str(number))


def account(key):
    return orbit.AddressableReference("Account", key)


def home(reference):
    return DIRECTORY.cached_owner(reference).key


def with_two_homes(first=orbit.Int64Key, second=text_key):
    """Return one account in two forms that the directory maps to the nodes b and c."""
    pairs = ((account(first(number)), account(second(number))) for number in count())
    return next(pair for pair in pairs if tuple(map(home, pair)) == ("b", "c"))


@asynccontextmanager
async def cluster(resolver=DIRECTORY):
    async with running() as world:
        for name in NAMES:
            await world.start(name, resolver=resolver, actor_type="Account")
        yield world


@pytest.mark.slow
@pytest.mark.parametrize("kinds", list(permutations([orbit.Int64Key, orbit.Int32Key, text_key], 2)))
async def test_other_form_of_a_stored_key_is_refused_from_any_node_and_after_a_restart(kinds):
    first, second = with_two_homes(*kinds)
    async with cluster() as world:
        await run_transaction(world.nodes["app"], {first: -100})
        await world.restart("b", resolver=DIRECTORY, actor_type="Account")
        for name in ("c", "app"):
            with pytest.raises(TransactionAborted, match="one type of key") as caught:
                await run_transaction(world.nodes[name], {second: -100})
            assert not caught.value.retryable
            assert repr(first.key) in str(caught.value)
        with pytest.raises(TransactionAborted, match="one type of key"):
            await world.nodes["app"].coordinator.snapshot([second])
        assert await world.nodes["app"].coordinator.snapshot([first]) == {first: 0}


@pytest.mark.slow
async def test_only_one_of_two_concurrent_first_uses_commits():
    paid = []

    async def pay(node, reference):
        try:
            await node.coordinator.transact([(reference, "add", -100)])
        except TransactionAborted:
            return
        paid.append(reference)

    async with cluster() as world, anyio.create_task_group() as tasks:
        for name, reference in zip("bc", with_two_homes(), strict=True):
            tasks.start_soon(pay, world.nodes[name], reference)
        await anyio.sleep(60)
    assert len(paid) == 1


@pytest.mark.slow
async def test_program_with_one_form_needs_few_requests_and_only_for_first_uses(caplog, monkeypatch):
    queries, query = [], Messenger.query
    monkeypatch.setattr(Messenger, "query", lambda *given: queries.append(1) or query(*given))
    changes = {account(orbit.Int64Key(number)): -1 for number in range(60)}
    async with cluster() as world:
        totals = []
        for _ in range(2):
            await run_transaction(world.nodes["app"], changes)
            totals.append(len(queries))
        assert 0 < totals[0] == totals[1] < len(changes) / 2
    assert not [record for record in caplog.records if record.levelno >= logging.WARNING]


@pytest.mark.parametrize("outage", ["stopped", "hung"])
async def test_only_a_first_use_needs_the_node_of_another_form(outage):
    stored, new = islice(accounts_of_b_with_another_form_on_c(), 2)
    async with cluster() as world:
        await run_transaction(world.nodes["app"], {stored: -1})
        await world.stop("c")
        if outage == "hung":
            world.network.serve("c:1", lambda stream: anyio.sleep_forever())
            world.network.down.clear()
        await run_transaction(world.nodes["app"], {stored: -1}, timeout=0.5)
        await refused_for_c(world.nodes["app"], new, timeout=0.5)
        assert [world.nodes["b"].state(each) for each in (stored, new)] == [98, 100]


async def refused_for_c(node, reference, **options):
    with pytest.raises(TransactionAborted, match="default:c does not respond") as caught:
        await run_transaction(node, {reference: -1}, **options)
    assert caught.value.retryable


async def test_hung_node_of_another_form_does_not_use_up_the_timeout_of_the_request():
    reference, _ = with_two_homes()
    async with cluster() as world:
        await world.stop("c")
        world.network.serve("c:1", lambda stream: anyio.sleep_forever())
        world.network.down.clear()
        reply = await world.nodes["app"].sender.send_message(reference, prepare_of({reference: -1}), timeout=0.9)
        assert reply.vote.retryable


def accounts_of_b_with_another_form_on_c():
    numbers = (number for number in count() if home(account(text_key(number))) == "c")
    return (one for number in numbers if home(one := account(orbit.Int64Key(number))) == "b")


@pytest.mark.slow
async def test_checks_against_a_stopped_node_leave_no_open_breaker_and_no_backoff(caplog):
    async with cluster() as world:
        await world.stop("c")
        for reference in islice(accounts_of_b_with_another_form_on_c(), 20):
            await refused_for_c(world.nodes["b"], reference)
        await world.start("c", resolver=DIRECTORY, actor_type="Account")
        on_c = next(one for number in count() if home(one := account(orbit.StringKey(f"k{number}"))) == "c")
        await run_transaction(world.nodes["b"], {on_c: -1}, timeout=0.05)
    assert not [record for record in caplog.records if record.levelno >= logging.WARNING]


async def test_hung_node_delays_only_the_first_of_a_series_of_first_uses():
    async with cluster() as world:
        await world.stop("c")
        world.network.serve("c:1", lambda stream: anyio.sleep_forever())
        world.network.down.clear()
        with anyio.fail_after(2.5):
            for reference in islice(accounts_of_b_with_another_form_on_c(), 10):
                await refused_for_c(world.nodes["b"], reference)


async def test_placement_function_may_support_only_one_form(caplog):
    resolver = StaticNodeResolver(NODES, placement=lambda reference, info: reference.key.key + 1 > 0)
    reference, _ = with_two_homes()
    async with cluster(resolver) as world:
        await run_transaction(world.nodes["app"], {reference: -1})
    assert not [record for record in caplog.records if record.levelno >= logging.WARNING]


@pytest.mark.parametrize("is_broadcast", [False, True])
async def test_commit_to_the_participant_of_a_vote_reaches_the_node_that_has_voted(is_broadcast):
    reference, _ = with_two_homes()
    async with cluster() as world:
        sender = world.nodes["app"].sender
        prepare = prepare_of({reference: -1})
        vote = await sender.send_message(reference, prepare)
        assert is_yes(vote)
        commit = orbit.Commit(prepare.transaction_id)
        if is_broadcast:
            assert (await sender.broadcast_message([vote.participant], commit)).succeeded == (vote.participant,)
        else:
            await sender.send_message(vote.participant, commit)
        assert world.nodes["b"].state(reference) == 99
