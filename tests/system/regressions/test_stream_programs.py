"""Streams lose no message and no work when a program cancels, leaves or drops them."""

import asyncio
import gc
import threading
from concurrent.futures import Executor
from contextvars import ContextVar

import anyio
import pytest

from orbit_net import sync
from orbit_net.client import Channel, TlsConfig
from orbit_net.errors import RpcError
from orbit_net.grpclib import client as grpclib_client
from orbit_net.grpclib import server as grpclib_server
from orbit_net.grpclib import testing as grpclib_testing
from orbit_net.server import Server
from orbit_net.testing import ChannelFor
from support.timeouts import HANG

pytestmark = [pytest.mark.anyio, pytest.mark.once]

only_asyncio = pytest.mark.parametrize("anyio_backend", ["asyncio"])


@pytest.fixture
def committer(shop):
    """A service that acknowledges each item, and then takes 15 s to commit."""

    class Committer(shop.services.ShopBase):
        commits = 0

        async def trade(self, stream):
            async for item in stream:
                await stream.send_message(item)
            await anyio.sleep(15)
            self.commits += 1

    return Committer()


async def test_drain_in_a_task_of_a_handler_waits_for_that_handler(shop, virtual_time):
    events = []

    async def shut_down():
        await site.server.drain()
        events.append("closed")

    class Shop(shop.services.ShopBase):
        async def get(self, request):
            tasks.start_soon(shut_down)
            await anyio.sleep(2)
            events.append("written")
            return request

    site = ChannelFor([Shop()])
    async with site as channel, anyio.create_task_group() as tasks:
        await shop.services.ShopStub(channel).get(shop.Item())
    assert events == ["written", "closed"]


async def test_sent_messages_arrive_while_the_client_blocks(shop):
    arrived = threading.Event()

    class Shop(shop.services.ShopBase):
        async def trade(self, stream):
            for _ in range(2):
                await stream.recv_message()
            arrived.set()
            await stream.recv_message()

    with sync.Server([Shop()]) as server:
        [address] = server.listen("127.0.0.1:0")
        async with Channel(address) as channel, shop.services.ShopStub(channel).trade() as stream:
            for _ in range(2):
                await stream.send_message(shop.Item())
            assert arrived.wait(HANG)
            await stream.end()
            assert await stream.recv_message() is None


async def test_send_that_is_repeated_after_a_timeout_arrives_once(shop, virtual_time):
    names, received = [str(number) for number in range(40)], []

    class Shop(shop.services.ShopBase):
        async def trade(self, stream):
            await anyio.sleep(2.5)
            received.extend([item.name async for item in stream])

    async with ChannelFor([Shop()]) as channel, shop.services.ShopStub(channel).trade() as stream:
        waiting = names.copy()
        while waiting:
            with anyio.move_on_after(1):
                await stream.send_message(shop.Item(waiting[0], "x" * 500_000))
                del waiting[0]
        await stream.end()
    assert received == names


async def test_dropped_subscription_is_cancelled(shop, virtual_time):
    subscribers = set()

    class Shop(shop.services.ShopBase):
        async def trade(self, stream):
            request = await stream.recv_message()
            subscribers.add(request.name)
            try:
                await stream.send_message(shop.Item())
                await anyio.sleep_forever()
            finally:
                subscribers.remove(request.name)

    async with ChannelFor([Shop()]) as channel:
        stream = shop.services.ShopStub(channel).trade()
        await stream.send_message(shop.Item("ann"))
        await stream.recv_message()
        assert subscribers == {"ann"}
        del stream
        gc.collect()
        await anyio.sleep(100)
        assert not subscribers


async def test_dropped_call_with_a_complete_request_commits(shop, committer, virtual_time):
    async with ChannelFor([committer]) as channel:
        await shop.services.ShopStub(channel).trade().send_message(shop.Item(), end=True)
        await anyio.sleep(20)
    assert committer.commits == 1


async def test_call_that_is_left_after_its_last_reply_commits(shop, committer, virtual_time):
    async with ChannelFor([committer]) as channel:
        async with shop.services.ShopStub(channel).trade() as stream:
            await stream.send_message(shop.Item(), end=True)
            await stream.recv_message()
        await anyio.sleep(20)
    assert committer.commits == 1


async def test_grpclib_call_that_is_left_with_an_unread_reply_commits(shop, committer, virtual_time):
    async with grpclib_testing.ChannelFor([committer]) as channel:
        async with shop.services.ShopStub(channel).trade() as stream:
            await stream.send_message(shop.Item())
            await stream.send_message(shop.Item(), end=True)
            await stream.recv_message()
        await anyio.sleep(20)
    assert committer.commits == 1


