"""The check of ``Host``."""

from contextlib import asynccontextmanager, closing
from functools import partial
from http.client import HTTPConnection

import anyio
import pytest

from orbit_net.health import GrpcHealthService, HealthRegistry
from orbit_net.server import Server, WebSettings
from support.timeouts import HANG
from support.web import JSON, TRANSPORTS, web_client

pytestmark = pytest.mark.anyio


@pytest.mark.parametrize("transport", TRANSPORTS)
async def test_only_a_listed_host_is_served(transport):
    headers = JSON if transport == "http2" else {**JSON, "host": "test"}
    for allowed, status in [("test", 200), ("*", 200), ("*.test", 403)]:
        async with web_client(transport, web=WebSettings(allowed_hosts=[allowed])) as client:
            assert (await client.post("Write", headers=headers)).status == status


async def test_each_request_of_a_connection_is_checked():
    async with web_client("http1", web=WebSettings(allowed_hosts=["*.shop.example"])) as client:
        for good in ("A.shop.example.:80", "localhost:1", "127.0.0.1", "[::1]:1"):
            for bad in ("myshop.example", "127.0.0.1.example", "localhost.example"):
                for host, status in [(good, 200), (good, 200), (bad, 403)]:
                    assert (await client.post("Write", headers={**JSON, "host": host})).status == status


@asynccontextmanager
async def listening():
    """Yield a function that posts to a server on loopback, and returns the status."""

    def post(headers):
        with closing(HTTPConnection(address, timeout=HANG)) as connection:
            connection.request("POST", "/grpc.health.v1.Health/Check", "{}", {**JSON, **headers})
            return connection.getresponse().status

    async with Server([GrpcHealthService(HealthRegistry())], web=True) as server:
        [address] = await server.listen("127.0.0.1:0")
        yield partial(anyio.to_thread.run_sync, post)


async def test_without_a_list_a_local_page_with_a_dns_name_is_rejected_every_time():
    async with listening() as post:
        for host, status in [("localhost:1", 200), ("a.example", 403), ("127.0.0.1:1", 200), ("a.example", 403)]:
            assert await post({"host": host, "origin": f"http://{host}"}) == status


async def test_without_a_list_a_local_proxy_and_a_program_may_use_a_dns_name():
    proxied = {"origin": "http://a.example", "x-forwarded-for": "192.0.2.7"}
    async with listening() as post:
        for headers in (proxied, {}):
            assert await post({"host": "a.example", **headers}) == 200
