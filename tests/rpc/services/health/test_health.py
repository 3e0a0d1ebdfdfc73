"""Health: the registry, and both services over it."""

import re

import anyio
import pytest
from grpclib.const import Status

from orbit_net.client import Channel, ChannelSettings
from orbit_net.errors import RpcError
from orbit_net.health import OVERALL, GrpcHealthService, HealthRegistry, OrbitHealthService, ServingStatus
from orbit_net.proto.grpc.health import v1
from orbit_net.proto.grpc.health.v1.services import HealthStub
from orbit_net.proto.orbit import shared
from orbit_net.proto.orbit.shared.services import HealthServiceStub
from orbit_net.server import Server, ServerSettings
from orbit_net.testing import ChannelFor
from support.settle import assert_no_leaks
from support.timeouts import retry_until_started

pytestmark = pytest.mark.anyio


@pytest.fixture
async def served():
    """A registry, and a stub with its request class for each of the two protocols."""
    registry = HealthRegistry()
    async with Server([OrbitHealthService(registry), GrpcHealthService(registry)]) as server:
        [target] = await server.listen("127.0.0.1:0")
        async with Channel(target) as channel:
            faces = [
                (HealthServiceStub(channel), shared.HealthCheckRequest),
                (HealthStub(channel), v1.HealthCheckRequest),
            ]
            yield registry, faces


async def test_health_check_returns_the_registered_status_of_each_service(served):
    registry, faces = served
    registry.set("store", ServingStatus.NOT_SERVING)
    for stub, request in faces:
        assert (await stub.check(request(service="store"))).status == ServingStatus.NOT_SERVING
        assert (await stub.check(request(service=OVERALL))).status == ServingStatus.SERVING
        assert (await stub.check(request(service="orbit"))).status == ServingStatus.SERVING


async def test_check_of_an_unknown_service_is_not_found(served):
    """A service that nobody registered gives NOT_FOUND."""
    for stub, request in served[1]:
        with pytest.raises(RpcError, match="nobody") as caught:
            await stub.check(request(service="nobody"))
        assert caught.value.status is Status.NOT_FOUND


async def test_health_watch_streams_each_status_change(served):
    registry, faces = served
    for stub, request in faces:
        async with stub.watch(request(service="late")) as watch:
            assert (await anext(watch)).status == ServingStatus.SERVICE_UNKNOWN
            for status in (ServingStatus.SERVING, ServingStatus.NOT_SERVING):
                registry.set("late", status)
                assert (await anext(watch)).status == status
            registry.remove("late")
            assert (await anext(watch)).status == ServingStatus.SERVICE_UNKNOWN


async def test_unchanged_health_watch_stays_open_until_its_deadline(served):
    stub, request = served[1][0]
    seen = []

    async def call(timeout):
        with pytest.raises(RpcError) as caught:
            async with stub.watch(request(service="orbit"), timeout=timeout) as watch:
                while True:
                    seen.append((await anext(watch)).status)
        assert caught.value.status is Status.DEADLINE_EXCEEDED

    await retry_until_started(call, lambda: seen)
    assert set(seen) == {ServingStatus.SERVING}


@pytest.mark.parametrize(
    ("service", "stub", "question"),
    [
        (OrbitHealthService, HealthServiceStub, shared.HealthCheckRequest()),
        (GrpcHealthService, HealthStub, v1.HealthCheckRequest()),
    ],
)
async def test_health_watch_failing_on_send_closes_its_generator(service, stub, question):
    """The generator of the registry is closed with the call: trio warns of one that is left to the collector."""
    watches = []

    class Keeping(HealthRegistry):
        def watch(self, name, **options):
            watches.append(super().watch(name, **options))
            return watches[-1]

    async with Server([service(Keeping())], settings=ServerSettings(max_send_message=1)) as server:
        [target] = await server.listen("127.0.0.1:0")
        async with Channel(target) as channel:
            with pytest.raises(RpcError, match="larger than"):
                async with stub(channel).watch(question) as watch:
                    await anext(watch)
            await assert_no_leaks(server)
    assert [watch.ag_frame for watch in watches] == [None]


@pytest.mark.usefixtures("virtual_time")
async def test_idle_health_watch_gets_not_serving_and_ends_when_the_server_drains():
    site = ChannelFor([OrbitHealthService()])
    async with site as channel, anyio.create_task_group() as tasks:
        async with HealthServiceStub(channel).watch(shared.HealthCheckRequest(), timeout=1) as watch:
            assert (await anext(watch)).status == ServingStatus.SERVING
            tasks.start_soon(site.server.drain)
            assert [response.status async for response in watch] == [ServingStatus.NOT_SERVING]


