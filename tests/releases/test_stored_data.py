"""Data that a released version wrote opens whole.

The archives in ``data`` were written by the commits in their names and never change. If a test here fails, a stored
format has changed: give it a new version and a migration, and add a data set that the new version wrote.
"""

import io
import runpy
from contextlib import AsyncExitStack, asynccontextmanager, closing
from dataclasses import astuple

import anyio
import pytest

from orbit_net._operations.backup.file import BackupWriter, _parts
from orbit_net._orbit_node.homes.store import RecordStore
from orbit_net._orbit_node.keyspace.backup import with_checksum
from orbit_net._orbit_node.node.backup.content import read_any_backup
from orbit_net._orbit_node.node.backup.recovery import restore
from orbit_net._transports.common.wal import RecordLog
from orbit_net._transports.raft.sending.grpc_transport import address_tables
from orbit_net._transports.transactions.core.records import Decided, Failed, Voted
from orbit_net.client import Channel
from orbit_net.directory import StaticNodeResolver
from orbit_net.errors import ConfigurationError, StorageError, TransactionRefused
from orbit_net.keyspace import KeyspaceServer, read_backup
from orbit_net.model import AddressableReference, Int64Key, NodeCapabilities, NodeId, NodeInfo, NoKey, StringKey
from orbit_net.node import NodeConfig
from orbit_net.proto.etcdserverpb import LeaseTimeToLiveRequest, RangeRequest
from orbit_net.proto.etcdserverpb.services import KvStub, LeaseStub
from orbit_net.raft import (
    DurableStorage,
    Entry,
    GrpcRaftTransport,
    HardState,
    KeyValueStore,
    Membership,
    MemoryStorage,
    RaftConfig,
    RaftConsensus,
    RaftService,
    ReplicatedKeyValue,
)
from orbit_net.server import Server
from orbit_net.transactions import (
    DiskLog,
    ParticipantConfig,
    Stored,
    TransactionConfig,
    TransactionId,
    TransactionNode,
    move_states,
)
from support import bank_node, stored_logs
from support.releases import ALL_COMMITS
from support.settle import until
from support.stored_data import DATA, UNSYNCED, contents, read_decisions, read_raft, read_votes, unpack
from support.stored_logs import ACTORS, IDS, KEYLESS, NODE, TEXT
from support.timeouts import HANG

pytestmark = pytest.mark.anyio

QUICK = RaftConfig(tick=0.002, heartbeat_interval=0.004, election_timeout=(0.01, 0.02))
RESEND, ASK = TransactionConfig(resend_initial=0.01), ParticipantConfig(ask_initial=0.01)
SAME_CONTENT = ALL_COMMITS[1:]
"""Releases whose data sets hold the same values."""
OLD_IDS = [TransactionId(each.id, NODE, each.created_at) for each in IDS]
A, B, C = map(NodeId, "abc")


def account(name, kind="Account"):
    return AddressableReference(kind, StringKey(name))


class Balance:
    """An account whose state is a number."""

    def initial(self, actor):
        return 100

    def apply(self, state, operation):
        return state + operation.operation_data


@asynccontextmanager
async def single_member(machine, folder=None):
    storage = MemoryStorage() if folder is None else DurableStorage(folder)
    async with RaftConsensus(NODE, [NODE], QUICK, state_machine=machine, storage=storage) as raft:
        await raft.start(GrpcRaftTransport(NODE, {}))
        await raft.wait_leader(timeout=HANG)
        yield raft


async def connect(stack, resolver, node, hosts):
    """Serve a transaction node, and let others find it."""
    server = await stack.enter_async_context(Server([node.service]))
    [target] = await server.listen("127.0.0.1:0")
    resolver.add(NodeInfo(node.node_id, "127.0.0.1", int(target.rpartition(":")[2]), NodeCapabilities((hosts,))))


# --- Raft ----------------------------------------------------------------------------------------

