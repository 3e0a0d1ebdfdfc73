"""The HTTP server of the metrics page."""

import anyio
import pytest

from orbit_net.errors import ConfigurationError
from orbit_net.telemetry.http_page import HttpPage
from support.timeouts import HANG

pytestmark = pytest.mark.anyio


def page(parts=lambda: [b"one\n", b"two\n"], address="127.0.0.1:0"):
    """Return a page with two lines."""

    async def given():
        return parts()

    return HttpPage(address, "/metrics", "text/plain; version=0.0.4", given)


async def ask(address, request):
    """Return the head and the body of the answer to ``request``, to the end of the connection."""
    host, port = address.rsplit(":", 1)
    with anyio.fail_after(HANG):
        async with await anyio.connect_tcp(host, int(port)) as stream:
            await stream.send(request)
            answer = b"".join([part async for part in stream])
    head, _, body = answer.partition(b"\r\n\r\n")
    return head.decode().split("\r\n"), body


async def test_metrics_page_answers_get_and_head_with_the_same_headers():
    async with page() as served:
        (address,) = served.addresses
        head, body = await ask(address, b"GET /metrics HTTP/1.1\r\nHost: a\r\n\r\n")
        assert body == b"one\ntwo\n"
        assert head == [
            "HTTP/1.1 200 OK",
            "Content-Type: text/plain; version=0.0.4",
            "Content-Length: 8",
            "Connection: close",
        ]
        assert await ask(address, b"HEAD /metrics?x=1 HTTP/1.0\r\n\r\n") == (head, b"")
        assert address in repr(served)


@pytest.mark.parametrize(
    ("request_", "status"),
    [
        (b"GET / HTTP/1.0\r\n\r\n", "404 Not Found"),
        (b"POST /metrics HTTP/1.0\r\n\r\n", "405 Method Not Allowed"),
        (b"GET /metrics HTTP/1.1\r\n\r\n", "400 Bad Request"),  # without Host
        (b"GET /metrics\r\n\r\n", "400 Bad Request"),
        (b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", "400 Bad Request"),
        (b"\r\n\r\n", "400 Bad Request"),
        (b"GET /metrics HTTP/1.1\r\nCookie: " + b"x" * 20_000, "431 Request Header Fields Too Large"),
    ],
)
async def test_metrics_page_answers_invalid_requests_with_4xx_and_keeps_serving(request_, status):
    async with page() as served:
        (address,) = served.addresses
        head, _ = await ask(address, request_)
        assert head[0] == f"HTTP/1.1 {status}"
        assert (await ask(address, b"GET /metrics HTTP/1.0\r\n\r\n"))[1] == b"one\ntwo\n"


async def test_metrics_page_returns_500_and_logs_when_rendering_fails(caplog):
    fails = [True]

    def parts():
        yield b"one\n"
        if fails.pop():
            raise LookupError("no numbers today")

    async with page(parts) as served:
        (address,) = served.addresses
        head, body = await ask(address, b"GET /metrics HTTP/1.0\r\n\r\n")
        assert (head[0], body) == ("HTTP/1.1 500 Internal Server Error", b"see the log\n")
        fails.append(False)
        assert (await ask(address, b"GET /metrics HTTP/1.0\r\n\r\n"))[1] == b"one\n"
    (record,) = caplog.records
    assert "no numbers today" in str(record.exc_info[1])


async def test_idle_client_blocks_neither_scrapes_nor_closing_the_metrics_page():
    with anyio.fail_after(HANG):
        async with page() as served:
            (address,) = served.addresses
            host, port = address.rsplit(":", 1)
            silent = await anyio.connect_tcp(host, int(port))
            assert (await ask(address, b"GET /metrics HTTP/1.0\r\n\r\n"))[1] == b"one\ntwo\n"
        with pytest.raises((anyio.EndOfStream, anyio.BrokenResourceError)):
            await silent.receive()
        await silent.aclose()


@pytest.mark.parametrize(("address", "text"), [("https://127.0.0.1:0", "plaintext"), ("127.0.0.1", "is not one of")])
async def test_metrics_page_rejects_https_and_portless_addresses(address, text):
    with pytest.raises(ConfigurationError, match=text):
        page(address=address)


async def test_metrics_page_fails_to_open_on_an_address_in_use():
    async with page() as served:
        with pytest.raises(ConfigurationError, match="cannot listen on"):
            await page(address=served.addresses[0]).open()
