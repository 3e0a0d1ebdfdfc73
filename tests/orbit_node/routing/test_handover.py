"""One activation per actor under a static directory, while nodes leave, return and fill up."""

from contextlib import asynccontextmanager
from functools import partial
from itertools import count

import anyio
import pytest

from orbit_net.actors import ActorNode, LinkSettings
from orbit_net.directory import StaticNodeResolver, choose
from orbit_net.errors import OrbitTimeout
from orbit_net.model import AddressableReference, NodeCapabilities, NodeId, NodeInfo, NodeStatus, key_of
from orbit_net.server import Server
from orbit_net.testing import MemoryNetwork

pytestmark = [pytest.mark.anyio, pytest.mark.usefixtures("virtual_time")]


class Account:
    """Reads its balance in on_activate and saves it in on_deactivate, so any overlap of activations loses a deposit."""

    def __init__(self, nodes, name, reference):
        self._nodes, self._name, self._key = nodes, name, reference.key

    async def on_activate(self):
        assert self._key not in self._nodes.active
        self._nodes.active.add(self._key)
        self._balance = self._nodes.store.get(self._key, 0)

    async def on_deactivate(self):
        await anyio.sleep(1)
        self._nodes.store[self._key] = self._balance
        self._nodes.active.remove(self._key)

    async def deposit(self, seconds=0):
        await anyio.sleep(seconds)
        self._balance += 1
        return f"{self._name}{self._balance}"


class Nodes(dict):
    """Nodes by name; each start has a new directory."""

    def __init__(self, names, tasks):
        self.wires = MemoryNetwork(tasks)
        self.store, self.active, self.silent, self.servers = {}, set(), set(), {}
        self._names, self._tasks, self._stops = names, tasks, {}

    async def start(self, name, *, listed=None, limit=None):
        infos = [NodeInfo(NodeId(one), one, 1, NodeCapabilities(("Account",), limit)) for one in listed or self._names]
        await self._tasks.start(self._run, name, StaticNodeResolver(infos, local=NodeId(name)))

    async def _connect(self, target):
        if target[0] in self.silent:
            await anyio.sleep_forever()
        return await self.wires.connect(target)

    async def _run(self, name, directory, *, task_status):
        stop, stopped = self._stops[name] = anyio.Event(), anyio.Event()
        node = self[name] = ActorNode(NodeId(name), directory, connector=self._connect)
        node.register(Account, factory=partial(Account, self, name))
        async with Server([node.service]) as self.servers[name], node:
            self.wires.serve(f"{name}:1", self.servers[name].serve_stream)
            self.wires.down.discard(f"{name}:1")
            task_status.started()
            await stop.wait()
            await node.drain()
            self.wires.down.add(f"{name}:1")
            await self.servers[name].drain()
        stopped.set()

    async def stop(self, name):
        stop, stopped = self._stops.pop(name)
        stop.set()
        await stopped.wait()

    async def deposit(self, through, key, seconds=0, timeout=None):
        return await self[through].ref("Account", key, timeout=timeout).invoke("deposit", seconds)


@asynccontextmanager
async def running(names, **options):
    with anyio.fail_after(1_000):
        async with anyio.create_task_group() as tasks:
            nodes = Nodes(names, tasks)
            for name in names:
                await nodes.start(name, **options)
            yield nodes
            await nodes.wires.close()
            tasks.cancel_scope.cancel()


def keys_ranked(order):
    """Yield the keys for which the hash prefers the nodes in this order."""
    for number in count():
        reference = AddressableReference("Account", key_of(number))
        if all(choose(reference, map(NodeId, order[rank:])).key == name for rank, name in enumerate(order)):
            yield number


@pytest.mark.slow(all_loops=True)
@pytest.mark.parametrize("announced", [False, True])
async def test_returned_node_activates_an_actor_only_after_the_fallback_host_releases_it(announced):
    key = next(keys_ranked("ba"))
    async with running("ab") as nodes:
        seen = [await nodes.deposit("a", key)]
        await nodes.stop("b")
        seen.append(await nodes.deposit("a", key))
        await nodes.start("b")
        if announced:
            await nodes["b"].announce()
        seen.append(await nodes.deposit("b", key))
        await anyio.sleep(10)
        assert not nodes["a"].actors.active
        seen += [await nodes.deposit(through, key) for through in "ab"]
        await nodes.stop("b")
        seen.append(await nodes.deposit("a", key))
    assert seen == ["b1", "a2", "b3" if announced else "a3", "b4", "b5", "a6"]


@pytest.mark.slow(all_loops=True)
async def test_actor_moves_to_a_node_with_higher_placement_priority_when_that_node_restarts():
    key = next(keys_ranked("abc"))
    async with running("abc") as nodes:
        await nodes.stop("a")
        await nodes.stop("b")
        assert await nodes.deposit("c", key) == "c1"
        await nodes.start("b")
        nodes["b"].directory.node_status(NodeId("a"), NodeStatus.STOPPED)
        await nodes["b"].announce()
        assert await nodes.deposit("b", key) == "b2"


