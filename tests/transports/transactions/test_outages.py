"""Timeouts, cancellations, errors and logs of the sender and the coordinator when something else fails."""

import logging
from functools import partial

import anyio
import pytest

from orbit_net import orbit_rs as orbit
from orbit_net.errors import TransactionAborted, TransactionRefused
from orbit_net.server import ServerSettings
from orbit_net.transactions import StateKind
from support.by_hand import (
    APP,
    CHECKING,
    LEDGER,
    SAVINGS,
    Ledger,
    Resolver,
    actor,
    is_yes,
    prepare_of,
    run_transaction,
    running,
    under_anyio_scope,
    under_native_scope,
)

pytestmark = [pytest.mark.anyio, pytest.mark.usefixtures("virtual_time")]


def logged(caplog, level=logging.WARNING):
    return [record.getMessage() for record in caplog.records if record.levelno >= level]


def slow_for(subjects, seconds):
    async def before(subject):
        if subject in subjects:
            await anyio.sleep(seconds)

    return before


def raising(error):
    async def after(*_):
        raise error

    return after


# --- timeouts and cancellation -------------------------------------------------------------------


@pytest.mark.parametrize(("timeout", "expected"), [(2.0, 2.0), (None, 30.0)])
@pytest.mark.parametrize("subject", [CHECKING, orbit.NodeId("b")], ids=["actor", "node"])
async def test_timeout_covers_a_hung_lookup(subject, timeout, expected):
    async with running("app", "b") as world:
        world.resolver.before = slow_for([subject], 1e6)
        sender = world.nodes["app"].sender
        abort = orbit.Abort(orbit.TransactionId.new(APP))
        started = anyio.current_time()
        with pytest.raises(orbit.OrbitTimeout, match="resolver"):
            await sender.send_message(CHECKING, abort, timeout=timeout)
        result = await sender.broadcast_message([CHECKING], abort, timeout=timeout)
        assert isinstance(result.failed[CHECKING], orbit.OrbitTimeout)
        assert anyio.current_time() - started == pytest.approx(2 * expected)


async def test_call_gets_only_the_time_that_its_lookup_has_left():
    async with running("app", "own") as world:
        world.registry.add(LEDGER, Ledger(lambda method: anyio.sleep_forever()))
        world.resolver.before = slow_for([LEDGER], 1.5)
        started = anyio.current_time()
        with pytest.raises(orbit.OrbitTimeout):
            await world.nodes["app"].sender.send_message(LEDGER, prepare_of({LEDGER: 1}), timeout=2)
        assert anyio.current_time() - started == pytest.approx(2, abs=0.01)


@pytest.mark.parametrize("position", range(3))
@pytest.mark.parametrize(("seconds", "is_reached"), [(1e6, False), (1.5, True), (0.5, True)])
async def test_slow_lookup_fails_at_most_its_own_target(position, seconds, is_reached):
    targets = [CHECKING, actor("b", "other"), SAVINGS]
    async with running("app", "b", "c") as world:
        world.resolver.before = slow_for([targets[position]], seconds)
        prepare = prepare_of(dict.fromkeys(targets, 1))
        result = await world.nodes["app"].sender.broadcast_message(targets, prepare, timeout=2)
        assert list(result.deliveries) == targets
        assert list(result.failed) == ([] if is_reached else [targets[position]])
        assert all(is_yes(result.deliveries[target].reply) for target in result.succeeded)


@pytest.mark.parametrize("under", [under_anyio_scope, under_native_scope])
@pytest.mark.parametrize("waits_for", ["resolver", "participant"])
@pytest.mark.parametrize("name", ["send_message", "broadcast_message", "broadcast to two nodes", "read", "resolve"])
async def test_cancellation_propagates_and_is_no_error(name, waits_for, under, caplog):
    class Hung(Ledger):
        async def read(self):
            await anyio.sleep_forever()

    async with running("app", "b", "own") as world:
        node = world.nodes["app"]
        world.registry.add(LEDGER, Hung(lambda method: anyio.sleep_forever()))
        prepare = prepare_of({CHECKING: 1})
        await node.sender.send_message(CHECKING, prepare)
        commit = orbit.Commit(orbit.TransactionId.new(APP))
        operation = {
            "send_message": partial(node.sender.send_message, LEDGER, commit),
            "broadcast_message": partial(node.sender.broadcast_message, [LEDGER], commit),
            "broadcast to two nodes": partial(node.sender.broadcast_message, [LEDGER, CHECKING], commit),
            "read": partial(node.coordinator.read, await node.coordinator.begin_transaction(), LEDGER),
            "resolve": partial(world.nodes["b"].participants.resolve, prepare.transaction_id, commit=True),
        }[name]
        if waits_for == "resolver" or name == "resolve":
            world.resolver.before = lambda subject: anyio.sleep_forever()

        async def cancel_soon(cancel):
            await anyio.sleep(0.5)
            cancel()

        assert await under(operation, partial(world.tasks.start_soon, cancel_soon))
        assert world.balance(CHECKING) == 100
    assert not logged(caplog, logging.ERROR)


