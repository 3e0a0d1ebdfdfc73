"""An actor's turn sees the call, the identity and the trace of its own caller, and no deadline."""

import sys
from contextlib import AsyncExitStack, asynccontextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from math import inf
from random import Random
from types import SimpleNamespace

import anyio
import pytest

from orbit_net._orbit_node.stores.memory import MemoryStore
from orbit_net._rpc.deadline import inherited_deadline
from orbit_net.actors import Actor, connect, reentrant
from orbit_net.client import Channel
from orbit_net.errors import ConfigurationError, LocalProtocolError, OrbitTimeout, RpcError
from orbit_net.interceptors import BearerAuthentication, BearerToken, current_identity
from orbit_net.model import AddressableReference, Invocation, NodeId, StringKey
from orbit_net.node import NodeConfig, OrbitNode, current_node
from orbit_net.server import current_call
from orbit_net.testing import virtual_time
from orbit_net.transactions import DurableParticipants, MemoryVoteLog, TransactionId, TransactionOperation
from support.cluster import cluster
from support.echo import Echo, EchoStub, RawCodec
from support.etcd_server import free_ports
from support.memory import in_memory
from support.settle import until
from support.timeouts import HANG

pytestmark = pytest.mark.anyio

seen = {}
tenant = ContextVar("tenant", default=None)


@pytest.fixture(autouse=True)
def _clear():
    seen.clear()


def record(label):
    view = SimpleNamespace(deadline=inherited_deadline.get(), tenant=tenant.get())
    if trace := sys.modules.get("opentelemetry.trace"):  # only the main interpreter has it
        view.trace = trace.get_current_span().get_span_context().trace_id
    for name, read in (("user", current_identity), ("call", current_call)):
        try:
            setattr(view, name, read())
        except LocalProtocolError:
            setattr(view, name, "none")
    seen[label] = view


def users(*labels):
    return [seen[label].user for label in labels]


@dataclass
class Count:
    value: int = 0


class Document(Actor[Count]):
    async def on_activate(self) -> None:
        record("on_activate")

    async def on_deactivate(self) -> None:
        record("on_deactivate")

    async def read(self, label: str, seconds: float = 0.0) -> None:
        await anyio.sleep(seconds)
        record(label)

    @reentrant
    async def peek(self, label: str, seconds: float = 0.0) -> None:
        await self.read(label, seconds)

    async def pass_on(self, label: str, seconds: float = 0.0) -> None:
        await self.actor(Document, self.key + 100).read(label, seconds)

    async def schedule(self) -> None:
        self.set_timer("t", self.read, "timer", after=5)
        self.set_reminder("r", self.read, "reminder", after=5)


async def verify(token):
    return token


@asynccontextmanager
async def gateway(*names, **options):
    """Yield nodes, and a function that awaits ``work()`` in the handler of a user's call."""
    jobs = []

    class Gateway(Echo):
        async def unary(self, request):
            await jobs[int(request)]()
            return request

    async def call_as(user, work, timeout=None):
        jobs.append(work)
        await stub.unary(b"%d" % (len(jobs) - 1), metadata={"authorization": f"Bearer {user}"}, timeout=timeout)

    async with (
        virtual_time(),
        cluster(*names, actor=Document, store=MemoryStore(), hang=1_000, **options) as (nodes, _),
        in_memory(Gateway(), server_interceptors=[BearerAuthentication(verify)], hang=1_000) as (_, _, stub),
    ):
        yield nodes, call_as


@pytest.mark.parametrize("method", ["read", "peek", "pass_on"])
async def test_turn_sees_its_own_caller(method):
    async with gateway("a") as ([node], call_as):
        invoke = getattr(node.actor(Document, 1), method)
        await call_as("admin", lambda: invoke("first"))
        await call_as("guest", lambda: invoke("second"))
        await invoke("third")
    assert users("first", "second", "third") == ["admin", "guest", "none"]
    assert seen["third"].call == "none"


@pytest.mark.parametrize("method", ["read", "peek", "pass_on"])
async def test_turn_sees_the_context_variables_of_its_node_and_of_no_caller(method):
    token = tenant.set("of the node")
    async with gateway("a") as ([node], _):
        for name in ("ann", "bob"):
            tenant.set(name)
            await getattr(node.actor(Document, 1), method)(name)
    tenant.reset(token)
    assert [seen[label].tenant for label in ("on_activate", "ann", "bob")] == ["of the node"] * 3


@pytest.mark.once
@pytest.mark.parametrize(
    "given", [{"actors": {"inherit_context": False}}, {"environment": {"ORBIT_NET_ACTORS_INHERIT_CONTEXT": "false"}}]
)
async def test_removed_key_for_the_context_names_its_upgrade_step(given):
    with pytest.raises(ConfigurationError, match=r"delete it.*as arguments"):
        NodeConfig.load(**{"environment": {}, **given}, node={"name": "a", "listen": "127.0.0.1:0"})


