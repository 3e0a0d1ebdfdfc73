"""Nodes in one process whose transactional state is lost, moved, backed up and restored."""

import json
import shlex
import shutil
from contextlib import asynccontextmanager, closing, suppress
from dataclasses import replace
from threading import Lock

import anyio
import pytest

from orbit_net._operations.etcd.member_list import number_of
from orbit_net._orbit_node.homes.directory import HomeDirectory
from orbit_net._orbit_node.homes.encoding import view_to_proto
from orbit_net._orbit_node.homes.record import Record
from orbit_net._orbit_node.homes.store import RecordStore
from orbit_net._transports.common.wal import files
from orbit_net._transports.transactions.placement.custody import Custody
from orbit_net.cli import main
from orbit_net.client import Channel
from orbit_net.errors import RpcError, StorageError, TransactionAborted, TransactionRefused
from orbit_net.model import NodeId
from orbit_net.node import NodeConfig, OrbitNode
from orbit_net.proto.etcdserverpb import MemberRemoveRequest, PutRequest, RangeRequest
from orbit_net.proto.etcdserverpb.services import ClusterStub, KvStub
from orbit_net.proto.orbit.node import AcceptLossRequest, BackupRequest, HandOverRequest, StatePart
from orbit_net.proto.orbit.node.services import HomesServiceStub
from orbit_net.raft import HeartBeat, KeyValueStore, ReplicatedKeyValue
from orbit_net.server import Server
from orbit_net.status import Status
from orbit_net.transactions import StateKind, TransactionId, TransactionOperation
from support.bank_node import INITIAL, Counter, Purse, purse
from support.etcd_server import free_ports
from support.timeouts import HANG

pytestmark = pytest.mark.anyio
slow = pytest.mark.slow

PURSES = [purse(key) for key in (*"abcdefghijkl", *range(6))]
FILLED = [INITIAL + 5] * len(PURSES)


class Nodes:
    """Nodes that a test starts and stops, each in a task of its own."""

    def __init__(self, folder, tasks, more):
        self.folder = folder
        self.at = {name: f"127.0.0.1:{port}" for name, port in zip("abcd", free_ports(4), strict=True)}
        self.machine = lambda: None
        self.more = more
        self.participants = True
        self._tasks = tasks
        self._running = {}

    def __getitem__(self, name):
        return self._running[name][0]

    def configure(self, name, peers, node=""):
        listed = "".join(f'{peer} = "{self.at[peer]}"\n' for peer in peers)
        file = self.folder / f"{name}.toml"
        file.write_text(f'[node]\nname = "{name}"\ndata = "{name}"\n{node}\n[peers]\n{listed}{self.more}', "utf-8")
        return file

    async def start(self, names, peers=None, node=""):
        for name in names:
            config = NodeConfig.load(self.configure(name, peers or names, node), environment={})
            await self._tasks.start(self._run, name, OrbitNode(config, state_machine=self.machine()))

    async def ready(self, names, peers=None, node=""):
        await self.start(names, peers, node)
        for name in names:
            await self[name].wait_ready()

    async def _run(self, name, node, *, task_status):
        if self.participants:
            node.register_participant("Purse", Purse())
        stop, stopped = anyio.Event(), anyio.Event()
        async with node:
            self._running[name] = node, stop, stopped
            task_status.started()
            await stop.wait()
        stopped.set()

    async def stop(self, names=None):
        for name in names or list(self._running):
            _, stop, stopped = self._running.pop(name)
            stop.set()
            await stopped.wait()

    async def cli(self, command, at=None):
        """Return the exit status of a command."""
        words = shlex.split(command) + (["--plaintext"] if at else [])
        return await anyio.to_thread.run_sync(main, [self.at[at] if word == "@" else word for word in words])

    async def fill(self, name):
        async with self[name].transactions.coordinator.transaction() as transaction:
            for each in PURSES:
                await transaction.add_operation(each, "change", 5)
        return transaction.id

    async def balances(self, name, purses=PURSES):
        found = await self[name].transactions.coordinator.snapshot(purses)
        return [found[each] for each in purses]

    def stored_on(self, name):
        return [each for each in PURSES if self[name]._transactions.homes.cached_owner(each) == NodeId(name)]