async def test_slow_health_watcher_sees_only_the_latest_status():
    """Changes that are over before the watcher looks are not kept."""
    registry = HealthRegistry()
    watch = registry.watch(OVERALL)
    assert await anext(watch) is ServingStatus.SERVING
    for _ in range(1000):
        registry.set(OVERALL, ServingStatus.NOT_SERVING)
        registry.set(OVERALL, ServingStatus.UNKNOWN)
    assert await anext(watch) is ServingStatus.UNKNOWN
    with anyio.move_on_after(0.01) as scope:
        await anext(watch)
    assert scope.cancelled_caught
    await watch.aclose()


async def test_health_registry_stays_not_serving_after_shut_down(served):
    registry, faces = served
    registry.set("store", ServingStatus.SERVING)
    registry.shut_down()
    registry.set("store", ServingStatus.SERVING)
    registry.remove("store")
    for stub, request in faces:
        assert (await stub.check(request(service="store"))).status == ServingStatus.NOT_SERVING
    assert re.search(r"overall NOT_SERVING.*orbit NOT_SERVING.*shut down", repr(registry))


async def test_health_list_returns_all_services_and_fails_above_100(served):
    """List (gRFC A90) answers with every service, and with RESOURCE_EXHAUSTED above 100."""
    registry, faces = served
    stub = faces[1][0]
    listed = await stub.list(v1.HealthListRequest())
    assert {name: answer.status for name, answer in listed.statuses.items()} == {"": 1, "orbit": 1}
    for number in range(98):
        registry.set(f"service-{number}", ServingStatus.SERVING)
    assert len((await stub.list(v1.HealthListRequest())).statuses) == 100
    registry.set("one too many", ServingStatus.SERVING)
    with pytest.raises(RpcError) as caught:
        await stub.list(v1.HealthListRequest())
    assert caught.value.status is Status.RESOURCE_EXHAUSTED


@pytest.mark.parametrize("status", ServingStatus, ids=lambda status: status.name)
def test_orbit_health_service_keeps_a_status_that_is_already_registered(status):
    registry = HealthRegistry()
    registry.set("orbit", status)
    assert OrbitHealthService(registry).registry.get("orbit") is status


async def test_set_serving_status_updates_both_overall_and_orbit_service_health():
    service = OrbitHealthService()
    await service.set_serving_status(ServingStatus.NOT_SERVING)
    assert dict(service.registry.statuses) == {"": ServingStatus.NOT_SERVING, "orbit": ServingStatus.NOT_SERVING}


@pytest.mark.parametrize("compression", [None, "gzip"])
@pytest.mark.parametrize("size", [10_000, 1_000_000])
async def test_large_health_request_is_rejected_and_the_longest_name_is_not(compression, size):
    registry, longest = HealthRegistry(), "a" * 1_024
    registry.set(longest, ServingStatus.SERVING)
    services = [OrbitHealthService(registry), GrpcHealthService(registry)]
    async with ChannelFor(services, settings=ChannelSettings(compression=compression)) as channel:
        for stub, request in (HealthServiceStub(channel), shared), (HealthStub(channel), v1):
            large = request.HealthCheckRequest(service="a" * size)
            with pytest.raises(RpcError, match="limit of 8192") as caught:
                await stub.check(large)
            assert caught.value.status is Status.RESOURCE_EXHAUSTED
            with pytest.raises(RpcError, match="limit of 8192"):
                await anext(aiter(stub.watch(large)))
            assert (await stub.check(request.HealthCheckRequest(service=longest))).status == ServingStatus.SERVING


async def test_removing_a_service_wakes_its_watcher():
    registry, seen = HealthRegistry(), []
    registry.set("store", ServingStatus.SERVING)

    async def watch():
        async for status in registry.watch("store"):
            seen.append(status)  # noqa: PERF401 - read while the loop runs

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(watch)
        await anyio.wait_all_tasks_blocked()
        registry.remove("store")
        await anyio.wait_all_tasks_blocked()
        tasks.cancel_scope.cancel()
    assert seen == [ServingStatus.SERVING, ServingStatus.SERVICE_UNKNOWN]
