"""One caller's calls to an actor start in the order sent, while the actor moves and links open, fill or break."""

from collections import defaultdict
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from os import environ
from random import Random

import anyio
import pytest

from orbit_net._orbit_node.routing.invocation_router import MAX_DELIVERIES
from orbit_net._orbit_node.stores.memory import MemoryStore
from orbit_net._transports.common.directory.placement import choose
from orbit_net.actors import Actor, ActorNode, ClusterClient, LinkSettings, reentrant
from orbit_net.client import BackoffPolicy
from orbit_net.directory import EtcdNodeResolver, StaticNodeResolver
from orbit_net.errors import ConnectionLost, OrbitTimeout
from orbit_net.model import AddressableReference, NodeCapabilities, NodeId, NodeInfo, NodeStatus, key_of
from orbit_net.observe import InvocationRetried
from orbit_net.server import Server
from orbit_net.testing import MemoryNetwork
from support.breakable_link import BreakableLink
from support.etcd_double import EtcdDouble
from support.event_recorder import Witness
from support.slow_link import SlowLink

pytestmark = [pytest.mark.anyio, pytest.mark.slow, pytest.mark.usefixtures("virtual_time")]

SEEDS = range(int(environ.get("TEST_ORBIT_NET_MOVES", "1")))
"""Raise it after a change to routing or retries."""
TYPES = ("Plain", "Durable", "Sender")

started = defaultdict(list)
"""The numbers of the calls that have started, by actor key and caller."""


@pytest.fixture(autouse=True)
def _no_calls_yet():
    started.clear()


class Plain:
    def __init__(self, reference):
        self.polled = anyio.Event()

    async def record(self, name, number, seconds):
        started[name].append(number)
        await anyio.sleep(seconds)

    @reentrant
    async def poll(self):
        await self.polled.wait()

    async def publish(self):
        self.polled.set()


@dataclass
class Journal:
    numbers: list[int] = field(default_factory=list)


class Durable(Actor[Journal]):
    async def record(self, name: str, number: int, seconds: float) -> None:
        started[name].append(number)
        await anyio.sleep(seconds)
        self.state.numbers.append(number)

    async def numbers(self) -> list[int]:
        return self.state.numbers


class Sender:
    """An actor that runs a function of the test in its turn."""

    def __init__(self, job):
        self._job = job

    async def run(self):
        await self._job()


class UnevenNetwork(MemoryNetwork):
    """Each connection has a latency of its own, so that a direct path can overtake one through another node."""

    def __init__(self, tasks, random):
        super().__init__(tasks)
        self.random = random
        self.latencies = (0.001, 0.004, 0.02, 0.06)
        self.inbound = defaultdict(partial(BreakableLink, super().connect))

    async def connect(self, target):
        return await self.inbound[target].connect(target)

    def _pair(self, target):
        return SlowLink(self.random.choice(self.latencies), 1_000).pair()


