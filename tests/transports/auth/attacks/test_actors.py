"""An unauthenticated peer can only invoke actors, within its own quota, on secured and open clusters."""

import json
import zlib
from collections import Counter
from contextlib import suppress
from dataclasses import replace
from functools import cache, partial

import anyio
import pytest

from orbit_net._transports.streams.reply_to import LOST
from orbit_net.actors import ActorSettings
from orbit_net.client import ChannelSettings
from orbit_net.errors import InvocationFailed, RpcError
from orbit_net.model import Invocation, NodeStatus
from orbit_net.proto.orbit.shared import (
    ConnectionInfoRequestProto,
    MessageProto,
    MessageTargetProto,
    MessageTargetProtoRoutedUnicast,
    NodeStatusProto,
)
from orbit_net.security import ClusterSecret, ClusterSecurity
from orbit_net.server import current_call
from orbit_net.status import Status
from orbit_net.testing import virtual_time
from support.cluster import FAST, Ledger, cluster, owned_by
from support.cpu_limits import cheap, few_calls
from support.settle import until
from support.untrusted_clients import MIB, SECRET, answers_to, compressed, invocation, node_id, outsider

pytestmark = [pytest.mark.anyio, pytest.mark.once]

SECURED = pytest.mark.parametrize("secured", [True, False], ids=["secured", "open"])


def security(secured):
    """Return that of a cluster."""
    return ClusterSecurity(secret=ClusterSecret(SECRET)) if secured else None


def refused(node):
    """Return how often a node has refused somebody."""
    return node.service._gate.refused


async def works(nodes):
    """Have every node invoke an actor of each."""
    for node in nodes:
        for other in nodes:
            [key] = owned_by(other)
            assert await node.ref("Ledger", key).invoke("add", 0) >= 0


def gzip(data):
    """Compress as gRPC's gzip does."""
    return zlib.compress(data, 9, 16 + zlib.MAX_WBITS)


# --- news of nodes -------------------------------------------------------------------------------


async def say(stub, name, status="STOPPED"):
    """Say something of a node."""
    news = {"orbit-node": f"default:{name}", "orbit-node-status": status}
    return await stub.get_connection_info(ConnectionInfoRequestProto(), metadata=news, timeout=60)


@pytest.mark.slow
@SECURED
@pytest.mark.parametrize("status", ["DRAINING", "STOPPED"])
async def test_outsider_cannot_mark_cluster_nodes_as_draining_or_stopped(secured, status):
    async with cluster("n1", "n2", "n3", security=security(secured)) as (nodes, wires):
        for node in nodes:
            async with outsider(wires, node) as stub:
                for other in nodes:
                    if secured or other is node:
                        with pytest.raises(RpcError) as caught:
                            await say(stub, other.node_id.key, status)
                        assert caught.value.status is Status.PERMISSION_DENIED
                    else:
                        await say(stub, other.node_id.key, status)
                await say(stub, "nobody", status)
            assert refused(node) == (3 if secured else 1)
            assert {info.status for info in node.directory.nodes} == {NodeStatus.ACTIVE}
        await works(nodes)


@pytest.mark.slow
async def test_probes_triggered_by_forged_status_announcements_are_rate_limited():
    async with virtual_time(), cluster("n1", "n2", hang=3_600) as ([first, _], wires), outsider(wires, first) as stub:
        began = anyio.current_time()
        async with anyio.create_task_group() as tasks:
            for _ in range(60):
                tasks.start_soon(say, stub, "n2")
        assert wires.connects.count("n2:1") <= 3
        for _ in range(60):
            await say(stub, "n2")
        assert wires.connects.count("n2:1") <= 12 + 10 * (anyio.current_time() - began)
        assert anyio.current_time() - began > 4


@pytest.mark.slow(all_loops=True)
async def test_real_drain_announcement_is_accepted_with_or_without_security():
    for secured in (True, False):
        async with cluster("n1", "n2", security=security(secured)) as ((first, second), wires):
            await first.drain()
            assert [info.status for info in second.directory.nodes] == [NodeStatus.STOPPED, NodeStatus.ACTIVE]
            async with outsider(wires, first) as stub:
                info = await stub.get_connection_info(ConnectionInfoRequestProto())
                assert info.status == NodeStatusProto.STOPPED


async def test_actor_service_reports_itself_exposed_only_without_security():
    for secured in (True, False):
        async with cluster("n1", security=security(secured)) as ([node], _):
            assert (node.service.exposed is None) is secured


# --- who says it ---------------------------------------------------------------------------------


