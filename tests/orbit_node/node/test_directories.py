"""Joining a directory and publishing actor types to it."""

import anyio
import pytest

from orbit_net._orbit_node.node.directories import JoinedDirectory, PeerDirectory
from orbit_net.directory import EtcdNodeResolver
from orbit_net.errors import AddressableNotFound
from orbit_net.model import AddressableReference, NodeId, NodeInfo, NodeStatus, key_of
from orbit_net.testing import MemoryNetwork, virtual_time
from support.etcd_double import EtcdDouble
from support.settle import until

pytestmark = pytest.mark.anyio

NODE = NodeInfo(NodeId("a"), "10.0.0.1", 1)


def reference(kind):
    """Return an actor of a type."""
    return AddressableReference(kind, key_of("x"))


@pytest.mark.slow(all_loops=True)
async def test_node_retries_joining_a_late_directory_while_lookups_wait(caplog):
    changes = []
    async with virtual_time(), anyio.create_task_group() as tasks, EtcdDouble() as etcd:
        wires = MemoryNetwork(tasks)
        wires.serve("etcd:1", etcd.serve_stream)
        etcd.kill()
        made = []

        def make(address):
            made.append(address)
            return EtcdNodeResolver(["etcd:1"], connector=wires.connect)

        directory = JoinedDirectory(make, "somewhere:1")
        unsubscribe = directory.subscribe(lambda node, status: changes.append((node.key, status)))
        directory.host(["Book"])
        owners = []

        async def ask(kind):
            owners.append(await directory.resolve_addressable(reference(kind)))

        tasks.start_soon(directory.join, NODE)
        tasks.start_soon(ask, "Book")
        await anyio.sleep(100)
        assert "the node has not joined the directory: " in directory.trouble
        assert owners == []
        assert sum(record.name == "orbit_net.node" for record in caplog.records) == 2  # one a minute
        assert len(made) > 5
        assert set(made[1:]) == {"10.0.0.1:1"}

        await etcd.start()
        await until(lambda: owners)
        assert owners == [NODE.id]
        assert directory.trouble is None

        with pytest.raises(AddressableNotFound):
            await directory.resolve_addressable(reference("Film"))
        directory.host(["Book", "Film"])
        tasks.start_soon(ask, "Film")  # while there is one more
        await anyio.lowlevel.checkpoint()
        directory.host(["Book", "Film", "Song"])
        tasks.start_soon(directory.publish_types)
        await until(lambda: len(owners) == 2)
        [info] = directory.nodes
        assert info.capabilities.addressable_types == ("Book", "Film", "Song")

        await directory.set_status(NodeStatus.DRAINING)
        assert (changes, info.status) == ([], NodeStatus.ACTIVE)  # what it says itself is no news to it
        unsubscribe()

        etcd.kill()  # all are stopped together
        began = anyio.current_time()
        await directory.release(reference("Film"))
        await directory.set_status(NodeStatus.STOPPED)
        assert anyio.current_time() - began <= 2.5
        await directory.aclose()
        await wires.close()
        tasks.cancel_scope.cancel()


async def test_node_is_not_notified_of_its_own_join_when_the_watch_fires_first():
    changes = []
    async with virtual_time(), anyio.create_task_group() as tasks, EtcdDouble() as etcd:
        wires = MemoryNetwork(tasks)
        wires.serve("etcd:1", etcd.serve_stream)
        async with EtcdNodeResolver(["etcd:1"], connector=wires.connect) as directory:
            directory.subscribe(lambda node, status: changes.append((node.key, status)))
            transact = directory._client.transact

            async def transact_slowly(request):
                answer = await transact(request)
                await until(lambda: directory.knows(NODE.id))
                return answer

            directory._client.transact = transact_slowly
            await directory.join(NODE)
            assert changes == []
        await wires.close()
        tasks.cancel_scope.cancel()


async def test_peer_directory_adds_the_local_node_and_assumes_uniform_actor_types():
    directory = PeerDirectory([NodeInfo(NodeId("b"), "10.0.0.2", 1)], NODE.id)
    assert "not listening" in directory.trouble
    directory.host(["Book"])
    await directory.join(NODE)
    assert directory.trouble is None
    assert {info.id.key: info.capabilities.addressable_types for info in directory.nodes} == {
        "a": ("Book",),
        "b": ("Book",),
    }
    directory.host(["Book", "Film"])
    assert await directory.resolve_addressable(reference("Film")) in (NODE.id, NodeId("b"))
