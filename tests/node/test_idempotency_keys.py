"""``transact(idempotency_key=)`` commits once, on every kind of participant."""

import json
from functools import partial
from unittest.mock import AsyncMock

import anyio
import pytest

from orbit_net._transports.group.client import SystemClient
from orbit_net.errors import (
    ConfigurationError,
    OutcomeUnknown,
    TransactionAborted,
    TransactionInDoubt,
    TransactionRefused,
)
from orbit_net.raft import KeyValueStore, UserCommand
from support.embedded_nodes import member
from support.replicated_nodes import ANN, BOB, TILL, bank, transfer
from support.settle import elsewhere, until

pytestmark = [pytest.mark.anyio, pytest.mark.slow]

KINDS = {
    "replicated": ("abc", {}),
    "mixed": ("abc", {"hosts": {"Till": "b"}}),
    "hosted": ("abc", {"hosts": {"Account": "a", "Till": "b"}, "machine": KeyValueStore}),
    "lone": ("a", {}),
}
every_kind = pytest.mark.parametrize(("names", "options"), KINDS.values(), ids=KINDS)


@every_kind
@pytest.mark.usefixtures("frequent_snapshots")
async def test_order_commits_once_on_any_node_concurrently_and_after_a_restart(tmp_path, names, options):
    shop = TILL if "hosts" in options else BOB
    async with bank(tmp_path, names, **options) as nodes:

        async def buy(name, key="order-1", price=60):
            await nodes[name].transact(transfer(price, ANN, shop), idempotency_key=key)

        async with anyio.create_task_group() as tasks:
            for name in names * 2:
                tasks.start_soon(buy, name)  # a second purchase would be refused for lack of money
        with pytest.raises(TransactionRefused, match="already used for another request"):
            await buy("a", price=1)
        with pytest.raises(TransactionAborted, match="not enough money"):
            await buy("a", "order-2")
        for number in range(2, 12):
            await buy("a", f"order-{number}", 1)
        await nodes.stop()
        await nodes.start(*names)
        await buy(names[-1])
        assert await nodes.read("a", ANN, shop) == [30, 170]


@every_kind
async def test_function_runs_once_and_its_result_is_repeated(tmp_path, names, options):
    async with bank(tmp_path, names, **options) as nodes:
        runs = []

        async def empty(transaction):
            runs.append(await transaction.read(ANN))
            await transaction.add_operation(ANN, "change", -runs[-1])
            return {"took": runs[-1]}

        async def idle(transaction):
            runs.append(None)
            return len(runs)

        for name in names * 2:
            assert await nodes[name].transact(empty, idempotency_key="once", request="buy") == {"took": 100}
            assert await nodes[name].transact(idle, idempotency_key="idle", request="buy") == 2
        assert runs == [100, None]
        with pytest.raises(TransactionRefused, match="already used"):
            await nodes["a"].transact(transfer(0), idempotency_key="once")


async def test_function_that_fails_because_the_first_call_has_committed_returns_the_first_result(tmp_path):
    async with bank(tmp_path, "a", hosts={}) as nodes:

        async def first(transaction):
            await transaction.add_operation(ANN, "set", 0)
            return "sold"

        async def second(transaction):
            await elsewhere(lambda: nodes["a"].transact(first, idempotency_key="order", request="buy"))
            raise LookupError("sold out")

        assert await nodes["a"].transact(second, idempotency_key="order", request="buy") == "sold"


@pytest.mark.parametrize("is_refused", [True, False], ids=["refusal of a host", "exception of the function"])
async def test_failure_that_the_first_call_may_have_caused_is_not_reported_without_the_group(
    tmp_path, monkeypatch, is_refused
):
    submit, losses = SystemClient.submit, [OutcomeUnknown("lost")]

    async def lossy(client, request, *arguments):
        if request == ("look up",) and losses:
            raise losses.pop()
        return await submit(client, request, *arguments)

    async def first(transaction):
        await transaction.add_operation(TILL, "change", -60)
        return "sold"

    async def second(transaction):
        await elsewhere(lambda: nodes["a"].transact(first, idempotency_key="order", request="buy"))
        if not is_refused:
            raise LookupError("sold out")
        return await first(transaction)

    async with bank(tmp_path, "a", hosts={"Till": "a"}) as nodes:
        monkeypatch.setattr(SystemClient, "submit", lossy)
        assert await nodes["a"].transact(second, idempotency_key="order", request="buy") == "sold"
        assert (losses, await nodes.read("a", TILL)) == ([], [40])


