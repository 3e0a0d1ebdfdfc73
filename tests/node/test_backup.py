"""``orbit-net backup`` of running ``EmbeddedNode``s, and ``orbit-net snapshot restore``."""

import json
import shutil
import time
from contextlib import suppress
from itertools import count

import anyio
import pytest

from orbit_net._orbit_node.node.backup.recovery import force_new_cluster
from orbit_net._transports.transactions.transaction_id import is_of_other_group
from orbit_net.errors import ConfigurationError, RaftError, StorageError
from orbit_net.keyspace import Keyspace
from orbit_net.model import AddressableReference, NodeId
from orbit_net.node import NodeConfig, NodeSettings
from orbit_net.raft import KeyValueStore, ReplicatedKeyValue
from orbit_net.status import Status
from orbit_net.transactions import TransactionId, TransactionOperation
from support.command_line import SECRET, CommandLine
from support.embedded_nodes import secret
from support.replicated_nodes import ANN, BOB, TILL, bank, transfer
from support.settle import until
from support.stored_data import contents

pytestmark = [pytest.mark.anyio, pytest.mark.slow]

SAFE = AddressableReference.of("Safe", "one")
HOSTS = {"Till": "b", "Safe": "c"}


@pytest.fixture
def cli(capsys, monkeypatch):
    monkeypatch.setenv("ORBIT_NET_SECURITY_SECRETS", SECRET)
    return CommandLine(capsys)


@pytest.fixture
def restore(capsys, tmp_path):
    """Restores the file ``backup`` into a node's folder, and returns the exit status and the output."""
    offline = CommandLine(capsys)
    offline.options = []

    async def run(name, *words):
        return await offline.attempt(
            "snapshot restore", f"{tmp_path}/backup", f"--name={name}", f"--data={tmp_path / name}", *words
        )

    return run


async def lose_and_restore(nodes, restore, *names):
    for name in list(nodes.nodes):
        await nodes.destroy(name)
    for name in names:
        status, output = await restore(name)
        assert status == 0, output


async def test_backup_during_transfers_restores_the_total_and_exactly_their_keys(cli, restore, tmp_path):
    orders, committed, is_saved = count(), [], False

    async def sell(name, source, target):
        while not is_saved:
            order = (f"order-{next(orders)}", [(source, "change", -1), (target, "change", 1)])
            await nodes[name].transact(order[1], idempotency_key=order[0])
            committed.append(order)

    async def move_without_key():
        while not is_saved:
            await nodes["a"].transact(transfer(1, SAFE, TILL))

    actors = ANN, BOB, TILL, SAFE
    async with bank(tmp_path, hosts=HOSTS, machine=KeyValueStore) as nodes:
        await nodes["a"].transact([(actor, "set", 10**6) for actor in actors])
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(move_without_key)
            for sale in (("a", ANN, BOB), ("b", ANN, TILL), ("c", ANN, SAFE)):
                tasks.start_soon(sell, *sale)
            await until(lambda: len(committed) > 20)
            saved = json.loads(await cli("backup --json", nodes.peers["a"], f"{tmp_path}/backup"))
            is_saved = True
        await lose_and_restore(nodes, restore, *"abc")
        await nodes.start(*"abc")
        states = await nodes.read("b", *actors)
        assert sum(states) == 4 * 10**6
        assert 10**6 - states[0] == saved["idempotency_keys"] > 20
        for key, operations in committed:
            await nodes["c"].transact(operations, idempotency_key=key)
        assert await nodes.read("a", ANN) == [10**6 - len(committed)]
        await until(lambda: not any(row.startswith("commit/") for row in nodes.table("a")))


async def test_group_without_hosts_needs_only_a_majority_and_lock_tokens_rise(cli, restore, tmp_path):
    async with bank(tmp_path, machine=KeyValueStore) as nodes:
        await nodes["a"].transact(transfer(30))
        await ReplicatedKeyValue(nodes.nodes["a"].raft).put("price", 30)
        await nodes.stop("c")
        await nodes.nodes["b"].wait_ready()
        await cli("backup", nodes.peers["b"], f"{tmp_path}/backup")
        async with ReplicatedKeyValue(nodes.nodes["a"].raft).lock("job") as earlier:
            await nodes["a"].transact(transfer(5))
        shutil.rmtree(tmp_path / "c")
        await lose_and_restore(nodes, restore, *"abc")
        await nodes.start(*"abc")
        store = ReplicatedKeyValue(nodes.nodes["c"].raft)
        assert (await nodes.read("c", ANN, BOB), await store.get("price")) == ([70, 130], 30)
        async with store.lock("job") as later:
            assert later > earlier


