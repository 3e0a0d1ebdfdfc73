"""Isolation of every kind of exception that actors, callbacks and directories raise."""

from contextlib import asynccontextmanager

import anyio
import pytest

from orbit_net.actors import ActorNode, OrbitConnectionService
from orbit_net.client import Channel
from orbit_net.directory import StaticNodeResolver
from orbit_net.errors import AddressableNotFound, ClusterError, DecodeError, InvocationFailed, OrbitError
from orbit_net.model import Invocation, Message, MessageConverter, NodeCapabilities, NodeId, NodeInfo, NodeStatus
from orbit_net.proto.orbit.shared.services import ConnectionServiceStub
from orbit_net.server import Server
from orbit_net.testing import MemoryNetwork
from support.cluster import FAST, cluster
from support.settle import until
from support.user_errors import CONTAINED, PROGRAM, ending, logged, only

pytestmark = [pytest.mark.anyio, pytest.mark.once]

HOOKS = ("constructor", "factory", "on_activate", "method", "value", "on_deactivate")


class Wild:
    """Raises :attr:`raised`, or gives :attr:`given`, in the hook :attr:`where` of the actor ``bad``."""

    where, raised, given = "", None, "fine"
    ended = 0

    def __init__(self, reference):
        self.bad = str(reference.key) == "bad"
        self._end("constructor")

    def _end(self, hook):
        """Come to an end, if this is the hook."""
        if self.bad and hook == Wild.where:
            Wild.ended += 1
            if Wild.raised is not None:
                raise Wild.raised
            return Wild.given
        return "fine"

    async def on_activate(self):
        self._end("on_activate")

    async def on_deactivate(self):
        self._end("on_deactivate")

    async def work(self):
        await anyio.lowlevel.checkpoint()
        return Sly() if self.bad and Wild.where == "value" else self._end("method")

    async def rest(self):
        await anyio.sleep_forever()


class Sly(dict):
    """A value that ends when it is to be written."""

    def __init__(self):
        super().__init__(a=1)

    def items(self):
        Wild.ended += 1
        raise Wild.raised


def make(reference):
    """A factory that ends."""
    if str(reference.key) == "bad" and Wild.where == "factory":
        Wild.ended += 1
        raise Wild.raised
    return Wild(reference)


@pytest.fixture(autouse=True)
def tame():
    """Every test begins without an end."""
    Wild.where, Wild.raised, Wild.given, Wild.ended = "", None, "fine", 0


def swap(node):
    """Have the node make its actors by the factory."""
    node.actors._types.clear()
    node.register(Wild, factory=make)


@pytest.mark.slow(all_loops=True)
@pytest.mark.parametrize("name", CONTAINED)
@pytest.mark.parametrize("hook", HOOKS)
async def test_exception_in_any_actor_hook_fails_only_that_invocation(hook, name, caplog):
    Wild.where, Wild.raised = hook, await ending(name)
    told = name == "refusal" and hook in ("method", "value")
    async with cluster("n1", "c1", actor=Wild) as ([node, caller], _):
        swap(node)
        good = caller.ref("Wild", "good")
        assert await good.invoke("work") == "fine"
        with logged(caplog, 0 if told else 1):
            if hook == "on_deactivate":
                assert await caller.ref("Wild", "bad").invoke("work") == "fine"
                node.actors.deactivate(caller.ref("Wild", "bad").reference)
                await until(lambda: len(node.actors.active) == 1)
            else:
                with pytest.raises(InvocationFailed) as caught:
                    await caller.ref("Wild", "bad").invoke("work")
                assert ("no money" in str(caught.value)) == (name == "refusal")
                assert "secret" not in str(caught.value)
        assert Wild.ended == 1
        Wild.where = ""
        assert await good.invoke("work") == "fine"
        assert await caller.ref("Wild", "bad").invoke("work") == "fine"
        assert await node.ref("Wild", "bad").invoke("work") == "fine"


@pytest.mark.parametrize("given", [object(), {1, 2}, float("nan"), b"x", "\ud800"], ids=lambda it: type(it).__name__)
async def test_unserializable_actor_result_fails_the_invocation(given, caplog):
    Wild.where, Wild.given = "method", given
    async with cluster("n1", "c1", actor=Wild) as (nodes, _):
        for node in nodes:
            if isinstance(given, str):
                assert await node.ref("Wild", "bad").invoke("work") == given
                continue
            with logged(caplog, 1), pytest.raises(InvocationFailed, match="cannot be written as JSON"):
                await node.ref("Wild", "bad").invoke("work")


