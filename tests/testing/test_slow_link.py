"""The link model that the tests of windows and timers run on."""

import anyio
import pytest

from support.slow_link import SlowLink, linked

pytestmark = [pytest.mark.anyio, pytest.mark.usefixtures("virtual_time")]


async def read_all(stream):
    return b"".join([data async for data in stream])


async def test_connections_of_a_link_share_its_rate_and_arrive_after_its_delay():
    link, began, data = SlowLink(0.2, 0.8, queue=1), anyio.current_time(), bytes(range(250)) * 40
    pairs = link.pair(), link.pair()
    for client, _ in pairs:
        await client.send(data)
        await client.aclose()
    assert [await read_all(server) for _, server in pairs] == [data, data]
    assert anyio.current_time() - began == pytest.approx(0.2 + 0.1)


async def test_write_to_a_link_blocks_until_its_rest_fits_the_queue():
    (client, _), began = SlowLink(0.2, 0.8, queue=0.3).pair(), anyio.current_time()
    await client.send(bytes(50_000))
    assert anyio.current_time() - began == pytest.approx(0.2, abs=0.02)


async def test_silent_link_delivers_nothing_and_blocks_its_writer():
    link = SlowLink(0.001, 1_000, queue=0)
    client, server = link.pair()
    await client.send(b"in flight")
    link.silence()
    for operation in (server.receive(), client.send(bytes(1_000_000))):
        with pytest.raises(TimeoutError), anyio.fail_after(3_600):
            await operation


async def test_data_for_a_closed_end_of_a_link_discards_what_that_end_had_queued():
    client, server = SlowLink(0.2, 0.8, queue=1).pair()
    await server.send(bytes(50_000))
    await server.aclose()
    await client.send(b"late")
    with pytest.raises(anyio.BrokenResourceError):
        await read_all(client)


async def test_small_call_over_a_link_takes_one_round_trip():
    async with linked(SlowLink(0.2, 100)) as (_, _, stub):
        await stub.unary(b"")
        began = anyio.current_time()
        assert await stub.unary(b"x") == b"x"
        assert anyio.current_time() - began == pytest.approx(0.2, abs=0.001)