RAFT = '[directory]\nkind = "raft"\nlease = 30\n[raft]\nelection_timeout = [0.5, 1.0]\n'


@asynccontextmanager
async def running(folder, more=""):
    with anyio.fail_after(HANG):
        async with anyio.create_task_group() as tasks:
            nodes = Nodes(folder, tasks, more)
            try:
                yield nodes
            finally:
                with anyio.CancelScope(shield=True):
                    await nodes.stop()


@pytest.fixture(autouse=True)
def _in_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


# --- missing state ---------------------------------------------------------------------------------


@slow
async def test_adding_a_node_preserves_all_transactional_state(tmp_path, capsys):
    async with running(tmp_path, RAFT) as nodes:
        await nodes.ready("a")
        await nodes.fill("a")
        await nodes.start("b", "ab", "joins = true")
        add = f"members add @ http://{nodes.at['b']}"
        assert await nodes.cli(add, "a") != 0
        assert "Add it to peers, and restart a first" in capsys.readouterr().err
        await nodes.stop("a")
        await nodes.ready("a", "ab")
        assert await nodes.cli(add, "a") == 0
        assert await nodes.balances("b") == FILLED
        await nodes.stop("a")
        await nodes.start("a", "ab")
        assert await nodes.balances("a") == FILLED


@slow
@pytest.mark.parametrize("lost", ["b", "b/transactions"])
async def test_node_that_lost_its_2pc_log_aborts_transactions_until_the_log_is_restored(tmp_path, capsys, lost):
    async with running(tmp_path) as nodes:
        await nodes.ready("ab")
        await nodes.fill("a")
        await nodes.stop("b")
        (tmp_path / lost).rename(tmp_path / "found")
        await nodes.ready("b", "ab")
        with pytest.raises(TransactionAborted, match="b has lost the transaction log") as refused:
            await nodes.balances("a")
        assert not refused.value.retryable
        with pytest.raises(TransactionRefused, match="accept-loss"):
            nodes["b"].transactions.state(nodes.stored_on("b")[0])
        assert set(await nodes.balances("b", nodes.stored_on("a"))) == {INITIAL + 5}
        assert await nodes.cli("status @ --interval 0", "a") == 1
        assert "degraded" in capsys.readouterr().out
        assert await nodes.cli("backup @ saved", "a") != 0
        assert await nodes.cli("members remove @ b", "a") != 0

        await nodes.stop("b")
        shutil.rmtree(tmp_path / lost)
        (tmp_path / "found").rename(tmp_path / lost)
        await nodes.ready("b", "ab")
        assert await nodes.balances("b") == FILLED


@pytest.mark.slow(all_loops=True)
@pytest.mark.parametrize(("option", "balance"), [("", INITIAL), ("--backup saved", INITIAL + 5)])
async def test_accept_loss_command_resets_only_the_state_of_the_node_that_lost_its_log(
    tmp_path, capsys, option, balance
):
    async with running(tmp_path) as nodes:
        await nodes.ready("ab")
        await nodes.fill("a")
        assert await nodes.cli("backup @ saved", "a") == 0
        await nodes.fill("a")
        assert await nodes.cli(f"members accept-loss @ {option}", "b") == 0
        assert "b has lost no transactional state" in capsys.readouterr().out
        assert await nodes.cli("members remove @ b --accept-loss", "a") == 1
        await nodes.stop("b")
        shutil.rmtree(tmp_path / "b")
        await nodes.ready("b", "ab")
        assert await nodes.cli(f"members accept-loss @ {option}", "b") == 0
        assert set(await nodes.balances("b", nodes.stored_on("b"))) == {balance}
        assert set(await nodes.balances("b", nodes.stored_on("a"))) == {INITIAL + 10}


