"""Resources that outlive their event loop, or are used from another one."""

import asyncio
import gc
import subprocess
import sys
import warnings

import anyio
import pytest

from orbit_net._rpc.client.request_sender import RequestSender
from orbit_net.client import Channel
from orbit_net.errors import ConfigurationError
from orbit_net.model import AddressableReference, StringKey
from orbit_net.server import Server
from orbit_net.testing import ChannelFor
from support.echo import Echo, EchoStub, RawCodec
from support.loops import NEEDS_UVLOOP
from support.resources import LIVES
from support.timeouts import HANG

pytestmark = pytest.mark.once

LOOPS = {
    "asyncio": {"backend": "asyncio"},
    "trio": {"backend": "trio"},
    "uvloop": {"backend": "asyncio", "backend_options": {"use_uvloop": True}},
}
EACH_LOOP = pytest.mark.parametrize("loop", ["asyncio", "trio", pytest.param("uvloop", marks=NEEDS_UVLOOP)])

TOLD = {
    "ActorNode": "an actor node",
    "ActorServer": "an actor server",
    "Channel": "a channel",
    "ChannelFor": "a ChannelFor",
    "ConnectionPool": "a pool",
    "DurableParticipants": "a set of participants",
    "EtcdNodeResolver": "a resolver",
    "GrpcTransactionMessageSender": "a sender",
    "RaftConsensus": "a RaftConsensus",
    "Server": "a server",
    "TransactionCoordinator": "a coordinator",
    "TransactionNode": "a transaction node",
}
"""What each is called by the warning. Those that are missing have nothing in the background until they are used."""


def unclosed(warning):
    return str(warning).partition(" was not closed")[0]


@pytest.fixture
def told():
    """A function that returns the warnings so far: the name of an unclosed resource, or else the whole text."""
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        texts = []
        yield lambda: texts.extend(unclosed(warning.message) for warning in caught) or caught.clear() or texts


@pytest.mark.slow
@EACH_LOOP
@pytest.mark.parametrize("name", LIVES)
def test_async_resource_left_open_when_its_loop_ends_warns_exactly_once(name, loop, told):
    life = LIVES[name]()
    anyio.run(life.open, **LOOPS[loop])
    expected = [TOLD[name]] if name in TOLD else []
    assert told() == expected
    life.close()
    anyio.run(life.aclose, **LOOPS[loop])
    gc.collect()
    assert told() == expected


@pytest.mark.slow
@EACH_LOOP
def test_event_loop_ending_while_a_channel_connects_causes_only_a_resource_warning(loop, told):
    async def main(steps):
        channel = await ChannelFor([Echo()], codec=RawCodec()).open()
        channel.connect()
        for _ in range(steps):
            await anyio.lowlevel.checkpoint()

    for steps in range(20):
        anyio.run(main, steps, **LOOPS[loop])
    # The streams in memory of a task that never ran are closed by nobody, and anyio says so.
    assert {text for text in told() if "Unclosed" not in text} == {"a ChannelFor"}


@EACH_LOOP
def test_handlers_cancelled_by_the_end_of_the_loop_log_nothing(loop, told, caplog):
    begun = []

    class Patient(Echo):
        async def chat(self, stream):
            begun.append(stream)
            await anyio.sleep_forever()

    async def main():
        stub = EchoStub(await ChannelFor([Patient()], codec=RawCodec()).open())
        calls = [stub.chat() for _ in range(20)]
        for call in calls:
            await call.__aenter__()
            await call.send_request()
        while len(begun) < 20:
            await anyio.lowlevel.checkpoint()

    anyio.run(main, **LOOPS[loop])
    assert caplog.records == []
    assert told()


@pytest.fixture
def two_loops():
    """Two event loops of asyncio, each of which runs when it is told to."""
    with asyncio.Runner() as first, asyncio.Runner() as second:
        yield first, second


