"""Orbit's health service, ``grpc.health.v1`` and the HTTP health endpoint of one server agree."""

import pytest

from orbit_net._tools.cli.node.application import _server_of
from orbit_net.client import Channel
from orbit_net.grpclib.health.check import ServiceCheck, ServiceStatus
from orbit_net.grpclib.health.service import OVERALL as ALL_CHECKS
from orbit_net.grpclib.health.service import Health
from orbit_net.health import OVERALL, GrpcHealthService, HealthRegistry, OrbitHealthService, ServingStatus
from orbit_net.proto.grpc.health import v1
from orbit_net.proto.grpc.health.v1.services import HealthStub
from orbit_net.proto.orbit import shared
from orbit_net.proto.orbit.shared.services import HealthServiceStub
from orbit_net.testing import ChannelFor
from support.web import web_client

pytestmark = pytest.mark.anyio

SERVING, NOT_SERVING = ServingStatus.SERVING, ServingStatus.NOT_SERVING


async def statuses(channel, name=OVERALL):
    """Return what Orbit's service and the standard one report."""
    of_orbit = await HealthServiceStub(channel).check(shared.HealthCheckRequest(service=name))
    of_grpc = await HealthStub(channel).check(v1.HealthCheckRequest(service=name))
    return ServingStatus(of_orbit.status), ServingStatus(of_grpc.status)


@pytest.mark.parametrize("name", [OVERALL, "orbit"])
async def test_both_services_report_the_worse_status_of_their_registries(name):
    orbit, registry = OrbitHealthService(), HealthRegistry()
    async with ChannelFor([orbit, GrpcHealthService(registry)]) as channel:
        assert await statuses(channel, name) == (SERVING, SERVING)
        await orbit.set_serving_status(NOT_SERVING)
        assert await statuses(channel, name) == (NOT_SERVING, NOT_SERVING)
        listed = await HealthStub(channel).list(v1.HealthListRequest())
        assert listed.statuses[name].status == NOT_SERVING
        await orbit.set_serving_status(SERVING)
        assert await statuses(channel, name) == (SERVING, SERVING)
        registry.shut_down()
        assert await statuses(channel, name) == (NOT_SERVING, NOT_SERVING)


async def test_status_of_the_server_does_not_change_that_of_a_named_service():
    orbit, registry = OrbitHealthService(), HealthRegistry()
    registry.set("liveness", SERVING)
    await orbit.set_serving_status(NOT_SERVING)
    site = ChannelFor([orbit])
    async with site as channel:
        site.server.add_service(GrpcHealthService(registry))
        assert await statuses(channel) == (NOT_SERVING, NOT_SERVING)
        assert await statuses(channel, "liveness") == (SERVING, SERVING)


@pytest.mark.usefixtures("virtual_time")
async def test_watch_follows_both_registries_and_ends_with_a_drain():
    orbit, registry = OrbitHealthService(), HealthRegistry()
    site = ChannelFor([orbit, GrpcHealthService(registry)])
    async with site as channel, HealthStub(channel).watch(v1.HealthCheckRequest(), timeout=10) as watch:
        assert (await anext(watch)).status == SERVING
        for changed in (orbit.registry, registry):
            for status in (NOT_SERVING, SERVING):
                changed.set(OVERALL, status)
                assert (await anext(watch)).status == status
        await site.server.drain(5)
        assert [response.status async for response in watch] == [NOT_SERVING]


async def test_services_that_were_each_given_a_registry_stay_separate(caplog):
    orbit = OrbitHealthService(HealthRegistry())
    await orbit.set_serving_status(NOT_SERVING)
    async with ChannelFor([orbit, GrpcHealthService(HealthRegistry())]) as channel:
        assert await statuses(channel) == (NOT_SERVING, SERVING)
    assert not caplog.records


async def test_status_of_one_server_does_not_reach_another_through_a_shared_registry():
    registry, stopping = HealthRegistry(), OrbitHealthService()
    async with (
        ChannelFor([stopping, GrpcHealthService(registry)]) as first,
        ChannelFor([OrbitHealthService(), GrpcHealthService(registry)]) as second,
    ):
        await stopping.set_serving_status(NOT_SERVING)
        assert await statuses(first) == (NOT_SERVING, NOT_SERVING)
        assert await statuses(second) == (SERVING, SERVING)


async def test_grpclib_check_counts_for_orbit_once_it_has_a_result():
    database = ServiceStatus()
    async with ChannelFor([OrbitHealthService(), Health({ALL_CHECKS: [database]})]) as channel:
        assert await statuses(channel) == (SERVING, ServingStatus.UNKNOWN)
        database.set(False)
        assert await statuses(channel) == (NOT_SERVING, NOT_SERVING)


async def test_result_of_a_check_that_orbits_clients_cannot_refresh_does_not_count():
    async def database():
        return False

    async with ChannelFor([OrbitHealthService(), Health({ALL_CHECKS: [ServiceCheck(database)]})]) as channel:
        for _ in range(2):
            assert await statuses(channel) == (SERVING, NOT_SERVING)


async def test_health_service_that_the_serve_command_adds_follows_orbits():
    orbit = OrbitHealthService(HealthRegistry())
    await orbit.set_serving_status(NOT_SERVING)
    async with _server_of([orbit], None) as server:
        [target] = await server.listen("127.0.0.1:0")
        async with Channel(target) as channel:
            assert await statuses(channel) == (NOT_SERVING, NOT_SERVING)


@pytest.mark.parametrize(("beside", "expected"), [("nothing", 503), ("grpc", 503), ("separate grpc", 200)])
async def test_http_health_endpoint_follows_orbits_service_unless_it_is_separate(beside, expected):
    orbit = OrbitHealthService(HealthRegistry() if beside == "separate grpc" else None)
    await orbit.set_serving_status(NOT_SERVING)
    others = [] if beside == "nothing" else [GrpcHealthService(HealthRegistry())]
    async with web_client("http1", orbit, *others) as client:
        assert (await client.request("GET", "/healthz")).status == expected


async def test_booleans_mean_serving_and_not_serving():
    orbit = OrbitHealthService()
    for given, expected in ((False, NOT_SERVING), (True, SERVING), (0, ServingStatus.UNKNOWN)):
        await orbit.set_serving_status(given)
        assert orbit.registry.statuses == {OVERALL: expected, "orbit": expected}
