"""The check of ``Host``."""

import pytest

from orbit_net.server import WebSettings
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


async def test_without_a_list_a_local_page_with_a_dns_name_is_rejected_every_time():
    async with web_client("http1") as client:
        assert (await client.post("Write")).status == 200
        for host, status in [("localhost:1", 200), ("a.example", 403), ("127.0.0.1:1", 200), ("a.example", 403)]:
            headers = {**JSON, "host": host, "origin": f"http://{host}"}
            assert (await client.post("Write", headers=headers)).status == status


async def test_without_a_list_a_local_proxy_and_a_program_may_use_a_dns_name():
    proxied = {"origin": "http://a.example", "x-forwarded-for": "192.0.2.7"}
    async with web_client("http1") as client:
        for headers in (proxied, {}):
            assert (await client.post("Write", headers={**JSON, "host": "a.example", **headers})).status == 200