@slow
async def test_new_node_whose_peers_are_down_is_ready_and_reports_no_state(tmp_path):
    async with running(tmp_path) as nodes:
        await nodes.ready("a", "ab")
        with pytest.raises(TransactionRefused, match="waits for an answer from b"):
            nodes["a"].transactions.state(PURSES[0])


def swap(folder, other):
    aside = folder.rename(folder.with_name("aside"))
    other.rename(folder)
    aside.rename(other)


async def back_up_and_run_on(nodes, names):
    """Leave the folders after one ``fill`` in ``copy``, and the stopped nodes after two."""
    await nodes.ready(names)
    await nodes.fill("a")
    await nodes.stop()
    for name in names:
        shutil.copytree(nodes.folder / name, nodes.folder / "copy" / name)
    await nodes.ready(names)
    await nodes.fill("a")
    await nodes.stop()


@slow
async def test_copy_of_a_running_folder_is_refused_after_later_commits(tmp_path, monkeypatch):
    monkeypatch.setattr("orbit_net._orbit_node.homes.directory._RETRY", 0.02)
    monkeypatch.setattr("orbit_net._orbit_node.homes.directory._REFRESH", 0.02)

    def stored(path):
        return json.loads((tmp_path / path).read_text())["value"]

    def recorded_step():
        return max(step for _, step in stored("a/homes/.known-starts.json").get("steps", {}).get("default:b", [(0, 0)]))

    async with running(tmp_path) as nodes:
        await nodes.ready("ab")
        await nodes.fill("a")
        with suppress(shutil.Error):  # a temporary file has just been renamed
            shutil.copytree(tmp_path / "b", tmp_path / "copy" / "b", ignore=shutil.ignore_patterns("lock"))
        while recorded_step() <= stored("copy/b/transactions/votes/.starts.json")["steps"][-1]:
            await nodes.fill("a")
        await nodes.stop()
        swap(tmp_path / "b", tmp_path / "copy" / "b")
        await nodes.ready("ab")
        with pytest.raises(TransactionAborted, match="of b is an older copy"):
            await nodes.fill("a")


@slow
@pytest.mark.parametrize("order", ["ab", "ba"], ids=["peer first", "copy first"])
async def test_older_copy_is_refused_until_its_loss_is_accepted(tmp_path, capsys, order):
    async with running(tmp_path) as nodes:
        await back_up_and_run_on(nodes, "ab")
        swap(tmp_path / "b", tmp_path / "copy" / "b")
        for name in order:
            await nodes.ready(name, "ab")
        with pytest.raises(TransactionAborted, match=r"of b is an older copy.*accept-loss") as refused:
            await nodes.fill("a")
        assert not refused.value.retryable
        assert await nodes.cli("status @ --interval 0", "a") == 1
        assert "older copy" in capsys.readouterr().out
        assert await nodes.cli("backup @ saved", "a") != 0
        assert await nodes.cli("members remove @ b", "a") != 0

        assert await nodes.cli("members accept-loss @", "b") == 0
        assert set(await nodes.balances("a", nodes.stored_on("b"))) == {INITIAL + 5}
        await nodes.stop()
        await nodes.ready("ab")
        assert set(await nodes.balances("a", nodes.stored_on("b"))) == {INITIAL + 5}
        assert set(await nodes.balances("a", nodes.stored_on("a"))) == {INITIAL + 10}

        await nodes.stop("b")
        swap(tmp_path / "b", tmp_path / "copy" / "b")
        await nodes.ready("b", "ab")
        with pytest.raises(TransactionAborted, match="older copy"):
            await nodes.fill("a")


@slow
async def test_refused_copy_is_not_recorded_by_a_peer_that_has_missed_the_later_start(tmp_path):
    async with running(tmp_path) as nodes:
        await back_up_and_run_on(nodes, "abc")
        for name in "bc":
            swap(tmp_path / name, tmp_path / "copy" / name)
        await nodes.ready("acb")
        with pytest.raises(TransactionRefused, match="older copy"):
            nodes["b"].transactions.state(nodes.stored_on("b")[0])
        await nodes.stop("b")
        swap(tmp_path / "b", tmp_path / "copy" / "b")
        await nodes.ready("b", "abc")
        assert set(await nodes.balances("a", nodes.stored_on("b"))) == {INITIAL + 10}