async def test_repetition_returns_what_the_actors_have_sent_with_their_votes(tmp_path):
    operations = [(ANN, "orbit.read"), (TILL, "orbit.read"), *transfer(1, ANN, TILL)]
    async with bank(tmp_path, "a", hosts={"Till": "a"}) as nodes:
        for _ in range(2):
            assert await nodes["a"].transact(operations, idempotency_key="order") == {ANN: "100", TILL: "100"}


@pytest.mark.parametrize("result", [(1, 2), {1: 2}, object()], ids=["tuple", "number as a key", "object"])
async def test_result_that_no_repetition_could_return_aborts(tmp_path, result):
    async def work(transaction):
        await transaction.add_operation(ANN, "change", 1)
        return result

    async with bank(tmp_path, "a", hosts={}) as nodes:
        with pytest.raises(ConfigurationError, match="must return a JSON value"):
            await nodes["a"].transact(work, idempotency_key="order", request="buy")
        assert await nodes.read("a", ANN) == [100]


async def test_result_may_be_nested_as_deeply_as_any_json_value(tmp_path):
    nested = json.loads("[" * 127 + "]" * 127)

    async def work(transaction):
        return nested

    async with bank(tmp_path, "a", hosts={}) as nodes:
        assert [await nodes["a"].transact(work, idempotency_key="order", request="buy") for _ in range(2)] == [
            nested
        ] * 2


@pytest.mark.parametrize("is_appended", [False, True])
async def test_unknown_outcome_is_resent_with_a_key_and_reported_without_one(tmp_path, monkeypatch, is_appended):
    submit, losses = SystemClient.submit, []

    async def lossy(client, *arguments):
        if losses and not is_appended:
            raise losses.pop()
        outcome = await submit(client, *arguments)
        if losses:
            raise losses.pop()
        return outcome

    async with bank(tmp_path, "a", hosts={}) as nodes:
        monkeypatch.setattr(SystemClient, "submit", lossy)
        losses.append(OutcomeUnknown("lost"))
        await nodes["a"].transact(transfer(60), idempotency_key="order")
        assert await nodes.read("a", ANN) == [40]
        losses.append(OutcomeUnknown("lost"))
        with pytest.raises(TransactionInDoubt, match="lost"):
            await nodes["a"].transact(transfer(1))
        losses.append(OutcomeUnknown("lost"))
        monkeypatch.setattr(SystemClient, "settle", AsyncMock(side_effect=OutcomeUnknown("no response")))
        with pytest.raises(TransactionInDoubt, match="lost"):
            await nodes["a"].transact(transfer(1), idempotency_key="other", within=0.05)


async def test_key_of_a_function_answers_only_its_own_request(tmp_path):
    async def charge(transaction):
        await transaction.add_operation(ANN, "change", -30)
        return "receipt of ann"

    async def renamed(transaction):
        raise AssertionError("it has run")

    async with bank(tmp_path, "a", hosts={}) as nodes:
        transact = partial(nodes["a"].transact, idempotency_key="order")
        await transact(charge, request={"do": "charge", "for": "ann"})
        assert await transact(renamed, request={"for": "ann", "do": "charge"}) == "receipt of ann"
        for other in ({"do": "refund", "for": "ann"}, {"do": "charge", "for": "bob"}):
            with pytest.raises(TransactionRefused, match="already used for another request"):
                await transact(renamed, request=other)
        for work, options, text in [
            (charge, {}, "needs request="),
            (charge, {"request": object()}, "must be a JSON value"),
            (charge, {"request": 1, "idempotency_key": None}, "without an idempotency_key"),
            (transfer(1), {"request": 1}, "only for a function"),
        ]:
            with pytest.raises(ConfigurationError, match=text):
                await transact(work, **options)
        assert await nodes.read("a", ANN) == [70]


