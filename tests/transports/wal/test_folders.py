"""Every store refuses a newer format, and a folder with unknown files in place of its data."""

import zlib
from contextlib import closing
from hashlib import sha256

import pytest

from orbit_net._orbit_node.keyspace.backup import with_checksum
from orbit_net._transports.common.wal import RecordLog
from orbit_net.directory import StaticNodeResolver
from orbit_net.errors import DecodeError, StorageCorrupted, StorageError
from orbit_net.keyspace import Keyspace, read_backup
from orbit_net.model import NodeId
from orbit_net.node import NodeConfig, OrbitNode
from orbit_net.raft import DurableStorage
from orbit_net.transactions import DiskLog, DiskVoteLog, TransactionNode
from support.stored_data import UNSYNCED, contents, read_raft, unpack
from support.stored_logs import write_logs

pytestmark = pytest.mark.anyio


def loading(kind, **options):
    async def load(folder):
        with closing(kind(folder, files=UNSYNCED, **options)) as log:
            log.load()

    return load


raft, decisions, votes = loading(DurableStorage, replace_damaged=True), loading(DiskLog), loading(DiskVoteLog)


async def transactions(folder):
    async with TransactionNode(NodeId("a"), StaticNodeResolver([]), directory=folder):
        pass


async def node(folder):
    settings = {"node": {"name": "a", "listen": "127.0.0.1:0", "data": str(folder), "raft": True}}
    async with OrbitNode(NodeConfig.load(environment={}, **settings)):
        pass


LOGS = {"raft": raft, "decisions": decisions, "votes": votes}
STORES = {**LOGS, "transactions": transactions, "node": node}
every_log = pytest.mark.parametrize("start", LOGS.values(), ids=LOGS)
every_store = pytest.mark.parametrize("start", STORES.values(), ids=STORES)


async def assert_refused(start, folder, text):
    before = contents(folder)
    with pytest.raises(StorageError, match=text) as caught:
        await start(folder)
    assert not isinstance(caught.value, StorageCorrupted)
    assert "damaged" not in str(caught.value).replace(str(folder), "")
    assert contents(folder) == before


@every_store
@pytest.mark.parametrize("name", ["data.mdb", "member/wal", "log-notes.txt", "manifest.v3"])
async def test_wal_folder_with_unknown_files_is_rejected_before_anything_is_written(tmp_path, start, name):
    (tmp_path / name).parent.mkdir(exist_ok=True)
    (tmp_path / name).write_text("data")
    await assert_refused(start, tmp_path, f"not recognised .*'{name.partition('/')[0]}'")
    assert len(list(tmp_path.iterdir())) == 1


@every_log
@pytest.mark.parametrize("name", ["manifest", "state", "snapshot"])
async def test_wal_rejects_a_foreign_file_that_has_the_name_of_a_wal_file(tmp_path, start, name):
    (tmp_path / name).write_text("not ours")
    await assert_refused(start, tmp_path, "not recognised")


@every_store
async def test_wal_opens_beside_unrelated_files_and_leaves_them_untouched(tmp_path, start):
    for name in ("lost+found", "empty"):
        (tmp_path / name).mkdir()
    harmless = [tmp_path / name for name in (".DS_Store", ".gitkeep", "Thumbs.db", "lost+found/#12")]
    for path in harmless:
        path.write_text("kept")
    await start(tmp_path)
    others = [tmp_path / name for name in ("README", "log-notes.txt", "checkpoint-copy")]
    for path in others:
        path.write_text("kept")
    await start(tmp_path)
    assert {path.read_text() for path in harmless + others} == {"kept"}


def rewrite_manifest(path, old, new):
    text = path.read_bytes()[9:-1].replace(old, new)
    path.write_bytes(b"%08x %s\n" % (zlib.crc32(text), text))


@every_log
@pytest.mark.parametrize(
    ("new", "text"), [(b'"format": 2', "newer format"), (b'"format": 1, "more": 1', "not recognised")]
)
async def test_wal_with_an_unknown_manifest_version_is_rejected_before_other_files_are_read(tmp_path, start, new, text):
    await start(tmp_path)
    rewrite_manifest(tmp_path / "manifest", b'"format": 1', new)
    (tmp_path / "mark").write_text("a later format of the mark")
    await assert_refused(start, tmp_path, text)


