"""The memory of ``orbit-net snapshot restore`` does not grow with the backup."""

import json
import tracemalloc
from contextlib import closing
from types import SimpleNamespace

import anyio
import pytest

from orbit_net._actors.classes.records.receipts import receipts_in
from orbit_net._actors.replicated.keys import key_name, read_key_name
from orbit_net._actors.replicated.rows import RECORD, due_row
from orbit_net._actors.state.store import Write
from orbit_net._operations.backup.file import BackupWriter, open_backup
from orbit_net._operations.backup.parts import snapshot_parts
from orbit_net._orbit_node.durable.turns.overflow import buckets_of, find
from orbit_net._orbit_node.homes.core import View
from orbit_net._orbit_node.homes.encoding import view_to_proto
from orbit_net._orbit_node.homes.record import Home
from orbit_net._orbit_node.keyspace.backup import with_checksum
from orbit_net._orbit_node.keyspace.core.commands import encode_request
from orbit_net._orbit_node.node.backup.from_group import from_group
from orbit_net._orbit_node.node.backup.record_file import record_file
from orbit_net._orbit_node.stores.etcd import StateKeys
from orbit_net._orbit_node.stores.identity import IDENTITY
from orbit_net._rpc.codec.steps import drain
from orbit_net._transports.common.idempotency import DEFAULT_TTL
from orbit_net._transports.group.section import frames_of, read_section, section_with
from orbit_net._transports.group.tokens import TOKEN_ROW
from orbit_net.cli import main
from orbit_net.keyspace import Keyspace
from orbit_net.model import NodeId
from orbit_net.proto.etcdserverpb import CompactionRequest, DeleteRangeRequest, LeaseGrantRequest, PutRequest
from orbit_net.proto.orbit.node import ActorRecord, ActorRecords, EmbeddedSection, SnapshotHead, StatePart
from orbit_net.raft import DurableStorage

pytestmark = pytest.mark.slow

SMALL = 1_200
LARGE = 3_600
PADDING = "x" * 1_000
"""With it, the small backup fills the buffers of a restore, and the large one has 2.4 MB more."""
GROWTH = 500_000
DUE = 4_000_000_000_000
BUMP = 1_000


def record(**fields):
    return json.dumps({"format": 1, "schema": 1, "state": {"padding": PADDING}, **fields}, separators=(",", ":"))


def actors(count):
    reminder = {"method": "ring", "arguments": [], "due": DUE, "every": None, "failures": 0, "retry": None}
    rows = {f"{RECORD}Till/{number}": record() for number in range(1, count)}
    return rows | {f"{RECORD}Till/0": record(reminders={"ring": reminder}), due_row(DUE, "Till/0"): "0"}


def write_backup(file, parts):
    with file.open("wb") as writing:
        writer = BackupWriter(writing)
        for part in parts:
            writer.add(part)
        writer.finish()
    return file


def group_backup(file, rows, receipts):
    data = section_with(frames_of(rows, receipts), has_machine=False)
    section = StatePart(embedded=EmbeddedSection(node="default:a", peers=["default:a"]))
    return write_backup(file, [section, *snapshot_parts(SnapshotHead(index=9, term=1, voters=["default:a"]), data)])


def into_group(folder):
    return ["--name=a", "--voters=a", f"--data={folder}", f"--bump-revision={BUMP}"]


def into_orbit_node(folder, more="raft = true"):
    file = folder.with_suffix(".toml")
    file.write_text(f'[node]\nname = "a"\ndata = "{folder.name}"\nlisten = "127.0.0.1:7300"\n{more}', "utf-8")
    return [f"--config={file}"]


def into_keyspace(folder):
    return into_orbit_node(folder, '[directory]\nkind = "raft"\n')


def peak_of(backup, options):
    tracemalloc.start()
    try:
        assert main(["snapshot", "restore", str(backup), *options]) == 0
        return tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()


def restore_both(root, make_backup, target):
    """Restore a small and a large backup, compare their peaks, and return the folder of the large one."""
    small = make_backup(SMALL)
    assert main(["snapshot", "restore", str(small), *target(root / "imports")]) == 0
    base = peak_of(small, target(root / "small"))
    assert peak_of(make_backup(LARGE), target(root / "large")) < base + GROWTH
    return root / "large"


def snapshot_in(folder):
    with closing(DurableStorage(folder / "raft")) as storage:
        return drain(read_section(list(storage.load().snapshot.data)))


def pairs_in(folder):
    _, pieces = snapshot_in(folder)
    keyspace = Keyspace()
    drain(keyspace.restore_pieces(pieces))
    return keyspace.versions.range(b"", None)


@pytest.mark.parametrize(("token", "added"), [(1, 0), (10**17, BUMP)], ids=["past token", "token ahead of the clock"])
def test_group_into_group(tmp_path, token, added):
    receipts = {key_name("Till/0", "key"): ("digest", DUE + 0.5, 3, '"1"')}

    def make_backup(count):
        return group_backup(tmp_path / "backup", {TOKEN_ROW: str(token)} | actors(count), receipts)

    system, machine = snapshot_in(restore_both(tmp_path, make_backup, into_group))
    assert system.table == {TOKEN_ROW: str(token + added)} | actors(LARGE)
    assert system.receipts.by_name == receipts
    assert machine is None


def test_group_into_keyspace(tmp_path):
    folder = restore_both(tmp_path, lambda count: group_backup(tmp_path / "backup", actors(count), {}), into_keyspace)
    keys = [pair.key.partition(b":state/")[2].decode() for pair in pairs_in(folder)]
    assert {key for key in keys if "Till" in key} == {
        f"due/{DUE:019}/Till/0",
        *(f"actors/Till/{number}" for number in range(LARGE)),
    }


