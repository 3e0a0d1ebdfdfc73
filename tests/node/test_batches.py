"""A client sends its concurrent calls to the leader as one message, in which each keeps its own rules."""

from collections import Counter
from contextvars import ContextVar
from decimal import Decimal
from enum import Enum
from functools import partial

import anyio
import pytest

from orbit_net._actors.replicated.calls import Calls
from orbit_net._actors.replicated.engine import GroupActors
from orbit_net._actors.replicated.executor import CallExecutor
from orbit_net._transports.streams import session
from orbit_net.client import Channel
from orbit_net.errors import OrbitError, OrbitTimeout, Overloaded, RpcError
from orbit_net.interceptors import BearerAuthentication, BearerToken, current_identity
from orbit_net.model import Invocation
from orbit_net.proto.orbit.shared import MessageProto
from orbit_net.proto.orbit.shared.services import ConnectionServiceStub
from orbit_net.status import Status
from orbit_net.telemetry import Metrics
from support.embedded_nodes import secret
from support.group_actors import Purse, TooPoor, Wallet, client_of, wallets
from support.settle import until
from support.spans import parents, recorded

pytestmark = [pytest.mark.anyio, pytest.mark.slow]

ONE = Decimal(1)


@pytest.fixture
def batches(monkeypatch):
    """Provide the actors' keys in each batch that a node has read."""

    def record(text, source):
        messages = read(text, source)
        found.append([str(each.content.reference.key) for each in messages])
        return messages

    found, read = [], session.invocations_in
    monkeypatch.setattr(session, "invocations_in", record)
    return found


async def together(*calls):
    """Start calls in one pass of the event loop, and return the result or the error of each."""

    async def run(index):
        try:
            outcomes[index] = await calls[index]()
        except OrbitError as error:
            outcomes[index] = error

    outcomes = [None] * len(calls)
    async with anyio.create_task_group() as tasks:
        for index in range(len(calls)):
            tasks.start_soon(run, index)
    return outcomes


def deposit(client, key, amount=ONE, **options):
    return partial(client.actor(Wallet, key, **options).deposit, amount)


async def test_concurrent_calls_go_to_the_leader_in_one_message_and_one_entry(tmp_path, batches):
    async with wallets(tmp_path) as nodes, client_of(nodes) as client:
        await until(lambda: len(client._node._gateways._responding) == 3)
        await client.actor(Wallet, "first").deposit(ONE)
        before = nodes.last_index()
        batches.clear()
        assert await together(*(deposit(client, f"new-{n}", Decimal(n)) for n in range(50))) == list(range(50))
        assert (list(map(len, batches)), nodes.last_index()) == ([50], before + 1)
        assert client._node._gateways._leader.target == nodes.peers[await nodes.leader()]


async def test_client_follows_a_change_of_the_leader_after_one_call(tmp_path):
    async with wallets(tmp_path) as nodes, client_of(nodes) as client:
        gateways = client._node._gateways
        await until(lambda: len(gateways._responding) == 3)
        await client.actor(Wallet, "ann").deposit(ONE)
        successor = await nodes.follower()
        await nodes.nodes[await nodes.leader()].raft.transfer_leadership(successor)
        await client.actor(Wallet, "bob").deposit(ONE)
        assert gateways._leader.target == nodes.peers[successor]


async def test_node_with_a_callback_does_not_draw_all_calls_to_the_leader(tmp_path):
    async with wallets(tmp_path, invoke=lambda request: "null") as nodes, client_of(nodes) as client:
        assert await together(deposit(client, "ann"), partial(client.ref("Plain", "x").invoke, "run")) == [1, None]
        assert client._node._gateways._leader is None


async def test_bad_calls_harm_no_other(tmp_path, batches):
    async with wallets(tmp_path, "a") as nodes, client_of(nodes) as client:
        await client.actor(Wallet, "ann").read()
        outcomes = await together(
            deposit(client, "ann"),
            deposit(client, "poor", -ONE),
            partial(client.ref("Wallet", "bob").invoke, "steal"),
            partial(client.ref("Wallet", "bob").invoke, "deposit", "many"),
            partial(client.ref("Nothing", "bob").invoke, "run"),
            deposit(client, "nul\0key"),
            deposit(client, "\ud800"),
            partial(client.actor(Wallet, "long").note, "x" * 10_000),
            deposit(client, 7),
            deposit(client, None),
        )
        assert [type(each).__name__ for each in outcomes] == [
            *("Decimal", TooPoor.__name__, "InvocationFailed", "InvocationFailed", "InvocationFailed"),
            *("Decimal", "ConfigurationError", "NoneType", "Decimal", "Decimal"),
        ]
        assert max(map(len, batches)) > 1


