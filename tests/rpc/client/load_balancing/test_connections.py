"""Racing, sharing, idling and closing the connections of a channel with several addresses."""

import anyio
import pytest

from orbit_net.client import (
    BackoffPolicy,
    Channel,
    ChannelSettings,
    Connectivity,
    LeastRequest,
    PickFirst,
    Resolution,
    ResolvedEndpoint,
    RingHash,
    RoundRobin,
    SubchannelPool,
    TlsConfig,
)
from orbit_net.errors import ConfigurationError, ConnectError, RpcError
from orbit_net.net import TcpAddress, connect, parse_target
from orbit_net.server import Server
from orbit_net.status import Status
from support.echo import Echo, EchoStub, RawCodec
from support.fleet import FAST, fleet, ready, servers_only
from support.memory import memory_pair
from support.settle import until
from support.timeouts import HANG

pytestmark = [pytest.mark.anyio, pytest.mark.once]


class Dial:
    """Opens streams in memory to a server; some addresses hang, refuse, or never say SETTINGS."""

    def __init__(self, tasks, server, **behaviours):
        self.order = []
        self.times = []
        self.cancelled = []
        self.mute = []
        self._tasks = tasks
        self._server = server
        self._behaviours = behaviours

    async def __call__(self, address):
        self.order.append(address.host)
        self.times.append(anyio.current_time())
        behaviour = self._behaviours.get(address.host)
        if behaviour == "hangs":
            try:
                await anyio.sleep_forever()
            finally:
                self.cancelled.append(address.host)
        if behaviour == "refuses":
            raise ConnectError(f"{address.host} refuses")
        ours, theirs = memory_pair()
        if behaviour == "mute":
            self.mute.append(theirs)
        else:
            self._tasks.start_soon(self._server.serve_stream, theirs)
        return ours


class Three:
    """Gives three addresses as one list."""

    authority = "three"

    async def resolve(self):
        hosts = ("10.0.0.1", "10.0.0.2", "10.0.0.3")
        return Resolution(endpoints=[ResolvedEndpoint(addresses=(TcpAddress(host, 1),)) for host in hosts])


async def dialled(call, *, balancing=None, **behaviours):
    """Run ``call(dial, channel, stub)`` with hosts that behave as told; b is 10.0.0.2, and so on."""
    named = {f"10.0.0.{'abc'.index(key) + 1}": value for key, value in behaviours.items()}
    async with Server([Echo()], codec=RawCodec()) as server, anyio.create_task_group() as tasks:
        dial = Dial(tasks, server, **named)
        options = {"resolver": Three(), "dial": dial, "codec": RawCodec(), "settings": FAST}
        async with Channel("three", balancing=balancing, **options) as channel:
            await call(dial, channel, EchoStub(channel, timeout=10))
        for stream in dial.mute:
            await stream.aclose()
        server.close()


@pytest.mark.slow
@pytest.mark.parametrize("behaviour", ["hangs", "mute"])
@pytest.mark.usefixtures("virtual_time")
async def test_pick_first_races_next_address_after_250_ms_without_a_handshake(behaviour):
    async def call(dial, channel, stub):
        assert await stub.unary(b"x") == b"x"
        assert dial.order == ["10.0.0.1", "10.0.0.2"]
        assert dial.times[1] - dial.times[0] == pytest.approx(0.25)
        if behaviour == "hangs":
            assert dial.cancelled == ["10.0.0.1"]
        [subchannel] = channel.transport.subchannels
        assert subchannel.route == "10.0.0.2:1"
        await until(lambda: len(subchannel._connections) == 1)

    await dialled(call, a=behaviour)


@pytest.mark.usefixtures("virtual_time")
async def test_pick_first_tries_next_address_immediately_after_connection_refused():
    async def call(dial, channel, stub):
        assert await stub.unary(b"x") == b"x"
        assert dial.order == ["10.0.0.1", "10.0.0.2", "10.0.0.3"]
        assert dial.times[2] == dial.times[0]

    await dialled(call, balancing=PickFirst(attempt_delay=2.0), a="refuses", b="refuses")


async def test_call_fails_with_last_connect_error_when_all_addresses_refuse():
    async def call(dial, channel, stub):
        with pytest.raises(RpcError, match=r"10\.0\.0\.3 refuses") as raised:
            await stub.unary(b"x")
        assert raised.value.status is Status.UNAVAILABLE
        assert channel.state is Connectivity.TRANSIENT_FAILURE
        await until(lambda: len(dial.order) >= 3)

    await dialled(call, a="refuses", b="refuses", c="refuses")


