"""ActorNode: routing, retries, timeouts, draining and calls while it is not running."""

import re
from dataclasses import replace

import anyio
import pytest

from orbit_net._transports.streams.link import Link
from orbit_net.actors import ActorNode, LinkSettings
from orbit_net.client import BackoffPolicy
from orbit_net.directory import StaticNodeResolver
from orbit_net.errors import (
    AddressableNotFound,
    ConfigurationError,
    ConnectionLost,
    InvocationFailed,
    OrbitError,
    OrbitTimeout,
)
from orbit_net.model import (
    Failure,
    InfoRequest,
    Invocation,
    NodeCapabilities,
    NodeId,
    NodeInfo,
    NodeStatus,
    RoutedUnicast,
)
from orbit_net.testing import MemoryNetwork, virtual_time
from support.cluster import FAST, Ledger, cluster, owned_by
from support.settle import until
from support.timeouts import HANG

pytestmark = pytest.mark.anyio


async def test_every_node_can_invoke_actors_hosted_on_any_node():
    async with cluster("n1", "n2", "n3") as (nodes, _):
        for key in range(12):
            for node in nodes:
                await node.ref("Ledger", key).invoke("add", amount=1)
            assert await nodes[0].proxy(Ledger, key).add(1) == 4
            assert await nodes[1].ref(Ledger, key).invoke("add", 2, "tag") == 6
        assert sum(len(node.actors.active) for node in nodes) == 12
        assert all(node.actors.active for node in nodes)


async def test_concurrent_calls_to_one_actor_run_serially_in_each_callers_order():
    async with cluster("n1", "n2", "n3") as (nodes, _):
        totals = []

        async def call(caller):
            ref = nodes[caller % 3].ref("Ledger", "shared")
            totals.extend([await ref.invoke("add", 1, [caller, number]) for number in range(10)])

        async with anyio.create_task_group() as tasks:
            for caller in range(32):
                tasks.start_soon(call, caller)
        assert sorted(totals) == list(range(1, 321))
        [log] = Ledger.log.values()
        for caller in range(32):
            assert [number for who, number in log if who == caller] == list(range(10))


@pytest.mark.parametrize("remote", [False, True])
async def test_each_kind_of_failed_invocation_reports_its_cause(remote):
    async with cluster("n1", "c1") as ([node, caller], _):
        asker = caller if remote else node
        ref = asker.ref("Ledger", "a")
        for method, arguments, reason in [
            ("nope", (), "there is no method 'nope'; Ledger has add, "),
            ("add", (1, 2, 3), "the arguments do not fit"),
            ("_private", (), "there is no method"),
            ("fail", ("no money",), "no money"),
            ("crash", (), "RuntimeError"),
            ("opaque", (), "cannot be written as JSON"),
        ]:
            with pytest.raises(InvocationFailed, match=reason) as caught:
                await ref.invoke(method, *arguments)
            assert (caught.value.actor_type, caught.value.method) == ("Ledger", method)
            assert "Py" in caught.value.platform
            assert "secret" not in str(caught.value)
        with pytest.raises(InvocationFailed, match="do not fit"):
            await ref.invoke("add", sum=1)
        with pytest.raises(ConfigurationError, match="JSON"):
            await ref.invoke("add", object())
        with pytest.raises(ConfigurationError, match="one kind"):
            await ref.invoke("add", 1, tag=2)
        with pytest.raises(AddressableNotFound):
            await asker.ref("Ghost", 1).invoke("boo")
        assert await ref.invoke("add", 5) == 5


async def test_invocation_sent_to_the_wrong_node_is_forwarded_to_the_owner():
    async with cluster("n1", "n2", "c1") as ([first, second, caller], _):
        [key] = owned_by(second)
        reference = caller.ref("Ledger", key).reference
        caller.directory.disowned(reference, second.node_id)  # a wrong belief: it is at n1
        assert caller.directory.cached_owner(reference) == first.node_id
        assert await caller.ref("Ledger", key).invoke("add", 1) == 1
        assert second.actors.active == (reference,)
        assert not first.actors.active


async def test_routed_message_visits_each_hop_and_looping_routes_are_rejected():
    async with cluster("n1", "n2", "n3", "c1") as ([first, second, third, caller], _):
        [key] = owned_by(third)
        ref = caller.ref("Ledger", key, via=[first.node_id, second.node_id])
        assert await ref.invoke("add", 1) == 1
        assert [len(node._links) for node in (caller, first, second, third)] == [1, 1, 1, 0]
        link = caller._links.get(first.node_id)
        for loop in ([first, second, first], [first, second, caller, second], [second, first]):
            way = RoutedUnicast(tuple(node.node_id for node in loop))
            pending = Invocation(ref.reference, "add", "[1]")
            answer = await link.ask(pending, until=anyio.current_time() + 10, target=way)
            assert isinstance(answer.content, Failure)
            assert "loop" in answer.content.description
        assert await caller.ref("Ledger", key).invoke("read") == 1


