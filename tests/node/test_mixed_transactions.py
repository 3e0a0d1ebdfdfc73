"""Transactions on replicated and hosted actors are atomic, and end without their coordinator."""

import shutil
from contextlib import suppress
from functools import partial

import anyio
import pytest

from orbit_net._transports.group.client import SystemClient
from orbit_net._transports.transactions.coordinating.coordinator import engine_of
from orbit_net.errors import OutcomeUnknown, TransactionAborted, TransactionInDoubt
from orbit_net.raft import KeyValueStore
from orbit_net.transactions import StateKind
from support.replicated_nodes import ANN, TILL, Account, bank, transfer
from support.settle import elsewhere, until

pytestmark = [pytest.mark.anyio, pytest.mark.slow]

HOSTS = {"Till": "a"}
SALE = transfer(30, ANN, TILL)


def commits(nodes, name):
    return [row for row in nodes.table(name) if row.startswith("commit/")]


def in_doubt(nodes, name="a"):
    return nodes.nodes[name].transactions.service.in_doubt_transactions


def intercept(monkeypatch, replacement):
    """Pass the next request to commit to ``replacement(submit)``."""
    submit = SystemClient.submit

    async def once(client, request, *arguments):
        if request[0] != "commit":
            return await submit(client, request, *arguments)
        monkeypatch.setattr(SystemClient, "submit", submit)
        return await replacement(lambda: submit(client, request, *arguments))

    monkeypatch.setattr(SystemClient, "submit", once)


async def test_both_kinds_commit_or_neither_and_the_group_forgets_the_decision(tmp_path):
    async with bank(tmp_path, hosts=HOSTS) as nodes:
        await nodes["c"].transact(SALE)
        for refused in (transfer(71, ANN, TILL), transfer(131, TILL, ANN)):
            with pytest.raises(TransactionAborted) as raised:
                await nodes["b"].transact(refused)
            assert raised.value.refusal == "not enough money"
        assert await nodes.read("b", ANN, TILL) == [70, 130]
        await until(lambda: not commits(nodes, "a"))
        assert not in_doubt(nodes)


async def test_refusal_of_a_host_that_rests_on_a_stale_read_is_retried(tmp_path):
    async with bank(tmp_path, hosts=HOSTS) as nodes:
        await nodes["a"].transact([(ANN, "set", 500)])

        async def refund(transaction):
            amount = await transaction.read(ANN)
            if amount == 500:
                await elsewhere(lambda: nodes["b"].transact([(ANN, "set", 5)]))
            await transaction.add_operation(TILL, "change", -amount)

        await nodes["c"].transact(refund)
        assert await nodes.read("a", TILL) == [95]


async def strand(nodes, monkeypatch, *, is_committed):
    """Stop c between the vote of the till and its own decision, and return the transaction's ID."""
    reached = anyio.Event()

    async def hang(submit):
        if is_committed:
            await submit()
        reached.set()
        await anyio.sleep_forever()

    async def sell():
        with suppress(TransactionInDoubt):
            await nodes["c"].transact(SALE)

    intercept(monkeypatch, hang)
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(sell)
        await reached.wait()
        [identity] = in_doubt(nodes)
        await nodes.destroy("c")
    return identity


@pytest.mark.parametrize("is_committed", [False, True])
@pytest.mark.parametrize("is_voter", [True, False], ids=["voting host", "other host"])
async def test_coordinator_that_dies_with_its_disk_leaves_no_lock(tmp_path, monkeypatch, is_committed, is_voter):
    options = {"hosts": HOSTS} if is_voter else {"hosts": HOSTS, "voters": list("bcd")}
    async with bank(tmp_path, "abc" if is_voter else "abcd", started=False, **options) as nodes:
        await nodes.start("a", wait=False, **({} if is_voter else {"participants": {"Till": Account()}}))
        await nodes.start(*nodes.peers.keys() - {"a"})
        await strand(nodes, monkeypatch, is_committed=is_committed)
        await until(lambda: not in_doubt(nodes))
        assert await nodes.read("b", ANN, TILL) == ([70, 130] if is_committed else [100, 100])


async def test_replaced_coordinator_finishes_its_commit_and_no_operator_can_abort_it(tmp_path, monkeypatch):
    async with bank(tmp_path, hosts=HOSTS) as nodes:
        identity = await strand(nodes, monkeypatch, is_committed=True)
        await nodes.stop("a")
        await nodes.start("c", wait=False)
        await nodes.start("a")
        assert await nodes.nodes["a"].resolve_lost("c") == {}
        await nodes.nodes["c"].wait_ready()
        assert (await nodes["c"].get_transaction_state(identity)).kind.commits
        await until(lambda: not commits(nodes, "b"))
        assert await nodes.read("b", ANN, TILL) == [70, 130]