@pytest.mark.parametrize("reason", [5, None, b"x", "x" * 5_000_000, "\ud800"], ids=lambda reason: repr(reason)[:10])
async def test_oversized_or_invalid_failure_reason_does_not_break_the_stream(reason):
    Wild.where, Wild.raised = "method", InvocationFailed(reason)
    async with cluster("n1", "c1", actor=Wild) as ([_, caller], _):
        with pytest.raises(InvocationFailed) as caught:
            await caller.ref("Wild", "bad").invoke("work")
        assert len(str(caught.value)) < 10_000
        assert await caller.ref("Wild", "good").invoke("work") == "fine"
        assert caller._links.get(NodeId("n1")).connections == 1


@pytest.mark.parametrize("made", [None, object(), 5], ids=lambda made: type(made).__name__)
async def test_factory_that_returns_a_non_actor_fails_the_invocation(made, caplog):
    async with cluster("n1", actor=Wild) as ([node], _):
        node.register(Wild, name="None", factory=lambda reference: made)
        node.directory.add(NodeInfo(NodeId("n1"), "n1", 1, NodeCapabilities(("Wild", "None"))))
        with logged(caplog, 1), pytest.raises(InvocationFailed, match="AttributeError"):
            await node.ref("None", "1").invoke("work")


@pytest.mark.parametrize("error", PROGRAM)
@pytest.mark.parametrize("wrapped", [False, True])
@pytest.mark.parametrize("hook", HOOKS)
async def test_exit_exception_in_an_actor_propagates_out_of_the_node_context(hook, wrapped, error):
    raised = error()
    Wild.where, Wild.raised = hook, BaseExceptionGroup("group", [raised]) if wrapped else raised
    here = NodeInfo(NodeId("n1"), "n1", 1, NodeCapabilities(("Wild",)))
    node = ActorNode(here.id, StaticNodeResolver([here], local=here.id))
    node.register(Wild, factory=make)
    ends = []

    async def call(key, method):
        try:
            await node.ref("Wild", key).invoke(method)
        except OrbitError as failure:
            ends.append(failure)

    @asynccontextmanager
    async def something_that_takes_time_to_close():
        try:
            yield
        finally:
            with anyio.move_on_after(0.1, shield=True):
                await call("bad", "work")

    async with anyio.create_task_group() as tasks:
        with pytest.raises(error) as caught:
            async with node, something_that_takes_time_to_close(), Server([node.service]):
                tasks.start_soon(call, "good", "rest")
                await until(lambda: node.actors.active)
                tasks.start_soon(call, "bad", "work")
                if hook == "on_deactivate":
                    await until(lambda: len(node.actors.active) == 2)
                    node.actors.deactivate(node.ref("Wild", "bad").reference)
                await anyio.sleep_forever()
        assert caught.value is raised
        assert (Wild.ended, node.status) == (1, NodeStatus.STOPPED)
        await until(lambda: len(ends) >= (1 if hook == "on_deactivate" else 2))


async def serving(invoke, ask):
    """Serve ``invoke`` by itself, and return the answers to four questions of one stream."""
    async with anyio.create_task_group() as tasks:
        wires = MemoryNetwork(tasks)
        async with Server([OrbitConnectionService(NodeId("n1"), invoke)]) as server:
            wires.serve("n1:1", server.serve_stream)
            async with Channel("n1:1", connector=lambda: wires.connect("n1:1")) as channel:
                await ask(channel)
        await wires.close()


async def asked(channel, methods):
    """Ask in one stream, and return the answers by their method."""
    answers = {}
    async with ConnectionServiceStub(channel).open_stream() as stream:
        for number, method in enumerate(methods):
            question = Invocation(ActorNode(NodeId("x"), StaticNodeResolver([])).ref("T", "1").reference, method)
            await stream.send_message(MessageConverter.to_proto(Message(number, question)))
        await stream.end()
        async for answer in stream:
            answers[methods[answer.message_id]] = answer.content
    return answers


@pytest.mark.parametrize("name", [*CONTAINED, "wrong type", "no coroutine"])
async def test_exception_in_the_invoke_callback_fails_only_that_invocation(name, caplog):
    error = None if name in ("wrong type", "no coroutine") else await ending(name)

    async def invoke(request):
        await anyio.lowlevel.checkpoint()
        if request.method != "bad":
            return '"fine"'
        if error is not None:
            raise error
        return 5

    def plain(request):
        return 5 if request.method == "bad" else invoke(request)

    async def ask(channel):
        for number in (0 if name == "refusal" else 1,) * 2:
            with logged(caplog, number):
                answers = await asked(channel, ["one", "bad", "two"])
            assert [answers[good].invocation_response.value for good in ("one", "two")] == ['"fine"'] * 2
            failure = answers["bad"].invocation_response_error.description
            assert ("no money" in failure) == (name == "refusal")
            assert "secret" not in failure

    await serving(plain if name == "no coroutine" else invoke, ask)