async def test_commit_that_takes_longer_than_resend_max_completes():
    class Slow(Ledger):
        async def commit(self, transaction_id):
            await anyio.sleep(11)
            await super().commit(transaction_id)

    async with running("app", "own") as world:
        ledger = Slow()
        world.registry.add(LEDGER, ledger)
        identity = await run_transaction(world.nodes["app"], {LEDGER: 1})
        await anyio.sleep(60)
        assert ledger.balance == 101
        assert (await world.nodes["app"].coordinator.get_transaction_state(identity)).kind is StateKind.COMMITTED


# --- resolvers that fail -------------------------------------------------------------------------


@pytest.mark.parametrize("side", ["app", "b"])
@pytest.mark.parametrize(("error", "is_retryable"), [(ConnectionRefusedError(), True), (KeyError(), False)])
async def test_only_an_os_error_of_a_resolver_is_an_outage(side, error, is_retryable):
    failing = Resolver()
    failing.before = raising(error)
    async with running("app", "b") as world:
        await world.restart(side, resolver=failing)
        with pytest.raises(TransactionAborted) as caught:
            await run_transaction(world.nodes["app"], {CHECKING: 1})
        assert caught.value.retryable is is_retryable
        assert ("not a member" in str(caught.value)) is (side == "b" and not is_retryable)


async def test_prepared_transaction_commits_while_the_participants_resolver_is_down():
    failing = Resolver()
    failing.before = raising(ConnectionRefusedError())
    async with running("app", "b") as world:
        sender = world.nodes["app"].sender
        prepare = prepare_of({CHECKING: 1})
        await sender.send_message(CHECKING, prepare)
        await world.restart("b", resolver=failing)
        await sender.send_message(CHECKING, orbit.Commit(prepare.transaction_id))
        assert world.balance(CHECKING) == 101


# --- errors and logs -----------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("error", "expected"),
    [
        (TransactionRefused("not enough money"), "refused.*not enough money"),
        (OSError(), "failed to prepare"),
        (None, "refused"),
    ],
)
async def test_participant_that_answers_is_not_called_unreachable(error, expected):
    async with running("app", "own") as world:
        if error is not None:
            world.registry.add(LEDGER, Ledger(raising(error)))
        with pytest.raises(TransactionAborted, match=expected) as caught:
            await run_transaction(world.nodes["app"], {LEDGER: 1})
        assert "reach" not in str(caught.value)


async def test_stopped_node_is_called_unreachable():
    async with running("app") as world:
        with pytest.raises(TransactionAborted, match="failed to reach") as caught:
            await run_transaction(world.nodes["app"], {CHECKING: 1})
        assert caught.value.retryable


@pytest.mark.parametrize("request_timeout", [30.0, 0.1])
async def test_missing_votes_of_one_node_name_that_node(request_timeout):
    healthy = actor("own", "healthy")
    async with running("b", "own") as world:
        node = await world.start("app", transport=orbit.TransportConfig(request_timeout=request_timeout))
        world.registry.add(healthy, Ledger())
        world.registry.add(LEDGER, Ledger(lambda method: anyio.sleep(0 if method == "abort" else 1e6)))
        with pytest.raises(TransactionAborted, match=r"no vote from default:own \(at least one of"):
            await run_transaction(node, {healthy: 1, LEDGER: 1, CHECKING: 1}, timeout=3)


@pytest.mark.parametrize("side", ["sender", "receiver"])
async def test_oversized_transaction_is_not_retryable(side):
    async with running() as world:
        limit = 2_000
        await world.start("b", settings=ServerSettings(max_receive_message=limit) if side == "receiver" else None)
        node = await world.start(
            "app", transport=orbit.TransportConfig(max_message_size=limit) if side == "sender" else None
        )
        with pytest.raises(TransactionAborted, match="too large") as caught:
            await run_transaction(node, {CHECKING: "x" * limit})
        assert not caught.value.retryable


async def test_broadcast_that_misses_a_target_warns_once_a_minute(caplog):
    async def without_savings(subject):
        if subject == SAVINGS:
            raise orbit.OrbitError.cluster("it is gone")

    async with running("app", "b") as world:
        world.resolver.before = without_savings
        for _ in range(4):
            for targets in ([CHECKING, SAVINGS], [CHECKING]):
                await world.nodes["app"].sender.broadcast_message(targets, orbit.Abort(orbit.TransactionId.new(APP)))
            await anyio.sleep(25)
    assert [str(SAVINGS) in text for text in logged(caplog)] == [True, True]


async def test_prepare_that_one_participant_refuses_is_no_warning(caplog):
    async def refuse(method):
        if method == "prepare":
            raise TransactionRefused("not enough money")

    async with running("app", "b", "own") as world:
        world.registry.add(LEDGER, Ledger(refuse))
        with pytest.raises(TransactionAborted):
            await run_transaction(world.nodes["app"], {CHECKING: 1, LEDGER: -1})
    assert not logged(caplog)