@pytest.mark.once
async def test_timer_sees_its_setter_hooks_see_the_first_caller_and_a_reminder_sees_none():
    from support.spans import recorded

    with recorded():
        async with gateway("a") as ([node], call_as):
            node._parts.durable().clock = lambda: 2e9 + anyio.current_time()
            document = node.actor(Document, 1)
            await call_as("admin", lambda: document.read("first"))
            await call_as("guest", document.schedule)
            await call_as("other", lambda: document.read("last"))
            await anyio.sleep(30)
            await node.actors.drain()
    assert users("timer", "reminder", "on_activate", "on_deactivate") == ["guest", "none", "admin", "admin"]
    for label in ("timer", "reminder", "on_deactivate"):
        assert seen[label].trace not in (seen["first"].trace, seen["last"].trace)


async def test_turn_with_an_applications_reply_to_sees_its_submitter():
    async with gateway("a") as ([node], call_as):

        async def submit():
            answered = anyio.Event()
            reply_to = SimpleNamespace(wanted=True, until=inf, answer=lambda *_: answered.set())
            invocation = Invocation(node.ref(Document, 1).reference, "read", f'["{current_identity()}"]')
            node.actors.submit(invocation, reply_to)
            await answered.wait()

        await call_as("admin", submit)
        await call_as("guest", submit)
    assert users("admin", "guest") == ["admin", "guest"]


@pytest.mark.slow
async def test_turn_of_a_cluster_client_sees_that_client():
    own = {"name": "a", "listen": "127.0.0.1:0", "data": ":memory:"}
    config = NodeConfig.load(environment={}, node=own, security={"secrets": ["only for this example"]})
    async with OrbitNode(config, authenticate=BearerAuthentication(verify)) as node:
        node.register(Document)
        await node.wait_ready()
        for user in ("admin", "guest"):
            async with connect(node.address, interceptors=[BearerToken(user, allow_plaintext=True)]) as client:
                await client.actor(Document, 1, timeout=HANG).read(user)
    assert users("admin", "guest") == ["admin", "guest"]


class Mirror:
    async def who(self):
        try:
            return str(current_identity())
        except LocalProtocolError as error:
            return str(error)


@pytest.mark.slow
async def test_turn_that_another_node_sends_has_no_identity():
    peers = {name: f"127.0.0.1:{port}" for name, port in zip("ab", free_ports(2), strict=True)}
    security = {"secrets": ["only for this example"]}
    async with AsyncExitStack() as stack:
        nodes = []
        for name, address in peers.items():
            own = {"name": name, "listen": address, "data": ":memory:"}
            config = NodeConfig.load(environment={}, node=own, peers=peers, security=security)
            nodes.append(OrbitNode(config, authenticate=BearerAuthentication(verify)))
            nodes[-1].register(Mirror)
            await stack.enter_async_context(nodes[-1])
        for node in nodes:
            await node.wait_ready()
        async with connect(peers["a"], interceptors=[BearerToken("ann", allow_plaintext=True)]) as client:
            answers = [await client.ref(Mirror, key, timeout=HANG).invoke("who") for key in range(30)]
        is_local = [nodes[0].actors.actors.hosts(nodes[0].actors.ref(Mirror, key).reference) for key in range(30)]
        of_node = await nodes[0].actors.ref(Mirror, is_local.index(False), timeout=HANG).invoke("who")
    assert "pass the user to the actor as an argument" in of_node
    assert "ann" in answers
    assert answers == ["ann" if local else of_node for local in is_local]


async def test_server_that_a_handler_opens_inherits_nothing_from_that_call():
    class Inner(Echo):
        async def unary(self, request):
            record("inner")
            return request

    async def serve():
        async with in_memory(Inner()) as (_, _, stub):
            inherited_deadline.set(None)
            await stub.unary(b"")

    async with gateway("a") as (_, call_as):
        await call_as("admin", serve, timeout=5)
    assert (seen["inner"].user, seen["inner"].deadline) == ("none", None)


async def test_job_invokes_an_actor_after_the_deadline_of_its_successful_call():
    async def job():
        await anyio.sleep(2)
        await node.actor(Document, 1).read("job")

    async def submit():
        tasks.start_soon(job)

    async with gateway("a") as ([node], call_as), anyio.create_task_group() as tasks:
        await call_as("ann", submit, timeout=1)
    assert users("job") == ["ann"]


