"""The network of the simulation: packets and byte streams under bad conditions, and gRPC over them."""

import anyio
import pytest

from orbit_net.client import Channel
from orbit_net.errors import ConnectError, OrbitError
from orbit_net.server import Server
from support.echo import Echo, EchoStub, RawCodec
from support.simulation import Conditions, World

pytestmark = pytest.mark.once


@pytest.fixture
def world():
    """Two machines, ``a`` and ``b``."""
    with World(1) as world:
        for name in "ab":
            world.host(name)
        yield world


def packets(world, count=200):
    """Send numbered packets from a to b; return what arrives."""
    arrived = []

    async def listen():
        world.network.listen(world.hosts["b"], arrived.append)
        await anyio.sleep_forever()

    async def send():
        for number in range(count):
            world.network.send(world.hosts["a"], "b", number)
            await anyio.sleep(0.001)

    world.hosts["b"].boot(listen)
    world.hosts["a"].boot(send)
    return arrived


def test_simulated_network_drops_duplicates_and_reorders_packets(world):
    world.network.conditions = Conditions(loss=0.2, repeat=0.2, spread=0.02)
    arrived = packets(world)
    world.run(5)
    assert 120 < len(set(arrived)) < 200
    assert len(arrived) > len(set(arrived))
    assert arrived != sorted(arrived)


def test_simulated_one_way_partition_drops_packets_until_healed(world):
    arrived = packets(world)
    world.after(0.05, world.network.deafen, "b")
    world.after(0.1, world.network.heal)
    world.run(1)
    assert arrived == [*range(49), *range(100, 200)]


async def read_all(stream, into):
    """Receive until the end, and close."""
    async with stream:
        async for data in stream:
            into.append(data)


def test_simulated_tcp_delivers_all_bytes_in_order_despite_loss_and_partitions(world):
    """What TCP promises holds: lost packets only take longer, and so does a cut that ends."""
    world.network.conditions = Conditions(loss=0.2, spread=0.02)
    received, took = [], []

    async def serve():
        world.network.serve(world.hosts["b"], "b:1", lambda stream: read_all(stream, received))
        await anyio.sleep_forever()

    async def send():
        stream = await world.network.connect(world.hosts["a"], "b:1")
        async with stream:
            for number in range(100):
                await stream.send(b"%d," % number * 500)
        took.append(anyio.current_time())

    world.hosts["b"].boot(serve)
    world.run(0.1)
    world.hosts["a"].boot(send)
    world.after(0.4, world.network.split, "a")
    world.after(9, world.network.heal)
    world.run(60)
    assert b"".join(received) == b"".join(b"%d," % number * 500 for number in range(100))
    assert took[0] > 5


@pytest.mark.parametrize(
    ("end", "seconds", "error"),
    [("kill", 0.1, anyio.EndOfStream), ("crash", 30, None)],
)
def test_simulated_kill_closes_streams_but_power_loss_is_silent(world, end, seconds, error):
    found = []

    async def connect():
        stream = await world.network.connect(world.hosts["a"], "b:1")
        await stream.send(b"hello")
        try:
            await stream.receive()
        except Exception as raised:  # noqa: BLE001 - the test looks at it
            found.append(type(raised))

    async def serve():
        world.network.serve(world.hosts["b"], "b:1", lambda stream: anyio.sleep_forever())
        await anyio.sleep_forever()

    world.hosts["b"].boot(serve)
    world.run(0.1)
    world.hosts["a"].boot(connect)
    world.run(1)
    getattr(world.hosts["b"], end)()
    world.run(world.now + seconds)
    assert found == ([error] if error else [])


def test_simulated_host_restart_resets_its_old_tcp_connections(world):
    """What the old process had is unknown to the new one."""
    found = []

    async def connect():
        stream = await world.network.connect(world.hosts["a"], "b:1")
        try:
            while True:
                await stream.send(b"hello")
                await anyio.sleep(1)
        except anyio.BrokenResourceError:
            found.append(round(anyio.current_time()))
        with pytest.raises(ConnectError):
            await world.network.connect(world.hosts["a"], "b:1")
        found.append("refused")

    async def serve():
        world.network.serve(world.hosts["b"], "b:1", lambda stream: anyio.sleep_forever())
        await anyio.sleep_forever()

    world.hosts["b"].boot(serve)
    world.run(0.1)
    world.hosts["a"].boot(connect)
    world.after(2, world.hosts["b"].crash)
    world.after(4, world.hosts["b"].boot, anyio.sleep_forever)
    world.run(60)
    assert 4 < found[0] < 10
    assert found[1:] == ["refused"]


@pytest.mark.slow
def test_grpc_calls_recover_from_a_server_crash_on_the_simulated_network(world):
    a, b = world.hosts.values()
    answers = []

    async def serve():
        async with Server([Echo()], codec=RawCodec()) as server:
            world.network.serve(b, "b:1", server.serve_stream)
            await anyio.sleep_forever()

    async def call():
        async with Channel("b:1", codec=RawCodec(), connector=lambda: world.network.connect(a, "b:1")) as channel:
            for number in range(60):
                try:
                    answers.append(await EchoStub(channel).unary(b"%d" % number, timeout=2.0))
                except OrbitError as error:
                    answers.append(error)
                await anyio.sleep(0.5)

    b.boot(serve)
    world.run(0.1)
    a.boot(call)
    world.after(5, b.crash)
    world.after(10, b.boot, serve)
    world.run(200)
    assert len(answers) == 60
    assert answers[:10] == [b"%d" % number for number in range(10)]
    assert answers[-20:] == [b"%d" % number for number in range(40, 60)]
    assert any(isinstance(answer, OrbitError) for answer in answers)