class Cluster:
    def __init__(self, tasks, network, static, settings):
        self.network = network
        self.nodes = {}
        self.cables = {}
        self.stopped = anyio.Event()
        self._tasks = tasks
        self._static = static
        self._settings = settings
        self._store = MemoryStore()

    async def add(self, name):
        """Start a node, and wait until the others know it."""
        node = await self._tasks.start(self._run, partial(self._open_node, name))
        await anyio.sleep(0.1)
        return node

    async def _run(self, start, task_status):
        async with AsyncExitStack() as stack:
            task_status.started(await start(stack.enter_async_context))
            await self.stopped.wait()

    async def _open_node(self, name, enter):
        cable = self.cables[name] = BreakableLink(self.network.connect)
        if self._static:
            listed = [node_info(one) for one in (*self.nodes, name)]
            directory = StaticNodeResolver(listed, local=NodeId(name))
        else:
            directory = await enter(EtcdNodeResolver(["etcd:1"], connector=cable.connect))
        node = ActorNode(NodeId(name), directory, settings=self._settings, connector=cable.connect, store=self._store)
        node.register(Plain)
        node.register(Durable)
        await enter(node)
        server = await enter(Server([node.service]))
        self.network.serve(f"{name}:1", server.serve_stream)
        if self._static:
            for other in self.nodes.values():
                other.directory.add(node_info(name))
        else:
            await directory.join(node_info(name))
        self.nodes[name] = node
        return node

    async def client(self, names, connector=None):
        targets = [f"{name}:1" for name in names]
        connector = connector or self.network.connect
        client = ClusterClient(targets, security=None, settings=self._settings, connector=connector)
        return await self._tasks.start(self._run, lambda enter: enter(client))

    def rebalance(self):
        """Move the actors that hashing now gives to another node, as a node's rebalancer does."""
        for node in self.nodes.values():
            for reference, activation in node.actors._activations.items():
                if choose(reference, map(NodeId, self.nodes)) != node.node_id:
                    activation.move()

    @asynccontextmanager
    async def outage(self, name, *, is_silent):
        """Cut a node off during the block. Yield an event that is set when the node "c" sees its lease end."""
        lease_ended = anyio.Event()

        def on_change(node_id, status):
            if (node_id, status) == (NodeId(name), NodeStatus.STOPPED):
                lease_ended.set()

        self.nodes["c"].directory.subscribe(on_change)
        cables = (self.cables[name], self.network.inbound[f"{name}:1"])
        for cable in cables:
            if is_silent:
                cable.silence()
            else:
                await cable.sever()
        try:
            yield lease_ended
        finally:
            for cable in cables:
                cable.restore()

    def host_of(self, kind, key):
        (name,) = (name for name, node in self.nodes.items() if node.actors.hosts(reference_of(kind, key)))
        return name


def node_info(name):
    return NodeInfo(NodeId(name), name, 1, NodeCapabilities(TYPES))


def reference_of(kind, key):
    return AddressableReference(kind.__name__, key_of(key))


def key_that_prefers(kind, names):
    """Return a key for which hashing ranks the nodes in this order."""
    nodes = list(map(NodeId, names))
    for key in range(10_000):
        if all(choose(reference_of(kind, key), nodes[rank:]) == nodes[rank] for rank in range(len(nodes))):
            return key
    raise AssertionError(names)


@asynccontextmanager
async def cluster_of(names, *, seed=0, static=False, settings=None):
    with anyio.fail_after(300):
        async with anyio.create_task_group() as tasks, EtcdDouble() as etcd:
            network = UnevenNetwork(tasks, Random(seed))
            network.serve("etcd:1", etcd.serve_stream)
            async with anyio.create_task_group() as members:
                cluster = Cluster(members, network, static, settings)
                for name in names:
                    await cluster.add(name)
                yield cluster
                cluster.stopped.set()
            tasks.cancel_scope.cancel()


async def send(actor, name, count, *, pause=0.0, seconds=0.0):
    """Make numbered calls without waiting for their results in between. Any failure fails the test."""
    numbers = iter(range(count))

    async def call():
        await actor.record(name, next(numbers), seconds)  # numbered here: trio starts tasks in any order

    async with anyio.create_task_group() as tasks:
        for _ in range(count):
            tasks.start_soon(call)
            if pause:
                await anyio.sleep(pause)


def assert_in_order(callers, count):
    assert started.keys() == set(callers)
    assert {name: numbers for name, numbers in started.items() if numbers != list(range(count))} == {}


# --- seeded histories --------------------------------------------------------------------------------


async def drain(cluster, random):
    await cluster.nodes["a"].drain()


async def evict(cluster, random):
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(cluster.nodes["a"].drain)
        await anyio.sleep(random.uniform(0, 0.1))
        await cluster.nodes["a"].actors.evict(5)