@pytest.mark.parametrize(("start", "log"), [(transactions, "votes"), (node, "raft")], ids=["transactions", "node"])
async def test_data_folder_with_a_log_of_a_newer_format_is_rejected(tmp_path, start, log):
    await start(tmp_path)
    rewrite_manifest(tmp_path / log / "manifest", b'"format": 1', b'"format": 2')
    await assert_refused(start, tmp_path, "newer format")


@every_log
async def test_wal_with_a_renamed_manifest_is_rejected(tmp_path, start):
    await start(tmp_path)
    (tmp_path / "manifest").rename(tmp_path / "manifest.v3")
    await assert_refused(start, tmp_path, "not recognised")


@pytest.mark.parametrize(
    ("start", "name"), [(raft, "tx/votes"), (decisions, "tx/votes"), (votes, "tx/decisions"), (votes, "raft")]
)
async def test_wal_written_by_a_different_component_is_rejected(tmp_path, start, name):
    write_logs(tmp_path, UNSYNCED)
    before = contents(tmp_path)
    with pytest.raises(StorageError, match="records that are not recognised"):
        await start(tmp_path / name)
    assert {name for name, data in contents(tmp_path).items() if before.get(name) != data} <= {f"{name}/mark"}


async def test_2pc_log_records_in_an_unreleased_format_are_rejected(tmp_path):
    with closing(RecordLog(tmp_path, advice="", files=UNSYNCED)) as log:
        log.load()
        log.append([b'["pruned","default:n1",1000]'])
    with pytest.raises(StorageError, match="records that are not recognised"):
        await votes(tmp_path)


@pytest.mark.parametrize(
    ("start", "release", "name"),
    [
        (raft, "3c412de", "node/data"),
        (transactions, "3c412de", "node/data"),
        (transactions, "3c412de", "transactions"),
        (votes, "3c412de", "transactions/participant"),
        (node, "3c412de", "raft"),
        (node, "18dab76", "tx"),
        (votes, "18dab76", "raft"),
    ],
)
async def test_data_path_at_the_wrong_directory_level_is_rejected(tmp_path, start, release, name):
    await assert_refused(start, unpack(release, tmp_path) / name, "not recognised")


@pytest.mark.parametrize("inner", [".", "inner"])
@pytest.mark.parametrize(("first", "second"), [(raft, transactions), (transactions, raft)])
async def test_raft_and_transactions_may_share_a_folder(tmp_path, first, second, inner):
    await first(tmp_path / inner)
    await second(tmp_path)
    assert {"manifest", "votes"} <= {path.name for path in tmp_path.rglob("*")}


def test_replacing_a_corrupt_raft_log_leaves_unrelated_files_in_place(tmp_path):
    write_logs(tmp_path, UNSYNCED)
    others = [tmp_path / "raft" / name for name in ("log-notes.txt", "damaged-disk.txt")]
    for path in others:
        path.write_text("kept")
    (tmp_path / "raft/log-000000000001").unlink()
    assert read_raft(tmp_path / "raft", replace_damaged=True)[0].newcomer
    assert {path.read_text() for path in others} == {"kept"}


def test_a_newer_key_space_snapshot_is_refused(tmp_path):
    first, *rest = Keyspace().snapshot_pieces()
    head = first[4:] + b"\x78\x03"  # a field that this version does not know
    pieces = [len(head).to_bytes(4, "little") + head, *rest]
    (tmp_path / "keys").write_bytes(b"".join(with_checksum(pieces)))
    with pytest.raises(DecodeError, match="newer format"):
        read_backup(tmp_path / "keys")
    with pytest.raises(DecodeError, match="newer format"):
        list(Keyspace().restore_pieces(iter(pieces)))


@pytest.mark.parametrize("data", [b"", b"some text\n" * 99, bytes(4096) + sha256(bytes(4096)).digest()], ids=len)
def test_a_file_that_is_no_key_space_snapshot_is_refused(tmp_path, data):
    (tmp_path / "keys").write_bytes(data)
    with pytest.raises(DecodeError, match="not recognised"):
        read_backup(tmp_path / "keys")