VALUES = {
    "18dab76": {f"k{n}": n for n in range(50)},
    **dict.fromkeys(
        SAME_CONTENT, {f"key-{n}": n for n in range(47)} | {"größe": {"list": [1, 2.5, None, True], "text": "€ 😀"}}
    ),
}


@pytest.mark.slow
@pytest.mark.parametrize("release", VALUES)
async def test_key_value_store_of_old_releases_keeps_its_values_and_accepts_writes(tmp_path, release):
    folder, expected = unpack(release, tmp_path) / "raft", dict(VALUES[release])
    for key in ("first start", "second start"):
        store = KeyValueStore()
        async with single_member(store, folder) as raft:
            await ReplicatedKeyValue(raft, store).put(key, 1)
            expected[key] = 1
            assert dict(store.values) == expected


@pytest.mark.slow
async def test_raft_cluster_started_from_an_old_releases_logs_elects_a_leader_and_replicates(tmp_path):
    folder = unpack("18dab76-crashed", tmp_path) / "cluster"
    stores = {NodeId(name): KeyValueStore() for name in "abc"}
    members, addresses = {}, {}
    async with AsyncExitStack() as stack:
        for node, store in stores.items():
            member = RaftConsensus(node, list(stores), state_machine=store, storage=DurableStorage(folder / node.key))
            members[node] = await stack.enter_async_context(member)
            server = await stack.enter_async_context(Server([RaftService(member)]))
            [addresses[node]] = await server.listen("127.0.0.1:0")
        for node, member in members.items():
            await member.start(GrpcRaftTransport(node, addresses))
        expected = {f"k{n}": n for n in range(30)}
        # Entries after the snapshot are applied only once a new leader has committed an entry of its own.
        await until(lambda: all(dict(store.values) == expected for store in stores.values()))


def test_raft_segments_of_an_old_release_are_read_after_a_crash(tmp_path):
    folder = unpack("18dab76-crashed", tmp_path)
    hard_state, snapshot, entries = read_raft(folder / "segments")
    assert hard_state == HardState(3, "b")
    assert snapshot == (18, 1, Membership.of("ac"), b"line\n" + bytes(range(256)))
    assert entries[:-1] == tuple(Entry(1 + (n > 23), n, b'{"n":%d}' % n, None, 1_000 + n) for n in range(11, 27))
    joint = Membership(*map(frozenset, ("ab", "d", "ac", "c")), (("a", "host-a:1"), ("d", "host-d:1")))
    assert entries[-1] == Entry(2, 27, membership=joint)
    assert read_raft(folder / "installed") == (HardState(2), (7, 2, Membership.of("ab"), b"installed"), ())


def test_raft_records_of_an_old_release_are_read_unchanged(tmp_path):
    hard_state, snapshot, entries = read_raft(unpack("3c412de-checkpoints", tmp_path) / "raft")
    assert hard_state == HardState(2, "b")
    assert snapshot == (1, 1, Membership.of("ac"), b"".join(stored_logs.STATE))
    assert entries == (Entry(1, 1), *stored_logs.ENTRIES)


@pytest.mark.parametrize("stored_in", ["log", "snapshot"])
async def test_founders_address_that_release_0_9_0_stored_as_a_hint_is_used(tmp_path, stored_in):
    storage = DurableStorage(unpack("ce8556d1-marks", tmp_path) / "hints" / stored_in)
    transport = GrpcRaftTransport(B, {})
    async with RaftConsensus(B, [], state_machine=KeyValueStore(), storage=storage) as raft:
        await raft.start(transport)
        _, addresses = address_tables(transport)
        assert addresses[str(A)] == "127.0.0.1:1"


# --- transactions --------------------------------------------------------------------------------


async def test_2pc_logs_of_an_old_release_load_with_their_state_and_in_doubt_vote(tmp_path):
    folder = unpack("18dab76", tmp_path) / "tx"
    for _ in range(2):
        node = TransactionNode(NODE, StaticNodeResolver([]), directory=folder)
        node.register("Acc", Balance())
        async with node:
            assert [node.state(account(name, "Acc")) for name in ("alice", "bob", "carl")] == [70, 130, 100]
            assert node.participants.in_doubt == 1