@slow
@pytest.mark.parametrize("is_new", [True, False], ids=["first start", "restart"])
async def test_node_that_dies_at_any_step_of_its_start_is_not_refused(tmp_path, monkeypatch, is_new):
    """The folders are copied before each sync of either node, which is what a kill at that moment leaves."""
    images, copying = [], Lock()

    def sync(descriptor):
        with copying, suppress(shutil.Error):  # the other node has just renamed a file
            images.append(tmp_path / "images" / str(len(images)))
            for name in "ab":  # a first, so that it has recorded nothing that b's image lacks
                shutil.copytree(tmp_path / name, images[-1] / name, ignore=shutil.ignore_patterns("lock"))

    (tmp_path / "b").mkdir()
    async with running(tmp_path) as nodes:
        if not is_new:
            await nodes.ready("ab")
            await nodes.fill("a")
            await nodes.stop()
        await nodes.ready("a", "ab")
        with monkeypatch.context() as patch:
            patch.setattr(files, "_DATA_SYNC", sync)
            patch.setattr(files, "full_sync", sync)
            await nodes.ready("b", "ab")
        await nodes.stop()
        assert len(images) > 4
        for nodes.folder in images:
            await nodes.ready("ab")
            assert set(await nodes.balances("a")) == {INITIAL if is_new else INITIAL + 5}, nodes.folder
            await nodes.stop()


@slow
async def test_2pc_participant_that_lost_its_log_fails_a_commit_with_a_non_final_error(tmp_path):
    async with running(tmp_path) as nodes:
        await nodes.ready("ab")
        [actor, *_], identity = nodes.stored_on("b"), TransactionId.generate(NodeId("a"))
        await nodes.stop("b")
        shutil.rmtree(tmp_path / "b")
        await nodes.ready("b", "ab")
        with pytest.raises(Exception, match="its participant log is not verified") as raised:
            await nodes["b"].transactions.participants.commit(actor, identity)
        assert not isinstance(raised.value, TransactionRefused), "a refusal is final"


async def test_node_rejects_a_prepare_for_an_actor_stored_on_another_node(tmp_path):
    async with running(tmp_path) as nodes:
        await nodes.ready("ab")
        actor, identity = nodes.stored_on("a")[0], TransactionId.generate(NodeId("a"), log_id=7, number=1)
        operations = [TransactionOperation("1", actor, "change", 1)]
        vote = await nodes["b"].transactions.participants.prepare(actor, identity, operations)
        assert "is stored on a, not on b" in str(vote)


# --- moving ----------------------------------------------------------------------------------------


@pytest.mark.release
async def test_member_can_be_removed_only_by_moving_its_transactional_state(tmp_path):
    async with running(tmp_path, RAFT) as nodes:
        await nodes.ready("abc")
        identity, [moved, *_] = await nodes.fill("a"), nodes.stored_on("c")
        async with Channel(nodes.at["a"]) as channel:
            with pytest.raises(RpcError, match="c stores transactional state"):
                await ClusterStub(channel).member_remove(MemberRemoveRequest(id=number_of(NodeId("c"))))
        assert await nodes.cli("members remove @ c --to b", "a") == 0
        await nodes.stop("cb")
        await nodes.ready("b", "ab")
        assert await nodes.balances("b") == FILLED
        # A coordinator that repeats its decision reaches the new home.
        assert (await nodes["b"].transactions.participants.status(moved, identity)).kind is StateKind.COMMITTED


