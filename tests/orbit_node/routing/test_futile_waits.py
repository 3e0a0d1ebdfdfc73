"""A call that can no longer succeed ends promptly: its node has closed, or its client lacks a required token."""

from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass
from math import inf

import anyio
import pytest

from orbit_net.actors import Actor, ClusterClient
from orbit_net.errors import ConnectionLost, OrbitError, OrbitTimeout, RpcError
from orbit_net.interceptors import BearerAuthentication, BearerToken
from orbit_net.node import NodeConfig, OrbitNode
from orbit_net.server import Server
from orbit_net.status import Status
from orbit_net.testing import virtual_time
from support.cluster import cluster
from support.leased_cluster import Shelf, book_on, leased
from support.settle import turns
from support.timeouts import HANG

pytestmark = [pytest.mark.anyio, pytest.mark.slow(all_loops=True)]


async def attempt(call, *arguments):
    with suppress(OrbitError):
        await call(*arguments)


@pytest.mark.parametrize("lookup", ["resolve_addressable", "resolve_node"])
async def test_call_that_waits_for_any_directory_ends_with_its_node(lookup):
    async with virtual_time(), cluster("host", "caller") as ((host, caller), _):
        caller.directory.cached_owner = lambda _: None if lookup == "resolve_addressable" else host.node_id
        setattr(caller.directory, lookup, lambda _: anyio.sleep_forever())

        async def call():
            with pytest.raises(ConnectionLost, match="the node has stopped"):
                await caller.ref("Ledger", 1, timeout=inf).invoke("read")

        with anyio.fail_after(2):
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(call)
                tasks.start_soon(call)
                await anyio.sleep(1)
                await caller.aclose()


@pytest.mark.parametrize("is_silent", [False, True])
async def test_first_calls_and_lookups_end_with_their_node_and_its_etcd_client(is_silent):
    book = book_on(Shelf())
    async with leased(book, {"host": 30}) as members, anyio.create_task_group() as tasks:
        async with members.member("caller", book) as node:
            if is_silent:
                members.cables["caller"].silence()
            for key in range(20):
                await turns(1)
                tasks.start_soon(attempt, node.ref("Book", key).invoke, "read")
                tasks.start_soon(attempt, node.directory.resolve_addressable, node.ref("Book", -key).reference)
        tasks.cancel_scope.deadline = anyio.current_time() + 1
    assert not tasks.cancel_scope.cancelled_caught


@dataclass
class Guests:
    count: int = 0


class Room(Actor[Guests]):
    async def enter(self) -> None:
        self.state.count += 1


@pytest.mark.parametrize("kind", ["static", "raft", "etcd", "not joined"])
async def test_durable_calls_without_a_timeout_end_with_their_node(kind, tmp_path):
    def new_node(name, **directory):
        node = {"name": name, "listen": "127.0.0.1:0", "data": tmp_path if kind == "static" else ":memory:"}
        return OrbitNode(NodeConfig.load(environment={}, node=node, directory=directory))

    async with AsyncExitStack() as stack:
        if kind == "etcd":
            voter = await stack.enter_async_context(new_node("voter", kind="raft"))
            node = new_node("web", kind="etcd", endpoints=[voter.address])
        elif kind == "not joined":
            not_etcd = await stack.enter_async_context(Server([]))
            node = new_node("web", kind="etcd", endpoints=await not_etcd.listen("127.0.0.1:0"))
        else:
            node = new_node("web", kind=kind)
        node.register(Room)
        with anyio.fail_after(HANG):
            async with anyio.create_task_group() as tasks, node:
                if kind != "not joined":
                    await node.wait_ready()
                for key in range(40):
                    tasks.start_soon(attempt, node.actors.actor(Room, key, timeout=inf).enter)
                    await turns(2)


# --- tokens ------------------------------------------------------------------------------------------


@asynccontextmanager
async def guarded(targets, *interceptors):
    """Yield an actor of a node that demands the token "new" at ``guarded:1``, and none at ``host:1``."""

    async def verify(token):
        return "ann" if token == "new" else None

    async with (
        virtual_time(),
        cluster("host") as ([host], wires),
        Server([host.service], interceptors=[BearerAuthentication(verify)]) as server,
    ):
        wires.serve("guarded:1", server.serve_stream)
        async with ClusterClient(targets, security=None, interceptors=interceptors, connector=wires.connect) as client:
            yield client.ref("Ledger", 1)


@pytest.mark.parametrize("nodes", [1, 3])
async def test_client_without_the_required_token_fails_promptly_with_the_cause(nodes):
    async with guarded(["guarded:1"] * nodes) as ledger:
        for _ in range(2):
            with anyio.fail_after(3), pytest.raises(RpcError, match=r"bearer token.*BearerToken") as raised:
                await ledger.invoke("read")
            assert raised.value.status is Status.UNAUTHENTICATED
            assert isinstance(raised.value, OrbitTimeout)


async def test_client_without_a_token_uses_the_node_that_demands_none():
    async with guarded(["guarded:1", "guarded:1", "host:1"]) as ledger:
        assert await ledger.invoke("read") == 0


async def test_call_outlasts_the_rotation_of_its_token():
    tokens = iter(["old"] * 3)

    async def token():
        return next(tokens, "new")

    async with guarded(["guarded:1"], BearerToken(token, allow_plaintext=True)) as ledger:
        assert await ledger.invoke("read") == 0
