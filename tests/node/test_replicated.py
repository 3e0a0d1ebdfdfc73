"""Participants without a host live in the Raft group, and offer all that hosted ones do."""

from contextlib import nullcontext

import anyio
import pytest

from orbit_net._transports.raft.consensus import node_of
from orbit_net.errors import ConfigurationError, TransactionAborted, TransactionRefused
from orbit_net.model import AddressableReference, Int64Key
from orbit_net.observe import TransactionPhase, observe
from orbit_net.raft import KeyValueStore, ReplicatedKeyValue
from orbit_net.transactions import StateKind, TransactionOperation
from support.embedded_nodes import secret
from support.replicated_nodes import ANN, BOB, Account, bank, transfer
from support.settle import elsewhere, until

pytestmark = [pytest.mark.anyio, pytest.mark.slow]


@pytest.mark.parametrize("options", [{}, {"security": secret()}], ids=["open", "secured"])
async def test_transfer_on_any_node_is_one_entry_and_a_read_is_none(tmp_path, options):
    async with bank(tmp_path, **options) as nodes:
        for name in "abc":
            await nodes.read(name, ANN)
        before = nodes.last_index()
        for name in "abc":
            assert await nodes[name].transact(transfer(10)) == {}
        assert [await nodes.read(name, ANN, BOB) for name in "abc"] == [[70, 130]] * 3
        assert nodes.last_index() == before + 3


async def test_only_the_leader_runs_apply(tmp_path):
    async with bank(tmp_path) as nodes:
        await nodes[await nodes.follower()].transact([(ANN, "stamp")])
        [a], [b], [c] = [await nodes.read(name, ANN) for name in "abc"]
        assert a == b == c != 100


@pytest.mark.usefixtures("frequent_snapshots")
@pytest.mark.parametrize("options", [{}, {"machine": KeyValueStore}], ids=["alone", "beside a state machine"])
async def test_states_survive_the_loss_of_each_disk_and_a_restart_of_all(tmp_path, options):
    async with bank(tmp_path, **options) as nodes:
        if options:
            await ReplicatedKeyValue(nodes.nodes["a"].raft).put("colour", "green")
        for lost, other in zip("abc", "bca", strict=True):
            await nodes.destroy(lost)
            for _ in range(10):
                await nodes[other].transact(transfer(1))
            await nodes.start(lost)
        await nodes.stop()
        await nodes.start(*"abc")
        assert [await nodes.read(name, ANN, BOB) for name in "abc"] == [[70, 130]] * 3
        if options:
            assert await ReplicatedKeyValue(nodes.nodes["c"].raft).get("colour") == "green"


@pytest.mark.usefixtures("frequent_snapshots")
async def test_group_gets_a_state_machine_after_its_first_snapshots(tmp_path):
    class Counter:
        total = 0

        def apply(self, index, command):
            return self.total

        def snapshot(self):
            return str(self.total).encode()

        def restore(self, data):
            self.total = int(data)

    async with bank(tmp_path, "a", hosts={}) as nodes:
        for _ in range(10):
            await nodes["a"].transact(transfer(1))
        await until(lambda: nodes.nodes["a"].raft.storage.snapshot.index)
        await nodes.stop()
        await nodes.start("a", machine=Counter)
        assert await nodes.read("a", ANN) == [90]


async def test_hot_account_commits_every_concurrent_change_through_a_change_of_leader(tmp_path):
    async with bank(tmp_path) as nodes:
        leader, follower = await nodes.leader(), await nodes.follower()

        async def pay(name):
            for _ in range(20):
                await nodes[name].transact([(ANN, "change", 1)])

        async with anyio.create_task_group() as tasks:
            for name in "abc" * 5:
                tasks.start_soon(pay, name)
            await nodes[leader].transact([(BOB, "change", 1)])
            await nodes.nodes[leader].raft.transfer_leadership(nodes.nodes[follower].raft.node_id)
        assert await nodes.read("a", ANN) == [400]