async def test_calls_of_one_actor_keep_their_order_beside_those_that_travel_alone(tmp_path, batches):
    async def note(text):
        sent.append(text)
        await client.actor(Wallet, "ann").note(text)

    sent = []
    texts = [f"{n}{'x' * 5_000 * (n % 7 == 3)}" for n in range(40)]
    async with wallets(tmp_path) as nodes, client_of(nodes, await nodes.follower()) as client:
        await client.actor(Wallet, "ann").read()
        await together(*(partial(note, text) for text in texts))
        assert (await client.actor(Wallet, "ann").read()).notes == sent
        assert max(map(len, batches)) > 1


async def test_calls_keep_their_order_while_the_group_has_no_leader(tmp_path):
    async def note(text):
        sent.append(text)
        await node.actor(Wallet, "ann").note(text)

    sent = []
    async with wallets(tmp_path) as nodes, anyio.create_task_group() as tasks:
        node = nodes.nodes["a"]
        await node.actor(Wallet, "ann").read()
        await nodes.stop("b", "c")
        await until(lambda: node.raft.get_leader() is None)
        tasks.start_soon(partial(nodes.start, "b", wait=False))
        await together(*(partial(note, str(n)) for n in range(30)))
        assert (await node.actor(Wallet, "ann").read()).notes == sent


async def test_calls_keep_their_order_while_the_leader_is_starting(tmp_path, monkeypatch):
    async def admit_later(engine):
        await until(lambda: len(turned_away) >= 35)
        await admit(engine)

    def evaluate(executor, call, read):
        if not executor._is_started:
            turned_away.append(call)
        return plain(executor, call, read)

    async def note(text):
        sent.append(text)
        await node.actor(Wallet, "ann").note(text)

    async def note_more():
        await until(lambda: len(turned_away) >= 32)
        await together(*(partial(note, f"late {n}") for n in range(10)))

    sent, turned_away = [], []
    admit, plain = GroupActors.admit, CallExecutor._call
    async with wallets(tmp_path) as nodes:
        node = nodes.nodes["a"]
        await node.actor(Wallet, "ann").read()
        await nodes.stop("b")
        monkeypatch.setattr(GroupActors, "admit", admit_later)
        monkeypatch.setattr(CallExecutor, "_call", evaluate)
        await nodes.start("b", wait=False)
        await until(lambda: nodes.nodes["b"].raft.get_leader() is not None)
        await node.raft.transfer_leadership("b")
        await together(note_more, *(partial(note, str(n)) for n in range(30)))
        assert (await node.actor(Wallet, "ann").read()).notes == sent


async def test_calls_that_wait_for_a_leader_lose_their_patience_together(tmp_path, monkeypatch):
    def begin(calls, call, since, wake):
        starts.append(since)
        return original(calls, call, since, wake)

    starts, original = [], Calls.begin
    async with wallets(tmp_path) as nodes, client_of(nodes, "a") as client, anyio.create_task_group() as tasks:
        await client.actor(Wallet, "ann").read()
        await nodes.stop("b", "c")
        await until(lambda: nodes.nodes["a"].raft.get_leader() is None)
        monkeypatch.setattr(Calls, "begin", begin)
        for count, text in enumerate("xyz", 1):
            tasks.start_soon(client.actor(Wallet, "ann").note, text)
            await until(lambda count=count: len(starts) >= count)
        assert len(set(starts[:3])) == 1
        await nodes.start("b", wait=False)
        assert (await client.actor(Wallet, "ann").read()).notes == ["x", "y", "z"]


async def test_method_may_be_named_by_the_member_of_an_enum(tmp_path):
    operation = Enum("Operation", {"ADD": "deposit"}, type=str)
    async with wallets(tmp_path, "a") as nodes, client_of(nodes) as client:
        for total in "12":
            assert await client.ref("Wallet", "ann").invoke(operation.ADD, 1) == total


async def test_each_call_has_its_own_timeout_and_one_that_waits_delays_no_other(tmp_path, batches):
    async with wallets(tmp_path, "a") as nodes, client_of(nodes) as client:
        await client.actor(Wallet, "held").note_later("late", 0, 1_000)
        await until(lambda: nodes.nodes["a"]._parts.engine.holds.rows)
        batches.clear()
        outcomes = await together(deposit(client, "held", timeout=0.3), deposit(client, "free"))
        assert isinstance(outcomes[0], (OrbitTimeout, Overloaded))
        assert (outcomes[1], sorted(batches[0])) == (1, ["free", "held"])


async def test_cancelled_call_leaves_the_others_of_its_batch(tmp_path, batches):
    async def cancelled():
        with anyio.CancelScope() as scopes["held"]:
            await client.actor(Wallet, "held").deposit(ONE)

    async def cancelling():
        result = await client.actor(Wallet, "free").deposit(ONE)
        scopes["held"].cancel()
        return result

    scopes = {}
    async with wallets(tmp_path, "a") as nodes, client_of(nodes) as client:
        await client.actor(Wallet, "held").note_later("late", 0, 1_000)
        await until(lambda: nodes.nodes["a"]._parts.engine.holds.rows)
        assert await together(cancelled, cancelling) == [None, 1]
        assert await client.actor(Wallet, "free").deposit(ONE) == 2