def test_call_from_another_event_loop_fails_and_leaves_the_channel_usable(two_loops):
    first, second = two_loops
    pair = ChannelFor([Echo()], codec=RawCodec())
    stub = EchoStub(first.run(pair.open()))
    for _ in range(2):  # without a connection, and with one
        with pytest.raises(ConfigurationError, match=r"channel.*event loop"):
            second.run(stub.unary(b"x"))
        assert first.run(stub.unary(b"x")) == b"x"
    first.run(pair.aclose())


async def transact(node):
    """Commit something with one participant."""
    async with node.coordinator.transaction() as transaction:
        await transaction.add_operation(AddressableReference("Account", StringKey("a")), "debit", {})


USES = {
    "ConnectionPool": lambda pool: pool.get_connection("127.0.0.1:1"),
    "RaftConsensus": lambda consensus: consensus.read_index(),
    "Server": lambda server: server.listen("127.0.0.1:0"),
    "TransactionNode": transact,
}


@pytest.mark.parametrize("name", USES)
def test_using_an_async_resource_from_another_event_loop_is_rejected(name, two_loops):
    first, second = two_loops
    life = LIVES[name]()
    opened = first.run(life.open())

    async def use():
        await USES[name](opened)

    with pytest.raises(ConfigurationError, match="belongs to the event loop"):
        second.run(use())
    first.run(life.aclose())


@pytest.mark.slow
@pytest.mark.parametrize("name", TOLD)
def test_closing_an_async_resource_from_another_event_loop_is_rejected(name, two_loops):
    first, second = two_loops
    life = LIVES[name]()
    first.run(life.open())
    with pytest.raises(ConfigurationError, match="belongs to the event loop"):
        second.run(life.aclose())
    first.run(life.aclose())
    assert len(asyncio.all_tasks(first.get_loop())) == 0


@pytest.mark.parametrize("kind", [Channel, Server])
def test_async_resource_opens_and_closes_in_separate_runs_of_one_event_loop(kind, two_loops):
    """As in the cells of a notebook."""
    runner, _ = two_loops
    life = LIVES[kind.__name__]()
    runner.run(life.__aenter__())
    runner.run(life.__aexit__(None, None, None))
    life = LIVES[kind.__name__]()
    runner.run(life.open())
    life.close()
    runner.run(life.aclose())
    assert len(asyncio.all_tasks(runner.get_loop())) == 0


PROGRAM = """
import logging, sys, warnings
import anyio
from orbit_net.client import Channel
from orbit_net.health import OrbitHealthService
from orbit_net.proto.orbit.shared import HealthCheckRequest
from orbit_net.proto.orbit.shared.services import HealthServiceStub
from orbit_net.server import Server

logging.basicConfig(level=logging.WARNING)
warnings.simplefilter("always", ResourceWarning)

async def main():
    server = await Server([OrbitHealthService()]).open()
    [target] = await server.listen("127.0.0.1:0")
    channel = await Channel(target).open()
    print((await HealthServiceStub(channel).check(HealthCheckRequest(service="orbit"))).status.name)

anyio.run(main, backend=sys.argv[1])
print("ended")
"""


@pytest.mark.release
@pytest.mark.parametrize("loop", ["asyncio", "trio"])
def test_program_that_closes_nothing_exits_with_only_resource_warnings(loop):
    done = subprocess.run(
        [sys.executable, "-c", PROGRAM, loop], capture_output=True, text=True, timeout=HANG, check=False
    )
    assert (done.returncode, done.stdout) == (0, "SERVING\nended\n")
    told = [line.partition("ResourceWarning: ")[2] for line in done.stderr.splitlines() if "ResourceWarning" in line]
    assert sorted(map(unclosed, told)) == ["a channel", "a server"]
    assert "Traceback" not in done.stderr


def test_request_sender_can_be_stopped_after_its_loop_has_ended(anyio_backend):
    """The garbage collector does that when it finds an abandoned bidirectional call."""

    async def make():
        return RequestSender(None, None, [], end=None, wait_for_room=None)

    sender = anyio.run(make, backend=anyio_backend)
    sender.stop()
    assert sender._stopped
