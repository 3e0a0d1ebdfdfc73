"""The write-ahead log returns every acknowledged record after a crash, or reports corruption."""

import os
import shutil
from random import Random

import pytest

from orbit_net._transports.common.wal import LocalFiles, RecordLog
from orbit_net.errors import StorageCorrupted, StorageError

pytestmark = pytest.mark.once

ADVICE = "Ask the others"


def open_log(directory, **settings):
    return RecordLog(directory, advice=ADVICE, random=Random(1), **settings)


def read(directory, **settings):
    """Return the checkpoint and all records, as a start finds them."""
    log = open_log(directory, **settings)
    try:
        records = [record for batch in log.load() for record in batch.records]
        return list(log.read_checkpoint()), records
    finally:
        log.close()


def write(directory, batches, **settings):
    """Append batches; return the size of the last segment after each of them."""
    log = open_log(directory, **settings)
    log.load()
    sizes = []
    for batch in batches:
        log.append(batch)
        sizes.append(max(directory.glob("log-*")).stat().st_size)
    log.close()
    return sizes


@pytest.fixture(autouse=True)
def no_waiting(monkeypatch):
    """Files that are read again by the same machine need no disk; that what is told is synced is a test of its own."""
    monkeypatch.setattr("orbit_net._transports.common.wal.files._DATA_SYNC", lambda descriptor: None)
    monkeypatch.setattr(os, "fsync", lambda descriptor: None)


@pytest.fixture
def copies(tmp_path):
    """Return a function that gives a new copy of a directory."""
    count = 0

    def copy(directory):
        nonlocal count
        count += 1
        return shutil.copytree(directory, tmp_path / f"copy-{count}")

    return copy


