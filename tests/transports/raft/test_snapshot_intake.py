"""Receiving snapshots: one at a time, bounded in size, in an unlinked temporary file."""

import os
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import anyio
import pytest

from orbit_net._transports.raft.consensus import node_of
from orbit_net._transports.raft.snapshots import intake as snapshot_intake
from orbit_net._transports.raft.snapshots.spool import Spool
from orbit_net._transports.raft.storage.encoding import encode_membership
from orbit_net.client import Channel
from orbit_net.errors import ConfigurationError, RpcError
from orbit_net.model import NodeId
from orbit_net.proto.orbit.consensus import AppendEntriesRequestProto, SnapshotChunkProto
from orbit_net.proto.orbit.consensus.services import RaftConsensusStub
from orbit_net.raft import (
    DurableStorage,
    GrpcRaftTransport,
    KeyValueStore,
    Membership,
    MemoryStorage,
    RaftConfig,
    RaftConsensus,
    RaftService,
)
from orbit_net.status import Status
from orbit_net.testing import ChannelFor
from support.machine import needs_proc
from support.raftmembers import CONFIG, running
from support.settle import until
from support.timeouts import HANG

pytestmark = pytest.mark.anyio

MIB = 1_048_576
MEMBERS = encode_membership(Membership.of(["default:a", "default:b"]))


def head(term, **fields):
    """Return a first piece."""
    values = {"leader_id": "b", "last_index": 99, "last_term": 1, "membership": MEMBERS} | fields
    return SnapshotChunkProto(term=term, **values)


def files(directory):
    """Return what this process has open in a directory that has no name any more."""
    names = []
    for descriptor in Path("/proc/self/fd").iterdir():
        try:
            names.append(os.readlink(descriptor))
        except OSError:
            continue
    return [name for name in names if name.startswith(str(directory)) and name.endswith("(deleted)")]


@asynccontextmanager
async def node(directory, **settings):
    """Give a node with its storage in a directory, a stub to it, and the options of somebody who has its log."""
    storage = DurableStorage(directory)
    async with running("a", storage=storage, config=replace(CONFIG, **settings)) as cluster:
        member = await cluster.leader()
        await member.kv.put("x", 1)
        number = member.consensus._node.driver.core.cluster_id.number
        async with Channel(member.address) as channel:
            options = {"metadata": {"orbit-raft-cluster": str(number)}, "timeout": HANG}
            yield member, RaftConsensusStub(channel), options
        assert member.consensus._node.snapshots.__repr__() == "<SnapshotIntake idle>"


def listed(folder):
    """Return the names in a log's folder, without the record of outcomes, which is replaced at any time."""
    return sorted(name for name in os.listdir(folder) if not name.startswith(".outcomes.json"))


async def refusal(call):
    """Return the status of a call that has to fail."""
    with pytest.raises(RpcError) as caught:
        await call
    return caught.value.status


@pytest.mark.slow
@needs_proc
async def test_incoming_snapshot_is_spooled_to_disk_and_a_second_one_is_rejected(tmp_path):
    async with node(tmp_path) as (member, stub, options):
        names, more = listed(tmp_path), anyio.Event()

        async def pieces():
            yield head(9)
            for _ in range(8):
                yield SnapshotChunkProto(data=b" " * MIB)
            await more.wait()
            yield SnapshotChunkProto(data=b'{"y": 2}\n')

        async def install():
            answers.append(await stub.install_snapshot(pieces(), **options))

        answers = []
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(install)
            await until(lambda: files(tmp_path))
            assert listed(tmp_path) == names
            assert await refusal(stub.install_snapshot([head(9)], **options)) is Status.RESOURCE_EXHAUSTED
            assert member.store.values == {"x": 1}
            more.set()
        [answer] = answers
        assert (answer.success, answer.match_index) == (True, 99)
        await until(lambda: member.store.values == {"y": 2})
        await until(lambda: not files(tmp_path))