async def drain_two(cluster, random):
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(evict, cluster, random)
        await anyio.sleep(random.uniform(0, 0.4))
        await cluster.nodes["b"].drain()


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("static", [False, True], ids=["etcd", "static"])
@pytest.mark.parametrize("leave", [drain, evict, drain_two])
async def test_calls_of_every_kind_of_caller_keep_their_order_across_a_drain(leave, static, seed):
    random = Random(f"{leave.__name__} {static} {seed}")
    kind, count = random.choice([Plain, Durable]), 30
    async with cluster_of("abc", seed=random.random(), static=static) as cluster:
        key = key_that_prefers(kind, "abc")
        callers = dict(cluster.nodes)
        for gateways in ("c", "abc", "ac"):
            callers[f"client of {gateways}"] = await cluster.client(gateways)
        async with anyio.create_task_group() as tasks:
            for name, caller in callers.items():
                timing = {"pause": random.choice([0.01, 0.03]), "seconds": random.choice([0, 0.002, 0.01])}
                tasks.start_soon(partial(send, caller.actor(kind, key), name, count, **timing))
            await anyio.sleep(random.uniform(0, 0.4))
            await leave(cluster, random)
        assert_in_order(callers, count)


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("static", [False, True], ids=["etcd", "static"])
async def test_calls_of_every_kind_of_caller_keep_their_order_across_a_rebalance(static, seed):
    random = Random(f"{static} {seed}")
    key, count = key_that_prefers(Durable, "bac"), 30
    async with cluster_of("ac", seed=random.random(), static=static) as cluster:
        await cluster.nodes["a"].actor(Durable, key).numbers()
        assert cluster.host_of(Durable, key) == "a"
        callers = dict(cluster.nodes)
        for gateways in ("a", "c", "ac"):
            callers[f"client of {gateways}"] = await cluster.client(gateways)
        async with anyio.create_task_group() as tasks:

            def start(name, caller):
                timing = {"pause": random.choice([0.02, 0.04]), "seconds": random.choice([0, 0.005, 0.02])}
                tasks.start_soon(partial(send, caller.actor(Durable, key), name, count, **timing))

            for name, caller in callers.items():
                start(name, caller)
            start("b", await cluster.add("b"))
            await anyio.sleep(random.uniform(0, 0.2))
            cluster.rebalance()
        assert_in_order([*callers, "b"], count)
        await cluster.nodes["a"].actor(Durable, key).numbers()
        assert cluster.host_of(Durable, key) == "b"


# --- one cause at a time -----------------------------------------------------------------------------


async def test_calls_of_an_actor_keep_their_order_when_the_callee_moves():
    async with cluster_of("abc", static=True) as cluster, anyio.create_task_group() as tasks:
        node = cluster.nodes["c"]
        callee = node.actor(Plain, key_that_prefers(Plain, "abc"))
        job = partial(send, callee, "sender", 40, pause=0.01, seconds=0.03)
        node.register(Sender, factory=lambda _: Sender(job))
        tasks.start_soon(node.actor(Sender, key_that_prefers(Sender, "cab")).run)
        await anyio.sleep(0.2)
        await evict(cluster, Random(0))
    assert_in_order(["sender"], 40)


@pytest.mark.parametrize("caller", "ab")
async def test_burst_that_activates_an_actor_keeps_its_order(caller):
    async with cluster_of("ab") as cluster:
        await send(cluster.nodes[caller].actor(Plain, key_that_prefers(Plain, "ab")), caller, 40)
    assert_in_order([caller], 40)


async def test_calls_whose_lookup_is_overtaken_by_a_drain_are_forwarded_not_rejected():
    async with cluster_of("abc") as cluster, anyio.create_task_group() as tasks:
        node, claimed = cluster.nodes["a"], anyio.Event()
        claim = node.directory._claim_for_routing

        async def slow_claim(reference, **options):
            result = await claim(reference, **options)
            claimed.set()
            await anyio.sleep(0.5)
            return result

        node.directory._claim_for_routing = slow_claim
        with Witness() as witness:
            tasks.start_soon(send, cluster.nodes["c"].actor(Plain, key_that_prefers(Plain, "abc")), "c", 10)
            await claimed.wait()
            await node.drain()
    assert_in_order("c", 10)
    assert not witness.of(InvocationRetried)


async def test_calls_that_stale_caches_send_round_a_loop_keep_their_order():
    async with cluster_of("abc", static=True) as cluster, anyio.create_task_group() as tasks:
        cluster.network.latencies = (0.02,)
        key = key_that_prefers(Plain, "abc")
        for name, next_name in ("ab", "bc", "ca"):
            cluster.nodes[name].directory.cached_owner = lambda _, owner=next_name: NodeId(owner)
        actor = (await cluster.client("a")).actor(Plain, key)
        tasks.start_soon(partial(send, actor, "client", 20, pause=0.02))
        await anyio.sleep(0.4)
        assert not started
        for node in cluster.nodes.values():
            del node.directory.cached_owner
    assert_in_order(["client"], 20)