def test_transaction_logs_of_an_old_release_are_read_after_a_crash(tmp_path):
    folder, ids = unpack("18dab76-crashed", tmp_path) / "tx", OLD_IDS
    votes = (Voted(account("-7"), ids[4], "5"), Voted(TEXT, ids[4], "4"), Voted(KEYLESS, ids[5], "6"))
    decisions = [Failed(ids[2], "refused"), Decided(ids[4], (TEXT, account("-7"))), Decided(ids[6], ACTORS)]
    for _ in range(2):
        assert read_decisions(folder) == decisions
        assert read_votes(folder) == Stored({TEXT: "1", KEYLESS: "2"}, votes, ((KEYLESS, ids[1]),), {(NODE, 0): 1_000})


@pytest.mark.slow
async def test_2pc_votes_logged_by_an_old_release_commit_with_a_decision_and_abort_without(tmp_path):
    folder, resolver = unpack("18dab76-crashed", tmp_path) / "tx", StaticNodeResolver([])
    node = TransactionNode(NODE, resolver, directory=folder, config=RESEND, participant_config=ASK)
    node.register("Account", Balance())
    async with node, AsyncExitStack() as stack:
        await connect(stack, resolver, node, "Account")
        await until(lambda: not node.participants.in_doubt)
        assert [node.state(actor) for actor in (TEXT, account("-7"), KEYLESS)] == [4, 5, 2]


@pytest.mark.slow
@pytest.mark.parametrize("release", SAME_CONTENT)
async def test_2pc_decision_logged_by_an_old_release_resolves_the_in_doubt_participant(tmp_path, release):
    class Account:
        def initial(self, actor):
            return {"balance": 100}

    folder, resolver = unpack(release, tmp_path) / "transactions", StaticNodeResolver([])
    coordinator, participant = (
        TransactionNode(NodeId(name), resolver, directory=folder / name, config=RESEND, participant_config=ASK)
        for name in ("coordinator", "participant")
    )
    participant.register("Account", Account())

    def balances():
        return [participant.state(account(name))["balance"] for name in ("alice", "bob", "carol")]

    async with participant, AsyncExitStack() as stack:
        await connect(stack, resolver, participant, "Account")
        assert (balances(), participant.participants.in_doubt) == ([75, 125, 100], 1)
        await stack.enter_async_context(coordinator)
        await connect(stack, resolver, coordinator, "Nothing")
        await until(lambda: not participant.participants.in_doubt)
        assert balances() == [75, 125, 107]


async def test_unwritten_actor_can_be_read_as_soon_as_the_resolver_lists_its_host(tmp_path):
    resolver = StaticNodeResolver([])
    folder = unpack("e08bf051", tmp_path) / "transactions" / "participant"
    node = TransactionNode(NodeId("participant"), resolver, directory=folder)
    node.register("Account", Balance())
    async with node:
        with pytest.raises(TransactionRefused, match="lists no host of 'Account'"):
            node.state(account("new"))
        resolver.add(NodeInfo(node.node_id, "127.0.0.1", 1, NodeCapabilities(("Account",))))
        assert node.state(account("new")) == 100


def test_transaction_checkpoints_of_an_old_release_are_read_unchanged(tmp_path):
    folder = unpack("3c412de-checkpoints", tmp_path) / "tx"
    with closing(DiskLog(folder / "decisions", files=UNSYNCED)) as log:
        stored = log.load()
    assert stored.opened == 2
    decisions = [Decided(IDS[1], ACTORS), Failed(IDS[2], "no"), Decided(IDS[3], (TEXT,))]
    assert list(stored.decisions) == decisions
    # IDs compare equal whatever their log, number and context.
    assert [astuple(each) for each in stored.decisions] == [astuple(each) for each in decisions]
    votes = (Voted(KEYLESS, IDS[4], None), Voted(TEXT, IDS[6], "6"))
    applied = ((TEXT, IDS[1]), (TEXT, IDS[3]))
    assert read_votes(folder) == Stored({KEYLESS: "1", TEXT: "3"}, votes, applied, {(NODE, 77): 1})


