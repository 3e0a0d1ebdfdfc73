"""Closing a SQL store or a node while the thread of a cancelled request is still running."""

import asyncio
import os
import threading
from unittest.mock import Mock

import anyio
import pytest

from orbit_net._orbit_node.stores import sqlite
from orbit_net._orbit_node.stores.sql import SqlBackend
from orbit_net._transports.raft import node as raft_node
from orbit_net.errors import StorageError
from orbit_net.node import NodeConfig, OrbitNode
from support.timeouts import HANG

pytestmark = pytest.mark.anyio


class Stall:
    """Blocks a function until ``resume`` is set."""

    def __init__(self, function):
        self.function = function
        self.entered = threading.Event()
        self.resume = threading.Event()
        self.has_ended = False

    def __call__(self, *args, **options):
        self.entered.set()
        self.resume.wait(HANG)
        self.has_ended = True
        return self.function(*args, **options)

    async def abandon_request(self, backend):
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(backend.prepare)
            await anyio.to_thread.run_sync(self.entered.wait, HANG)
            tasks.cancel_scope.cancel()


async def test_closing_waits_for_the_thread_that_creates_the_database(tmp_path, monkeypatch):
    monkeypatch.setattr(sqlite, "_create", stall := Stall(sqlite._create))
    backend = sqlite.sqlite_backend(tmp_path / "state.db", HANG)
    await stall.abandon_request(backend)
    at_close = []

    async def close():
        with anyio.CancelScope() as scope:
            scope.cancel()
            await backend.aclose()
        at_close.extend(os.listdir(tmp_path))

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(close)
        await anyio.wait_all_tasks_blocked()
        stall.resume.set()
    assert at_close == ["state.db"]


async def test_request_whose_thread_starts_after_the_close_creates_nothing(tmp_path):
    backend = sqlite.sqlite_backend(tmp_path / "state.db", HANG)
    await backend.aclose()
    with pytest.raises(StorageError):
        await backend.prepare()
    assert os.listdir(tmp_path) == []


@pytest.mark.parametrize(("is_local", "timeout"), [(True, 0.01), (False, 2 * HANG)], ids=["disk", "network"])
async def test_closing_ends_although_a_request_hangs(is_local, timeout, caplog):
    stall = Stall(Mock)
    backend = SqlBackend("the store", stall, connections=1, writers=1, timeout=HANG, is_local=is_local)
    try:
        await stall.abandon_request(backend)
        backend._pool._timeout = timeout
        await backend.aclose()
        assert not stall.has_ended
    finally:
        stall.resume.set()
    assert ("the store" in caplog.text) == is_local


@pytest.mark.slow
@pytest.mark.parametrize("hangs", [False, True])
async def test_asyncio_cancellation_of_an_opening_node_waits_for_recovery_unless_it_hangs(
    hangs, tmp_path, monkeypatch, anyio_backend_name
):
    if anyio_backend_name != "asyncio":
        pytest.skip("not applicable: trio has only cancel scopes")
    monkeypatch.setattr(raft_node, "recover", stall := Stall(Mock() if hangs else raft_node.recover))
    monkeypatch.setattr("orbit_net._base.aio.threads._FINISH_TIMEOUT", 0.01 if hangs else HANG)
    config = NodeConfig.load(node={"name": "a", "listen": "127.0.0.1:0", "data": tmp_path, "raft": True})
    opening = asyncio.create_task(OrbitNode(config).open())
    try:
        await anyio.to_thread.run_sync(stall.entered.wait, HANG)
        opening.cancel()
        await asyncio.wait([opening], timeout=HANG if hangs else 0.1)
        assert opening.done() == hangs
    finally:
        stall.resume.set()
    await asyncio.wait([opening])
    assert opening.cancelled()
    monkeypatch.undo()
    async with OrbitNode(config):  # the folder is not left locked
        pass