async def test_leader_evaluates_a_slow_batch_in_several_turns(tmp_path, monkeypatch):
    monkeypatch.setattr("orbit_net._transports.raft.forwarding.intake._MAX_EVALUATION", -1)
    applied = []

    class Recording(Account):
        def apply(self, balance, operation):
            applied.append((operation.operation_data, node_of(nodes.nodes["a"].raft).driver.turns))
            return balance

    async with bank(tmp_path, "a", hosts={}, participants={"Account": Recording()}) as nodes:
        async with anyio.create_task_group() as tasks:
            for number in range(3):
                tasks.start_soon(nodes["a"].transact, [(ANN, "change", number)])
    assert sorted(number for number, _ in applied) == [0, 1, 2]
    assert len({turn for _, turn in applied}) == 3


CALLS = {
    "commit": transfer(30),
    "refusal": transfer(500, BOB, ANN)[::-1],
    "two operations on one actor": [(ANN, "change", -100), (ANN, "change", -1)],
    "exception": [(BOB, "change", 1), (ANN, "fail")],
    "forgotten return": [(ANN, "set", None)],
    "removal": [(ANN, "change", 5), (ANN, "close"), (BOB, "close"), (BOB, "change", 1)],
    "read": [(ANN, "orbit.read"), (BOB, "change", 1)],
    "stale read": [(BOB, "change", -500), (ANN, "orbit.read", "another digest")],
    "one ID twice": [TransactionOperation("1", ANN, "change", 1), TransactionOperation("1", BOB, "change", 1)],
    "two forms of a key": [
        (AddressableReference("Account", Int64Key(7)), "change", 1),
        (AddressableReference.of("Account", "7"), "change", 1),
    ],
    "no operation": [],
}


async def test_each_call_ends_as_on_a_hosted_participant_with_and_without_an_observer(tmp_path):
    """Without an observer, a transaction on replicated actors alone takes a shortcut."""

    async def outcomes(folder, hosts, watching):
        seen = {}
        async with bank(tmp_path / folder, "a", hosts=hosts) as nodes:
            with watching:
                for name, operations in CALLS.items():
                    try:
                        result = await nodes["a"].transact(operations, within=0.001)
                    except (TransactionAborted, TransactionRefused) as error:
                        result = type(error), error.retryable, getattr(error, "refusal", None), "s3cret" in str(error)
                    seen[name] = result, await nodes.read("a", ANN, BOB)
        return seen

    hosted = await outcomes("hosted", {"Account": "a"}, nullcontext())
    assert hosted["refusal"] == ((TransactionAborted, False, "not enough money", False), [70, 130])
    assert hosted["exception"] == ((TransactionAborted, False, None, False), [70, 130])
    assert hosted["read"] == ({ANN: "100"}, [100, 102])
    # The leader checks reads first, and a host in the order of the operations.
    hosted["stale read"] = (TransactionAborted, True, None, False), [100, 102]
    assert await outcomes("shortcut", {}, nullcontext()) == hosted
    assert await outcomes("core", {}, observe(lambda event: None, TransactionPhase)) == hosted


async def test_removed_actor_has_no_row(tmp_path):
    async with bank(tmp_path, "a", hosts={}) as nodes:
        before = dict(nodes.table("a"))
        await nodes["a"].transact([(ANN, "change", 1)])
        await nodes["a"].transact([(ANN, "close")])
        assert nodes.table("a") == before


async def test_exception_of_apply_is_logged_on_the_leader_and_stops_no_node(tmp_path, caplog):
    async with bank(tmp_path) as nodes:
        with pytest.raises(TransactionAborted, match=f"the cause is in the log of default:{await nodes.leader()}"):
            await nodes[await nodes.follower()].transact([(ANN, "fail")])
        assert [str(record.exc_info[1]) for record in caplog.records if record.exc_info] == ["s3cret"]
        await nodes["a"].transact(transfer(1))


@pytest.mark.parametrize("operation", [("fill", 1_100_000), ("set", "x" * 1_100_000)], ids=["state", "operation"])
async def test_transaction_beyond_the_size_of_an_entry_is_refused_at_once_and_changes_nothing(tmp_path, operation):
    async with bank(tmp_path, "a", hosts={}) as nodes:
        with pytest.raises(TransactionAborted, match=r"too large.*limit is 1,048,576") as raised:
            await nodes["a"].transact([(BOB, "change", 1), (ANN, *operation)])
        assert not raised.value.retryable
        assert await nodes.read("a", ANN, BOB) == [100, 100]
        await nodes["a"].transact([(ANN, "fill", 1_000_000)])