async def test_calls_that_wait_for_a_full_link_keep_their_order():
    async with cluster_of("ab", static=True, settings=LinkSettings(max_pending=4)) as cluster:
        cluster.network.latencies = (0.004,)
        await send(cluster.nodes["b"].actor(Plain, key_that_prefers(Plain, "ab")), "b", 60, pause=0.0005)
    assert_in_order("b", 60)


async def test_mailbox_that_exceeds_the_link_to_the_new_host_keeps_its_order():
    async with cluster_of("ab", static=True, settings=LinkSettings(max_pending=16)) as cluster:
        actor = (await cluster.client("a")).actor(Durable, key := key_that_prefers(Durable, "cab"))
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(partial(send, actor, "client", 40, pause=0.01, seconds=0.05))
            await anyio.sleep(0.2)
            await cluster.add("c")
            cluster.rebalance()
        assert cluster.host_of(Durable, key) == "c"
    assert_in_order(["client"], 40)


async def test_calls_that_are_retried_while_a_peer_is_unreachable_keep_their_order():
    async with cluster_of("ab", static=True) as cluster, anyio.create_task_group() as tasks:
        await cluster.cables["b"].sever()
        actor = cluster.nodes["b"].actor(Plain, key_that_prefers(Plain, "ab"))
        tasks.start_soon(partial(send, actor, "b", 30, pause=0.05))
        await anyio.sleep(0.7)
        cluster.cables["b"].restore()
    assert_in_order("b", 30)


@pytest.mark.parametrize("through_gateway", [False, True])
async def test_durable_calls_that_are_repeated_after_a_lost_connection_apply_in_order(through_gateway):
    async with cluster_of("ab", static=True) as cluster:
        caller = await cluster.client("b") if through_gateway else cluster.nodes["b"]
        actor = caller.actor(Durable, key_that_prefers(Durable, "ab"))
        await actor.numbers()
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(partial(send, actor, "b", 40, pause=0.01, seconds=0.03))
            await anyio.sleep(0.2)
            await cluster.cables["b"].sever()
            cluster.cables["b"].restore()
        assert await actor.numbers() == list(range(40))


# --- what the order must not cost --------------------------------------------------------------------


@pytest.mark.parametrize("through_gateway", [False, True])
async def test_caller_that_never_pauses_stops_using_the_old_host(through_gateway):
    key = key_that_prefers(Durable, "bac")
    async with cluster_of("ac") as cluster, anyio.create_task_group() as tasks:
        cluster.network.latencies = (0.01,)
        caller = await cluster.client("c") if through_gateway else cluster.nodes["c"]
        await caller.actor(Durable, key).numbers()
        tasks.start_soon(partial(send, caller.actor(Durable, key), "c", 130, pause=0.04, seconds=0.045))
        await cluster.add("b")
        cluster.rebalance()
        await anyio.sleep(0.5)
        old_link = cluster.nodes["a"]._links.get(NodeId("b"))
        assert (cluster.host_of(Durable, key), len(old_link._in_flight) > 0) == ("b", True)
        await anyio.sleep(3.5)
        assert len(old_link._in_flight) == 0
        assert len(started["c"]) < 130
    assert_in_order("c", 130)


@pytest.mark.parametrize(("by_class", "limit"), [(True, 1), (False, 6)])
async def test_long_poll_through_a_draining_node_does_not_block_the_call_that_ends_it(by_class, limit):
    key = key_that_prefers(Plain, "ba")
    async with cluster_of("ab", static=True) as cluster, anyio.create_task_group() as tasks:
        client = await cluster.client("ab")
        actor = client.ref(Plain if by_class else "Plain", key)
        await anyio.sleep(1)
        gateways = client._node._invoker
        gateways._owners[actor.reference] = gateways._gateways[0]
        tasks.start_soon(actor.invoke, "poll")
        await anyio.sleep(0.5)
        tasks.start_soon(cluster.nodes["a"].drain)
        await anyio.sleep(0.5)
        with anyio.fail_after(limit):
            await actor.invoke("publish")


