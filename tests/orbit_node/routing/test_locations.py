"""Where an actor lives makes no difference to its caller: each path against timeouts, limits, errors and cancellation.

``DIFFERENCES`` lists the deliberate exceptions, each with its reason.
"""

from contextlib import AsyncExitStack, asynccontextmanager
from contextvars import ContextVar
from math import inf
from types import SimpleNamespace

import anyio
import pytest

from orbit_net._transports.streams.fault import Fault, classify
from orbit_net.actors import ActorSettings, ClusterClient, LinkSettings
from orbit_net.errors import InvocationFailed, OrbitError
from orbit_net.model import Failure, Invocation, InvocationFailure, InvocationValue, NodeId
from orbit_net.security import ClusterSecret, ClusterSecurity
from orbit_net.testing import virtual_time
from support.cluster import cluster, owned_by

pytestmark = pytest.mark.anyio

SETTINGS = LinkSettings(timeout=3, max_message=100_000)
PATHS = ["local", "direct", "direct from a client", "forwarded", "forwarded for a client", "forwarded by its caller"]
variable = ContextVar("variable", default="unset")


class SoldOut(InvocationFailed):
    pass


class Worker:
    def __init__(self, reference):
        self.finished = []

    async def work(self, name, seconds=0):
        await anyio.sleep(seconds)
        self.finished.append(name)
        return name

    async def history(self):
        return self.finished

    async def repeat(self, text, times):
        return text * times

    async def fail(self, is_declared):
        raise SoldOut("no seats") if is_declared else RuntimeError("private")

    async def opaque(self):
        return object()

    async def context(self):
        return variable.get()


@asynccontextmanager
async def caller_on(path, **options):
    """Yield a function that calls one actor along a path, and returns its result or the name of its error."""
    async with virtual_time(), AsyncExitStack() as stack:
        nodes = cluster("host", "other", "caller", actor=Worker, hang=inf, settings=SETTINGS, **options)
        (host, other, caller), wires = await stack.enter_async_context(nodes)
        [key] = owned_by(host, actor="Worker")
        route = {"via": [other.node_id]} if path == "forwarded" else {}
        if path == "local":
            caller = host
        elif path.endswith("client"):
            gateway = "host:1" if path.startswith("direct") else "other:1"
            client = ClusterClient(gateway, security=None, settings=SETTINGS, connector=wires.connect)
            caller = await stack.enter_async_context(client)
        elif path == "forwarded by its caller":  # as after a move: the call is queued locally, and then routed again
            caller = other
            other._invoker._cached_route = lambda *_: (other.node_id, None)
            other._router.may_activate = lambda _: False

        async def call(method, *arguments, timeout=None, key=key):
            try:
                return await caller.ref("Worker", key, timeout=timeout, **route).invoke(method, *arguments)
            except OrbitError as error:
                return type(error).__name__

        call.host = host
        yield call
        assert not other.actors.active


@asynccontextmanager
async def busy(call, calls=1):
    async with anyio.create_task_group() as tasks:
        for _ in range(calls):
            tasks.start_soon(call, "work", "first", 1)
            await anyio.sleep(0.1)
        yield


async def timed(pending):
    started = anyio.current_time()
    return await pending, round(anyio.current_time() - started)


async def timeouts(call):
    assert await timed(call("work", "long", 4, timeout=5)) == ("long", 4)
    assert await timed(call("work", "endless", 4, timeout=inf)) == ("endless", 4)
    assert await timed(call("work", "late", 6, timeout=5)) == ("OrbitTimeout", 5)
    assert await timed(call("work", "default", 4)) == ("OrbitTimeout", 3)
    assert await timed(call("work", "queued", timeout=1)) == ("OrbitTimeout", 1)
    assert await call("history") == ["long", "endless", "late", "default"]