@SECURED
@pytest.mark.parametrize(
    "claim",
    [{"rerouted": True}, {"declined": ["n2"]}, {"rerouted": True, "declined": ["n2"]}],
    ids=["rerouted", "declined", "both"],
)
@pytest.mark.parametrize("source", [None, "nobody", "n2", "n1"])
async def test_client_that_forges_a_forwarded_call_cannot_activate_an_actor_twice(secured, source, claim):
    async with cluster("n1", "n2", security=security(secured)) as ([first, second], wires):
        [key] = owned_by(second)
        assert await first.ref("Ledger", key).invoke("add", 1) == 1
        if source == "n2" and not secured:
            return  # whoever knows the name of a node is that node, where there is nothing else to know it by
        async with outsider(wires, first) as stub:
            question = invocation(1, key, source=source, **claim)
            if source in ("n1", "n2"):
                with pytest.raises(RpcError) as caught:
                    await answers_to(stub, question)
                assert caught.value.status is Status.PERMISSION_DENIED
            else:
                answer = (await answers_to(stub, question))[1]
                failure = answer.error or answer.invocation_response_error
                assert "only cluster members" in failure.description
        assert refused(first) == 1
        assert not first.actors.active
        assert await first.ref("Ledger", key).invoke("add", 1) == 2


@SECURED
@pytest.mark.parametrize("source", [None, "nobody"])
async def test_non_member_client_can_invoke_local_remote_and_routed_actors(secured, source):
    async with cluster("n1", "n2", security=security(secured)) as ([first, second], wires):
        here, there = *owned_by(first), *owned_by(second)
        route = MessageTargetProto(
            routed_unicast_target=MessageTargetProtoRoutedUnicast(target=[node_id("n1"), node_id("n2")])
        )
        async with outsider(wires, first) as stub:
            questions = [
                invocation(1, here, source=source),
                invocation(2, there, source=source),
                invocation(3, there, source=source, target=route),
            ]
            answers = await answers_to(stub, *questions)
        values = [answers[number].invocation_response.value for number in (1, 2, 3)]
        assert (values[0], {*values[1:]}) == ("1", {"1", "2"})
        assert refused(first) == refused(second) == 0


@pytest.mark.slow(all_loops=True)
@SECURED
async def test_client_cannot_cancel_actor_calls_of_another_stream(secured):
    async with cluster("n1", "c1", security=security(secured)) as ([node, caller], wires):
        Ledger.gates["g"] = anyio.Event()
        values = []

        async def call():
            values.append(await caller.ref("Ledger", "a").invoke("wait", "g"))

        async with anyio.create_task_group() as tasks:
            tasks.start_soon(call)
            tasks.start_soon(call)
            await until(lambda: node.actors.active and next(iter(node.actors._activations.values())).size == 1)
            async with outsider(wires, node) as stub:
                withdrawn = [MessageProto(message_id=number, withdrawn=True) for number in range(100)]
                assert await answers_to(stub, *withdrawn, invocation(7, "b", lease=12_345)) != {}
            Ledger.gates["g"].set()
        assert values == ["g", "g"]


@pytest.mark.release
@SECURED
async def test_actor_message_route_with_30000_hops_is_rejected_cheaply(secured):
    hops = MessageTargetProtoRoutedUnicast(target=[node_id(f"n{number}") for number in range(30_000)])
    question = invocation(1, "a", target=MessageTargetProto(routed_unicast_target=hops))
    async with cluster("n1", security=security(secured)) as ([node], wires), outsider(wires, node) as stub:
        with few_calls(4_000_000):
            for _ in range(3):
                answer = (await answers_to(stub, question))[1]
        assert "at most 32 are allowed" in answer.invocation_response_error.description
        await works([node])


# --- what it costs -------------------------------------------------------------------------------

BOMBS = {
    "16 MiB": '["' + "x" * (16 * MIB - 1_000) + '"]',
    "lists": "[" + "[]," * 1_300_000 + "[]]",
    "wide text": '["' + "x" * 3_900_000 + '\N{GRINNING FACE}"]',
}
"""Arguments that are some KB on the wire, and up to a hundred times as much as their text when they are read."""


@cache
def bombs_of(shape):
    """Return twelve invocations with such arguments: to compress them takes longer than any attack with them."""
    return [compressed(invocation(number, f"k{number}", "wait", BOMBS[shape]), gzip) for number in range(12)]