async def test_call_with_a_short_timeout_does_not_wait_out_the_backoff_of_an_earlier_one():
    async with cluster_of("ab", static=True) as cluster, anyio.create_task_group() as tasks:
        node, key = cluster.nodes["b"], key_that_prefers(Plain, "ab")
        cluster.network.latencies = (0.001,)
        node.directory.remove(NodeId("b"))
        resolve_node, failures = node.directory.resolve_node, iter(range(10))
        recovered = anyio.Event()

        async def fail_ten_times(node_id):
            if (failure := next(failures, None)) is None:
                return await resolve_node(node_id)
            if failure == 9:
                recovered.set()
            raise OrbitTimeout("the directory is down")

        node.directory.resolve_node = fail_ten_times
        tasks.start_soon(node.actor(Plain, key).record, "b", 0, 0)
        await recovered.wait()
        await node.actor(Plain, key, timeout=0.2).record("b", 1, 0)
    assert_in_order("b", 2)


@pytest.mark.parametrize("through_gateway", [False, True])
async def test_slow_lookup_of_one_peer_delays_no_call_to_another(through_gateway):
    async with cluster_of("abc", static=True) as cluster, anyio.create_task_group() as tasks:
        node = cluster.nodes["c"]
        resolve_node = node.directory.resolve_node

        async def slow_for_a(node_id):
            await anyio.sleep(10 if node_id == NodeId("a") else 0)
            return await resolve_node(node_id)

        node.directory.resolve_node = slow_for_a
        caller = await cluster.client("c") if through_gateway else node
        tasks.start_soon(send, caller.actor(Plain, key_that_prefers(Plain, "abc")), "slow", 10)
        await anyio.sleep(0.5)
        with anyio.fail_after(1):
            await send(caller.actor(Plain, key_that_prefers(Plain, "bac")), "fast", 10)
    assert_in_order(["slow", "fast"], 10)


async def test_cancelled_calls_do_not_block_later_ones_and_nothing_is_retained():
    async with cluster_of("ab", static=True) as cluster:
        client = await cluster.client("b")
        actor = client.actor(Durable, key_that_prefers(Durable, "ab"))
        await cluster.cables["b"].sever()
        with anyio.move_on_after(0.5):
            await send(actor, "cancelled", 20, pause=0.01)
        await anyio.sleep(0.2)
        cluster.cables["b"].restore()
        await send(actor, "later", 5)
        await anyio.sleep(2)
        assert started["later"] == list(range(5))
        assert (client._node._invoker._lines, len(cluster.nodes["b"]._router._trails)) == ({}, 0)


# --- a failed host -----------------------------------------------------------------------------------


async def call_that_may_fail(actor, name):
    with suppress(ConnectionLost, OrbitTimeout):
        await actor.record(name, 0, 0)


async def warm_actor(cluster, kind, gateways):
    """Return a caller's proxy of an actor that is active on "a". The caller is "c", or a client of ``gateways``."""
    cluster.network.latencies = (0.001,)
    caller = await cluster.client(gateways) if gateways else cluster.nodes["c"]
    await anyio.sleep(0.5)
    actor = caller.actor(kind, key_that_prefers(kind, "abc"))
    await actor.record("warm", 0, 0)
    return actor


@pytest.mark.parametrize("kind", [Plain, Durable])
@pytest.mark.parametrize("gateways", ["", "c"], ids=["node", "client"])
async def test_call_after_the_lease_of_a_frozen_host_does_not_wait_for_unanswered_ones(gateways, kind):
    async with cluster_of("abc") as cluster:
        actor = await warm_actor(cluster, kind, gateways)
        async with cluster.outage("a", is_silent=True) as lease_ended, anyio.create_task_group() as tasks:
            tasks.start_soon(call_that_may_fail, actor, "stuck")
            await lease_ended.wait()
            with anyio.fail_after(0.5):
                await send(actor, "later", 5)
    assert started["later"] == list(range(5))
    assert started["stuck"] == ([0] if kind is Durable else [])