async def test_lock_tokens_rise_through_restores_of_the_same_backup_and_of_an_older_one(cli, restore, tmp_path):
    tokens = []

    async def take_locks():
        for name in "abca":
            async with ReplicatedKeyValue(nodes.nodes[name].raft).lock("job") as token:
                tokens.append(token)

    async with bank(tmp_path, machine=KeyValueStore) as nodes:
        await cli("backup", nodes.peers["a"], f"{tmp_path}/first")
        await take_locks()
        for number, file in enumerate(("first", "first", "later", "first")):
            shutil.copy(tmp_path / file, tmp_path / "backup")
            await lose_and_restore(nodes, restore, *"abc")
            await nodes.start(*"abc")
            await take_locks()
            if not number:
                await cli("backup", nodes.peers["a"], f"{tmp_path}/later")
    assert tokens == sorted(set(tokens))
    assert tokens[-1] < 2**53  # exact as a number of JSON


@pytest.mark.parametrize("key", [None, "order"])
async def test_node_without_peers_is_restored_with_its_keys(cli, restore, tmp_path, key):
    async with bank(tmp_path, "a") as nodes:
        await nodes["a"].transact(transfer(30), idempotency_key=key)
        await nodes.stop()
        await nodes.start("a")  # its group starts only with the next key
        await cli("backup", nodes.peers["a"], f"{tmp_path}/backup")
        await lose_and_restore(nodes, restore, "a")
        await nodes.start("a")
        await nodes["a"].transact(transfer(30), idempotency_key="order")
        assert await nodes.read("a", ANN) == [70 if key else 40]


async def test_nodes_with_an_empty_list_of_voters_need_no_group_for_a_backup(cli, tmp_path):
    async with bank(tmp_path, "ab", hosts={"Account": "b"}, voters=[]) as nodes:
        await nodes["a"].transact(transfer(30))
        assert "hosted_states 2" in await cli("backup", nodes.peers["a"], f"{tmp_path}/backup")


async def test_backup_fails_without_a_host_or_a_majority_and_keeps_the_earlier_file(cli, tmp_path):
    file = tmp_path / "backup"
    async with bank(tmp_path, hosts={"Till": "b"}) as nodes:
        await cli("backup", nodes.peers["a"], str(file))
        earlier = file.read_bytes()
        await nodes.stop("b")
        status, output = await cli.attempt("backup", nodes.peers["a"], str(file))
        assert status
        assert "every host of participants, but b fails" in output
        await nodes.start("b")
        await nodes.stop("a", "c")
        status, output = await cli.attempt("backup", nodes.peers["b"], str(file))
        assert status
        assert "b cannot be saved" in output
        assert file.read_bytes() == earlier


async def test_transaction_in_doubt_fails_the_backup_and_the_nodes_resume(cli, tmp_path, monkeypatch):
    monkeypatch.setattr("orbit_net._operations.backup.steps.DRAIN", 0.05)
    stuck, lost = AddressableReference.of("Till", "stuck"), TransactionId.generate(NodeId("gone"), log_id=7, number=1)
    async with bank(tmp_path, hosts=HOSTS) as nodes:
        participants = nodes.nodes["b"].transactions.participants
        await participants.prepare(stuck, lost, [TransactionOperation("1", stuck, "change", -30)])
        status, output = await cli.attempt("backup", nodes.peers["a"], f"{tmp_path}/backup")
        assert status
        assert "in doubt on b: start their coordinators (gone)" in output
        await nodes["a"].transact(transfer(1, SAFE, TILL))
    assert not (tmp_path / "backup").exists()


async def test_host_that_is_not_restored_is_refused(cli, restore, tmp_path):
    async with bank(tmp_path, hosts=HOSTS) as nodes:
        await nodes["a"].transact(transfer(30, SAFE, TILL))
        await cli("backup", nodes.peers["a"], f"{tmp_path}/backup")
        await nodes.stop("b")
        await lose_and_restore(nodes, restore, "a", "c")
        await nodes.start("a", "c", wait=False)
        for _ in ("with its old folder", "with none"):
            with pytest.raises(ConfigurationError, match="is new or obsolete"):
                await nodes.start("b")
            shutil.rmtree(tmp_path / "b")
        await restore("b")
        await nodes.start("b")
        await nodes.nodes["a"].wait_ready()
        assert await nodes.read("a", SAFE, TILL) == [70, 130]