@slow
@pytest.mark.parametrize("step", ["export", "add", "commit", "answer"])
async def test_interrupted_2pc_shard_move_finishes_after_a_restart(tmp_path, monkeypatch, step):
    """Each step fails after its effect, as if the node had crashed there."""
    owner, name, applies = {
        "export": (Custody, "export", lambda self: True),
        "add": (Custody, "add", lambda self: True),
        "commit": (HomeDirectory, "update", lambda self: len(self.core.owned) == 2),
        "answer": (HomeDirectory, "update", lambda self: not self.core.owned),
    }[step]
    original = getattr(owner, name)

    async def crashing(self, *arguments):
        result = await original(self, *arguments)
        if applies(self):
            raise StorageError("crashed")
        return result

    async with running(tmp_path) as nodes:
        await nodes.ready("ab")
        await nodes.fill("a")
        with monkeypatch.context() as patch:
            patch.setattr(owner, name, crashing)
            assert await nodes.cli("members remove @ b", "a") != 0
            await nodes.stop()
        await nodes.ready("ab")
        assert await nodes.balances("b") == FILLED
        await nodes.stop()
        await nodes.ready("a")
        assert await nodes.balances("a") == FILLED


@slow
async def test_old_home_takes_no_vote_while_it_records_the_end_of_its_move(tmp_path, monkeypatch):
    """The new home has its copy by then, so that transaction would be acknowledged and lost."""

    async def voting(self, known):
        if self.node_id.key == "b" and not self.core.owned:
            try:
                self.check_vote(moved, identity)
                votes.append("yes")
            except TransactionRefused:
                votes.append("no")
        await original(self, known)

    votes, original = [], HomeDirectory._set_starts
    async with running(tmp_path) as nodes:
        await nodes.ready("ab")
        await nodes.fill("a")
        moved = nodes.stored_on("b")[0]
        identity = TransactionId.new(NodeId("a"))
        monkeypatch.setattr(HomeDirectory, "_set_starts", voting)
        assert await nodes.cli("members remove @ b", "a") == 0
    assert set(votes) == {"no"}


@slow
async def test_2pc_state_cannot_be_handed_over_to_a_removed_node(tmp_path, capsys):
    async with running(tmp_path) as nodes:
        await nodes.ready("ab")
        await nodes.fill("a")
        assert await nodes.cli("members remove @ b", "a") == 0
        assert await nodes.cli("members remove @ a", "a") != 0
        assert "b was removed from the cluster" in capsys.readouterr().err
        assert await nodes.balances("b") == FILLED


@pytest.mark.release
@slow
async def test_removed_node_that_keeps_running_is_no_successor_and_its_old_states_are_not_restored(tmp_path):
    async with running(tmp_path) as nodes:
        await nodes.ready("abc")
        await nodes.fill("a")
        assert await nodes.cli("members remove @ c", "a") == 0
        assert await nodes.cli("members remove @ a", "a") == 0
        await nodes.fill("b")
        assert await nodes.cli("backup @ saved", "b") == 0
        await nodes.stop()
        assert await nodes.cli(f"snapshot restore saved --config '{nodes.configure('d', 'd')}'") == 0
        await nodes.ready("d")
        assert await nodes.balances("d") == [INITIAL + 10] * len(PURSES)


@slow
@pytest.mark.parametrize("command", ["members remove @ b", "backup @ saved"])
async def test_in_doubt_transaction_fails_backup_and_member_removal_and_the_node_keeps_serving(
    tmp_path, monkeypatch, capsys, command
):
    monkeypatch.setattr("orbit_net._operations.backup.steps.DRAIN", 0.05)
    async with running(tmp_path) as nodes:
        await nodes.ready("ab")
        await nodes.balances("a")  # waits until each node has recorded the other's log
        operations = [TransactionOperation("1", purse("stuck"), "change", 1)]
        await nodes["b"].transactions.participants.prepare(purse("stuck"), TransactionId.new(NodeId("x")), operations)
        assert await nodes.cli(command, "a") != 0
        assert "orbit-net tx resolve" in capsys.readouterr().err
        assert list(tmp_path.glob("saved*")) == []
        assert set(await nodes.balances("a")) == {INITIAL}