async def test_function_runs_again_if_what_it_has_read_has_changed(tmp_path):
    async with bank(tmp_path) as nodes:
        seen = []

        async def move_all(transaction):
            seen.append(await transaction.read(ANN))
            if len(seen) == 1:
                await elsewhere(lambda: nodes["b"].transact([(ANN, "change", -40)]))
            for actor, kind, amount in transfer(seen[-1]):
                await transaction.add_operation(actor, kind, amount)
            return seen[-1]

        assert await nodes["a"].transact(move_all) == 60
        assert (seen, await nodes.read("c", ANN, BOB)) == ([100, 60], [0, 160])


@pytest.mark.parametrize("actors", [ANN, ["ann"]], ids=["no list", "no reference"])
async def test_snapshot_names_the_argument_that_it_expects(tmp_path, actors):
    async with bank(tmp_path, "a", hosts={}) as nodes:
        with pytest.raises(ConfigurationError, match="AddressableReference"):
            await nodes["a"].snapshot(actors)


async def test_block_commits_and_its_state_can_be_queried(tmp_path):
    async with bank(tmp_path, "a", hosts={}) as nodes:
        async with nodes["a"].transaction() as transaction:
            await transaction.add_operation(ANN, "change", 1)
        assert transaction.state.kind is StateKind.COMMITTED
        assert (await nodes["a"].get_transaction_state(transaction.id)).kind is StateKind.COMMITTED
        assert nodes["a"].under_way == 0
        await nodes.stop()
        await nodes.start("a")
        assert (await nodes["a"].get_transaction_state(transaction.id)).kind is StateKind.UNKNOWN


async def test_observer_gets_the_phases_of_the_coordinator_and_of_each_actor(tmp_path):
    events = []
    async with bank(tmp_path, "a", hosts={}) as nodes:
        with observe(events.append, TransactionPhase):
            await nodes["a"].transact([(ANN, "change", 1)])
            with pytest.raises(TransactionAborted):
                await nodes["a"].transact([(BOB, "change", -101)])
    assert [(event.phase, event.outcome, event.participants) for event in events] == [
        ("begin", "", ()),
        ("prepare", "", (ANN,)),
        ("vote", "yes", (ANN,)),
        ("decide", "committing", (ANN,)),
        ("commit", "done", (ANN,)),
        ("end", "committed", (ANN,)),
        ("begin", "", ()),
        ("prepare", "", (BOB,)),
        ("vote", "no", (BOB,)),
        ("end", "aborted", (BOB,)),
    ]


async def test_local_read_of_a_replica_is_refused_and_names_the_snapshot(tmp_path):
    async with bank(tmp_path, "a", hosts={}) as nodes:
        with pytest.raises(TransactionRefused, match=r"coordinator\.snapshot\(\)"):
            nodes.nodes["a"].transactions.state(ANN)


async def test_node_without_a_majority_aborts_as_retryable_and_changes_nothing(tmp_path):
    async with bank(tmp_path) as nodes:
        await nodes["a"].transact(transfer(1))
        await nodes.stop()
        await nodes.start("a", wait=False)
        for call in (nodes["a"].transact(transfer(1), within=0.01), nodes["a"].snapshot([ANN], within=0.01)):
            with pytest.raises(TransactionAborted, match="the Raft group is unavailable") as raised:
                await call
            assert raised.value.retryable
        await nodes.start("b")
        assert await nodes.read("a", ANN) == [99]


async def test_new_type_waits_until_every_voter_has_it(tmp_path):
    card = AddressableReference.of("Card", "one")
    both = {"Account": Account(), "Card": Account()}
    async with bank(tmp_path) as nodes:
        for name in "abc":
            if name != "a":
                with pytest.raises(TransactionAborted, match=f"default:{name} does not replicate it"):
                    await nodes["a"].transact([(card, "change", 1)], within=0.01)
            await nodes.stop(name)
            await nodes.start(name, participants=both)
            await nodes["a"].transact(transfer(1))
        await nodes["a"].transact([(card, "change", 1)])
        assert await nodes.read("c", card, ANN) == [101, 97]
