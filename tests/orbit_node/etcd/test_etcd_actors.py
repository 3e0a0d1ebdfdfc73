"""Nodes of actors over TCP with etcd as their directory: a node that leaves and one that dies lose nothing."""

import os
import subprocess
import sys
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager
from pathlib import Path

import anyio
import pytest

from orbit_net.actors import ActorNode
from orbit_net.directory import EtcdNodeResolver
from orbit_net.errors import ConfigurationError
from orbit_net.model import NodeCapabilities, NodeId, NodeInfo, NodeStatus
from orbit_net.server import Server
from support.cluster import FAST as LINK
from support.cluster import Ledger
from support.etcd_server import FAST, STEADY, abandon_lease, etcd, needs_etcd
from support.settle import until

pytestmark = [pytest.mark.anyio, needs_etcd, pytest.mark.slow]


@asynccontextmanager
async def member(endpoint, settings, name, *types, most=None):
    """Run a node that hosts ``types``, at ``most`` so many actors."""
    async with EtcdNodeResolver([endpoint], settings=settings) as directory:
        node = ActorNode(NodeId(name), directory, settings=LINK)
        node.register(Ledger)
        async with node, Server([node.service]) as server:
            [target] = await server.listen("127.0.0.1:0")
            port = int(target.rpartition(":")[2])
            info = NodeInfo(node.node_id, "127.0.0.1", port, NodeCapabilities(types, most))
            await directory.join(info)
            with pytest.raises(ConfigurationError, match="already"):
                await directory.join(info)
            node.server = server
            yield node


@pytest.mark.release
async def test_idempotent_calls_succeed_while_one_node_drains_and_another_dies():
    Ledger.log.clear()
    async with etcd() as [server], AsyncExitStack() as stack:
        caller, first, second, third = [
            await stack.enter_async_context(member(server.endpoint, *whose))
            for whose in ((STEADY, "c1"), (STEADY, "n1", "Ledger"), (FAST, "n2", "Ledger"), (STEADY, "n3", "Ledger"))
        ]
        await until(lambda: len(caller.directory.nodes) == 4)
        for key in range(30):
            assert await caller.ref("Ledger", key).invoke("add", 1, "before") == 1
        assert all(node.actors.active for node in (first, second, third))
        done, over = 0, False

        async def call(key):
            nonlocal done
            while not over:
                await caller.ref("Ledger", key, idempotent=["add"]).invoke("add", 1, "during")
                done += 1

        async with anyio.create_task_group() as tasks:
            for key in range(30):
                tasks.start_soon(call, key)
            await until(lambda: done > 60)
            await first.drain()
            assert not first.actors.active
            mark = done
            await until(lambda: done > mark + 60)
            # n2 dies: it does not revoke its lease, and its server is gone
            abandon_lease(second.directory)
            second.server.close()
            await until(lambda: NodeId("n2") not in {info.id for info in caller.directory.nodes})
            mark = done
            await until(lambda: done > mark + 60)
            over = True
        references = [caller.ref("Ledger", key).reference for key in range(30)]
        owners = {await caller.directory.resolve_addressable(reference) for reference in references}
        assert owners == {NodeId("n3")}
        assert first.status is NodeStatus.STOPPED


async def test_etcd_directory_places_actors_elsewhere_when_a_node_is_full():
    Ledger.log.clear()
    async with etcd() as [server], AsyncExitStack() as stack:
        caller, small, large = [
            await stack.enter_async_context(member(server.endpoint, STEADY, name, *types, most=most))
            for name, types, most in (("c1", (), None), ("n1", ("Ledger",), 3), ("n2", ("Ledger",), None))
        ]
        await until(lambda: len(caller.directory.nodes) == 3)
        for total in (1, 2):
            for key in range(20):
                assert await caller.ref("Ledger", key).invoke("add", 1) == total
            assert (len(small.actors), len(large.actors)) == (3, 17)


@contextmanager
def processes(backend, endpoint, leases):
    """Run a node as a process for each name, with its lease; they have joined when the block begins."""
    env = {**os.environ, "PYTHONPATH": str(Path(__file__).parents[2])}
    running = {}
    try:
        for name, lease in leases.items():
            command = [sys.executable, "-P", "-m", "support.etcd_member", backend, name, endpoint, str(lease)]
            running[name] = subprocess.Popen(command, stdout=subprocess.PIPE, text=True, env=env)
        for process in running.values():
            assert process.stdout.readline() == "joined\n"
        yield running
    finally:
        for process in running.values():
            process.kill()
            process.wait()
            process.stdout.close()


@pytest.mark.release
async def test_actors_of_a_killed_process_move_to_the_surviving_node(anyio_backend_name):
    async with etcd() as [server]:
        with processes(anyio_backend_name, server.endpoint, {"p1": FAST.lease, "p2": STEADY.lease}) as nodes:
            async with EtcdNodeResolver([server.endpoint], settings=STEADY) as directory:
                async with ActorNode(NodeId("c1"), directory, settings=LINK) as caller:
                    hosts = {key: (await caller.ref("Where", key).invoke("turn"))[0] for key in range(20)}
                    assert set(hosts.values()) == {"p1", "p2"}
                    nodes["p1"].kill()
                    moved = {}

                    async def call(key):
                        ref = caller.ref("Where", key, timeout=30.0, idempotent=["turn"])
                        while moved.get(key, ["p1"])[0] == "p1":
                            moved[key] = await ref.invoke("turn")

                    async with anyio.create_task_group() as tasks:
                        for key in hosts:
                            tasks.start_soon(call, key)
                    assert {name for name, _ in moved.values()} == {"p2"}
                    kept = {key for key, name in hosts.items() if name == "p2"}
                    assert {key for key, (_, turns) in moved.items() if turns > 1} == kept, "the others begin anew"
                    assert [info.id.key for info in directory.nodes] == ["p2"]