async def test_endless_response_can_be_left(shop, virtual_time):
    class Shop(shop.services.ShopBase):
        async def trade(self, stream):
            while True:
                await stream.send_message(shop.Item())
                await anyio.sleep(1)

    async with ChannelFor([Shop()]) as channel:
        with anyio.move_on_after(20) as scope:
            async with shop.services.ShopStub(channel).trade() as stream:
                await stream.send_message(shop.Item(), end=True)
                async for _ in stream:
                    break
    assert not scope.cancelled_caught


async def test_reader_in_another_task_gets_its_reply_after_the_block_is_left(shop, virtual_time):
    replies = []

    class Shop(shop.services.ShopBase):
        async def trade(self, stream):
            [item] = [item async for item in stream]
            await anyio.sleep(1)
            await stream.send_message(item)

    async def read(stream):
        replies.append(await stream.recv_message())

    async with ChannelFor([Shop()]) as channel, anyio.create_task_group() as tasks:
        async with shop.services.ShopStub(channel).trade() as stream:
            await stream.send_message(shop.Item("tea"), end=True)
            tasks.start_soon(read, stream)
            await anyio.sleep(0.1)
    assert replies == [shop.Item("tea")]


async def test_export_that_is_read_at_one_row_a_second_is_complete(shop, virtual_time):
    class Shop(shop.services.ShopBase):
        async def trade(self, stream):
            for _ in range(600):
                await stream.send_message(shop.Item("x" * 1_000))

    async with ChannelFor([Shop()]) as channel:
        rows = [await anyio.sleep(1) async for _ in shop.services.ShopStub(channel).trade([])]
    assert len(rows) == 600


@only_asyncio
async def test_cancelled_asyncio_handler_can_await_in_its_cleanup(shop):
    subscribers, subscribed, ended = set(), asyncio.Event(), asyncio.Event()

    class Shop(shop.services.ShopBase):
        async def get(self, request):
            asyncio.current_task().add_done_callback(lambda _: ended.set())
            subscribers.add(request.name)
            subscribed.set()
            try:
                await asyncio.Future()
            finally:
                for _ in range(10):  # a round trip to a broker
                    await asyncio.sleep(0)
                subscribers.remove(request.name)

    async with ChannelFor([Shop()]) as channel:
        call = asyncio.ensure_future(shop.services.ShopStub(channel).get(shop.Item("ann")))
        await subscribed.wait()
        call.cancel()
        await ended.wait()
    assert not subscribers


@only_asyncio
async def test_grpclib_channel_that_rejects_its_server_sends_nothing(shop):
    arrived = []

    class Shop(shop.services.ShopBase):
        async def get(self, request):
            arrived.append(request)
            return request

    class Pinned(grpclib_client.Channel):
        async def _create_connection(self):
            raise PermissionError("this server is not allowed")

    async with grpclib_server.Server([Shop()]) as server:
        await server.start("127.0.0.1", 0)
        async with Pinned(*server._server.sockets[0].getsockname()) as channel:
            with pytest.raises(PermissionError):
                await shop.services.ShopStub(channel).get(shop.Item())
    assert not arrived


async def test_certificate_provider_does_not_hold_the_event_loop(free_tcp_port):
    threads = []
    tls = TlsConfig(provider=lambda: threads.append(threading.current_thread()))
    async with Channel(f"127.0.0.1:{free_tcp_port}", tls=tls):
        pass
    [thread] = threads
    assert thread is not threading.current_thread()


async def test_unimplemented_streaming_method_needs_no_thread(shop):
    class NoThreads(Executor):
        def submit(self, function, /, *arguments):
            raise AssertionError("a thread was requested")

    class Shop(shop.services.ShopBase): ...

    async with Server([Shop()], executor=NoThreads()) as server:
        [address] = await server.listen("127.0.0.1:0")
        async with Channel(address) as channel, shop.services.ShopStub(channel).trade() as stream:
            with pytest.raises(RpcError, match="UNIMPLEMENTED"):
                await stream.recv_message()


async def test_context_variable_of_a_plain_handler_reaches_the_coroutine_that_it_returns(shop):
    tenant = ContextVar("tenant", default="nobody")

    class Shop(shop.services.ShopBase):
        def get(self, request):
            tenant.set(request.name)
            return self._get()

        async def _get(self):
            return shop.Item(tenant.get())

    async with ChannelFor([Shop()]) as channel:
        assert await shop.services.ShopStub(channel).get(shop.Item("ann")) == shop.Item("ann")


async def test_async_handler_that_returns_a_generator_does_not_end_with_ok(shop, caplog):
    class Shop(shop.services.ShopBase):
        async def trade(self, stream):
            return (item async for item in stream)

    async with ChannelFor([Shop()]) as channel:
        with pytest.raises(RpcError, match="UNKNOWN"):
            _ = [item async for item in shop.services.ShopStub(channel).trade([shop.Item()])]
    assert "must use 'yield'" in caplog.text