@pytest.mark.parametrize("error", PROGRAM)
async def test_exit_exception_in_the_invoke_callback_propagates_out_of_the_server(error):
    raised = error()

    async def invoke(request):
        raise raised

    async def ask(channel):
        with pytest.raises(OrbitError):
            await asked(channel, ["bad"])
        await anyio.sleep_forever()

    with pytest.raises((error, BaseExceptionGroup)) as caught:
        await serving(invoke, ask)
    assert only(caught.value) is raised


@pytest.mark.parametrize("value", ["{", "NaN", "1e999", "[" * 200 + "]" * 200, "[" * 100_000])
async def test_invalid_json_result_from_a_peer_raises_decode_error(value):
    async def invoke(request):
        return value

    there = NodeInfo(NodeId("n1"), "n1", 1, NodeCapabilities(("Wild",)))
    async with anyio.create_task_group() as tasks:
        wires = MemoryNetwork(tasks)
        caller = ActorNode(NodeId("c1"), StaticNodeResolver([there]), settings=FAST, connector=wires.connect)
        async with Server([OrbitConnectionService(there.id, invoke)]) as server, caller:
            wires.serve("n1:1", server.serve_stream)
            with pytest.raises(DecodeError, match="is not JSON"):
                await caller.ref("Wild", "1").invoke("work")
        await wires.close()


class WildDirectory(StaticNodeResolver):
    """Ends in the method ``where``."""

    where, raised, given, ended = "", None, None, 0

    def end(self, where):
        """Whether this is where it ends."""
        if where != self.where:
            return False
        self.ended += 1
        if self.raised is not None:
            raise self.raised
        return True

    async def resolve_node(self, node_id):
        return self.given if self.end("resolve_node") else await super().resolve_node(node_id)

    async def resolve_addressable(self, reference):
        if str(reference.key) == "bad" and self.end("resolve_addressable"):
            return self.given
        return super().cached_owner(reference)

    def cached_owner(self, reference):
        if str(reference.key) == "bad" and self.end("cached_owner"):
            return self.given
        return None

    async def release(self, reference):
        self.end("release")


@pytest.mark.parametrize("name", [*CONTAINED, "wrong type"])
@pytest.mark.parametrize("where", ["resolve_node", "resolve_addressable", "cached_owner", "release"])
@pytest.mark.parametrize("near", [True, False])
async def test_directory_exception_fails_only_the_invocation_that_needs_the_lookup(where, name, near, caplog):
    nodes = [NodeInfo(NodeId("n1"), "n1", 1, NodeCapabilities(("Wild",)))]
    directory = WildDirectory(nodes)
    error = None if name == "wrong type" else await ending(name)
    async with cluster("n1", actor=Wild) as (_, wires):
        asker = ActorNode(NodeId("n1" if near else "c2"), directory, settings=FAST, connector=wires.connect)
        asker.register(Wild)
        async with asker:
            directory.where, directory.raised, directory.given = where, error, 5
            needed = where == "resolve_addressable" or (where == "resolve_node" and not near)
            refused = needed and name == "refusal"  # an OrbitError of the directory's is its answer
            used = needed or where == "cached_owner" or (where == "release" and near and name != "wrong type")
            with logged(caplog, 1 if used and not (name == "refusal" and where != "cached_owner") else 0):
                if needed:
                    with pytest.raises(InvocationFailed if refused else ClusterError) as caught:
                        await asker.ref("Wild", "bad").invoke("work")
                    assert refused or not isinstance(caught.value, AddressableNotFound)
                else:
                    assert await asker.ref("Wild", "bad").invoke("work") == "fine"
                asker.actors.deactivate_all()
                await until(lambda: not asker.actors.active)
            directory.where = ""
            assert await asker.ref("Wild", "bad").invoke("work") == "fine"


@pytest.mark.parametrize("name", CONTAINED)
async def test_failing_directory_subscriber_does_not_block_other_subscribers(name, caplog):
    nodes = [NodeInfo(NodeId(key), key, 1) for key in ("n1", "n2")]
    directory, heard, error = StaticNodeResolver(nodes, local=NodeId("n1")), [], await ending(name)

    def fail(node_id, status):
        raise error

    for change in (lambda *news: heard.append(news), fail, lambda *news: heard.append(news)):
        directory.subscribe(change)
    with logged(caplog, 1):
        directory.node_status(NodeId("n2"), NodeStatus.DRAINING)
    assert heard == [(NodeId("n2"), NodeStatus.DRAINING)] * 2