async def limits(call):
    assert await call("repeat", "x" * 99_000, 1) == "x" * 99_000
    assert await call("repeat", "x" * 100_001, 0) == "ConfigurationError"
    assert await call("repeat", "€" * 99_000, 0) == "ConfigurationError"
    assert await call("repeat", "x", 100_001) == "InvocationFailed"
    assert await call("history", key="k" * 2_049) == "ConfigurationError"
    async with busy(call, 2):
        assert await call("work", "rejected", timeout=0.5) == "Overloaded"
        assert await call("work", "retried", timeout=20) == "retried"
    assert await call("work", "beyond max_turn", 15, timeout=20) == "InvocationFailed"
    assert await call("history") == ["first", "first", "retried"]


async def errors(call):
    assert await call("fail", True) == "SoldOut"
    assert await call("fail", False) == "InvocationFailed"
    assert await call("opaque") == "InvocationFailed"
    assert await call("unknown") == "InvocationFailed"
    assert await call("history", "surplus") == "InvocationFailed"
    assert await call("work", object()) == "ConfigurationError"
    assert await call("work", "\ud800") == "\ud800"

    async def crash():
        await anyio.sleep(1)
        await call.host.actors.aclose()

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(crash)
        assert await timed(call("work", "interrupted", 2)) == ("ConnectionLost", 1)


async def cancellation(call):
    async with busy(call):
        with anyio.move_on_after(0.2):
            await call("work", "queued")
    with anyio.move_on_after(0.2):
        await call("work", "running", 1)
    assert await call("history") == ["first", "running"]


async def context(call):
    token = variable.set("set")
    seen = await call("context")
    variable.reset(token)
    assert seen == "unset"


@pytest.mark.slow(all_loops=True)
@pytest.mark.parametrize("aspect", [timeouts, limits, errors, cancellation, context])
@pytest.mark.parametrize("path", PATHS)
async def test_calls_behave_alike_on_every_path(path, aspect):
    async with caller_on(path, actors=ActorSettings(max_mailbox=1, max_turn=8)) as call:
        await aspect(call)


def deny_invocations(what):
    return "denied" if isinstance(what, Invocation) else None


SECURITY = ClusterSecurity(secret=ClusterSecret("a secret of sixteen bytes"), authorize=deny_invocations)
DIFFERENCES = {
    # reason: (options of the nodes, call, local outcome, outcome on every other path)
    "authorize judges a network peer, and a local call has none": (
        {"security": SECURITY},
        ("work", "done"),
        "done",
        "InvocationFailed",
    ),
    "the memory quota protects a node from its peers, not from its own program": (
        {"max_unanswered": 50_000},
        ("repeat", "x" * 90_000, 0),
        "",
        "InvocationFailed",
    ),
}


@pytest.mark.slow(all_loops=True)
@pytest.mark.parametrize("reason", DIFFERENCES)
@pytest.mark.parametrize("path", PATHS)
async def test_local_calls_differ_deliberately(path, reason):
    options, arguments, local, remote = DIFFERENCES[reason]
    async with caller_on(path, **options) as call:
        outcome = await call(*arguments)
        assert outcome == (local if path == "local" else remote)


async def test_forwarded_call_without_a_timeout_gets_that_of_the_forwarding_node():
    async with virtual_time(), cluster("host", "other", actor=Worker, settings=SETTINGS) as ((host, other), _):
        [key] = owned_by(host, actor="Worker")
        faults = []
        reply_to = SimpleNamespace(wanted=True, until=inf, answer=lambda *given: faults.append(classify(*given)))
        other._router.deliver(Invocation(host.ref(Worker, key).reference, "work", '["slow",9]'), reply_to)
        await anyio.sleep(SETTINGS.timeout + 1)
        assert faults == [Fault.TIMED_OUT]


def test_response_without_a_code_is_classified_by_its_status_and_platform():
    expected = {
        Failure("the link to b was closed"): Fault.UNDELIVERED,
        Failure("the mailbox is full", full=True): Fault.FULL,
        InvocationFailure("reset", "orbit_net: lost"): Fault.LOST,
        InvocationFailure("reset", "CPython"): None,
        InvocationFailure("late", "orbit_net: timed out"): Fault.TIMED_OUT,
        InvocationValue("1"): None,
    }
    assert {response: classify(response, NodeId("a")) for response in expected} == expected