async def test_closing_the_channel_cancels_all_racing_connection_attempts():
    async def call(dial, channel, stub):
        async with anyio.create_task_group() as tasks:

            async def fails():
                with pytest.raises(RpcError, match="the channel is closed"):
                    await stub.unary(b"x")

            tasks.start_soon(fails)
            await until(lambda: len(dial.order) == 3)
            channel.close()
        await until(lambda: len(dial.cancelled) == 3)

    await dialled(call, balancing=PickFirst(attempt_delay=0.1), a="hangs", b="hangs", c="hangs")


async def test_round_robin_falls_back_to_the_second_address_of_an_endpoint():
    class Two:
        authority = "two"

        async def resolve(self):
            first = ResolvedEndpoint(addresses=(TcpAddress("10.0.0.1", 1), TcpAddress("10.0.0.2", 1)))
            return Resolution(endpoints=[first, ResolvedEndpoint(addresses=(TcpAddress("10.0.0.3", 1),))])

    async with Server([Echo()], codec=RawCodec()) as server, anyio.create_task_group() as tasks:
        dial = Dial(tasks, server, **{"10.0.0.1": "refuses"})
        async with Channel("two", resolver=Two(), dial=dial, codec=RawCodec(), balancing=RoundRobin()) as channel:
            channel.connect()
            await until(lambda: ready(channel) == 2)
            assert await EchoStub(channel).unary(b"x") == b"x"
        server.close()


async def test_idle_backends_stay_disconnected_until_next_call_reconnects_all():
    settings = ChannelSettings(idle_timeout=0.05)
    async with fleet(3, balancing=RoundRobin(), settings=settings) as (_, channel, stub):
        await stub.unary(b"x")
        await until(lambda: all(one.rested for one in channel.transport.subchannels))
        assert channel.state is Connectivity.IDLE
        for _ in range(50):
            await anyio.lowlevel.checkpoint()
        assert not any(one._connections for one in channel.transport.subchannels)
        made = set()
        for one in channel.transport.subchannels:  # they rest again soon, and need not be ready at one time
            one.observers += (lambda one: made.add(one) if one.state is Connectivity.READY else None,)
        assert await stub.unary(b"x") in (b"0", b"1", b"2")
        await until(lambda: len(made) == 3)


@pytest.mark.slow
async def test_backend_that_went_down_while_idle_is_redialed_until_it_returns():
    settings = ChannelSettings(idle_timeout=0.05, backoff=FAST.backoff)
    async with fleet(2, balancing=RoundRobin(), settings=settings) as (servers, channel, stub):
        await stub.unary(b"x")
        await until(lambda: all(one.rested for one in channel.transport.subchannels))
        await servers.stop(1)
        assert await stub.unary(b"x") == b"0"
        await until(lambda: channel.transport.subchannels[1].last_error is not None)
        await servers.start(1)
        await until(lambda: channel.transport.subchannels[1].last_error is None)


async def test_channels_share_pooled_subchannels_until_the_last_channel_closes():
    async with servers_only(2) as servers, SubchannelPool() as pool:
        options = {"codec": RawCodec(), "settings": FAST, "subchannels": pool, "balancing": RoundRobin()}
        async with Channel(servers.static, **options) as first:
            assert "of 0" in repr(pool)
            await EchoStub(first).unary(b"x")
            async with Channel(servers.static, **options) as second:
                await EchoStub(second).unary(b"x")
                await until(lambda: ready(first) == ready(second) == 2)
                assert first.transport.subchannels == second.transport.subchannels == pool.subchannels
                other = {**options, "settings": ChannelSettings(stream_window=100_000)}
                async with Channel(servers.static, **other) as third:
                    third.connect()
                    await until(lambda: ready(third) == 2)
                    assert len(pool.subchannels) == 4
                async with EchoStub(second).chat() as call:
                    await call.send_message(b"1")
                    assert await call.recv_message() == b"1"
                assert len(pool.subchannels) == 2
            assert ready(first) == 2, "the other channel has left, and the connections stay"
            assert await EchoStub(first).unary(b"x") in (b"0", b"1")
        assert not pool.subchannels
        await until(lambda: not any(one._connections for one in pool._retired))
    with pytest.raises(ConfigurationError, match="entered once"):
        async with pool:
            pass


async def test_call_fails_if_its_subchannel_pool_is_not_open():
    async with servers_only(1) as servers:
        async with Channel(servers.static, codec=RawCodec(), subchannels=SubchannelPool()) as channel:
            with pytest.raises(RpcError, match=r"pool.*not open"):
                await EchoStub(channel, timeout=10).unary(b"x")


