"""The manual's recipes for a health status that follows a database, for clients' tokens, and for a node of parts."""

import json
import re
import sqlite3
from contextlib import ExitStack, suppress
from pathlib import Path
from types import SimpleNamespace

import anyio
import pytest

from orbit_net.actors import OrbitConnectionService, connect
from orbit_net.client import Channel
from orbit_net.errors import RpcError
from orbit_net.health import OrbitHealthService
from orbit_net.interceptors import BearerAuthentication, current_identity
from orbit_net.model import AddressableReference, AddressableReferenceConverter, NodeId, NoKey
from orbit_net.node import EmbeddedNode
from orbit_net.proto.orbit.shared import HealthCheckRequest, InvocationRequestProto, MessageContentProto, MessageProto
from orbit_net.proto.orbit.shared.services import ConnectionServiceStub, HealthServiceStub
from orbit_net.raft import KeyValueStore, ReplicatedKeyValue
from orbit_net.server import Server
from orbit_net.status import Status
from orbit_net.testing import ChannelFor
from support.etcd_server import free_ports
from support.web_shops import start

pytestmark = [pytest.mark.anyio, pytest.mark.once]


def run_recipe(page, marker, **names):
    text = (Path(__file__).parents[2] / "docs/transports" / page).read_text("utf-8")
    [code] = [code for code in re.findall(r"```py\n(.*?)```", text, re.DOTALL) if marker in code]
    exec(code, names)
    return SimpleNamespace(**names)


async def refuse():
    raise ConnectionRefusedError


async def fail_in_driver():
    raise sqlite3.OperationalError("database is locked")


@pytest.mark.usefixtures("virtual_time")
@pytest.mark.parametrize("fault", [refuse, fail_in_driver, anyio.sleep_forever])
async def test_health_status_follows_the_outage_and_the_recovery_of_a_database(fault):
    faults = [fault]

    async def execute(statement):
        if faults:
            await faults.pop()()

    health, database = OrbitHealthService(), SimpleNamespace(execute=execute)
    recipe = run_recipe(
        "health.md", "def follow_database", anyio=anyio, suppress=suppress, health=health, database=database
    )
    async with (
        ChannelFor([health]) as channel,
        anyio.create_task_group() as tasks,
        HealthServiceStub(channel).watch(HealthCheckRequest(service="orbit")) as changes,
    ):
        assert (await anext(changes)).status.name == "SERVING"
        tasks.start_soon(recipe.follow_database)
        assert [(await anext(changes)).status.name for _ in range(2)] == ["NOT_SERVING", "SERVING"]
        tasks.cancel_scope.cancel()


async def test_invocation_needs_a_token_and_sees_its_identity_while_a_health_check_needs_none():
    async def verify(token):
        return {"token-of-ada": "Ada"}.get(token)

    async def invoke(request):
        return json.dumps(current_identity())

    services = [OrbitConnectionService(NodeId("a"), invoke), OrbitHealthService()]
    classes = {"Server": Server, "BearerAuthentication": BearerAuthentication}
    recipe = run_recipe(
        "parts.md", "BearerAuthentication(", client_services=services, tls=None, verify=verify, **classes
    )
    actor = AddressableReferenceConverter.to_proto(AddressableReference("Greeter", NoKey()))
    request = InvocationRequestProto(reference=actor, method="name", arguments="[]")
    messages = [MessageProto(message_id=1, content=MessageContentProto(invocation_request=request))]
    async with recipe.server as server, Channel(*await server.listen("127.0.0.1:0")) as channel:
        assert (await HealthServiceStub(channel).check(HealthCheckRequest())).status.name == "SERVING"
        stub = ConnectionServiceStub(channel)
        replies = stub.open_stream(messages, metadata={"authorization": "Bearer token-of-ada"})
        assert [reply.content.invocation_response.value async for reply in replies] == ['"Ada"']
        with pytest.raises(RpcError) as caught:
            await anext(stub.open_stream(messages))
    assert caught.value.status is Status.UNAUTHENTICATED


@pytest.mark.slow
@pytest.mark.parametrize("anyio_backend", ["asyncio"])
async def test_node_of_parts_takes_over_the_folder_of_an_embedded_node(tmp_path, anyio_backend):
    peers = {name: f"127.0.0.1:{port}" for name, port in zip("abc", free_ports(3), strict=True)}
    page = (Path(__file__).parents[2] / "docs/transports/parts.md").read_text("utf-8")
    program = re.search(r"```py\n# parts.py\n(.*?)```", page, re.DOTALL)[1]
    ports = dict(zip(("50051", "50052", "50053"), peers.values(), strict=True))
    program = re.sub("|".join(ports), lambda found: ports[found[0]].partition(":")[2], program)
    (tmp_path / "parts.py").write_text(program, "utf-8")
    exec(program, names := {"__name__": "parts"})
    take = [(AddressableReference.of("Stock", "tea"), "take", 3)]

    def node(name):
        options = {"participants": {"Stock": names["Stock"]()}, "hosts": {"Stock": "b"}}
        return EmbeddedNode(name, peers, data=tmp_path / "data" / name, state_machine=KeyValueStore(), **options)

    async with node("a") as a:
        async with node("b") as b, node("c") as c:
            for each in (a, b, c):
                await each.wait_ready()
            await a.transactions.coordinator.transact(take)
        with ExitStack() as stack:
            process = start(stack, "parts.py", cwd=tmp_path)
            await a.transactions.coordinator.transact(take)
            await ReplicatedKeyValue(a.raft).put("colour", "green")  # without c, the majority needs b
            async with connect(peers["b"]) as client:
                assert await client.ref("Stock", "tea").invoke("count") == 4
            process.terminate()
            await anyio.to_thread.run_sync(process.wait)
