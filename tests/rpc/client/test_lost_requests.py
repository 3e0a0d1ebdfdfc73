"""A request that is sent by hand arrives, or its sender gets an error."""

import anyio
import pytest
from grpclib.exceptions import GRPCError

from orbit_net.errors import LocalProtocolError, RpcError
from orbit_net.status import Status
from support.echo import Echo
from support.memory import in_memory
from support.settle import assert_no_leaks, until

pytestmark = [pytest.mark.anyio, pytest.mark.usefixtures("virtual_time")]


class Slow(Echo):
    async def chat(self, stream):
        async for row in stream:
            await anyio.sleep(1.5)
            await stream.send_message(row)


class Brief(Echo):
    def __init__(self, status=Status.OK):
        self.status = status

    async def chat(self, stream):
        await stream.send_message(await stream.recv_message())
        if self.status is not Status.OK:
            raise GRPCError(self.status)


async def upload(stub, rows, then):
    async with stub.chat() as call:
        for _ in range(rows):
            await call.send_message(b"row")
        await then(call)


async def poll(call):
    with anyio.move_on_after(0.1):
        await call.recv_message()


async def test_leaving_an_upload_without_its_end_raises():
    async with in_memory(Slow()) as (server, channel, stub):
        with pytest.raises(LocalProtocolError, match=r"end\(\).*aclose\(\)"):
            await upload(stub, 3, lambda _: anyio.sleep(2))
        await assert_no_leaks(server, channel)


@pytest.mark.parametrize("then", [poll, lambda call: call.aclose(), lambda call: call.recv_initial_metadata()])
async def test_leaving_after_a_receive_or_a_close_only_cancels(then):
    async with in_memory(Slow()) as (server, channel, stub):
        await upload(stub, 3, then)
        await assert_no_leaks(server, channel)


async def test_leaving_an_upload_raises_an_error_status_behind_unread_replies():
    async with in_memory(Brief(Status.DATA_LOSS)) as (_, _, stub):
        with pytest.raises(RpcError) as raised:
            await upload(stub, 1, lambda call: until(lambda: call.answered))
    assert raised.value.status is Status.DATA_LOSS


async def test_an_exit_that_cancels_an_unconfirmed_upload_raises():
    async def read_one(call):
        await call.end()
        await call.recv_message()

    async with in_memory(Slow()) as (server, channel, stub):
        with pytest.raises(RpcError, match="requests may be lost") as raised:
            await upload(stub, 9, read_one)
        await assert_no_leaks(server, channel)
    assert raised.value.status is Status.CANCELLED


async def test_a_break_cancels_an_unconfirmed_upload_without_an_error():
    async def break_after_one(call):
        await call.end()
        async for _ in call:
            break

    async with in_memory(Slow()) as (server, channel, stub):
        await upload(stub, 9, break_after_one)
        await assert_no_leaks(server, channel)


async def test_a_send_after_the_ok_raises_and_leaves_the_replies_readable():
    async with in_memory(Brief()) as (_, _, stub), stub.chat() as call:
        await call.send_message(b"first")
        await until(lambda: call.answered)
        with pytest.raises(LocalProtocolError, match="not sent"):
            await call.send_message(b"second")
        await call.end()
        assert [reply async for reply in call] == [b"first"]