async def test_invocation_that_misses_an_inherited_deadline_names_detached():
    async def job():
        with pytest.raises(OrbitTimeout, match=r"inherited.*detached\(\)"):
            await node.actor(Document, 1).read("job", 2.0)

    async def submit():
        tasks.start_soon(job)
        await until(lambda: "on_activate" in seen)

    async with gateway("a") as ([node], call_as), anyio.create_task_group() as tasks:
        await call_as("ann", submit, timeout=1)


@pytest.mark.once
@pytest.mark.release
@pytest.mark.parametrize("seed", range(2))
async def test_interleaved_users_see_only_their_own_identity_deadline_and_trace(seed):
    from support.spans import recorded

    random = Random(seed)
    local = []

    async def run_user(user, random):
        node = random.choice(nodes)
        key = random.randrange(4)
        method = random.choice(["read", "peek", "pass_on"])
        keys = (key, key + 100) if method == "pass_on" else (key,)
        owners = [node.directory.cached_owner(node.ref(Document, one).reference) for one in keys]
        detours = [other.node_id for other in nodes if other.node_id not in (node.node_id, owners[0])]
        via = detours[:1] if owners[0] != node.node_id and random.random() < 0.5 else []
        timeout = random.choice([None, random.uniform(100, 900)])

        async def work():
            await node.ref(Document, key, via=via).invoke(method, user, random.random() / 50)
            record(f"handler of {user}")

        deadline = None if timeout is None else pytest.approx(anyio.current_time() + timeout, abs=0.1)
        with tracer.start_as_current_span(user) as span:
            await call_as(user, work, timeout)
        handler, turn = seen[f"handler of {user}"], seen[user]
        assert handler.trace == turn.trace == span.get_span_context().trace_id
        assert (handler.user, handler.deadline, turn.deadline) == (user, deadline, None)
        if set(owners) == {node.node_id}:
            assert (turn.user, turn.call) == (user, handler.call)
            local.append(user)
        else:
            assert turn.user == "none"
            assert turn.call.method.endswith("/OpenStream")

    with recorded() as (tracer, _):
        async with gateway("a", "b", "d") as (nodes, call_as), anyio.create_task_group() as tasks:
            for number in range(150):
                tasks.start_soon(run_user, f"user{number}", Random(random.random()))
                if random.random() < 0.1:
                    random.choice(nodes).actors.deactivate_all()
                if random.random() < 0.3:
                    await anyio.sleep(random.random() / 20)
    assert 20 < len(local) < 100


@pytest.mark.slow
async def test_actor_sees_its_node_without_a_handler():
    class Probe(Actor[Count]):
        async def look(self) -> bool:
            return current_node() is node

    own = {"name": "a", "listen": "127.0.0.1:0", "data": ":memory:"}
    async with OrbitNode(NodeConfig.load(environment={}, node=own)) as node:
        node.register(Probe)
        await node.wait_ready()
        assert await node.actors.actor(Probe, 1, timeout=HANG).look()


async def test_operation_that_waited_for_a_lock_does_not_see_the_holder():
    rounding = ContextVar("rounding", default="lost")
    roundings = []

    class Account:
        def initial(self, actor):
            return 0

        def apply(self, state, operation):
            record(operation.operation_type)
            roundings.append(rounding.get())
            return state

    account = AddressableReference("Account", StringKey("shared"))

    async def prepare(user, transaction):
        operations = [TransactionOperation("1", account, user)]
        await call_as(user, lambda: participants.prepare(account, transaction, operations))

    async def commit():
        rounding.set("kept")
        await participants.commit(account, younger)

    older, younger = sorted((TransactionId.new(NodeId("a")) for _ in range(2)), key=lambda each: each.rank)
    async with gateway("a") as (_, call_as), DurableParticipants(NodeId("a"), log=MemoryVoteLog()) as participants:
        participants.register("Account", Account())
        await prepare("admin", younger)
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(prepare, "guest", older)
            await until(lambda: len(participants._host._calls) == 1)
            await call_as("admin", commit)
    assert users("admin", "guest") == ["admin", "none"]
    assert roundings[-1] == "kept"


async def test_connector_keeps_the_identity_that_opened_its_channel_but_no_deadline():
    seen = []

    async def connect():
        seen.append((current_identity(), inherited_deadline.get()))
        raise ConnectionRefusedError

    channel = Channel("127.0.0.1:1", codec=RawCodec(), connector=connect)

    async def use():
        with pytest.raises(RpcError):
            await EchoStub(channel).unary(b"")

    async def open_channel():
        assert inherited_deadline.get() is not None
        await channel.open()
        stack.push_async_callback(channel.aclose)

    async with gateway("a") as (_, call_as), AsyncExitStack() as stack:
        await call_as("admin", open_channel, timeout=HANG)
        await use()
    assert seen[0] == ("admin", None)
