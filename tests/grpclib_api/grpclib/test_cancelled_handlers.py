"""A handler that was cancelled has time for its clean-up, and the server does not wait for ever."""

from contextlib import suppress

import anyio
import pytest

from orbit_net.grpclib.server import CLEANUP, Server
from orbit_net.grpclib.testing import ChannelFor
from orbit_net.testing import virtual_time

pytestmark = [pytest.mark.anyio, pytest.mark.once]


def relay(plugin, say):
    """Return a service whose unary method is ``say``."""

    class Relay(plugin.RelayBase):
        Count = Sum = Chat = None

        async def Say(self, stream):  # noqa: N802
            await say(stream)

    return Relay()


@pytest.fixture
def endless(plugin):
    """A service whose clean-up never ends by itself, and the times at which each step of it was cancelled."""
    times = []

    async def say(stream):
        note = await stream.recv_message()
        if note.text:
            await stream.send_message(plugin.Reply(text=note.text))
            return
        for _ in range(2):
            with suppress(anyio.get_cancelled_exc_class()):  # it does not want to end
                await anyio.sleep_forever()
            times.append(anyio.current_time())

    return relay(plugin, say), times


@pytest.mark.slow
@pytest.mark.parametrize("ends", ["client", "server"])
async def test_endless_cleanup_of_a_cancelled_handler_is_cut_off(plugin, endless, ends, anyio_backend_name):
    """It is cut off when its time is up, on asyncio; on trio every wait is cancelled at once, as always there."""
    service, times = endless
    async with virtual_time(), ChannelFor([service]) as channel:
        stub = plugin.RelayStub(channel)
        with anyio.move_on_after(5):
            await stub.Say(plugin.Note())
        began = anyio.current_time()
        if ends == "client":
            while len(times) < 2:
                await anyio.sleep(1)
            assert (await stub.Say(plugin.Note(text="next"))).text == "next"
    assert times == [began, began + (CLEANUP if anyio_backend_name == "asyncio" else 0)]


@pytest.mark.slow
async def test_server_close_cancels_a_handler_that_has_already_responded(plugin):
    answered, ended = anyio.Event(), anyio.Event()

    async def say(stream):
        await stream.recv_message()
        await stream.send_message(plugin.Reply())
        await stream.send_trailing_metadata()
        answered.set()
        try:
            await anyio.sleep_forever()
        finally:
            ended.set()

    pair = ChannelFor([relay(plugin, say)])
    async with pair as channel:
        await plugin.RelayStub(channel).Say(plugin.Note())
        await answered.wait()
        pair._server.close()
        await ended.wait()


@pytest.mark.slow
async def test_server_close_without_wait_closed_leaves_no_tasks(plugin):
    before = {task.id for task in anyio.get_running_tasks()}
    server = Server([relay(plugin, None)])
    await server.start("127.0.0.1", 0)
    server.close()
    while {task.id for task in anyio.get_running_tasks()} - before:
        await anyio.sleep(0)