@pytest.mark.slow(all_loops=True)
async def test_actor_is_not_activated_elsewhere_until_its_method_on_the_draining_node_finishes():
    key = next(keys_ranked("ba"))
    async with running("ab") as nodes, anyio.create_task_group() as tasks:
        tasks.start_soon(nodes.deposit, "a", key, 5)
        await anyio.sleep(1)
        tasks.start_soon(nodes.stop, "b")
        await anyio.sleep(1)
        await nodes["b"].announce()
        assert await nodes.deposit("a", key) == "a2"


@pytest.mark.slow(all_loops=True)
async def test_actor_placed_off_a_full_node_is_not_duplicated_when_that_node_regains_capacity():
    keys = keys_ranked("ab")
    first, second = next(keys), next(keys)
    async with running("ab", limit=1) as nodes:
        assert [await nodes.deposit("b", key) for key in (first, second)] == ["a1", "b1"]
        await nodes.stop("a")
        await nodes.start("a", limit=1)
        assert await nodes.deposit("a", second) == "b2"


def make_stale_cycle(nodes, key):
    """Make a name b as the actor's host, b name c, and c name a, as they can after each was full for a while."""
    for name, passed_over in {"a": "ac", "b": "ab", "c": "bc"}.items():
        for other in passed_over:
            nodes[name].directory.disowned(AddressableReference("Account", key_of(key)), NodeId(other))


@pytest.mark.parametrize("order", ["abc", "acb"])
async def test_actor_is_found_although_stale_placements_form_a_cycle(order):
    key = next(keys_ranked(order))
    async with running("abc") as nodes:
        make_stale_cycle(nodes, key)
        results = [await nodes.deposit(through, key, timeout=1) for through in "abc"]
    host = results[0][0]
    assert results == [f"{host}1", f"{host}2", f"{host}3"]


async def test_full_nodes_in_a_cycle_of_stale_placements_pass_the_actor_to_a_node_with_room():
    keys = keys_ranked("abc")
    async with running("abc", limit=1) as nodes:
        assert [await nodes.deposit("a", next(keys)) for _ in range(2)] == ["a1", "b1"]
        key = next(keys)
        make_stale_cycle(nodes, key)
        assert await nodes.deposit("a", key, timeout=1) == "c1"


async def test_actor_activated_concurrently_on_two_nodes_ends_up_with_one_activation():
    key = next(keys_ranked("ba"))
    async with running("ab") as nodes:
        nodes["a"].directory.node_status(NodeId("b"), NodeStatus.DRAINING)
        async with anyio.create_task_group() as tasks:
            for through in "ab":
                tasks.start_soon(nodes.deposit, through, key)
        assert await nodes.deposit("b", key) == "b3"


async def test_added_node_takes_over_no_actor_from_a_peer_that_does_not_know_it_yet():
    key = next(keys_ranked("ba"))
    async with running("a") as nodes:
        await nodes.start("b", listed="ab")
        assert [await nodes.deposit(through, key) for through in "ba"] == ["a1", "a2"]
        nodes["a"].directory.add(nodes["b"].directory.nodes[1])
        await anyio.sleep(0.1)
        assert await nodes.deposit("b", key) == "b3"


async def test_actor_activations_in_a_stable_cluster_connect_to_each_peer_only_once():
    keys = keys_ranked("ab")
    async with running("ab") as nodes:
        for _ in range(5):
            await nodes.deposit("a", next(keys))
        assert nodes.wires.connects == ["b:1"]


async def test_peer_that_refuses_connections_does_not_delay_activation():
    async with running("ab") as nodes:
        nodes.wires.down.add("b:1")
        assert await nodes.deposit("a", next(keys_ranked("ab")), timeout=0.1) == "a1"


async def test_silent_peer_is_presumed_dead_after_three_timeouts(caplog):
    keys = keys_ranked("ab")
    async with running("ab") as nodes:
        nodes.silent.add("b")
        with pytest.raises(OrbitTimeout):
            await nodes.deposit("a", next(keys), timeout=2.9 * LinkSettings().connect_timeout)
        assert not nodes.active
        assert await nodes.deposit("a", next(keys), timeout=1) == "a1"
    assert "default:b did not respond to 3 queries" in caplog.text


async def test_idle_stream_does_not_delay_a_server_drain_and_the_actors_stay():
    key = next(keys_ranked("ba"))
    async with running("ab") as nodes:
        await nodes.deposit("a", key)
        nodes.wires.down.add("b:1")
        with anyio.fail_after(5):
            await nodes.servers["b"].drain(grace=30)
        # The node has not drained, so the actor is still active on it.
        with pytest.raises(OrbitTimeout):
            await nodes.deposit("a", key, timeout=1)
        assert await nodes.deposit("b", key) == "b2"