@pytest.mark.slow(all_loops=True)
async def test_forwarding_loop_between_two_nodes_stops_after_64_deliveries():
    async with cluster("n1", "n2", "c1") as ([first, second, caller], _):
        [key] = owned_by(first)
        reference = caller.ref("Ledger", key).reference
        for node, belief in ((first, second.node_id), (second, first.node_id)):
            node.directory.cached_owner = lambda reference, belief=belief: belief
            node.directory.disowned = lambda reference, node_id, found=None: None
        link = await caller._links.open(first.node_id)
        answer = await link.ask(Invocation(reference, "add", "[1]"), until=anyio.current_time() + 10)
        assert isinstance(answer.content, Failure)
        assert re.search(f"Ledger/{key} .* 64 deliveries", answer.content.description)
        assert reference not in Ledger.log


async def test_only_idempotent_calls_are_retried_after_a_lost_connection():
    async with cluster("n1", "c1") as ([_node, caller], wires):
        Ledger.gates["g"] = anyio.Event()
        ref = caller.ref("Ledger", "a")
        log = lambda: Ledger.log.get(ref.reference, [])  # noqa: E731

        async def lose():
            with pytest.raises(ConnectionLost, match="may have been executed"):
                await ref.invoke("wait", "g")

        async with anyio.create_task_group() as tasks:
            tasks.start_soon(lose)
            await until(lambda: log() == ["begun"])
            await wires.cut()
        Ledger.gates["g"].set()
        assert await ref.invoke("add", 1, "after") == 1
        assert log() == ["begun", "after"]

        Ledger.gates["h"] = anyio.Event()
        again = caller.ref("Ledger", "b", idempotent=["wait"])
        results = []

        async def repeat():
            results.append(await again.invoke("wait", "h"))

        async with anyio.create_task_group() as tasks:
            tasks.start_soon(repeat)
            await until(lambda: Ledger.log.get(again.reference) == ["begun"])
            await wires.cut()
            Ledger.gates["h"].set()
        assert results == ["h"]


async def test_node_that_closes_its_connections_is_not_treated_as_drained():
    async with cluster("n1", "c1") as ([node, caller], _wires):
        Ledger.gates["g"] = anyio.Event()
        ref = caller.ref("Ledger", "a")

        async def lose():
            with pytest.raises(ConnectionLost, match="may have been executed"):
                await ref.invoke("wait", "g")

        async with anyio.create_task_group() as tasks:
            tasks.start_soon(lose)
            await until(lambda: Ledger.log.get(ref.reference) == ["begun"])
            for connection in node.server.connections:
                connection.close("an operator did it")
        Ledger.gates["g"].set()
        assert await ref.invoke("add", 1, "after") == 1
        assert Ledger.log[ref.reference] == ["begun", "after"]


async def test_call_to_a_down_peer_is_retried_until_its_timeout():
    async with cluster("n1", "c1") as ([_node, caller], wires):
        wires.down.add("n1:1")
        with pytest.raises(OrbitTimeout, match="was not executed"):
            await caller.ref("Ledger", "a", timeout=0.1).invoke("add", 1)
        values = []

        async def call():
            values.append(await caller.ref("Ledger", "a").invoke("add", 1))

        async with anyio.create_task_group() as tasks:
            tasks.start_soon(call)
            await anyio.lowlevel.checkpoint()
            wires.down.clear()
        assert values == [1]


@pytest.mark.slow(all_loops=True)
@pytest.mark.usefixtures("virtual_time")
async def test_timeout_after_a_lost_response_reports_that_the_call_may_have_run():
    async with cluster("n1", "c1") as ([_node, caller], wires):
        Ledger.gates["g"] = anyio.Event()
        ref = caller.ref("Ledger", "a", timeout=0.5, idempotent=["wait"])

        async def lose():
            with pytest.raises(OrbitTimeout, match="timed out and may have been executed"):
                await ref.invoke("wait", "g")

        async with anyio.create_task_group() as tasks:
            tasks.start_soon(lose)
            await until(lambda: Ledger.log.get(ref.reference) == ["begun"])
            wires.down.add("n1:1")
            await wires.cut()