@pytest.mark.slow
@pytest.mark.parametrize("end", ["cancelled", "too large", "silent", "no room"])
@needs_proc
async def test_aborted_snapshot_transfer_leaves_no_temporary_file(tmp_path, monkeypatch, end):
    monkeypatch.setattr(snapshot_intake, "_SILENCE", 0.2 if end == "silent" else HANG)
    written = Spool.write

    def write(state, piece):
        if end == "no room" and state.size:
            raise OSError(28, "No space left on device")
        written(state, piece)

    monkeypatch.setattr(Spool, "write", write)
    async with node(tmp_path, max_snapshot=4 * MIB) as (member, stub, options):

        async def pieces():
            yield head(9)
            for _ in range(8 if end == "too large" else 3):
                yield SnapshotChunkProto(data=b" " * MIB)
            await anyio.sleep_forever()

        if end == "cancelled":
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(lambda: stub.install_snapshot(pieces(), **options))
                await until(lambda: files(tmp_path))
                tasks.cancel_scope.cancel()
        else:
            expected = Status.DEADLINE_EXCEEDED if end == "silent" else Status.RESOURCE_EXHAUSTED
            assert await refusal(stub.install_snapshot(pieces(), **options)) is expected
        await until(lambda: not files(tmp_path) and "idle" in repr(member.consensus._node.snapshots))
        await member.kv.put("x", 2)


async def test_snapshot_from_the_leader_of_the_current_term_is_installed_with_all_its_chunks():
    own, store = NodeId("a"), KeyValueStore()
    consensus = RaftConsensus(own, [own, NodeId("b")], CONFIG, state_machine=store, storage=MemoryStorage())
    async with consensus, ChannelFor([RaftService(consensus)]) as channel:
        await consensus.start(GrpcRaftTransport(own, {}))
        stub = RaftConsensusStub(channel)
        await stub.append_entries(AppendEntriesRequestProto(term=9, leader_id="b", context=1), timeout=HANG)
        assert consensus.get_current_term() == 9
        chunks = [head(9), SnapshotChunkProto(data=b'{"x":'), SnapshotChunkProto(data=b" 1}")]
        response = await stub.install_snapshot(chunks, timeout=HANG)
        assert (response.success, response.match_index) == (True, 99)
        await until(lambda: node_of(consensus).position().applied == 99)
        assert store.values == {"x": 1}


async def test_snapshot_transfer_is_rejected_midway_when_a_newer_term_starts(tmp_path):
    async with node(tmp_path) as (member, stub, options):

        async def pieces():
            yield head(9)
            await stub.append_entries(AppendEntriesRequestProto(term=10, leader_id="c"), **options)
            while True:
                yield SnapshotChunkProto(data=b" ")

        answer = await stub.install_snapshot(pieces(), **options)
        assert (answer.success, answer.term) == (False, 10)
        assert member.store.values == {"x": 1}


@pytest.mark.slow(all_loops=True)
@pytest.mark.parametrize(
    "fields",
    [{"last_index": 0}, {"last_index": 2**62}, {"last_term": 10}, {"membership": b""}, {"leader_id": ""}],
)
async def test_snapshot_with_an_invalid_header_gets_invalid_argument(tmp_path, fields):
    async with node(tmp_path) as (_, stub, options):
        assert await refusal(stub.install_snapshot([head(9, **fields)], **options)) is Status.INVALID_ARGUMENT


def test_received_snapshot_supports_concurrent_readers(tmp_path):
    for size in (10, 3 * MIB):
        state = Spool(tmp_path)
        state.write(bytes(range(10)))
        state.write(b"x" * size)
        one, other = iter(state), iter(state)
        first = next(one), next(other)
        assert b"".join([first[0], *one]) == b"".join([first[1], *other]) == bytes(range(10)) + b"x" * size
        assert f" {size + 10} bytes" in repr(state)


@pytest.mark.slow
@pytest.mark.parametrize(("mebibytes", "is_installed"), [(4, True), (6, False)])
async def test_default_limit_leaves_room_on_the_disk_for_two_copies(tmp_path, monkeypatch, mebibytes, is_installed):
    monkeypatch.setattr(snapshot_intake, "_MIN_LIMIT", MIB)
    monkeypatch.setattr("shutil.disk_usage", lambda path: SimpleNamespace(free=8 * MIB if is_installed else 4 * MIB))
    async with node(tmp_path) as (member, stub, options):
        padding = [SnapshotChunkProto(data=b" " * (MIB // 2))] * 2 * mebibytes
        call = stub.install_snapshot([head(9), *padding, SnapshotChunkProto(data=b'{"y": 2}')], **options)
        if is_installed:
            await call
            await until(lambda: member.store.values == {"y": 2})
        else:
            with pytest.raises(RpcError, match="free disk space on its receiver"):
                await call
            assert member.store.values == {"x": 1}


def test_max_snapshot_rejects_zero():
    with pytest.raises(ConfigurationError, match="max_snapshot is 0"):
        RaftConfig(max_snapshot=0)