@pytest.mark.parametrize("loss", ["empty folder", "older copy"])
async def test_group_that_has_lost_a_commit_reports_no_abort_and_the_hosts_resolve_it(tmp_path, monkeypatch, loss):
    """The sole voter c commits a sale between two hosts, of which only a gets the decision."""
    hosts = {"Till": "a", "Account": "b"}
    async with bank(tmp_path, started=False, hosts=hosts, voters=["c"]) as nodes:
        await nodes.start("a", "b", wait=False)
        await nodes.start("c", machine=KeyValueStore)
        await nodes["c"].transact(transfer(0, ANN, TILL), idempotency_key="first")
        await nodes.stop("c")
        shutil.copytree(tmp_path / "c", tmp_path / "copy")
        await nodes.start("c", machine=KeyValueStore)

        async def without_b(submit):
            await nodes.stop("b")
            return await submit()

        intercept(monkeypatch, without_b)
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(partial(nodes["c"].transact, SALE, idempotency_key="sale"))
            await until(lambda: nodes.nodes["a"].transactions.state(TILL) == 130)
            tasks.cancel_scope.cancel()
        await nodes.destroy("c")
        if loss == "older copy":
            shutil.copytree(tmp_path / "copy", tmp_path / "c")
        await nodes.start("c", wait=False, machine=KeyValueStore)
        await nodes.start("b")
        await nodes.nodes["c"].wait_ready()
        [identity] = in_doubt(nodes, "b")
        assert (await engine_of(nodes["c"]).group.state_for_participant(identity)).kind is StateKind.UNKNOWN
        assert await nodes.nodes["b"].resolve_lost("c") == {identity: True}
        assert await nodes.read("a", ANN, TILL) == [70, 130]


async def test_abort_by_the_group_is_final_although_the_coordinator_submits_its_commit(tmp_path, monkeypatch):
    async with bank(tmp_path, hosts=HOSTS) as nodes:

        async def pause(submit):
            [identity] = in_doubt(nodes)
            state = await engine_of(nodes["b"]).group.state_for_participant(identity)
            assert state.kind is StateKind.ABORTED
            return await submit()

        async def sell():
            async with nodes["c"].transaction() as transaction:
                for operation in SALE:
                    await transaction.add_operation(*operation)

        intercept(monkeypatch, pause)
        with pytest.raises(TransactionAborted, match="could not reach its coordinator") as raised:
            await sell()
        assert raised.value.retryable
        assert await nodes.read("b", ANN, TILL) == [100, 100]
        await sell()
        assert await nodes.read("b", ANN, TILL) == [70, 130]


@pytest.mark.parametrize("is_appended", [False, True])
async def test_commit_whose_outcome_is_unknown_takes_effect_once(tmp_path, monkeypatch, is_appended):
    async def lose(submit):
        if is_appended:
            await submit()
        raise OutcomeUnknown("the response was lost")

    async with bank(tmp_path, hosts=HOSTS) as nodes:
        intercept(monkeypatch, lose)
        await nodes["c"].transact(SALE)
        assert await nodes.read("b", ANN, TILL) == [70, 130]


async def test_commit_whose_response_is_lost_still_returns_the_states_that_it_has_read(tmp_path, monkeypatch):
    async def lose(submit):
        await submit()
        raise OutcomeUnknown("the response was lost")

    async with bank(tmp_path, hosts=HOSTS) as nodes:
        intercept(monkeypatch, lose)
        assert await nodes["c"].transact([(ANN, "orbit.read"), *SALE]) == {ANN: "100"}
        intercept(monkeypatch, lose)
        assert await nodes.read("c", ANN, TILL) == [70, 130]
        await nodes.stop("c")  # before it deletes the rows, so that its next run reads them
        await nodes.start("c")
        await until(lambda: not commits(nodes, "a"))


async def test_hosted_actors_alone_need_no_majority(tmp_path):
    async with bank(tmp_path, hosts=HOSTS) as nodes:
        await nodes["a"].transact([(TILL, "change", 1)])
        await nodes.stop("b", "c")
        await nodes["a"].transact([(TILL, "change", 1)])
        assert await nodes.read("a", TILL) == [102]
