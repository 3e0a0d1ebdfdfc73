"""Nodes that lose their disk, or find it damaged: with real storage, servers and channels, in one process."""

import re
import shutil
from contextlib import asynccontextmanager

import anyio
import pytest

from orbit_net.errors import StorageCorrupted
from orbit_net.model import NodeId
from orbit_net.raft import (
    DurableStorage,
    GrpcRaftTransport,
    KeyValueStore,
    RaftConsensus,
    Role,
    start_raft_server,
)
from support.raftmembers import CONFIG, Member, stand
from support.settle import until

pytestmark = [pytest.mark.anyio, pytest.mark.slow]

NAMES = "abc"


class Machines:
    """Three nodes, each a task of its own that can be ended and begun again, with a directory for each."""

    def __init__(self, tasks, directory):
        self.tasks, self.directory = tasks, directory
        self.members, self.scopes = {}, {}

    def __getitem__(self, name):
        return self.members[name]

    async def start(self, *names, **options):
        """Start nodes, all with the same list of members."""
        for name in names:
            await self.tasks.start(self._run, name, options)

    async def _run(self, name, options, *, task_status):
        node, nodes, store = NodeId(name), list(map(NodeId, NAMES)), KeyValueStore()
        storage = DurableStorage(self.directory / name, **options)
        with anyio.CancelScope() as self.scopes[name]:
            async with (
                RaftConsensus(node, nodes, CONFIG, state_machine=store, storage=storage) as consensus,
                anyio.create_task_group() as tasks,
            ):
                [address] = await tasks.start(start_raft_server, consensus, "127.0.0.1:0")
                for other in self.members.values():
                    other.transport.update_node_address(node, address)
                transport = GrpcRaftTransport(node, {m.consensus.node_id: m.address for m in self.members.values()})
                await consensus.start(transport)
                self.members[name] = Member(consensus, store, transport, address)
                task_status.started()
                await consensus.wait_stopped()

    async def stop(self, *names):
        """End nodes without a word to the others."""
        for name in names:
            consensus = self.members.pop(name).consensus
            self.scopes[name].cancel()
            await until(
                lambda consensus=consensus: consensus._node._tasks.opened and not consensus._node._tasks.running
            )
            await until(lambda consensus=consensus: consensus.storage._log._segment is None)

    async def lead(self, name):
        """Have a node elected, in the first term in which the others have a vote left for it."""
        consensus = self[name].consensus
        while not consensus.is_leader():
            term = consensus.get_current_term()
            stand(consensus)
            await until(lambda term=term: consensus.get_current_term() > term)
            await until(lambda: consensus.status().role is not Role.CANDIDATE)
        return self[name].kv


@asynccontextmanager
async def machines(directory):
    """Give a cluster that has begun, which it has when all have an entry; a leads."""
    async with anyio.create_task_group() as tasks:
        cluster = Machines(tasks, directory)
        await cluster.start(*NAMES)
        await cluster.lead("a")
        await until(lambda: all(member.consensus.status().commit for member in cluster.members.values()))
        yield cluster
        tasks.cancel_scope.cancel()


async def test_acknowledged_write_survives_the_loss_of_one_disk(tmp_path, caplog):
    async with machines(tmp_path) as cluster:
        await cluster.stop("b")
        await cluster["a"].kv.put("precious", 1)
        await cluster.stop("c", "a")
        shutil.rmtree(tmp_path / "c")
        await cluster.start("b", "c")

        # Both of those that are up know nothing of it.
        b = cluster["b"].consensus
        stand(b)
        await until(lambda: "default:c" in b.catching_up)
        assert not b.is_leader()

        await cluster.start("a")
        kv = await cluster.lead("a")
        assert await kv.get("precious") == 1
        await until(lambda: not cluster["c"].consensus._node.driver.core.newcomer)
        await cluster.stop("b")
        await kv.put("more", 2)
        await until(lambda: cluster["c"].store.values == {"precious": 1, "more": 2})
    said = [record.getMessage() for record in caplog.records if record.levelname == "WARNING"]
    assert any(re.search("default:a: .*empty log: default:c", text) for text in said)
    assert any(re.search("default:a: .*caught up.*: default:c", text) for text in said)


async def test_raft_node_set_to_replace_a_corrupt_log_recovers_from_its_peers(tmp_path):
    async with machines(tmp_path) as cluster:
        await cluster["a"].kv.put("x", 1)
        await cluster.stop("c")
        log = tmp_path / "c" / "log-000000000001"
        log.write_bytes(log.read_bytes()[:-1] + b"?")
        with pytest.raises(ExceptionGroup) as caught:
            await cluster.start("c")
        assert caught.group_contains(StorageCorrupted, match="replace_damaged=True")
        await cluster.start("c", replace_damaged=True)
        await until(lambda: cluster["c"].store.values == {"x": 1})
        await until(lambda: not cluster["c"].consensus._node.driver.core.newcomer)
        await cluster.stop("b")
        await cluster["a"].kv.put("y", 2)