@pytest.mark.parametrize("remote", [False, True])
@pytest.mark.usefixtures("virtual_time")
async def test_timed_out_invocation_raises_and_the_actor_stays_usable(remote):
    async with cluster("n1", "c1") as ([node, caller], _):
        Ledger.gates["g"] = anyio.Event()
        ref = (caller if remote else node).ref("Ledger", "a", timeout=0.05)
        with pytest.raises(OrbitTimeout):
            await ref.invoke("wait", "g")
        Ledger.gates["g"].set()
        assert await caller.ref("Ledger", "a").invoke("add", 1) == 1


async def test_cancelled_call_leaves_no_pending_request_or_timer_on_the_peer_connection():
    async with virtual_time(), cluster("n1", "c1") as ([node, caller], _):
        Ledger.gates["g"] = anyio.Event()
        with anyio.move_on_after(0.05) as scope:
            await caller.ref("Ledger", "a").invoke("wait", "g")
        assert scope.cancelled_caught
        link = caller._links.get(node.node_id)
        assert (len(link._in_flight), len(link._timers)) == (0, 0)
        Ledger.gates["g"].set()
        assert await caller.ref("Ledger", "a").invoke("add", 1) == 1


@pytest.mark.slow(all_loops=True)
async def test_draining_under_load_moves_actors_and_loses_no_call():
    async with cluster("n1", "n2", "n3", "c1") as ([first, second, third, caller], _):
        keys = owned_by(first, count=5) + owned_by(second, count=2)
        for key in keys:
            await caller.ref("Ledger", key).invoke("add", 1, "before")
        done = 0
        over = anyio.Event()

        async def call(key):
            nonlocal done
            while not over.is_set():
                await caller.ref("Ledger", key).invoke("add", 1, "during")
                done += 1

        async with anyio.create_task_group() as tasks:
            for key in keys:
                tasks.start_soon(call, key)
            await until(lambda: done > 20)
            await first.drain()
            await first.server.drain(grace=1.0)
            assert first.status is NodeStatus.STOPPED
            mark = done
            await until(lambda: done > mark + 20)
            over.set()
        assert not first.actors.active
        assert sum(log.count("during") for log in Ledger.log.values()) == done
        for node in (second, third, caller):
            info = next(info for info in node.directory.nodes if info.id == first.node_id)
            assert info.status is NodeStatus.STOPPED
        for key in keys:
            assert await third.ref("Ledger", key).invoke("add", 0) >= 0
        # a node that comes back is told to the others and gets its actors again
        for node in (second, third, caller):
            node.directory.node_status(first.node_id, NodeStatus.ACTIVE)
            assert node.directory.cached_owner(node.ref("Ledger", keys[0]).reference) == first.node_id


@pytest.mark.slow(all_loops=True)
async def test_response_is_accepted_after_its_node_was_reported_stopped():
    async with cluster("n1", "n2", "c1") as ([first, second, caller], _):
        [key] = owned_by(first)
        Ledger.gates["g"] = anyio.Event()
        ref = caller.ref("Ledger", key)
        values = []

        async def call():
            values.append(await ref.invoke("wait", "g"))

        async with anyio.create_task_group() as tasks:
            tasks.start_soon(call)
            await until(lambda: Ledger.log)
            first.status = NodeStatus.STOPPED  # as it says to whoever asks it
            for node in (second, caller):
                node.directory.node_status(first.node_id, NodeStatus.STOPPED)
            assert await ref.invoke("add", 1) == 1  # on the other node
            tasks.start_soon(first.drain)
            await until(lambda: first.status is NodeStatus.DRAINING)
            assert not values
            Ledger.gates["g"].set()
        assert values == ["g"]
        assert second.actors.hosts(ref.reference)
        [info] = [info for info in caller.directory.nodes if info.id == first.node_id]
        assert info.status is NodeStatus.STOPPED


async def test_oversized_invocation_is_rejected_without_closing_the_stream():
    async with cluster("n1", "c1") as ([node, caller], _):
        ref = caller.ref("Ledger", "a")
        with pytest.raises(ConfigurationError, match="max_message"):
            await ref.invoke("add", 1, "x" * 4_100_000)
        Ledger.gates["x" * 4_100_000] = anyio.Event()
        assert await ref.invoke("add", 1, "\ud800") == 1
        assert caller._links.get(node.node_id).connections == 1


@pytest.mark.slow
async def test_max_message_raises_the_limit_for_both_arguments_and_results():
    settings = replace(FAST, max_message=9_000_000)
    async with cluster("n1", "c1", settings=settings) as ([_node, caller], _):
        gate = "x" * 8_000_000
        Ledger.gates[gate] = anyio.Event()
        Ledger.gates[gate].set()
        assert await caller.ref("Ledger", "a").invoke("wait", gate) == gate