@pytest.mark.release
@SECURED
@pytest.mark.parametrize("what", [pytest.param("CPU", marks=pytest.mark.timed), "memory"])
@pytest.mark.parametrize("shape", BOMBS)
async def test_compression_bombs_are_cheap_and_do_not_block_other_actor_calls(secured, what, shape):
    bombs = bombs_of(shape)
    assert len(bombs[0]) < 45_000
    settings = ChannelSettings(compression="gzip")
    async with cluster("n1", "c1", security=security(secured)) as ([node, caller], wires):
        assert await caller.ref("Ledger", "a").invoke("add", 1) == 1
        with cheap(what):
            async with outsider(wires, node, settings=settings) as stub:
                with suppress(RpcError):
                    async with stub.open_stream() as stream:
                        for bomb in bombs:
                            await stream.send_message(bomb, compress=False)
                        for _ in bombs:
                            assert await caller.ref("Ledger", "a").invoke("add", 0) == 1
                        await stream.aclose()
        await until(lambda: not node.service._budget.held)


@pytest.mark.release
@SECURED
@pytest.mark.parametrize("what", [pytest.param("CPU", marks=pytest.mark.timed), "memory"])
async def test_stream_over_its_memory_quota_is_rejected_while_others_are_served(secured, what):
    question = partial(invocation, method="wait", arguments=json.dumps(["g", "x" * 50_000]))
    questions = [question(number, f"k{number}", source="somebody") for number in range(300)]
    async with cluster("n1", "c1", security=security(secured)) as ([node, caller], wires):
        Ledger.gates["g"] = anyio.Event()
        with cheap(what):
            async with outsider(wires, node) as stub, stub.open_stream() as stream:
                for question in questions:
                    await stream.send_message(question)
                answers = [await stream.recv_message() for _ in range(20)]
                assert all(answer.content.error.status == 8 for answer in answers)
                budget = node.service._budget
                assert 8 * MIB < budget.held < 20 * MIB
                ref = caller.ref("Ledger", "a")
                assert await ref.invoke("add", 1, "x" * 300_000) == 1
        Ledger.gates["g"].set()
        await until(lambda: not budget.held)


@pytest.mark.release
@SECURED
async def test_client_that_reads_no_responses_holds_bounded_memory(secured):
    async with cluster("n1", "c1", security=security(secured)) as ([node, caller], wires):
        gate = "x" * 1_000_000
        Ledger.gates = {gate: anyio.Event(), gate[:9]: anyio.Event()}
        ends, values = Counter(), Ledger.gates[gate]
        values.set()

        async def ask(stream):
            for number in range(150):
                await stream.send_message(invocation(number, f"k{number % 8}", "wait", f'["{gate}"]', source="x"))

        async with outsider(wires, node) as stub, stub.open_stream() as stream, anyio.create_task_group() as tasks:
            tasks.start_soon(ask, stream)
            budget = node.service._budget
            await until(lambda: budget.held > 10 * MIB)
            for _ in range(10):
                assert await caller.ref("Ledger", "a").invoke("add", 0) == 0
                assert budget.held < 60 * MIB
            for _ in range(150):
                content = (await stream.recv_message()).content
                ends["value" if content.invocation_response else "failure"] += 1
        assert ends["value"] > 5
        await until(lambda: not budget.held)


class Library:
    """An actor with large values."""

    log, gates = {}, {}

    def __init__(self, reference):
        """Have no state."""

    async def read(self, size):
        """Return so much."""
        return "x" * size


@pytest.mark.release
@SECURED
@pytest.mark.usefixtures("virtual_time")
async def test_responses_over_the_memory_quota_are_dropped_and_reported_as_lost(secured):
    async with cluster("n1", "c1", actor=Library, hang=600, security=security(secured)) as ([node, caller], wires):
        budget, ends = node.service._budget, Counter()
        questions = [invocation(n, f"k{n}", "read", "[2000000]", kind="Library", source="x") for n in range(50)]
        async with outsider(wires, node) as stub, stub.open_stream() as stream:
            for question in questions:
                await stream.send_message(question)
            await until(lambda: budget.held > 45 * MIB)
            assert len(await caller.ref("Library", "a").invoke("read", 3_000_000)) == 3_000_000
            await anyio.sleep(65)  # after 60 s the client counts as stalled
            assert budget.held <= 64 * MIB
            for _ in questions:
                content = (await stream.recv_message()).content
                ends[content.invocation_response_error and content.invocation_response_error.platform] += 1
        assert ends.keys() == {None, LOST}
        assert ends[None] > 20
        await until(lambda: not budget.held)


# --- actors that nobody needs --------------------------------------------------------------------