@pytest.mark.slow
async def test_rpcs_that_move_or_back_up_2pc_state_need_operator_or_node_credentials(tmp_path, monkeypatch):
    async with running(tmp_path, '[security]\nsecrets = ["0123456789abcdef"]\ntrust_loopback = true\n') as nodes:
        await nodes.ready("ab")
        await nodes.fill("a")
        assert await nodes.cli("members remove @ b", "a") == 0
        monkeypatch.setattr("orbit_net._operations.service.is_local", lambda peer: False)
        view = view_to_proto(nodes["b"]._transactions.homes.core.view)
        async with Channel(nodes.at["a"]) as channel:
            stub = HomesServiceStub(channel)
            for call in (
                lambda: stub.exchange_views(view),
                lambda: stub.import_state([StatePart(view=view)]),
                lambda: stub.hand_over(HandOverRequest(to="b")),
                lambda: stub.accept_loss([AcceptLossRequest(node="b")]),
                lambda: anext(aiter(stub.backup([BackupRequest()]))),
            ):
                with pytest.raises(RpcError) as refused:
                    await call()
                assert refused.value.status is Status.PERMISSION_DENIED


@pytest.mark.release
@slow
async def test_node_removed_from_raft_stays_authorized_until_it_hands_over_its_2pc_shards(tmp_path):
    async with running(tmp_path, RAFT + '[security]\nsecrets = ["0123456789abcdef"]\ntrust_loopback = true\n') as nodes:
        await nodes.ready("abc")
        await nodes.fill("a")
        [leader] = [name for name in "abc" if nodes[name].raft.is_leader()]
        gone = next(name for name in "abc" if name != leader)
        await nodes[leader].raft.remove_node(NodeId(gone))
        assert nodes[leader]._parts.members.is_member(NodeId(gone))
        assert await nodes.cli(f"members remove @ {gone} --to {leader}", leader) == 0
        assert not nodes[leader]._parts.members.is_member(NodeId(gone))
        assert await nodes.balances(leader) == FILLED


# --- without participants --------------------------------------------------------------------------


@slow
async def test_cluster_without_2pc_participants_allows_backup_and_member_removal_after_data_loss(tmp_path, capsys):
    async with running(tmp_path) as nodes:
        nodes.participants = False
        await nodes.ready("abc")
        await nodes.ready("d", "abcd")
        assert await nodes.cli("backup @ saved", "d") == 0, "the nodes have different [peers]"
        await nodes.stop("bc")
        shutil.rmtree(tmp_path / "b")
        await nodes.ready("b", "abc")
        for command in ("accept-loss @", "accept-loss @ --backup saved", "homes @"):
            assert await nodes.cli(f"members {command}", "b") == 0
            assert "no participants of two-phase commit" in capsys.readouterr().out
        assert await nodes.cli("members remove @ c", "a") == 0
        assert await nodes.cli("members remove @ x", "a") == 1
        assert await nodes.cli("backup @ saved", "a") == 0


@slow
async def test_restored_cluster_assigns_no_shards_until_2pc_participants_are_registered(tmp_path):
    async with running(tmp_path) as nodes:
        nodes.participants = False
        await nodes.ready("ab")
        assert await nodes.cli("backup @ saved", "a") == 0
        await nodes.stop()
        for name in "cd":
            assert await nodes.cli(f"snapshot restore saved --config {nodes.configure(name, 'cd')}") == 0
        await nodes.ready("c", "cd")
        assert await nodes.cli("backup @ saved", "c") == 0
        await nodes.stop()
        nodes.participants = True
        await nodes.ready("cd")
        await nodes.fill("c")
        assert await nodes.balances("d") == FILLED