def orbit_backup(file, parts):
    node = NodeId("a")
    view = View(node, {node: Home(node, 0, 0)}, "", recorded=False, fresh=True, used=False)
    return write_backup(file, [*parts, StatePart(view=view_to_proto(view))])


def parts_of(records):
    return [StatePart(actors=ActorRecords(records=[ActorRecord(actor=name, data=data)])) for name, data in records]


def keyspace_with(count):
    """Return a key space with actors, some of them only in its history, and with the history of a deleted one."""
    keyspace = Keyspace()
    keys = StateKeys("/orbit", "default")
    keyspace.apply(0, encode_request(keys.mark()))
    for number in range(count + 1):
        keyspace.apply(0, encode_request(keys.transaction([Write(f"Till/{number}", 0, 0, record().encode())])))
        keyspace.apply(0, encode_request(PutRequest(key=keys.written, value=b"batch")))
    keyspace.apply(0, encode_request(DeleteRangeRequest(key=keys.actors + b"Till/0")))
    keyspace.apply(0, encode_request(CompactionRequest(revision=count)))
    return keyspace


@pytest.mark.parametrize("target", [into_keyspace, into_orbit_node, into_group])
def test_keyspace_into_each_store(tmp_path, target, capsys):
    def make_backup(count):
        parts = snapshot_parts(SnapshotHead(keyspace=True), keyspace_with(count).snapshot_pieces())
        return orbit_backup(tmp_path / "backup", parts)

    folder = restore_both(tmp_path, make_backup, target)
    assert f"actors {LARGE}," in capsys.readouterr().out
    if target is not into_group:
        kept = [pair for pair in pairs_in(folder) if not pair.key.endswith(IDENTITY.encode())]
        assert kept == keyspace_with(LARGE).versions.range(b"", None)


def keys_of_one_actor(count):
    result = json.dumps(json.dumps(PADDING))
    return {key_name("Till/0", f"k{number}"): ("digest", DUE + number + 0.5, 0, result) for number in range(count)}


def test_keys_of_one_actor_into_orbit_node_and_back(tmp_path):
    def of_group(count):
        return group_backup(tmp_path / "backup", actors(1), keys_of_one_actor(count))

    def of_orbit_node(count):
        with open_backup(of_group(count)) as file, record_file() as records:
            from_group(file.checksum, file.parts, records)
            check_all_keys_are_found(records, count)
            return orbit_backup(tmp_path / "records", parts_of((one.actor, one.data) for one in records))

    for name in ("there", "back"):
        (tmp_path / name).mkdir()
    restore_both(tmp_path / "there", of_group, into_orbit_node)
    system, _ = snapshot_in(restore_both(tmp_path / "back", of_orbit_node, into_group))
    assert system.receipts.by_name == keys_of_one_actor(LARGE)


def check_all_keys_are_found(records, count):
    async def load(name):
        return records.get(name)

    async def times_in_buckets(keys):
        return [(await find(SimpleNamespace(load=load), "Till/0", key, 0)).at for key in keys]

    table = json.loads(records.get("Till/0").data)["keys"]
    own = list(receipts_in("keys", table))
    keys = [f"k{number}" for number in range(count)]
    assert own == keys[-len(own) :]
    assert max(anyio.run(times_in_buckets, keys[: -len(own)])) == table["forgotten"]


def test_key_in_several_records_moves_once_with_its_latest_receipt(tmp_path):
    def keys(**times):
        return {"forgotten": 0, "receipts": {key: [at, "digest", "1", None] for key, at in times.items()}}

    buckets = {"a": keys(own=1, above=5, below=1), "a0": keys(other=1), "a1": keys(above=2), "a1f": keys(below=7)}
    stored = {buckets_of("Till/0") + path: json.dumps({"format": 1, "keys": one}) for path, one in buckets.items()}
    stored["Till/0"] = record(keys=keys(own=9))
    backup = orbit_backup(tmp_path / "backup", parts_of((name, text.encode()) for name, text in stored.items()))
    assert main(["snapshot", "restore", str(backup), *into_group(tmp_path / "a")]) == 0
    system, _ = snapshot_in(tmp_path / "a")
    times = {read_key_name(name)[1]: fields[1] - DEFAULT_TTL for name, fields in system.receipts.by_name.items()}
    assert times == {"own": 9, "above": 5, "below": 7, "other": 1}


@pytest.mark.parametrize("is_revoked", [False, True])
def test_leased_key_that_resembles_one_of_a_store_follows_its_lease(tmp_path, is_revoked):
    key = b"jobs:state/due/1"
    requests = [PutRequest(key=key, value=b"old"), LeaseGrantRequest(id=11, ttl=60)]
    requests += [PutRequest(key=key, value=b"new", lease=11)]
    if is_revoked:  # a restore revokes the leases of the directory's keys
        requests += [PutRequest(key=b"/orbit/mine", lease=11)]
    keyspace = Keyspace()
    for request in requests:
        keyspace.apply(0, encode_request(request))
    file = tmp_path / "snapshot"
    file.write_bytes(b"".join(with_checksum(keyspace.snapshot_pieces())))
    assert main(["snapshot", "restore", str(file), *into_keyspace(tmp_path / "a")]) == 0
    found = [(pair.value, pair.lease) for pair in pairs_in(tmp_path / "a") if pair.key == key]
    assert found == ([] if is_revoked else [(b"new", 11)])
