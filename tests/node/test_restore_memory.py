"""The memory of ``orbit-net snapshot restore`` does not grow with the backup."""

import json
import tracemalloc
from contextlib import closing

import pytest

from orbit_net._actors.replicated.keys import key_name
from orbit_net._actors.replicated.rows import RECORD, due_row
from orbit_net._operations.backup.file import BackupWriter
from orbit_net._operations.backup.parts import snapshot_parts
from orbit_net._rpc.codec.steps import drain
from orbit_net._transports.group.section import frames_of, read_section, section_with
from orbit_net._transports.group.tokens import TOKEN_ROW
from orbit_net.cli import main
from orbit_net.keyspace import Keyspace
from orbit_net.proto.orbit.node import EmbeddedSection, SnapshotHead, StatePart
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


def into_orbit_node(folder, more=""):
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
