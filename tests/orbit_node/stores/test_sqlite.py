"""The SQLite file: its creation, its format, and damage."""

import os
import sqlite3
from contextlib import closing
from unittest.mock import AsyncMock

import anyio
import pytest

from orbit_net._actors.state.store import CommitFailed, Due, Record, Write
from orbit_net._orbit_node.stores import sqlite
from orbit_net.errors import StorageError
from support.state_stores import store_of
from support.stored_data import unpack

pytestmark = pytest.mark.anyio


async def test_sqlite_file_is_private_and_created_on_first_use(tmp_path):
    async with store_of(data=tmp_path) as store:
        (tmp_path / "state.db.new").write_bytes(b"left by a crash")
        assert not (tmp_path / "state.db").exists()
        await store.commit([Write("A/a", 0, 0, b"1")])
    assert os.listdir(tmp_path) == ["state.db"]
    assert os.name != "posix" or (tmp_path / "state.db").stat().st_mode & 0o777 == 0o600


async def test_write_ahead_log_of_a_killed_process_is_synced_before_it_is_read(tmp_path, monkeypatch):
    folder, synced = unpack("state-1", tmp_path) / "sqlite", []
    monkeypatch.setattr(
        "orbit_net._transports.common.wal.files._DATA_SYNC", lambda file: synced.append(os.fstat(file).st_ino)
    )
    async with store_of(data=folder) as store:
        await store.prepare()
        assert synced == [(folder / "state.db-wal").stat().st_ino]


async def test_sqlite_store_in_format_version_1_opens_with_its_write_ahead_log(tmp_path):
    async with store_of(data=unpack("state-1", tmp_path) / "sqlite") as store:
        assert await store.scan(limit=5) == [
            Record("Wallet/ann", 2, 7, '{"name": "größe"}'.encode(), 1_800_000_000_000),
            Record("Wallet/bob", 1, 0, b"{}"),
        ]
        assert await store.due(2**62, limit=5) == [Due(1_800_000_000_000, "Wallet/ann")]


async def test_failing_load_tries_to_open_the_sqlite_database_only_once(tmp_path, monkeypatch):
    (tmp_path / "state.db").write_bytes(b"")
    async with store_of(data=tmp_path) as store:
        monkeypatch.setattr(store.backend, "prepare", prepare := AsyncMock(wraps=store.backend.prepare))
        await anyio.wait_all_tasks_blocked()
        with pytest.raises(StorageError, match="is empty"):
            await store.load("A/a")
    assert prepare.call_count == 1


def newer(file):
    with closing(sqlite3.connect(file)) as connection:
        connection.execute("PRAGMA user_version = 2")


@pytest.mark.parametrize(
    ("damage", "text"),
    [
        (newer, "has the format 2, not 1"),
        (lambda file: file.write_bytes(b""), "is empty or is not a state store"),
        (lambda file: file.write_bytes(b"x" * 4_096), "is not a database"),
        (lambda file: file.rename(f"{file}-wal"), "is missing, but its write-ahead log exists"),
    ],
)
async def test_unreadable_sqlite_file_raises_and_is_left_unchanged(tmp_path, damage, text):
    async with store_of(data=tmp_path) as store:
        await store.prepare()
    damage(tmp_path / "state.db")
    before = {file: file.read_bytes() for file in tmp_path.iterdir()}
    async with store_of(data=tmp_path) as store:
        with pytest.raises(StorageError, match=text):
            await store.load("A/a")
        with pytest.raises(CommitFailed, match=text):
            await store.commit([Write("A/a", 0, 0, b"1")])
    assert {file: file.read_bytes() for file in tmp_path.iterdir()} == before


async def test_sqlite_commit_on_a_full_disk_is_reported_as_not_applied(tmp_path, monkeypatch):
    lock = sqlite._Session.lock

    def limited(self, writes):
        self._run("PRAGMA max_page_count = 8")
        return lock(self, writes)

    monkeypatch.setattr(sqlite._Session, "lock", limited)
    async with store_of(data=tmp_path) as store:
        with pytest.raises(CommitFailed, match="disk is full"):
            await store.commit([Write("A/a", 0, 0, b"1" * 100_000)])
        assert await store.commit([Write("A/a", 0, 0, b"1")]) == [1]
