"""The status and details of a shed call, and the services that are exempt."""

import json
import re
from datetime import timedelta
from functools import partial
from pathlib import Path

import anyio
import pytest
from grpclib.const import Cardinality, Handler

from orbit_net import grpcio
from orbit_net._rpc.overload.shedding import ESSENTIAL_SERVICES, SHED, SHED_STATUSES, is_essential
from orbit_net.client import Channel
from orbit_net.details import RetryInfo
from orbit_net.errors import ConfigurationError, RpcError
from orbit_net.interceptors import ConcurrencyLimit
from orbit_net.node import NodeConfig
from orbit_net.server import Server, ServerSettings
from orbit_net.status import Status
from orbit_net.testing import MemoryConnector
from support.echo import Echo, EchoStub, RawCodec
from support.load import burst, compute, offer
from support.memory import in_memory
from support.workloads import THREADS, VirtualThreads

pytestmark = pytest.mark.anyio
virtual = pytest.mark.usefixtures("repeatable", "virtual_time")

PROTOS = Path(__file__).parents[3] / "protos"
RETRY = [RetryInfo(retry_delay=timedelta(seconds=1))]


def service_of(kind, threads, runs):
    """Return a service whose unary method has a capacity of 10 calls per second."""

    async def computes(request, context=None):
        runs.append(request)
        compute(0.1)
        return request

    async def computes_later(request, context=None):
        runs.append(request)
        await anyio.sleep(0.01)
        compute(0.1)
        return request

    def blocks(request, context=None):
        runs.append(request)
        threads.sleep(0.1 * THREADS)
        return request

    function = {"loop": computes, "await": computes_later, "thread": blocks}[kind.split()[-1]]
    if not kind.startswith("grpc"):
        return type("Service", (Echo,), {"unary": staticmethod(function)})()
    servicers = grpcio.aio.Servicers(threads)
    servicers.add_registered_method_handlers("test.Echo", {"Unary": grpcio.unary_unary_rpc_method_handler(function)})
    return servicers


@pytest.mark.slow
@virtual
@pytest.mark.parametrize(
    ("kind", "status"),
    [
        ("loop", Status.RESOURCE_EXHAUSTED),
        *((kind, Status.UNAVAILABLE) for kind in ("loop", "await", "thread", "grpc await")),
        ("grpc thread", Status.RESOURCE_EXHAUSTED),
    ],
)
async def test_shed_call_has_not_run_and_has_the_chosen_status_and_retry_info(kind, status):
    runs, shed, numbers = [], {}, iter(range(1_000))

    async def call():
        request = b"%d" % next(numbers)
        try:
            await EchoStub(channel).unary(request, timeout=2)
        except RpcError as error:
            if error.status is not Status.DEADLINE_EXCEEDED:
                shed[request] = error.status, error.message, error.rich_details
            raise

    async with anyio.create_task_group() as tasks:
        threads, settings = VirtualThreads(tasks), ServerSettings(overload_status=status)
        service = service_of(kind, threads, runs)
        async with (
            Server([service], codec=RawCodec(), settings=settings, executor=threads) as server,
            Channel("server:1", codec=RawCodec(), connector=MemoryConnector(tasks, server.serve_stream)) as channel,
        ):
            statuses = await offer(call, 25, 16, warm_up=8)
            await anyio.sleep(3)
            assert await burst(call, 16) == {Status.OK: 16}  # it takes 1.6 s, which was too long during the overload
    assert statuses[Status.OK] > 0.7 * 8 * 10
    assert all(error == (status, SHED, RETRY) for error in shed.values())
    assert shed
    assert shed.keys().isdisjoint(runs)


class Waiting(Echo):
    def __init__(self, path="/test.Echo/Unary"):
        self.path = path

    async def unary(self, request):
        await anyio.sleep(1)
        return request

    def __mapping__(self):
        return {self.path: Handler(self._unary_unary(self.unary), Cardinality.UNARY_UNARY, bytes, bytes)}


async def rejection(stub):
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(stub.unary, b"")
        await anyio.sleep(0.5)
        with pytest.raises(RpcError) as caught:
            await stub.unary(b"")
    return caught.value


@virtual
@pytest.mark.parametrize("of_server", SHED_STATUSES)
@pytest.mark.parametrize("of_limit", SHED_STATUSES)
async def test_concurrency_limit_rejects_with_retry_info_and_as_unavailable_if_either_asks(of_limit, of_server):
    limits, settings = [ConcurrencyLimit(1, status=of_limit)], ServerSettings(overload_status=of_server)
    async with in_memory(Waiting(), server_interceptors=limits, settings=settings) as (_, _, stub):
        error = await rejection(stub)
    assert (error.status is Status.UNAVAILABLE) == (Status.UNAVAILABLE in (of_limit, of_server))
    assert error.rich_details == RETRY


@virtual
async def test_shed_call_has_no_details_if_the_server_has_its_own_format_for_them(caplog):
    class JsonDetails:
        def encode(self, status, message, details):
            return json.dumps(details).encode()

    options = {"codec": RawCodec(), "interceptors": [ConcurrencyLimit(1)], "status_details_codec": JsonDetails()}
    async with (
        anyio.create_task_group() as tasks,
        Server([Waiting()], **options) as server,
        Channel("server:1", codec=RawCodec(), connector=MemoryConnector(tasks, server.serve_stream)) as channel,
    ):
        error = await rejection(EchoStub(channel))
    assert (error.status, error.details) == (Status.RESOURCE_EXHAUSTED, None)
    assert "cannot be encoded" not in caplog.text


@pytest.mark.parametrize("status", [Status.OK, Status.ABORTED, "UNAVAILABLE", 14, None])
def test_other_overload_status_is_rejected(status):
    with pytest.raises(ConfigurationError, match="overload_status"):
        ServerSettings(overload_status=status)


@pytest.mark.parametrize("word", ["unavailable", "UNAVAILABLE"])
def test_node_reads_its_overload_status_by_name(word):
    config = NodeConfig.load(environment={"ORBIT_NET_SERVER_OVERLOAD_STATUS": word}, node={"name": "a"})
    assert config.server.overload_status is Status.UNAVAILABLE


def test_exempt_services_are_exactly_those_that_the_package_defines():
    defined = set()
    for path in PROTOS.rglob("*.proto"):
        text = path.read_text(encoding="utf-8")
        for service in re.findall(r"^service (\w+)", text, re.MULTILINE):
            defined.add(f"{re.search(r'^package (.+);', text, re.MULTILINE)[1]}.{service}")
    assert defined == ESSENTIAL_SERVICES
    assert all(is_essential(f"/{service}/Method") for service in defined)


@virtual
@pytest.mark.parametrize("service", ["orbit.node.reports.Reports", "orbit.node.Reports", "grpc.health.v1.HealthData"])
async def test_service_of_an_application_in_a_built_in_package_is_limited(service):
    path = f"/{service}/Build"
    async with in_memory(Waiting(path), server_interceptors=[ConcurrencyLimit(2)]) as (_, _, stub):
        statuses = await burst(partial(stub._unary_unary, path, b"", bytes), 5)
    assert statuses == {Status.OK: 2, Status.RESOURCE_EXHAUSTED: 3}