def flip(path, bit):
    """Change one bit in place."""
    with path.open("r+b") as file:
        file.seek(bit // 8)
        byte = file.read(1)[0]
        file.seek(bit // 8)
        file.write(bytes([byte ^ 1 << bit % 8]))


BATCHES = [[b"one"], [b"two", b"", b"three"], [b"precious" * 9]]
RECORDS = [record for batch in BATCHES for record in batch]


def test_wal_returns_batches_in_order_after_reopening(tmp_path):
    log = open_log(tmp_path / "a" / "b")
    assert log.load() == []
    assert log.fresh
    assert [log.append(batch) for batch in BATCHES] == [1, 2, 3]
    first = log.log_id
    log.close()
    log = open_log(tmp_path / "a" / "b")
    assert [(batch.number, list(batch.records)) for batch in log.load()] == list(enumerate(BATCHES, 1))
    assert (log.fresh, log.log_id, log.number) == (False, first, 3)
    assert log.append([b"four"]) == 4
    log.close()
    assert read(tmp_path / "a" / "b") == ([], [*RECORDS, b"four"])


def test_wal_checkpoint_replaces_the_earlier_records(tmp_path):
    write(tmp_path, BATCHES)
    log = open_log(tmp_path)
    log.load()
    log.checkpoint(iter([b"state", b"", bytes(3_000_000)]))
    log.append([b"later"])
    log.close()
    assert read(tmp_path) == ([b"state", b"", bytes(3_000_000)], [b"later"])


def test_wal_checkpoint_can_retain_the_latest_batches(tmp_path):
    write(tmp_path, BATCHES)
    log = open_log(tmp_path)
    log.load()
    log.checkpoint([b"state"], first=3)
    log.close()
    assert read(tmp_path) == ([b"state"], BATCHES[2])


def test_full_segments_roll_over_and_are_deleted_after_a_checkpoint(tmp_path):
    log = open_log(tmp_path, segment_bytes=200)
    log.load()
    for number in range(1, 41):
        log.append([b"%d" % number])
    before = len(list(tmp_path.glob("log-*")))
    log.checkpoint([b"thirty"], first=31)
    assert 1 < len(list(tmp_path.glob("log-*"))) < before / 2
    log.close()
    assert read(tmp_path) == ([b"thirty"], [b"%d" % number for number in range(31, 41)])
    assert len(list(tmp_path.glob("checkpoint-*"))) == 1


def test_wal_checkpoint_is_due_when_the_log_is_much_larger_than_the_state(tmp_path):
    """So each record pays for a small part of it, however large the state is."""
    log = open_log(tmp_path)
    log.load()
    log.append([bytes(1_000_000)])
    assert not log.checkpoint_due
    log.append([bytes(100_000)])
    assert log.checkpoint_due
    log.checkpoint([bytes(500_000)])
    log.append([bytes(1_900_000)])
    assert not log.checkpoint_due
    log.append([bytes(200_000)])
    assert log.checkpoint_due
    log.close()


def test_failed_checkpoint_leaves_the_wal_unchanged_and_usable(tmp_path):
    log = open_log(tmp_path)
    log.load()
    log.append([b"one"])

    def pieces():
        yield b"half"
        raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError):
        log.checkpoint(pieces())
    assert list(tmp_path.glob("checkpoint-*")) == []
    log.append([b"two"])
    log.close()
    assert read(tmp_path) == ([], [b"one", b"two"])


def test_wal_checkpoint_allows_concurrent_appends_and_yields_to_a_newer_checkpoint(tmp_path):
    log = open_log(tmp_path)
    log.load()
    log.append([b"before"])

    def pieces():
        yield b"old"
        log.append([b"meanwhile"])
        log.checkpoint([b"new"])
        log.append([b"after"])

    log.checkpoint(pieces())
    log.close()
    assert read(tmp_path) == ([b"new"], [b"after"])
    assert len(list(tmp_path.glob("checkpoint-*"))) == 1


class ToldFile:
    def __init__(self, file, name, told):
        self._file, self._name, self._told = file, name, told
        self.read, self.truncate, self.close, self.size = file.read, file.truncate, file.close, file.size

    def write(self, offset, data):
        self._told.append(f"write {self._name}")
        self._file.write(offset, data)

    def sync(self):
        self._told.append(f"sync {self._name}")


class ToldFiles(LocalFiles):
    """Tells everything that changes the disk, in its order."""

    def __init__(self):
        self.told = []

    def open(self, path, *, create=False):
        return ToldFile(super().open(path, create=create), path.name.partition("-")[0], self.told)

    def sync_directory(self, path):
        self.told.append(f"sync {path.name}/")

    def rename(self, old, new):
        self.told.append(f"rename {new.name}")
        super().rename(old, new)

    def remove(self, path):
        self.told.append(f"remove {path.name.partition('-')[0]}")
        super().remove(path)


_MANIFEST = "sync log/, write manifest.new, sync manifest.new, rename manifest, sync log/, write mark, sync mark"


def test_wal_syncs_each_file_before_anything_depends_on_it(tmp_path):
    """A write before it is acknowledged, a file before it is named, a name before others are removed."""
    files = ToldFiles()

    def told():
        text, files.told[:] = ", ".join(files.told), []
        return text

    log = open_log(tmp_path / "of" / "log", files=files, segment_bytes=50)
    log.load()
    assert told() == (
        f"sync {tmp_path.name}/, sync of/, write mark, sync mark, sync log/, sync of/, write manifest.new, "
        "sync manifest.new, rename manifest, sync log/, sync log, sync log/, write mark, sync mark"
    )
    log.append([b"x" * 50, b"y"])
    assert told() == "write log, sync log, write mark"
    log.append([b"z"])
    assert told() == f"{_MANIFEST}, write log, sync log, write mark"
    log.checkpoint([b"state"])
    assert told() == f"write checkpoint, sync checkpoint, {_MANIFEST}, remove log"
    log.close()


@pytest.mark.parametrize("at", range(1, 9))
def test_wal_rejects_all_writes_after_the_first_disk_error(tmp_path, monkeypatch, at):
    log = open_log(tmp_path, segment_bytes=50)
    log.load()
    log.append([b"x" * 50])
    calls = 0

    def failing(descriptor):
        nonlocal calls
        calls += 1
        if calls == at:
            raise OSError(28, "No space left on device")

    monkeypatch.setattr("orbit_net._transports.common.wal.files._DATA_SYNC", failing)
    monkeypatch.setattr(os, "fsync", failing)
    with pytest.raises(StorageError, match="No space left on device"):
        for number in range(9):
            log.append([b"%d" % number * 50])
    with pytest.raises(StorageError, match="earlier error"):
        log.append([b"x"])
    with pytest.raises(StorageError, match="earlier error"):
        log.checkpoint([b"x"])
    log.close()


# --- crashes -------------------------------------------------------------------------------------


def forget_the_mark(whole, directory):
    """Give the copy the mark that the disk had before the last appends, as after a power cut."""
    shutil.copy(whole / "mark", directory / "mark")


@pytest.mark.slow
@pytest.mark.parametrize("last", [[b"x"], [b"y" * 700, b"z"], [bytes(1_500)]])
@pytest.mark.parametrize("zeros", [False, True])
def test_write_torn_at_any_byte_is_truncated_on_recovery(tmp_path, copies, last, zeros):
    whole = tmp_path / "whole"
    write(whole, BATCHES)
    early = copies(whole)
    start, end = [max(whole.glob("log-*")).stat().st_size, write(whole, [last])[0]]
    step = 1 if end - start < 100 else 37
    for size in range(start, end, step):
        directory = copies(whole)
        forget_the_mark(early, directory)
        log = max(directory.glob("log-*"))
        os.truncate(log, size)
        if zeros:
            os.truncate(log, end)
        assert read(directory) == ([], RECORDS)
        write(directory, [[b"again"]])
        assert read(directory) == ([], [*RECORDS, b"again"])
        shutil.rmtree(directory)


def test_unacknowledged_write_with_a_missing_sector_is_truncated(tmp_path, copies):
    whole = tmp_path / "whole"
    write(whole, BATCHES)
    early = copies(whole)
    start = max(whole.glob("log-*")).stat().st_size
    write(whole, [[b"z" * 5_000]])
    for sector in range(start // 512, (start + 5_000) // 512 + 1):
        directory = copies(whole)
        forget_the_mark(early, directory)
        log = max(directory.glob("log-*"))
        with log.open("r+b") as file:
            begin = max(start, sector * 512)
            file.seek(begin)
            file.write(bytes(min(log.stat().st_size, (sector + 1) * 512) - begin))
        assert read(directory) == ([], RECORDS)


def test_complete_but_unacknowledged_write_is_kept_on_recovery(tmp_path, copies):
    """The mark is a lower bound."""
    write(tmp_path / "whole", BATCHES[:1])
    early = copies(tmp_path / "whole")
    write(tmp_path / "whole", BATCHES[1:])
    forget_the_mark(early, tmp_path / "whole")
    assert read(tmp_path / "whole") == ([], RECORDS)


class Interrupted(Exception):
    """The machine stops here."""


class Interruptible(LocalFiles):
    """Stops before the operation ``at``."""

    def __init__(self, at):
        self.left = at

    def step(self):
        self.left -= 1
        if self.left < 0:
            raise Interrupted

    def __getattribute__(self, name):
        if name in ("open", "rename", "remove", "sync_directory", "make_directory"):
            self.step()
        return super().__getattribute__(name)


@pytest.mark.slow
def test_wal_crash_between_any_two_file_operations_loses_nothing(tmp_path):
    for at in range(200):
        directory = tmp_path / str(at)
        log = open_log(directory, segment_bytes=100, files=Interruptible(at))
        state, records = [], []
        try:
            log.load()
            for number in range(12):
                record = b"%d" % number * 20
                log.append([record])
                records.append(record)
                if number == 7:
                    log.checkpoint([b"seven"])
                    state, records = [b"seven"], []
        except Interrupted:
            log.close()
            found, rest = read(directory)
            if found != state:  # the checkpoint was there, and only not reported
                assert (found, rest) == ([b"seven"], [])
            else:
                assert rest[: len(records)] == records
                assert len(rest) <= len(records) + 1
        else:
            break
    else:
        pytest.fail("it was never finished")
    assert at > 40


# --- damage --------------------------------------------------------------------------------------


@pytest.mark.release
@pytest.mark.parametrize("acknowledged", [True, False])
@pytest.mark.parametrize("last", [BATCHES[2], [b"a" * 520], [bytes(600) + b"\x01" + bytes(1500)]])
def test_flipped_bit_in_a_wal_segment_is_detected(tmp_path, copies, acknowledged, last):
    """Wherever it is: in the last record too, and even after a power cut, when the mark knows nothing of that."""
    whole = tmp_path / "whole"
    write(whole, BATCHES[:2])
    early = copies(whole)
    write(whole, [last])
    if not acknowledged:
        forget_the_mark(early, whole)
    log = max(whole.glob("log-*"))
    size = log.stat().st_size
    message = rf"log-0+1 is damaged at byte \d+ of {size}: .*\. Ask the others"
    bits = range(size * 8)
    for bit in bits if size < 250 else Random(1).sample(bits, 600):
        flip(log, bit)
        with pytest.raises(StorageCorrupted, match=message):
            read(whole)
        flip(log, bit)


@pytest.mark.release
def test_flipped_bit_in_wal_metadata_or_checkpoint_is_detected_or_harmless(tmp_path):
    whole = tmp_path
    write(whole, BATCHES)
    log = open_log(whole)
    log.load()
    log.checkpoint([b"state", b"more"], first=1)
    log.close()
    refused = set()
    for name in ("manifest", "mark", "checkpoint-000000000001"):
        data = (whole / name).read_bytes()
        for bit in range(len(data) * 8):
            if name == "mark" and 32 <= bit // 8 < 4_080:
                continue  # between its slots
            flip(whole / name, bit)
            try:
                assert read(whole) == ([b"state", b"more"], RECORDS)
            except StorageCorrupted:
                refused.add(name)
            if name != "mark":  # which is written anew
                flip(whole / name, bit)
    assert refused == {"manifest", "checkpoint-000000000001"}


def many_segments(directory):
    """A log of several segments and a checkpoint."""
    log = open_log(directory, segment_bytes=100)
    log.load()
    for number in range(10):
        log.append([b"%d" % number * 30])
        if number == 3:
            log.checkpoint([b"state"], first=3)
    log.close()
    return sorted(path.name for path in directory.glob("log-*"))


def test_missing_wal_file_is_detected(tmp_path, copies):
    whole = tmp_path / "whole"
    segments = many_segments(whole)
    assert len(segments) > 3
    names = sorted(path.name for path in whole.iterdir() if path.name != "lock")
    for gone in [*([name] for name in names), segments[-2:], segments, *([n for n in names if n != m] for m in names)]:
        directory = copies(whole)
        for name in gone:
            (directory / name).unlink()
        for _ in range(2):  # nor does it pass at the second try
            with pytest.raises(StorageCorrupted, match="Ask the others"):
                read(directory)


def test_wal_recreated_after_deletion_gets_a_new_log_id(tmp_path):
    write(tmp_path / "a", BATCHES)
    log = open_log(tmp_path / "a")
    log.load()
    log_id = log.log_id
    log.close()
    shutil.rmtree(tmp_path / "a")
    log = RecordLog(tmp_path / "a", advice=ADVICE)
    log.load()
    assert log.fresh
    assert log.log_id != log_id
    log.close()


@pytest.mark.slow
def test_truncated_wal_file_is_detected(tmp_path, copies):
    whole = tmp_path / "whole"
    many_segments(whole)
    for path in whole.iterdir():
        if path.name in ("lock", "mark"):
            continue
        for size in range(0, path.stat().st_size, 1 if path.name == max(whole.glob("log-*")).name else 11):
            directory = copies(whole)
            os.truncate(directory / path.name, size)
            with pytest.raises(StorageCorrupted, match="Ask the others"):
                read(directory)
            shutil.rmtree(directory)


def test_stale_copy_of_a_wal_file_is_detected(tmp_path, copies):
    whole = tmp_path / "whole"
    many_segments(whole)
    early = copies(whole)
    log = open_log(whole, segment_bytes=100)
    log.load()
    for number in range(5):
        log.append([b"%d" % number * 30])
    log.checkpoint([b"later"], first=11)
    log.append([b"last"])
    log.close()
    expected = read(whole)
    last = max(whole.glob("log-*")).name
    behind = f"log-{int(last[4:]) + 1:012}"
    for old, new in [("manifest", "manifest"), (max(early.glob("log-*")).name, last), (last, behind), ("mark", "mark")]:
        directory = copies(whole)
        shutil.copy((early if (early / old).exists() else whole) / old, directory / new)
        if old == "mark":
            assert read(directory) == expected
        else:
            with pytest.raises(StorageCorrupted, match="Ask the others"):
                read(directory)


def test_stale_wal_manifest_from_before_a_checkpoint_is_rejected(tmp_path):
    """All the files that it names still exist, but the checkpointed state would be lost."""
    write(tmp_path, BATCHES)
    manifest = (tmp_path / "manifest").read_bytes()
    log = open_log(tmp_path)
    log.load()
    log.checkpoint([b"state"])
    log.close()
    (tmp_path / "manifest").write_bytes(manifest)
    with pytest.raises(StorageCorrupted, match=r"old copy.*generation 1"):
        read(tmp_path)


def test_file_copied_from_another_wal_is_detected(tmp_path, copies):
    write(tmp_path / "a", BATCHES)
    other = RecordLog(tmp_path / "b", advice=ADVICE, random=Random(2))
    other.load()
    for batch in BATCHES:
        other.append(batch)
    other.close()
    for name in ("manifest", "mark", "log-000000000001"):
        directory = copies(tmp_path / "a")
        shutil.copy(tmp_path / "b" / name, directory / name)
        with pytest.raises(StorageCorrupted):
            read(directory)


def test_newer_wal_format_is_rejected_but_not_reported_as_corruption(tmp_path, monkeypatch):
    monkeypatch.setattr("orbit_net._transports.common.wal.manifest._FORMAT", 2)
    write(tmp_path, BATCHES)
    monkeypatch.undo()
    with pytest.raises(StorageError, match=r"newer format.*version 2") as caught:
        read(tmp_path)
    assert not isinstance(caught.value, StorageCorrupted)


# --- others --------------------------------------------------------------------------------------


def test_wal_directory_cannot_be_opened_twice(tmp_path):
    first = open_log(tmp_path)
    first.load()
    with pytest.raises(StorageError, match="in use by another process, or already open in this one"):
        open_log(tmp_path).load()
    first.append([b"x"])
    first.close()


@pytest.mark.posix("removing an open file")
def test_wal_stops_writing_when_its_lock_file_is_removed(tmp_path):
    """Another process may have taken a new lock."""
    first = open_log(tmp_path)
    first.load()
    first.append([b"x"])
    (tmp_path / "lock").unlink()
    second = open_log(tmp_path)
    second.load()
    with pytest.raises(StorageError, match="lock file was removed"):
        first.append([b"y"])
    with pytest.raises(StorageError, match="earlier error"):
        first.checkpoint([b"y"])
    second.append([b"z"])
    first.close()
    second.close()
    assert read(tmp_path) == ([], [b"x", b"z"])


def test_closed_wal_rejects_appends(tmp_path):
    log = open_log(tmp_path)
    log.load()
    assert str(tmp_path) in repr(log)
    log.close()
    with pytest.raises(StorageError, match="closed"):
        log.append([b"x"])