async def test_reprs_of_actor_nodes_links_and_references_show_identity_and_state():
    async with cluster("n1", "c1") as ([node, caller], _):
        ref = caller.ref("Ledger", "a")
        await ref.invoke("add", 1)
        assert "Ledger/a" in repr(ref)
        assert "Ledger/a" in repr(caller.proxy(Ledger, "a"))
        assert "default:n1 ACTIVE" in repr(node)
        assert "default:n1 open" in repr(caller._links.get(node.node_id))
        assert " 2 nodes" in repr(node.directory)
        assert await caller._links.get(node.node_id).info() == NodeId("n1")
    with pytest.raises(AttributeError):
        _ = caller.proxy(Ledger, "a").nope
    assert FAST.timeout == HANG


NODES = [NodeInfo(NodeId(name), name, 1, NodeCapabilities((name,))) for name in ("near", "far")]


def made(directory=None, **options):
    """A node that hosts ``near`` and knows of one that hosts ``far``."""
    node = ActorNode(NodeId("near"), directory or StaticNodeResolver(NODES, local=NodeId("near")), **options)
    node.register(Ledger, name="near")
    return node


@pytest.mark.parametrize("left", [False, True])
@pytest.mark.parametrize("actor", ["near", "far"])
async def test_node_that_is_not_running_rejects_invocations_immediately(actor, left):
    node = made()
    if left:
        async with node:
            pass
    with anyio.fail_after(HANG), pytest.raises(ConfigurationError, match="not running"):
        await node.ref(actor, "1", timeout=100).invoke("read")


class Away(StaticNodeResolver):
    """Does not answer."""

    asked = 0

    def cached_owner(self, reference):
        return None

    async def resolve_addressable(self, reference):
        self.asked += 1
        return await anyio.sleep_forever() if self.asked > 1 else NodeId("near")

    async def resolve_elsewhere(self, reference, without):
        return await self.resolve_addressable(reference)


@pytest.mark.parametrize("where", ["method", "mailbox", "pause", "directory of a node that leaves"])
async def test_closing_a_node_fails_every_pending_invocation(where):
    Ledger.log, Ledger.gates = {}, {"g": anyio.Event()}
    ends = []
    slow = LinkSettings(timeout=1_000, backoff=BackoffPolicy(initial=500, maximum=500))

    async def call(node, actor, method, *arguments):
        try:
            await node.ref(actor, "1").invoke(method, *arguments)
        except OrbitError as error:
            ends.append(error)

    async with anyio.create_task_group() as tasks:
        wires = MemoryNetwork(tasks)
        directory = Away(NODES, local=NodeId("near")) if where.startswith("directory") else None
        node = made(directory, settings=slow, connector=wires.connect)
        async with node:
            if where == "pause":
                tasks.start_soon(call, node, "far", "read")
                await until(lambda: node._links.get(NodeId("far")) and "down" in repr(node._links.get(NodeId("far"))))
                await until(lambda: not node._links.get(NodeId("far"))._in_flight)
            elif where.startswith("directory"):
                node.status = type(node.status).DRAINING
                tasks.start_soon(call, node, "near", "read")
                await until(lambda: node.directory.asked == 2)
            else:
                tasks.start_soon(call, node, "near", "wait", "g")
                await until(lambda: Ledger.log)
                if where == "mailbox":
                    tasks.start_soon(call, node, "near", "read")
                    await until(lambda: len(node._invoker._local_pending) == 2)
        with anyio.fail_after(HANG):
            await until(lambda: len(ends) == (2 if where == "mailbox" else 1))
        assert all(isinstance(error, ConnectionLost) or error.retryable for error in ends)
        await wires.close()


async def test_peer_connection_that_is_not_running_rejects_requests():
    async with cluster("n1", "c1") as ([_node, caller], wires):
        link = Link(caller.node_id, None, "n1:1", settings=FAST, connector=lambda: wires.connect("n1:1"))
        with anyio.fail_after(HANG):
            answer = await link.ask(InfoRequest(), until=anyio.current_time() + 100)
            assert isinstance(answer.error, ConfigurationError)
            with pytest.raises(ConfigurationError, match="the link is not running"):
                await link.info()
        async with link:
            assert await link.info() == NodeId("n1")
        with anyio.fail_after(HANG), pytest.raises(ConnectionLost):
            await link.info(timeout=100)