@pytest.mark.parametrize("is_function", [False, True])
async def test_call_is_not_resent_once_its_key_may_have_expired(tmp_path, monkeypatch, is_function):
    submit = SystemClient.submit

    async def slow_and_lost(client, request, key, *arguments):
        monkeypatch.setattr(SystemClient, "submit", submit)
        await submit(client, request, key, *arguments)
        await until(lambda: client.receipt(key) is None)
        raise OutcomeUnknown("lost")

    async def pay(transaction):
        await transaction.add_operation(ANN, "change", -30)

    work, options = (pay, {"request": "pay"}) if is_function else (transfer(30), {})
    async with bank(tmp_path, "a", hosts={}) as nodes:
        monkeypatch.setattr(SystemClient, "submit", slow_and_lost)
        with pytest.raises(TransactionInDoubt, match="lost"):
            await nodes["a"].transact(work, idempotency_key="order", idempotency_ttl=0.01, **options)
        assert await nodes.read("a", ANN) == [70]


async def test_transaction_in_a_function_cannot_use_up_the_key_of_that_function(tmp_path):
    async def order(transaction):
        await nodes["a"].transact(transfer(1), idempotency_key="order")

    async with bank(tmp_path, "a", hosts={}) as nodes:
        with pytest.raises(ConfigurationError, match="a key of its own"):
            await nodes["a"].transact(order, idempotency_key="order", request="order")
        assert await nodes.read("a", ANN) == [100]


async def test_one_id_serves_a_transaction_and_a_command(tmp_path):
    async with bank(tmp_path, machine=KeyValueStore) as nodes:
        await nodes["a"].transact(transfer(1), idempotency_key="order")
        claim = UserCommand({"CompareAndSet": {"key": "first", "expected": None, "value": "ann"}})
        results = [await node.raft.propose(claim, idempotency_key="order") for node in nodes.nodes.values()]
        assert results == [results[0]] * 3
        assert results[0].result is True


async def test_leader_without_transactions_decides_those_of_its_peers(tmp_path):
    async with bank(tmp_path, "ab", started=False, hosts={"Account": "a"}, machine=KeyValueStore) as nodes:
        await nodes.start("a", wait=False)
        async with member("b", nodes.peers, tmp_path) as b:
            await b.wait_ready()
            if not b.raft.is_leader():
                await nodes.nodes["a"].raft.transfer_leadership(b.raft.node_id)
            for _ in range(2):
                await nodes["a"].transact(transfer(60), idempotency_key="order")
            assert await nodes.read("a", ANN) == [40]


async def test_first_key_of_a_new_group_works_while_a_member_is_down(tmp_path):
    async with bank(tmp_path, hosts={"Account": "a"}, machine=KeyValueStore) as nodes:
        await nodes["a"].transact(transfer(1))
        await nodes.stop()
        await nodes.start("a", "b")
        await nodes["b"].transact(transfer(1), idempotency_key="order")


async def test_lone_node_has_no_raft_log_before_its_first_key(tmp_path):
    async with bank(tmp_path, "a") as nodes:
        await nodes["a"].transact(transfer(1))
        assert not (tmp_path / "a" / "raft").exists()
        await nodes["a"].transact(transfer(1), idempotency_key="order")
        assert nodes.nodes["a"].transactions.state(ANN) == 98


async def test_mistakes_are_refused_before_anything_changes(tmp_path):
    async with bank(tmp_path, "ab", hosts={"Account": "a"}) as nodes:
        with pytest.raises(ConfigurationError, match="needs a Raft group"):
            await nodes["a"].transact(transfer(1), idempotency_key="order")
    async with bank(tmp_path / "other", "a", hosts={}) as nodes:
        for options, text in [
            ({"idempotency_key": 7}, "must be a string"),
            ({"idempotency_key": ""}, "must be a string"),
            ({"idempotency_ttl": 5}, "without an idempotency_key"),
            ({"idempotency_key": "order", "idempotency_ttl": 0}, "idempotency_ttl"),
        ]:
            with pytest.raises(ConfigurationError, match=text):
                await nodes["a"].transact(transfer(1), **options)
        assert await nodes.read("a", ANN) == [100]
