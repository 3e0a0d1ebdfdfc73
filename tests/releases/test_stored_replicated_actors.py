"""Format 1 of the system entries and the snapshot's section opens whole, and a newer format stops the node.

The folder is a copy from a running node. It had moved the accounts from its vote log into its group, and had used the
keys ``snapshot`` and ``log``, before and after its last snapshot. The group had just committed a sale of 20, for which
the till is still in doubt.
"""

import shutil

import pytest

from orbit_net.cli import main
from orbit_net.errors import StateMachineFailed, StorageError
from orbit_net.model import AddressableReference, NodeId
from orbit_net.raft import (
    Entry,
    HardState,
    KeyValueStore,
    Membership,
    MemoryStorage,
    RaftConsensus,
    ReplicatedKeyValue,
    Snapshot,
    UserCommand,
)
from support.raft_in_memory import MessageTransport
from support.replicated_nodes import ANN, BOB, TILL, bank, transfer
from support.stored_data import DATA, unpack

pytestmark = [pytest.mark.anyio, pytest.mark.once]

STATES = {
    ANN: 40,
    BOB: 110,
    TILL: 120,
    AddressableReference.of("Account", "grün ✓/1"): {"a": [1, None]},
    AddressableReference.of("Account", "closed"): 100,
}


@pytest.mark.slow
async def test_states_receipts_and_the_unfinished_commit_are_read(tmp_path):
    unpack("replicated-1", tmp_path)
    async with bank(tmp_path, "a", hosts={"Till": "a"}, machine=KeyValueStore) as nodes:
        raft = nodes.nodes["a"].raft
        assert raft.storage.snapshot.index
        for key in ("snapshot", "log"):
            await nodes["a"].transact(transfer(5), idempotency_key=key)
            claim = UserCommand({"CompareAndSet": {"key": key, "expected": None, "value": 1}})
            assert (await raft.propose(claim, idempotency_key=key)).result is True
            assert await ReplicatedKeyValue(raft).get(key) == 1
        assert await nodes["a"].snapshot(STATES) == STATES


@pytest.mark.slow
async def test_backup_of_format_3_is_restored(tmp_path):
    """A running node has written it, after ``transfer(30)`` with the key ``order`` and a sale of 20."""
    words = ["snapshot", "restore", str(DATA / "embedded-3.backup"), "--name=a", f"--data={tmp_path / 'a'}"]
    assert main(words) == 0
    async with bank(tmp_path, "a", hosts={"Till": "a"}, machine=KeyValueStore) as nodes:
        await nodes["a"].transact(transfer(30), idempotency_key="order")
        assert await nodes.read("a", ANN, BOB, TILL) == [50, 130, 120]
        assert await ReplicatedKeyValue(nodes.nodes["a"].raft).get("grün") == {"a": [1, None]}


@pytest.mark.slow
async def test_mark_of_replicate_states_is_read(tmp_path):
    async with bank(tmp_path, "a") as nodes:
        await nodes["a"].transact(transfer(5))
        await nodes.stop()
        shutil.copy(DATA / "replicating-1.json", tmp_path / "a" / "transactions" / "votes" / ".replicating.json")
        await nodes.start("a", hosts={})
        assert await nodes.read("a", ANN) == [95]


async def test_mark_of_an_interrupted_restore_is_read(tmp_path):
    (tmp_path / "a").mkdir()
    shutil.copy(DATA / "restoring-1.json", tmp_path / "a" / ".restoring.json")
    async with bank(tmp_path, "a", started=False) as nodes:
        with pytest.raises(StorageError, match="was interrupted"):
            await nodes.start("a")


@pytest.mark.usefixtures("virtual_time")
async def test_lock_tokens_continue_from_a_stored_one_that_is_ahead_of_the_clock():
    node, storage = NodeId("a"), MemoryStorage()
    entry = Entry(1, 2, (DATA / "token-entry-1.txt").read_bytes())
    storage.persist(HardState(1), Snapshot(1, 1, Membership.of([str(node)]), b"{}"), [entry])
    async with RaftConsensus(node, [node], state_machine=KeyValueStore(), storage=storage) as raft:
        await raft.start(MessageTransport(None, node))
        await raft.wait_leader()
        async with ReplicatedKeyValue(raft).lock("job") as token:
            assert token == 9_000_000_000_000_001


@pytest.mark.parametrize(
    ("data", "command"),
    [(b"\0orbit-system-state 2\n", b""), (b"\0orbit-system-state 1\n\0\0", b""), (b"{}", b' ["orbit 2","0","enable"]')],
    ids=["newer section", "cut section", "newer entry"],
)
async def test_what_this_release_cannot_read_stops_the_node(data, command):
    node, storage = NodeId("a"), MemoryStorage()
    storage.persist(HardState(1), Snapshot(1, 1, Membership.of([str(node)]), data), [Entry(1, 2, command)])

    async def run():
        async with RaftConsensus(node, [node], state_machine=KeyValueStore(), storage=storage) as raft:
            await raft.start(MessageTransport(None, node))
            await raft.wait_stopped()

    with pytest.raises(StateMachineFailed, match=r"newer version|cut off"):
        await run()