@pytest.mark.timed
@SECURED
@pytest.mark.parametrize("source", [None, "somebody"])
@pytest.mark.parametrize("far", [True, False], ids=["far", "near"])
async def test_client_flooding_new_actors_does_not_evict_those_of_other_callers(secured, source, far):
    actors = ActorSettings(max_actors=60)
    async with cluster("n1", "n2", "c1", security=security(secured), actors=actors) as ([first, second, caller], wires):
        host = second if far else first
        keys, own = owned_by(host, count=400), owned_by(host, count=420)[-20:]
        mine = [caller.ref("Ledger", key) for key in own[:10]]
        for ref in mine:
            assert await ref.invoke("add", 1) == 1
        async with outsider(wires, first) as stub:
            with cheap("CPU"):
                answers = await answers_to(stub, *[invocation(n, key, source=source) for n, key in enumerate(keys)])
        assert len(answers) == len(keys)
        assert sum(answer.invocation_response is not None for answer in answers.values()) > 30
        assert len(host.actors) <= 50
        for ref in mine:
            assert await ref.invoke("add", 1) == 2, "what others use is not let go for it"
        for key in own[10:]:
            assert await caller.ref("Ledger", key).invoke("add", 1) == 1


@pytest.mark.slow
@SECURED
@pytest.mark.parametrize("where", ["mailbox", "link"])
async def test_closing_a_stream_discards_its_queued_invocations(secured, where):
    async with cluster("n1", "n2", "c1", security=security(secured)) as ([first, second, caller], wires):
        host = first if where == "mailbox" else second
        [key] = owned_by(host)
        Ledger.gates["g"] = anyio.Event()
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(caller.ref("Ledger", key).invoke, "wait", "g")
            await until(lambda: host.actors.active)
            [activation] = host.actors._activations.values()
            for _ in range(3):
                async with outsider(wires, first) as stub, stub.open_stream() as stream:
                    # One number for all: they are to be found nonetheless.
                    for _ in range(40):
                        await stream.send_message(invocation(1, key, "add", f'[1, "{"x" * 20_000}"]'))
                    await until(lambda: activation.size == 40)
                    await stream.aclose()
                await until(lambda: not activation.size)
                await until(lambda: first.service._budget.held <= 2 * 4_200, seconds=20)
            Ledger.gates["g"].set()
        assert Ledger.log == {caller.ref("Ledger", key).reference: ["begun"]}


@pytest.mark.slow(all_loops=True)
@SECURED
async def test_forwarded_client_calls_cannot_fill_the_link_to_another_node(secured):
    settings = replace(FAST, max_pending=64)
    async with cluster("n1", "n2", security=security(secured), settings=settings) as ([first, second], wires):
        Ledger.gates["g"] = anyio.Event()
        keys = owned_by(second, count=201)
        async with outsider(wires, first) as stub, stub.open_stream() as stream:
            for number, key in enumerate(keys[1:]):
                await stream.send_message(invocation(number, key, "wait", '["g"]', source="x"))
            await until(lambda: len(second.actors) > 20)
            with anyio.fail_after(20):
                assert await first.ref("Ledger", keys[0]).invoke("add", 1) == 1
            assert len(second.actors) < 40
            await stream.aclose()
        Ledger.gates["g"].set()


@pytest.mark.slow(all_loops=True)
@pytest.mark.parametrize("source", [None, "somebody"])
async def test_authorize_hook_allows_or_denies_each_invocation_separately(source):
    said = []

    def authorize(what):
        if not isinstance(what, Invocation):
            return "nobody may ask who this is"
        said.append(current_call().peer.address[0] if current_call().peer.address else "a node")
        if what.method == "crash":
            raise ValueError("secret")
        return None if what.method == "add" else "only additions"

    secured = ClusterSecurity(secret=ClusterSecret(SECRET), authorize=authorize)
    async with cluster("n1", "n2", security=secured) as ([first, second], wires):
        [key] = owned_by(second)
        questions = [invocation(n, key, method, source=source) for n, method in enumerate(["add", "read", "crash"])]
        async with outsider(wires, first) as stub:
            answers = await answers_to(stub, *questions)
            with pytest.raises(RpcError, match="nobody may ask"):
                await stub.get_connection_info(ConnectionInfoRequestProto())
        assert answers[0].invocation_response.value == "1"
        told = [answers[number].invocation_response_error.description for number in (1, 2)]
        assert told == ["only additions", "authorize failed with ValueError"]
        assert said == ["10.66.0.1", "10.66.0.1", "10.66.0.1", "a node"] or said.count("a node") == 1
        assert refused(first) == 3
        with pytest.raises(InvocationFailed, match="only additions"):
            await first.ref("Ledger", key).invoke("read")
