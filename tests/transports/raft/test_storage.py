"""The contract of Storage, for both kinds."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from orbit_net._transports.raft.storage.encoding import decode_entries, decode_membership, encode_entries
from orbit_net.errors import DecodeError, StorageCorrupted, StorageError
from orbit_net.raft import DurableStorage, Entry, HardState, Membership, MemoryStorage, Snapshot

MEMBERS = Membership.of(["a", "b"], ["c"], {"a": "http://a:1"})


def entry(index, term=1, command=None, membership=None):
    return Entry(term, index, b"%d" % index if command is None else command, membership, 1_700_000_000_000 + index)


def known(snapshot):
    """Return what a snapshot says, in whatever pieces."""
    return snapshot.index, snapshot.term, snapshot.membership, b"".join(snapshot.data)


@pytest.fixture(params=["memory", "durable"])
def reopen(request, tmp_path):
    """Give a function that opens the same storage again, as a restart does."""
    opened = []

    def again():
        if request.param == "memory":
            opened[:] = opened or [MemoryStorage()]
        else:
            for storage in opened:
                storage.close()
            opened[:] = [DurableStorage(tmp_path / "raft")]
        return opened[0]

    yield again
    opened[0].close()


def test_new_raft_storage_loads_as_empty(reopen):
    stored = reopen().load()
    assert stored.empty
    assert (stored.hard_state, stored.snapshot, stored.entries) == (HardState(), Snapshot(), ())


def test_hard_state_and_entries_survive_reopening_the_storage(reopen):
    """Hard state, entries, memberships and timestamps come back as they were; a vote survives a restart (§5.2)."""
    storage = reopen()
    storage.load()
    entries = (entry(1, command=b""), entry(2, membership=MEMBERS), entry(3))
    storage.persist(HardState(1, "b"), None, entries[:2])
    storage.persist(None, None, entries[2:])
    storage = reopen()
    stored = storage.load()
    assert (stored.hard_state, stored.entries, stored.empty) == (HardState(1, "b"), entries, False)


def test_persisted_entry_truncates_the_log_from_its_index(reopen):
    """A conflict: what was stored from there on is gone (§5.3)."""
    storage = reopen()
    storage.load()
    storage.persist(HardState(2), None, [entry(n) for n in range(1, 6)])
    storage.persist(None, None, [entry(3, term=2)])
    stored = reopen().load()
    assert [(e.index, e.term) for e in stored.entries] == [(1, 1), (2, 1), (3, 2)]


def test_an_installed_snapshot_replaces_the_log(reopen):
    """What came from the leader stands for everything before, and the log goes on after it (§7)."""
    storage = reopen()
    storage.load()
    storage.persist(HardState(3), None, [entry(n) for n in range(1, 6)])
    snapshot = Snapshot(100, 3, MEMBERS, (b"\x00state\n",))
    storage.persist(None, snapshot, [entry(101, term=3)])
    storage = reopen()
    stored = storage.load()
    assert (known(stored.snapshot), [e.index for e in stored.entries]) == (known(snapshot), [101])


def test_compaction_keeps_the_entries_after_the_snapshot(reopen):
    storage = reopen()
    storage.load()
    storage.persist(HardState(1), None, [entry(n) for n in range(1, 11)])
    storage.compact(Snapshot(6, 1, MEMBERS, (b"six",)), 5)
    stored = reopen().load()
    assert known(stored.snapshot) == (6, 1, MEMBERS, b"six")
    assert [e.index for e in stored.entries][-4:] == [7, 8, 9, 10]


def test_snapshot_stream_that_fails_midway_keeps_the_previous_snapshot(reopen):
    storage = reopen()
    storage.load()
    storage.persist(HardState(1), None, [entry(n) for n in range(1, 4)])
    storage.compact(Snapshot(2, 1, MEMBERS, iter([b"first ", b"second"])), 1)

    def broken():
        yield b"x"
        raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError):
        storage.compact(Snapshot(3, 1, MEMBERS, broken()), 1)
    storage.persist(None, None, [entry(4)])
    stored = reopen().load()
    assert known(stored.snapshot) == (2, 1, MEMBERS, b"first second")
    assert [e.index for e in stored.entries] == [1, 2, 3, 4]


def test_multi_megabyte_snapshot_survives_reopening_the_storage(reopen):
    storage = reopen()
    storage.load()
    snapshot = Snapshot(9, 2, MEMBERS, [bytes(range(256)) * 10_000, b"end"])
    storage.persist(HardState(2, "a"), snapshot, ())
    stored = reopen().load()
    assert (known(stored.snapshot), stored.hard_state, stored.entries) == (known(snapshot), HardState(2, "a"), ())


def test_persisted_vote_survives_log_compaction(reopen):
    """Though what it was stored with is forgotten (§5.2)."""
    storage = reopen()
    storage.load()
    storage.persist(HardState(7, "b"), None, [entry(n) for n in range(1, 4)])
    storage.compact(Snapshot(3, 1, MEMBERS, (b"three",)), 4)
    stored = reopen().load()
    assert (stored.hard_state, stored.entries) == (HardState(7, "b"), ())


def test_overwritten_entries_do_not_reappear_after_compaction(reopen):
    storage = reopen()
    storage.load()
    storage.persist(HardState(1), None, [entry(n) for n in range(1, 11)])
    storage.persist(HardState(2), None, [entry(5, term=2), entry(6, term=2)])
    storage.persist(None, None, [entry(7, term=2)])
    storage.compact(Snapshot(6, 2, MEMBERS, (b"six",)), 6)
    assert [(e.index, e.term) for e in reopen().load().entries][-2:] == [(6, 2), (7, 2)]


def test_hard_state_and_entries_are_persisted_with_one_fsync(tmp_path, monkeypatch):
    syncs = []
    monkeypatch.setattr("orbit_net._transports.common.wal.files._DATA_SYNC", syncs.append)
    storage = DurableStorage(tmp_path)
    storage.load()
    syncs.clear()
    storage.persist(HardState(1, "a"), None, [entry(1), entry(2)])
    storage.persist(HardState(2, "b"), None, ())
    storage.persist(None, None, [entry(3)])
    assert (len(syncs), storage.syncs) == (3, 3)
    storage.close()


def test_corrupt_last_raft_record_raises_storage_damaged(tmp_path):
    """That record was acknowledged too. tests/transports/wal covers other damage."""
    storage = DurableStorage(tmp_path)
    storage.load()
    storage.persist(HardState(1, "a"), None, [entry(1)])
    storage.persist(None, None, [entry(2, command=b"precious")])
    storage.close()
    log = tmp_path / "log-000000000001"
    log.write_bytes(log.read_bytes().replace(b"precious", b"Precious"))
    with pytest.raises(StorageCorrupted, match=r"log-000000000001 is damaged at byte .* checksum mismatch"):
        DurableStorage(tmp_path).load()


def test_raft_storage_set_to_replace_corrupt_files_moves_them_aside_and_starts_empty(tmp_path, caplog):
    for number in (1, 2):
        storage = DurableStorage(tmp_path, replace_damaged=True)
        storage.load()
        storage.persist(HardState(3, "a"), Snapshot(2, 1, MEMBERS, (b"state",)), [entry(3)])
        storage.close()
        (tmp_path / "checkpoint-000000000001").write_bytes(b"")
        storage = DurableStorage(tmp_path, replace_damaged=True)
        stored = storage.load()
        assert (stored.hard_state, stored.snapshot, stored.entries) == (HardState(newcomer=True), Snapshot(), ())
        assert not stored.empty  # or it would be given the first members, and might found a second cluster with others
        assert "checkpoint-000000000001 is damaged at byte 0 of" in caplog.messages[-1]
        assert str(tmp_path / f"damaged-{number}-*") in caplog.messages[-1]
        assert (tmp_path / f"damaged-{number}-log-000000000001").stat().st_size
        storage.close()
        storage = DurableStorage(tmp_path)
        assert storage.load() == stored
        storage.close()
    assert len(list(tmp_path.glob("damaged-*"))) == 8


def test_raft_storage_rejects_all_writes_after_a_disk_error(tmp_path, monkeypatch):
    storage = DurableStorage(tmp_path)
    storage.load()

    def full(descriptor):
        raise OSError(28, "No space left on device")

    monkeypatch.setattr("orbit_net._transports.common.wal.files._DATA_SYNC", full)
    with pytest.raises(StorageError, match="No space left"):
        storage.persist(HardState(1), None, [entry(1)])
    monkeypatch.undo()
    with pytest.raises(StorageError, match="earlier error"):
        storage.persist(None, None, [entry(1)])
    with pytest.raises(StorageError, match="earlier error"):
        storage.compact(Snapshot(1, 1), 1)
    storage.close()


def test_raft_storage_reprs_show_the_directory_or_the_entry_count(tmp_path):
    assert str(tmp_path) in repr(DurableStorage(tmp_path))
    assert " 0 entries" in repr(MemoryStorage())


@pytest.mark.slow
@given(
    st.lists(
        st.builds(
            Entry,
            st.integers(0, 2**64 - 1),
            st.integers(0, 2**64 - 1),
            st.binary(max_size=20),
            st.sampled_from([None, MEMBERS, Membership(frozenset("a"), outgoing=frozenset("b"))]),
            st.integers(-(2**63), 2**63 - 1),
        ),
        max_size=5,
    )
)
@settings(max_examples=60)
def test_any_log_entry_round_trips_through_its_encoding(entries):
    assert decode_entries(encode_entries(entries)) == entries


@pytest.mark.slow
@given(st.binary(max_size=80))
@settings(max_examples=60)
def test_decoding_random_bytes_as_entries_raises_only_decode_error(data):
    for decode in (decode_entries, decode_membership):
        try:
            decode(data)
        except DecodeError:
            continue
