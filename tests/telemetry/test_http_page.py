"""One page over HTTP, and what it answers to whoever comes."""

import anyio
import pytest

from orbit_net.errors import ConfigurationError
from orbit_net.telemetry.http_page import HttpPage
from support.patience import HANG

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


async def test_the_page():
    """Its parts are one body; HEAD has the same head."""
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
        assert repr(served) == f"<HttpPage /metrics on {address}>"


@pytest.mark.parametrize(
    ("request_", "status"),
    [
        (b"GET / HTTP/1.1\r\n\r\n", "404 Not Found"),
        (b"POST /metrics HTTP/1.1\r\n\r\n", "405 Method Not Allowed"),
        (b"GET /metrics\r\n\r\n", "400 Bad Request"),
        (b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", "400 Bad Request"),
        (b"\r\n\r\n", "400 Bad Request"),
        (b"GET /metrics HTTP/1.1\r\nCookie: " + b"x" * 20_000, "431 Request Header Fields Too Large"),
    ],
)
async def test_what_is_no_request_for_it(request_, status):
    """Each gets an answer that says so, and the next client the page."""
    async with page() as served:
        (address,) = served.addresses
        head, _ = await ask(address, request_)
        assert head[0] == f"HTTP/1.1 {status}"
        assert (await ask(address, b"GET /metrics HTTP/1.1\r\n\r\n"))[1] == b"one\ntwo\n"


async def test_parts_that_fail(caplog):
    """The client is told, the log says why, and the page stays."""
    fails = [True]

    def parts():
        yield b"one\n"
        if fails.pop():
            raise LookupError("no numbers today")

    async with page(parts) as served:
        (address,) = served.addresses
        head, body = await ask(address, b"GET /metrics HTTP/1.1\r\n\r\n")
        assert (head[0], body) == ("HTTP/1.1 500 Internal Server Error", b"see the log\n")
        fails.append(False)
        assert (await ask(address, b"GET /metrics HTTP/1.1\r\n\r\n"))[1] == b"one\n"
    (record,) = caplog.records
    assert "no numbers today" in str(record.exc_info[1])


async def test_clients_that_say_nothing_do_not_hold_it():
    """Open connections neither keep others from the page nor the page from its end."""
    with anyio.fail_after(HANG):
        async with page() as served:
            (address,) = served.addresses
            host, port = address.rsplit(":", 1)
            silent = await anyio.connect_tcp(host, int(port))
            assert (await ask(address, b"GET /metrics HTTP/1.1\r\n\r\n"))[1] == b"one\ntwo\n"
        with pytest.raises((anyio.EndOfStream, anyio.BrokenResourceError)):
            await silent.receive()
        await silent.aclose()


@pytest.mark.parametrize(("address", "text"), [("https://127.0.0.1:0", "plaintext"), ("127.0.0.1", "is not one of")])
async def test_addresses_that_cannot_be_served(address, text):
    """They are refused before anything is opened."""
    with pytest.raises(ConfigurationError, match=text):
        page(address=address)


async def test_one_page_at_an_address():
    """The second one says that the first is there, and can be opened elsewhere."""
    async with page() as served:
        with pytest.raises(ConfigurationError, match="cannot listen on"):
            await page(address=served.addresses[0]).open()