async def test_closing_a_subchannel_pool_shuts_down_its_channels():
    async with servers_only(1) as servers, anyio.create_task_group() as tasks:
        pool, closed = SubchannelPool(), anyio.Event()

        async def own(*, task_status):
            async with pool:
                task_status.started()
                await closed.wait()

        await tasks.start(own)
        async with Channel(servers.static, codec=RawCodec(), subchannels=pool, balancing=RoundRobin()) as channel:
            stub = EchoStub(channel, timeout=10)
            assert await stub.unary(b"x") == b"0"
            closed.set()
            await until(lambda: channel.state is Connectivity.SHUTDOWN)
            for patient in (False, True):
                with pytest.raises(RpcError, match="the channel is closed"):
                    await stub.with_options(wait_for_ready=patient).unary(b"x")


@pytest.mark.slow
async def test_each_backend_certificate_is_verified_against_its_resolved_name(site):
    async with servers_only(2, tls=site.for_mtls()) as servers:
        port = [target.rpartition(":")[2] for target in servers.targets]
        target = f"static:127.0.0.1:{port[0]},localhost:{port[1]}"
        tls = site.with_certificate()
        async with SubchannelPool() as pool:
            options = {"codec": RawCodec(), "tls": tls, "balancing": RoundRobin(), "subchannels": pool}
            async with Channel(target, **options) as one, Channel(target, **options) as two:
                for channel in (one, two):
                    channel.connect()
                    await until(lambda channel=channel: ready(channel) == 2)
                    assert await EchoStub(channel).unary(b"x") in (b"0", b"1")
                assert one.tls is two.tls
                assert len(pool.subchannels) == 2

        class Elsewhere:
            authority = "elsewhere"

            async def resolve(self):
                address = parse_target(servers.targets[0])
                return Resolution(endpoints=[ResolvedEndpoint(addresses=(address,), server_name="other.test")])

        async with Channel(
            "x", resolver=Elsewhere(), codec=RawCodec(), tls=tls, settings=FAST, balancing=RoundRobin()
        ) as channel:
            with pytest.raises(RpcError, match=r"other\.test"):
                await EchoStub(channel, timeout=10).unary(b"x")
    assert isinstance(tls, TlsConfig)


async def test_authority_defaults_to_first_static_address_unless_configured():
    assert Channel("static:a:1,b:2").context.methods.authority == b"a:1"
    assert Channel("static:a:1,b:2", settings=ChannelSettings(authority="shop")).context.methods.authority == b"shop"


@pytest.mark.parametrize("balancing", [RoundRobin(), LeastRequest(), RingHash()])
async def test_call_abandoned_while_connecting_is_removed_from_balancer_queues(balancing):
    gate = anyio.Event()

    async def slowly(address):
        await gate.wait()
        return await connect(address)

    async with servers_only(2) as servers:
        async with Channel(servers.static, codec=RawCodec(), dial=slowly, balancing=balancing) as channel:
            stub = EchoStub(channel)
            with anyio.move_on_after(0.02):
                await stub.unary(b"x")
            with pytest.raises(RpcError, match="Deadline exceeded"):
                await stub.with_options(timeout=0.02).unary(b"x")
            assert not channel.transport._pick_queue
            assert not len(channel.transport._stream_queues)
            gate.set()
            assert await stub.with_options(timeout=10).unary(b"x") in (b"0", b"1")


async def test_unbalanced_channel_reports_connectivity_states_from_idle_to_shutdown():
    # A failure that passes before the watching task has its turn is left out.
    slow = ChannelSettings(backoff=BackoffPolicy(initial=HANG, maximum=HANG))
    async with servers_only(1) as servers, Channel(servers.targets[0], codec=RawCodec(), settings=slow) as channel:
        seen = []

        async def watch():
            async for state in channel.states():
                seen.append(state)  # noqa: PERF401 - it is looked at while it grows

        async with anyio.create_task_group() as tasks:
            tasks.start_soon(watch)
            await until(lambda: seen == [Connectivity.IDLE])
            channel.connect()
            assert await channel.wait_for_state_change(Connectivity.IDLE) is Connectivity.CONNECTING
            await until(lambda: seen[-1] is Connectivity.READY)
            assert channel.subchannel is channel.transport
            await servers.stop(0)
            await until(lambda: seen[-1] is Connectivity.IDLE)
            channel.connect()
            await until(lambda: Connectivity.TRANSIENT_FAILURE in seen)
            channel.close()
            await until(lambda: seen[-1] is Connectivity.SHUTDOWN)
        channel.connect()
        assert channel.state is Connectivity.SHUTDOWN
        with pytest.raises(ConfigurationError, match="SHUTDOWN"):
            await channel.wait_for_state_change(Connectivity.SHUTDOWN)


async def test_watching_the_state_of_an_unopened_channel_raises():
    channel = Channel("127.0.0.1:1", codec=RawCodec())
    with pytest.raises(ConfigurationError, match="not open"):
        await channel.wait_for_state_change(Connectivity.IDLE)
    with pytest.raises(ConfigurationError, match="not open"):
        channel.states()