async def test_second_restore_refuses_the_voter_that_has_kept_its_folder_from_the_first(cli, restore, tmp_path):
    async with bank(tmp_path) as nodes:
        await cli("backup", nodes.peers["a"], f"{tmp_path}/backup")
        await lose_and_restore(nodes, restore, *"abc")
        await nodes.start(*"abc")
        await nodes["a"].transact(transfer(30))
        assert await nodes.read("c", ANN) == [70]
        await nodes.stop("c")
        await lose_and_restore(nodes, restore, "a", "b")
        await nodes.start(*"abc", wait=False)
        with pytest.raises(RaftError, match="cluster ID mismatch"):
            await nodes.nodes["c"].raft.wait_stopped()
        with suppress(RaftError):
            await nodes.stop("c")
        shutil.rmtree(tmp_path / "c")
        await restore("c")
        await nodes.start("c")
        assert [await nodes.read(name, ANN) for name in "abc"] == [[100]] * 3


async def test_transaction_at_the_start_of_a_restored_group_names_its_final_cluster_id(cli, restore, tmp_path):
    async with bank(tmp_path) as nodes:
        await cli("backup", nodes.peers["a"], f"{tmp_path}/backup")
        await lose_and_restore(nodes, restore, *"abc")
        await nodes.start(*"abc", wait=False)
        identity = await nodes["a"].begin_transaction()
        await nodes["a"].transact(transfer(30))
        assert not is_of_other_group(identity, nodes.nodes["a"].raft.status().membership.cluster)


async def test_restore_raises_the_revision_of_a_key_space(cli, restore, tmp_path):
    keyspace = Keyspace()
    async with bank(tmp_path, "a", state_machine=keyspace) as nodes:
        await cli("backup", nodes.peers["a"], f"{tmp_path}/backup")
        await lose_and_restore(nodes, restore, "a")
        await nodes.start("a")
        assert keyspace.revision == 1 + 10**12


@pytest.mark.parametrize("command", ["restore", "force-new-cluster"])
async def test_token_that_is_ahead_of_the_clock_rises_through_a_recovery(cli, restore, tmp_path, monkeypatch, command):
    async def token():
        async with ReplicatedKeyValue(nodes.nodes["a"].raft).lock("job") as number:
            return number

    async with bank(tmp_path, "a", machine=KeyValueStore) as nodes:
        with monkeypatch.context() as patch:
            tomorrow = time.time_ns() + 86_400 * 10**9
            patch.setattr("time.time_ns", lambda: tomorrow)
            await token()
        await cli("backup", nodes.peers["a"], f"{tmp_path}/backup")
        earlier = await token()
        if command == "restore":
            await lose_and_restore(nodes, restore, "a")
        else:
            await nodes.stop()
            force_new_cluster(NodeConfig(node=NodeSettings(name="a", data=str(tmp_path / "a"))))
        await nodes.start("a")
        assert await token() > earlier + 10**11


async def test_refused_restore_changes_nothing(cli, restore, tmp_path):
    file = tmp_path / "backup"
    async with bank(tmp_path, "a", machine=KeyValueStore) as nodes:
        await nodes["a"].transact(transfer(30))
        await cli("backup", nodes.peers["a"], str(file))
    whole = file.read_bytes()
    flipped = bytearray(whole)
    flipped[len(whole) // 2] ^= 1
    for data, name, cause in [
        (whole, "a", "already holds data"),
        (whole, "x", "has no node 'x': restore it under the same names, a"),
        (whole[:-1], "x", "truncated or corrupt"),
        (flipped, "x", "truncated or corrupt"),
        (whole.replace(b"backup 3", b"backup 4"), "x", "newer format"),
    ]:
        file.write_bytes(data)
        before = contents(tmp_path)
        status, output = await restore(name)
        assert status
        assert cause in output
        assert contents(tmp_path) == before
        assert not (tmp_path / "x").exists()


async def test_folder_of_an_interrupted_restore_is_refused(cli, restore, tmp_path, monkeypatch):
    def fail(*arguments):
        raise StorageError("the disk is full")

    async with bank(tmp_path, "a", machine=KeyValueStore) as nodes:
        await cli("backup", nodes.peers["a"], f"{tmp_path}/backup")
        await nodes.destroy("a")
        monkeypatch.setattr("orbit_net.raft.DurableStorage.persist", fail)
        assert "the disk is full" in (await restore("a"))[1]
        with pytest.raises(StorageError, match="was interrupted: delete that folder"):
            await nodes.start("a")


async def test_only_an_operator_takes_a_backup(cli, tmp_path):
    async with bank(tmp_path, security=secret(SECRET)) as nodes:
        status, _ = await cli.attempt("backup", nodes.peers["a"], f"{tmp_path}/backup")
        assert status == 64 + Status.UNAUTHENTICATED.value
        assert not (tmp_path / "backup").exists()
        assert "nodes 3" in await cli("backup --as-node=b", nodes.peers["a"], f"{tmp_path}/backup")