CUSTOMERS = {account(f"customer-{number}"): 100 + number for number in range(20)}


def hosts(*nodes):
    return StaticNodeResolver(NodeInfo(node, "127.0.0.1", 1, NodeCapabilities(("Account",))) for node in nodes)


def strict_node(node_id, folder):
    node = TransactionNode(node_id, hosts(A, B), directory=folder)
    node.register("Account", Balance())
    return node


async def test_move_that_release_0_9_0_left_unfinished_stops_its_nodes_and_resumes(tmp_path):
    """Node b has its copies, and a still has all of the originals."""
    root = unpack("ce8556d1-marks", tmp_path) / "moving"
    folders = {A: root / "a", B: root / "b"}
    for node_id, folder in folders.items():
        with pytest.raises(StorageError, match=r"move_states\(\) again"):
            await strict_node(node_id, folder).open()
    with pytest.raises(StorageError, match=str(B)):
        await move_states({A: folders[A]}, hosts(A))

    assert await move_states(folders, hosts(A, B), new=[B]) > 0
    for node_id, folder in folders.items():
        own = {actor: state for actor, state in CUSTOMERS.items() if hosts(A, B).cached_owner(actor) == node_id}
        async with strict_node(node_id, folder) as node:
            assert {actor: node.state(actor) for actor in own} == own


async def test_states_that_release_0_9_0_pinned_to_a_node_are_not_moved(tmp_path):
    root = unpack("ce8556d1-marks", tmp_path) / "pinned"
    with pytest.raises(ConfigurationError, match=r"\.pinned\.json"):
        await move_states({A: root / "a", B: root / "b"}, hosts(A, B), new=[B])
    assert read_votes(root / "a").states == {actor: str(state) for actor, state in CUSTOMERS.items()}


def test_names_of_prepared_transactions_are_read_and_written_as_in_release_0_9_0(tmp_path):
    names = (unpack("ce8556d1-marks", tmp_path) / "names.txt").read_text("ascii").splitlines()
    identity = TransactionId("00112233-4455-4677-8899-aabbccddeeff", C, 1_700_000_000_000, log_id=2**64 - 1, number=9)
    for name, key in zip(names, [StringKey("o'h/=%é"), Int64Key(-7), NoKey()], strict=True):
        found, participant = TransactionId.from_name(name)
        assert astuple(found) == astuple(identity)
        assert (participant.addressable_type, str(participant.key)) == ("Account", str(key))
        assert identity.to_name(AddressableReference("Account", key)) == name


# --- the key space and the node ------------------------------------------------------------------

KEYS = {b"app/%02d" % n: b"value %d" % n for n in range(30)}
KEYS |= {"app/größe".encode(): bytes(range(256)), b"app/empty": b""}
LEASES = {b"app/01": 1001, b"app/29": 1002}  # in the node's log, one is before its snapshot and one after


async def assert_keys(address):
    async with Channel(address) as channel:
        found = (await KvStub(channel).range(RangeRequest(key=b"app/", range_end=b"app0"), timeout=HANG)).kvs
        assert {pair.key: (pair.value, pair.version, pair.lease) for pair in found} == {
            key: (value, 2, LEASES.get(key, 0)) for key, value in KEYS.items()
        }
        for key, lease in LEASES.items():
            request = LeaseTimeToLiveRequest(id=lease, keys=True)
            response = await LeaseStub(channel).lease_time_to_live(request, timeout=HANG)
            assert (response.granted_ttl, response.keys) == (3600, [key])


@pytest.mark.slow
@pytest.mark.parametrize("release", SAME_CONTENT)
async def test_a_key_space_snapshot_has_its_keys_and_leases(tmp_path, release):
    keyspace = read_backup(unpack(release, tmp_path) / "keys.snapshot")
    async with (
        single_member(keyspace) as raft,
        KeyspaceServer(raft, keyspace, addresses={}) as etcd,
        Server(etcd.services) as server,
    ):
        await assert_keys(*await server.listen("127.0.0.1:0"))