async def test_calls_that_a_gateway_could_not_send_to_a_frozen_host_do_not_wait_for_those_it_has_sent():
    async with cluster_of("abc") as cluster:
        actor = await warm_actor(cluster, Plain, "c")
        async with cluster.outage("a", is_silent=True) as lease_ended, anyio.create_task_group() as tasks:
            tasks.start_soon(call_that_may_fail, actor, "exceeds the send window" * 100_000)
            await anyio.sleep(1)
            tasks.start_soon(call_that_may_fail, actor, "blocks the send loop")
            await anyio.sleep(1)
            tasks.start_soon(send, actor, "queued", 5)
            await lease_ended.wait()
            with anyio.fail_after(0.5):
                await send(actor, "later", 1)
            assert started["queued"] == list(range(5))


@pytest.mark.parametrize("gateways", ["", "c"], ids=["node", "client"])
async def test_call_after_the_lease_of_a_killed_host_does_not_wait_out_the_backoff_of_an_earlier_one(gateways):
    settings = LinkSettings(backoff=BackoffPolicy(initial=20, maximum=20))
    async with cluster_of("abc", settings=settings) as cluster:
        actor = await warm_actor(cluster, Durable, gateways)
        async with cluster.outage("a", is_silent=False) as lease_ended, anyio.create_task_group() as tasks:
            tasks.start_soon(actor.record, "caller", 0, 0)
            await lease_ended.wait()
            began = anyio.current_time()
            await actor.record("caller", 1, 0)
            assert anyio.current_time() - began < 0.5
    assert started["caller"] == [0, 1]


async def test_call_through_a_gateway_succeeds_after_more_retries_than_max_deliveries():
    settings = LinkSettings(backoff=BackoffPolicy(initial=0.01, maximum=0.01))
    async with cluster_of("ab", static=True, settings=settings) as cluster, anyio.create_task_group() as tasks:
        cluster.network.latencies = (0.001,)
        actor = (await cluster.client("b")).actor(Plain, key_that_prefers(Plain, "ab"))
        await cluster.cables["b"].sever()
        with Witness() as witness:
            tasks.start_soon(send, actor, "client", 1)
            await anyio.sleep(2)
        assert len(witness.of(InvocationRetried)) > MAX_DELIVERIES
        cluster.cables["b"].restore()
    assert_in_order(["client"], 1)


async def test_client_stops_following_unanswered_calls_to_a_silent_gateway_after_a_timeout():
    async with cluster_of("ac") as cluster, anyio.create_task_group() as tasks:
        cluster.network.latencies = (0.001,)
        to_a = BreakableLink(cluster.network.connect)
        connectors = {"a:1": to_a.connect, "c:1": cluster.network.connect}
        client = await cluster.client("ac", lambda target: connectors[target](target))
        key = key_that_prefers(Plain, "ac")
        await anyio.sleep(0.5)
        await client.actor(Plain, key).record("warm", 0, 0)
        to_a.silence()
        tasks.start_soon(client.actor(Plain, key).record, "stuck", 0, 0)
        with pytest.raises(OrbitTimeout):
            await client.actor(Plain, key, timeout=0.5).record("timed out", 0, 0)
        await client.actor(Plain, key, timeout=0.5).record("later", 0, 0)
        to_a.restore()


async def test_timeout_of_another_actor_does_not_reorder_calls_that_wait_in_a_moving_mailbox():
    key = key_that_prefers(Durable, "bac")
    async with cluster_of("ac") as cluster, anyio.create_task_group() as tasks:
        cluster.network.latencies = (0.01,)
        client = await cluster.client("ac")
        await anyio.sleep(0.5)
        actor, slow = client.actor(Durable, key), client.actor(Plain, key_that_prefers(Plain, "abc"), timeout=0.5)
        await actor.numbers()
        await slow.publish()
        await cluster.add("b")
        tasks.start_soon(actor.record, "client", 0, 1.5)
        await anyio.sleep(0.1)
        tasks.start_soon(actor.record, "client", 1, 0)
        await anyio.sleep(0.1)
        cluster.rebalance()
        with pytest.raises(OrbitTimeout):
            await slow.record("slow", 0, 1)
        tasks.start_soon(actor.record, "client", 2, 0)
        await anyio.sleep(0.5)
        assert len(cluster.nodes["c"]._router._trails) == 0
    assert started["client"] == [0, 1, 2]
