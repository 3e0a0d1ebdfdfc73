"""Load control sheds only what cannot succeed, and limits only what it should."""

from collections import Counter

import anyio
import anyio.lowlevel
import pytest
from grpclib.const import Cardinality

from orbit_net.errors import RpcError
from orbit_net.health import GrpcHealthService, HealthRegistry
from orbit_net.interceptors import ConcurrencyLimit
from orbit_net.proto.grpc.health.v1 import HealthCheckRequest
from orbit_net.proto.grpc.health.v1.services import HealthStub
from orbit_net.status import Status
from orbit_net.testing import ChannelFor
from support.load import compute

pytestmark = [pytest.mark.anyio, pytest.mark.once, pytest.mark.usefixtures("virtual_time")]

GET = "/shop.Shop/Get"


@pytest.fixture
def service(shop):
    """A function that returns a service with one unary method, which awaits ``work()``."""

    def service(path, work):
        class Shop(shop.services.ShopBase):
            async def get(self, request):
                await work()
                return request

            def __mapping__(self):
                return {path: super().__mapping__()[GET]}

        return Shop()

    return service


@pytest.fixture
def calls(shop):
    """A function that makes concurrent calls, and counts their statuses."""

    async def call(statuses, channel, path, timeout):
        try:
            async with channel.request(path, Cardinality.UNARY_UNARY, shop.Item, shop.Item, timeout=timeout) as stream:
                await stream.send_message(shop.Item(), end=True)
                await stream.recv_message()
        except RpcError as error:
            statuses[error.status] += 1
        else:
            statuses[Status.OK] += 1

    async def calls(channel, path, count=1, timeout=None):
        statuses = Counter()
        async with anyio.create_task_group() as tasks:
            for _ in range(count):
                tasks.start_soon(call, statuses, channel, path, timeout)
        return statuses

    return calls


async def test_call_is_served_between_the_slices_of_a_long_computation(service, calls):
    async def report():
        for _ in range(1_000):
            await anyio.lowlevel.checkpoint()
            compute(0.002)

    services = [service("/shop.Shop/Report", report), service(GET, anyio.lowlevel.checkpoint)]
    async with ChannelFor(services) as channel, anyio.create_task_group() as tasks:
        for _ in range(4):
            await calls(channel, "/shop.Shop/Report")
        tasks.start_soon(calls, channel, "/shop.Shop/Report")
        await anyio.sleep(0.1)
        assert await calls(channel, GET, timeout=0.5) == {Status.OK: 1}


async def test_server_does_not_compute_for_expired_calls(service, calls):
    async def work():
        compute(0.1)

    start = anyio.current_time()
    async with ChannelFor([service(GET, work)]) as channel:
        await calls(channel, GET, timeout=1)
        await calls(channel, GET, 50, timeout=1)
    assert round(anyio.current_time() - start) == 1


async def test_burst_that_fits_its_deadline_is_not_shed(service, calls):
    costs = iter([0.5] * 8 + [0] * 40)

    async def work():
        compute(next(costs))

    async with ChannelFor([service(GET, work)]) as channel:
        assert await calls(channel, GET, 48, timeout=4.4) == {Status.OK: 48}


async def test_concurrency_limit_counts_an_applications_service_in_an_orbit_package(service, calls):
    path = "/orbit.node.reports.Reports/Get"
    reports = service(path, lambda: anyio.sleep(1))
    async with ChannelFor([reports], server_interceptors=[ConcurrencyLimit(2)]) as channel:
        assert await calls(channel, path, 5) == {Status.OK: 2, Status.RESOURCE_EXHAUSTED: 3}


async def test_concurrency_limit_does_not_shed_a_health_check(shop):
    class Shop(shop.services.ShopBase):
        async def trade(self, stream):
            await stream.send_initial_metadata()
            await stream.recv_message()

    site = ChannelFor([Shop(), GrpcHealthService(HealthRegistry())], server_interceptors=[ConcurrencyLimit(1)])
    async with site as channel, shop.services.ShopStub(channel).trade() as stream:
        await stream.recv_initial_metadata()
        await (check := HealthStub(channel).check(HealthCheckRequest()))
        assert check.status is Status.OK