@pytest.mark.release
@slow
async def test_2pc_state_survives_a_restart_with_no_participants_registered(tmp_path):
    async with running(tmp_path) as nodes:
        await nodes.ready("abc")
        await nodes.fill("a")
        assert await nodes.cli("backup @ saved", "a") == 0
        await nodes.stop()
        nodes.participants = False
        await nodes.ready("ab", "abc")
        assert await nodes.cli("backup @ later", "a") == 1
        assert await nodes.cli("members remove @ c", "a") == 1
        assert await nodes.cli("members remove @ c --accept-loss --backup saved", "a") == 0
        assert await nodes.cli("members remove @ b", "a") == 0
        await nodes.stop("b")
        assert await nodes.cli("backup @ later", "a") == 0
        await nodes.stop()
        nodes.participants = True
        await nodes.ready("a")
        assert await nodes.balances("a") == FILLED


# --- backups ---------------------------------------------------------------------------------------


async def get(nodes, name, key):
    async with Channel(nodes.at[name]) as channel:
        found = await KvStub(channel).range(RangeRequest(key=key))
    return [pair.value for pair in found.kvs], found.header.revision


async def put(nodes, name, key):
    async with Channel(nodes.at[name]) as channel:
        return (await KvStub(channel).put(PutRequest(key=key, value=b"v"))).header.revision


@slow
async def test_backup_keeps_the_idempotency_keys_beside_the_key_space(tmp_path):
    async with running(tmp_path, RAFT) as nodes:
        await nodes.ready("a")
        await put(nodes, "a", b"before")
        first = await nodes["a"].raft.propose(HeartBeat(), idempotency_key="once")
        assert await nodes.cli("backup @ saved", "a") == 0
        await nodes.stop()
        assert await nodes.cli(f"snapshot restore saved --config {nodes.configure('c', 'c')}") == 0
        await nodes.ready("c")
        assert (await nodes["c"].raft.propose(HeartBeat(), idempotency_key="once")).index == first.index
        assert (await get(nodes, "c", b"before"))[0] == [b"v"]


@pytest.mark.release
@slow
@pytest.mark.parametrize("command", ["backup", "snapshot save"])
async def test_backup_restores_a_cluster_under_different_node_names(tmp_path, command):
    async with running(tmp_path, RAFT) as nodes:
        await nodes.ready("a")
        await nodes.fill("a")
        await put(nodes, "a", b"before")
        assert await nodes.cli(f"{command} @ saved", "a") == 0
        revision = await put(nodes, "a", b"after")
        await nodes.stop()
        for name in "cd":
            assert await nodes.cli(f"snapshot restore saved --config {nodes.configure(name, 'cd')}") == 0
        await nodes.ready("cd")
        assert (await get(nodes, "d", b"after"))[0] == []
        assert (await get(nodes, "c", b"/orbit/default/nodes/a"))[0] == []
        values, restored = await get(nodes, "c", b"before")
        assert (values, restored > revision) == ([b"v"], True)
        if command == "backup":
            assert await nodes.balances("d") == FILLED
        else:
            with pytest.raises(TransactionAborted, match="has lost the transaction log"):
                await nodes.balances("d")


@pytest.mark.release
@slow
async def test_fencing_token_grows_across_restores_and_force_new_cluster(tmp_path):
    async def token(name):
        await nodes.ready(name)
        nodes[name].register(Counter)
        reference = nodes[name].actors.ref("Counter", "x").reference
        await nodes[name].directory.resolve_addressable(reference)
        return (await nodes[name].directory.claim(reference)).fence

    async with running(tmp_path, RAFT) as nodes:
        tokens = [await token("a")]
        assert await nodes.cli("backup @ saved", "a") == 0
        for name, option in [("b", "--bump-revision 2000000000000"), ("c", "")]:
            await nodes.stop()
            assert await nodes.cli(f"snapshot restore saved --config {nodes.configure(name, name)} {option}") == 0
            tokens.append(await token(name))
        await nodes.stop()
        assert await nodes.cli("members force-new-cluster --config c.toml") == 0
        tokens.append(await token("c"))
        assert tokens == sorted(set(tokens))