@pytest.mark.slow
@pytest.mark.parametrize("release", SAME_CONTENT)
async def test_node_starts_from_an_old_releases_data_folder_with_its_config_and_data(tmp_path, release):
    folder = unpack(release, tmp_path) / "node"
    config = NodeConfig.load(folder / "node.toml", environment={"ORBIT_NET_NODE_LISTEN": "127.0.0.1:0"})
    program = folder / "ledger.py"
    program.write_text(program.read_text("utf-8").replace(".take_part(", ".register_participant("), "utf-8")
    async with runpy.run_path(str(program))["new_node"](config) as node:
        await node.wait_ready()
        await assert_keys(node.address)
        assert node.transactions.state(account("ada")) == 42


@asynccontextmanager
async def bank(folder, name, backup=None):
    """Run a single node with purses on a data folder, into which ``backup`` is restored first."""
    node = {"name": name, "data": str(folder / name), "listen": "127.0.0.1:0"}
    config = NodeConfig.load(environment={}, node=node, directory={"kind": "raft", "lease": 2})
    if backup is not None:
        restore(read_any_backup(folder / backup), config)
    with anyio.fail_after(HANG):
        async with bank_node.new_node(config) as node:
            await node.wait_ready()
            yield node


@pytest.mark.slow
@pytest.mark.parametrize("release", SAME_CONTENT)
async def test_a_key_space_snapshot_is_restored(tmp_path, release):
    async with bank(unpack(release, tmp_path), "new", "keys.snapshot") as node:
        await assert_keys(node.address)


@pytest.mark.slow
@pytest.mark.parametrize(("name", "backup"), [("a", None), ("new", "cluster.backup")])
async def test_shard_map_and_backup_of_release_0_2_0_load_with_all_shards_and_state(tmp_path, name, backup):
    """The backup is of nodes a and b. The folder is that of a, after b was removed."""
    purses = [bank_node.purse(key) for key in (*"abcdefghijkl", *range(6))]
    async with bank(unpack("0.2.0", tmp_path), name, backup) as node, Channel(node.address) as channel:
        assert node._transactions.homes.core.owned == {NodeId("a"), NodeId("b")}
        assert await node.transactions.coordinator.snapshot(purses) == dict.fromkeys(purses, 105)
        assert (await KvStub(channel).range(RangeRequest(key=b"key"))).kvs[0].value == b"v"


# --- what is written -----------------------------------------------------------------------------


def test_logs_and_snapshots_are_written_byte_for_byte_as_in_the_newest_golden_files(tmp_path):
    """Otherwise it has a format that no data set covers, even if it still reads the old ones."""
    stored_logs.write_logs(tmp_path / "new", UNSYNCED)
    released = contents(unpack("3c412de-checkpoints", tmp_path / "released"))
    released["tx/decisions/.runs.json"] = (DATA / "runs-1.json").read_bytes()
    assert contents(tmp_path / "new") == released
    backup = unpack("3c412de", tmp_path / "node") / "keys.snapshot"
    assert b"".join(with_checksum(read_backup(backup).snapshot_pieces())) == backup.read_bytes()


def test_shard_map_and_backup_are_written_byte_for_byte_as_in_release_0_2_0(tmp_path):
    folder = unpack("0.2.0", tmp_path)
    with closing(RecordStore(folder / "a")) as store:
        store.save(store.load())
    with closing(RecordLog(folder / "a" / "homes", advice="")) as log:
        *_, released, written = log.load()
    assert written.records == released.records

    writer = BackupWriter(copy := io.BytesIO())
    with (folder / "cluster.backup").open("rb") as file:
        file.readline()
        for part in _parts(file, file.tell(), lambda size: None):
            writer.add(part)
    writer.finish()
    assert copy.getvalue() == (folder / "cluster.backup").read_bytes()