async def test_each_call_has_its_own_key(tmp_path):
    async with wallets(tmp_path, "a") as nodes, client_of(nodes) as client:
        calls = [deposit(client, "ann", idempotency_key=key) for key in "abab"]
        first = await together(*calls)
        assert (first[:2], sorted(first)) == (first[2:], [1, 1, 2, 2])
        assert await together(*calls) == first


async def test_each_call_is_authorized_as_its_own_user(tmp_path, batches):
    async def verify(token):
        return token

    def authorize(invocation):
        if not isinstance(invocation, Invocation):
            return None
        seen.append((current_identity(), str(invocation.reference.key)))
        return None if invocation.reference.key.key.startswith(current_identity()) else "not yours"

    async def token_of_user():
        return user.get()

    async def call(name, key):
        user.set(name)
        return await client.actor(Wallet, key).deposit(ONE)

    seen, user = [], ContextVar("user", default="ann")
    token = BearerToken(token_of_user, allow_plaintext=True)
    options = {"security": secret(authorize=authorize), "authenticate": BearerAuthentication(verify)}
    async with wallets(tmp_path, "a", **options) as nodes, client_of(nodes, interceptors=[token]) as client:
        calls = [(name, f"{owner}-{n}") for name in ("ann", "bob") for owner in ("ann", "bob") for n in range(5)]
        outcomes = await together(*(partial(call, *each) for each in calls))
        allowed = [key.startswith(name) for name, key in calls]
        assert [isinstance(each, Decimal) for each in outcomes] == allowed
        assert all("not yours" in each.reason for each in outcomes if not isinstance(each, Decimal))
        assert (sorted(seen), max(map(len, batches)) > 1) == (sorted(calls), True)


async def test_metrics_count_each_call(tmp_path, batches):
    async with wallets(tmp_path, "a") as nodes, client_of(nodes) as client:
        await client.actor(Wallet, "ann").read()
        with Metrics() as metrics:
            await together(*(deposit(client, f"w{n}", Decimal(n)) for n in range(-2, 8)))
    [calls] = [
        readings for instrument, readings in metrics.families() if instrument.name == "orbit.invocation.duration"
    ]
    counted = Counter({(side, outcome): sum(each.counts) for (side, _, _, outcome), each in calls})
    assert counted == {
        ("client", "value"): 8,
        ("client", "TooPoor"): 2,
        ("server", "value"): 8,
        ("server", "failure"): 2,
    }
    assert len(batches[-1]) == 10


async def test_each_call_continues_its_own_trace(tmp_path, batches):
    async def call(number):
        with tracer.start_as_current_span(f"caller {number}"):
            await client.actor(Wallet, f"w{number}").deposit(Decimal(number))

    with recorded() as (tracer, finished):
        async with wallets(tmp_path, "a") as nodes, client_of(nodes) as client:
            await client.actor(Wallet, "ann").read()
            await together(*(partial(call, number) for number in range(-1, 4)))
    spans = finished()
    served = [span for span in spans if "deposit" in span.name and span.kind.name == "SERVER"]
    assert sorted(parents(spans, span)[-1] for span in served) == sorted(f"caller {n}" for n in range(-1, 4))
    assert len(batches[-1]) == 5


async def test_interceptor_that_sees_messages_gets_each_invocation(tmp_path, batches):
    async def watch(call, proceed):
        async def note(message):
            if (request := getattr(getattr(message, "content", None), "invocation_request", None)) is not None:
                seen.append(request.method)
            return message

        hook = call.on_receive if hasattr(call, "abort") else call.on_send
        hook(note)
        await proceed(call)

    seen = []
    async with wallets(tmp_path / "1", "a") as nodes, client_of(nodes, interceptors=[watch]) as client:
        assert await together(deposit(client, "ann"), deposit(client, "bob")) == [1, 1]
    async with (
        wallets(tmp_path / "2", "a", security=secret(), authenticate=watch) as nodes,
        client_of(nodes) as client,
    ):
        assert await together(deposit(client, "ann"), deposit(client, "bob")) == [1, 1]
    assert (seen, batches) == (["deposit"] * 4, [])


async def test_more_calls_than_a_stream_may_have_in_flight_all_apply(tmp_path):
    async with wallets(tmp_path, "a") as nodes, client_of(nodes) as client:
        assert sorted(await together(*[deposit(client, "ann")] * 1_500)) == list(range(1, 1_501))


async def test_batch_without_a_handshake_ends_its_stream_and_runs_nothing(tmp_path):
    batch = "\0".join(["1", "1000", "Wallet", "sann", "deposit", "[1]", "", ""])
    async with wallets(tmp_path, "a") as nodes, Channel(nodes.peers["a"]) as channel:
        with pytest.raises(RpcError) as caught:
            [reply async for reply in ConnectionServiceStub(channel).open_stream([MessageProto(batch=batch)])]
        assert caught.value.status is Status.INVALID_ARGUMENT
        assert await nodes.nodes["a"].actor(Wallet, "ann").read() == Purse()