@slow
async def test_custom_state_machine_survives_restore_and_force_new_cluster(tmp_path):
    async def write_and_read(name, key):
        await nodes[name].raft.wait_leader()
        store = ReplicatedKeyValue(nodes[name].raft, nodes[name]._parts.state_machine)
        await store.put(key, "v")
        return [await store.get(each) for each in ("1", "2")]

    async with running(tmp_path) as nodes:
        nodes.machine = KeyValueStore
        await nodes.ready("a", node="raft = true")
        await write_and_read("a", "1")
        assert await nodes.cli("backup @ saved", "a") == 0
        assert await nodes.cli(f"snapshot restore saved --config {nodes.configure('b', 'b')}") == 1
        assert await nodes.cli(f"snapshot restore saved --config {nodes.configure('b', 'bc', 'raft = true')}") == 0
        assert await nodes.cli("members force-new-cluster --config b.toml") == 0
        await nodes.ready("b", node="raft = true")
        assert await write_and_read("b", "2") == ["v", "v"]
        assert await nodes.cli("members force-new-cluster --config b.toml") == 1, "it is running"


async def test_transaction_blocked_by_a_backup_resumes_when_the_backup_client_cancels(tmp_path):
    async with running(tmp_path) as nodes, anyio.create_task_group() as tasks:
        await nodes.ready("a")
        async with Channel(nodes.at["a"]) as channel, HomesServiceStub(channel).backup() as stream:
            for _ in range(2):
                await stream.send_message(BackupRequest())
                await stream.recv_message()
            tasks.start_soon(nodes.fill, "a")
            await anyio.wait_all_tasks_blocked()
            assert nodes["a"].transactions.coordinator.under_way == 0
            await stream.cancel()
        while await nodes.balances("a") != FILLED:
            pass


async def test_restore_refuses_a_damaged_file_and_a_used_folder(tmp_path, capsys):
    async with running(tmp_path) as nodes:
        await nodes.ready("a")
        await nodes.fill("a")
        assert await nodes.cli("backup @ saved --json", "a") == 0
        assert json.loads(capsys.readouterr().out)["states"] == len(PURSES)
        assert await nodes.cli("snapshot restore saved --config a.toml") == 1
        assert "already holds data" in capsys.readouterr().err
        data, config = (tmp_path / "saved").read_bytes(), nodes.configure("b", "b")
        for content, reason in [
            (data[:-1], "checksum"),
            (data.replace(b"105", b"106", 1), "checksum"),
            (data.replace(b"backup 1", b"backup 9"), "newer format"),
            (b"", "not recognised"),
        ]:
            (tmp_path / "bad").write_bytes(content)
            assert await nodes.cli(f"snapshot restore bad --config '{config}'") == 1
            assert reason in capsys.readouterr().err
        assert not (tmp_path / "b").exists()


async def test_node_does_not_start_from_an_unfinished_restore(tmp_path):
    with closing(RecordStore(tmp_path / "a")) as store:
        store.save(replace(store.load(), restoring=True))
    config = NodeConfig.load(environment={}, node={"name": "a", "data": str(tmp_path / "a")})
    with pytest.raises(StorageError, match="unfinished restore"):
        await OrbitNode(config).open()


def test_2pc_shard_ownership_record_of_a_newer_format_is_rejected(tmp_path, monkeypatch):
    with monkeypatch.context() as patch, closing(RecordStore(tmp_path)) as store:
        patch.setattr("orbit_net._orbit_node.homes.record._FORMAT", 2)
        assert store.load() == Record(fresh=True)
    with closing(RecordStore(tmp_path)) as store, pytest.raises(StorageError, match="newer format"):
        store.load()


@slow
async def test_peer_that_is_no_orbit_node_blocks_only_the_removal_of_members_that_own_2pc_shards(tmp_path, capsys):
    async with running(tmp_path) as nodes, Server([]) as other:
        await other.listen(nodes.at["c"])
        await nodes.ready("ab", "abc")
        await nodes.ready("d", "abcd")
        assert await nodes.cli("members remove @ d", "d") == 0
        assert await nodes.cli("members remove @ b", "a") == 1
        assert "it is no OrbitNode" in capsys.readouterr().err
