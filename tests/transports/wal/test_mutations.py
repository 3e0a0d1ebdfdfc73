"""Deliberate bugs, each of which the tests of the log must notice."""

import os
import shutil
import struct
from itertools import count
from pathlib import Path

import pytest

from orbit_net._transports.common.wal import directory, record_log
from orbit_net._transports.common.wal.checkpoint import CheckpointWriter
from orbit_net._transports.common.wal.record_log import RecordLog, Segment
from orbit_net.errors import OrbitError
from support.mutation import load_tests, mutate

pytestmark = pytest.mark.slow

LOG = load_tests(Path(__file__).with_name("test_record_log.py"))


def order(tmp_path, copies):
    LOG.test_wal_syncs_each_file_before_anything_depends_on_it(tmp_path)


def flips(tmp_path, copies):
    LOG.test_flipped_bit_in_a_wal_segment_is_detected(tmp_path / "marked", copies, True, LOG.BATCHES[2])
    LOG.test_flipped_bit_in_a_wal_segment_is_detected(
        tmp_path / "sparse", copies, False, [bytes(600) + b"\x01" + bytes(1500)]
    )


def torn(tmp_path, copies):
    LOG.test_write_torn_at_any_byte_is_truncated_on_recovery(tmp_path / "short", copies, [b"x"], False)
    LOG.test_write_torn_at_any_byte_is_truncated_on_recovery(tmp_path / "zeros", copies, [b"x"], True)


def sectors(tmp_path, copies):
    LOG.test_unacknowledged_write_with_a_missing_sector_is_truncated(tmp_path, copies)


def missing(tmp_path, copies):
    LOG.test_missing_wal_file_is_detected(tmp_path, copies)


def truncated(tmp_path, copies):
    LOG.test_truncated_wal_file_is_detected(tmp_path, copies)


def old(tmp_path, copies):
    LOG.test_stale_copy_of_a_wal_file_is_detected(tmp_path, copies)


def old_manifest(tmp_path, copies):
    LOG.test_stale_wal_manifest_from_before_a_checkpoint_is_rejected(tmp_path)


def compaction(tmp_path, copies):
    LOG.test_full_segments_roll_over_and_are_deleted_after_a_checkpoint(tmp_path)


MUTANTS = {
    "a write is not synced": (order, Segment, "append", "self._file.sync()", "pass"),
    "a segment is not named before it is written": (order, RecordLog, "_roll", "self._replace_manifest(", "dict("),
    "a new name is not durable": (order, directory.LogDirectory, "replace", "self.sync()", "pass"),
    "the parent of a directory is not synced": (
        order,
        directory,
        "make_directory",
        "files.sync_directory(path.parent)",
        "pass",
    ),
    "a checksum is not compared": (
        flips,
        record_log,
        "read_batch",
        "zlib.crc32(content, checksum) == expected and",
        "",
    ),
    "any last record may be torn": (flips, record_log, "read_batch", "= not data[end - 1] or", "= True or"),
    "every damaged head may be torn": (flips, record_log, "read_batch", "unwritten and not", "not"),
    "zeros that were written are taken for a gap": (flips, record_log, "pack_batch", "if mask:", "if False:"),
    "whole records may be missing at the end": (truncated, record_log, "recover", "number < mark.number", "False"),
    "the mark is not raised": (truncated, RecordLog, "_acknowledge", "self.number", "0"),
    "torn records are refused": (torn, record_log, "recover", "batch.torn and", "False and"),
    "only the end may be unwritten": (sectors, record_log, "read_batch", "_has_gap(data, start, end)", "False"),
    "a lost manifest begins a new log": (missing, RecordLog, "_create", "mark.generation or any", "None and any"),
    "an old manifest is as good": (
        old_manifest,
        record_log,
        "_check_files",
        "mark.generation > manifest.generation",
        "False",
    ),
    "a segment behind the last one is not seen": (old, record_log, "_check_files", "directory.size(name)", "False"),
    "segments go that are needed": (compaction, RecordLog, "_adopt", "segments[1].first <= first", "True"),
    "a checkpoint is named before it is durable": (order, CheckpointWriter, "finish", "self._file.sync()", "pass"),
}


@pytest.fixture
def copies(tmp_path):
    """As in test_record_log."""
    numbers = count()
    return lambda whole: shutil.copytree(whole, tmp_path / f"copy-{next(numbers)}")


def test_every_wal_mutation_still_applies_to_the_source():
    for _, *bug in MUTANTS.values():
        with pytest.MonkeyPatch.context() as patch:
            mutate(patch, *bug)  # fails if the text to replace is gone


@pytest.mark.stress
@pytest.mark.parametrize("name", MUTANTS)
def test_wal_tests_detect_each_injected_bug(monkeypatch, tmp_path, copies, name):
    monkeypatch.setattr("orbit_net._transports.common.wal.files._DATA_SYNC", lambda descriptor: None)
    monkeypatch.setattr(os, "fsync", lambda descriptor: None)
    check, *bug = MUTANTS[name]
    (tmp_path / "sound").mkdir()
    check(tmp_path / "sound", copies)
    mutate(monkeypatch, *bug)
    (tmp_path / "broken").mkdir()
    with pytest.raises((AssertionError, OrbitError, struct.error, pytest.fail.Exception)):
        check(tmp_path / "broken", copies)
