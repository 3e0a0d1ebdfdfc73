"""Windows that follow the link, with a real client and server. Times are virtual."""

import pickle
from contextlib import AsyncExitStack
from dataclasses import replace
from functools import partial
from types import SimpleNamespace
from unittest.mock import Mock

import anyio
import pytest

from orbit_net._orbit_node.node.parts import server_settings as node_settings
from orbit_net._rpc.http2 import H2Connection, WireSettings
from orbit_net._rpc.http2.adaptive_window import AdaptiveFlowControl
from orbit_net._rpc.http2.receive_window import ReceiveWindow
from orbit_net.client import ChannelSettings, TransportConfig
from orbit_net.grpcio._options import _Options, _settings
from orbit_net.grpcio._server_core import settings_of
from orbit_net.grpclib.config import Configuration, channel_settings, server_settings
from orbit_net.node import NodeConfig, NodeSettings
from orbit_net.server import PeerTimeoutSettings, ServerSettings
from support import rawframes as raw
from support.slow_link import SlowLink, linked
from support.transfers import (
    MB,
    PIECE,
    Bulk,
    beside,
    concurrently,
    feed,
    stream_down,
    stream_up,
    timed,
    unary_down,
    unary_up,
)
from support.wirechecks import assert_sound

pytestmark = pytest.mark.anyio

WINDOW = 262_144
QUEUED = 65_536 + 2 * PIECE
"""What a sender holds beyond the window."""
SINGLE = [unary_down, unary_up, stream_down, stream_up]


@pytest.mark.slow
@pytest.mark.parametrize("rtt", [0.02, 0.2])
@pytest.mark.parametrize("transfer", [*SINGLE, partial(concurrently, 4, unary_up)])
async def test_transfer_fills_the_link_after_one_round_trip_and_at_once_when_warm(virtual_time, rtt, transfer):
    link = SlowLink(rtt, 100)
    async with linked(link, Bulk()) as (_, _, stub):
        await unary_down(stub, 0)
        assert await timed(transfer(stub, 4 * MB)) < 4 * MB / link.rate + 2 * rtt
        assert await timed(transfer(stub, 4 * MB)) < 4 * MB / link.rate + 1.1 * rtt


@pytest.mark.slow
@pytest.mark.parametrize("piece", [1_000, 250_000, 2 * MB])
async def test_stream_of_any_message_size_fills_the_link(virtual_time, piece):
    link = SlowLink(0.2, 50)
    async with linked(link, Bulk()) as (_, _, stub):
        await unary_down(stub, 0)
        assert await timed(stream_down(stub, 8 * MB, piece)) < 8 * MB / link.rate + 3 * link.rtt


@pytest.mark.slow
@pytest.mark.parametrize("adaptive", [None, False])
async def test_concurrent_large_replies_share_the_link(virtual_time, adaptive):
    link = SlowLink(0.3, 50)
    async with linked(link, Bulk(), channel_settings=ChannelSettings(adaptive_window=adaptive)) as (_, _, stub):
        await unary_down(stub, 0)
        assert await timed(concurrently(16, unary_down, stub, 16 * MB)) < 16 * MB / link.rate + 2 * link.rtt


@pytest.mark.release
async def test_transfers_in_both_directions_fill_the_link(virtual_time):
    link = SlowLink(0.1, 100, queue=0.3)
    async with linked(link, Bulk()) as (_, _, stub), anyio.create_task_group() as tasks:
        await unary_down(stub, 0)
        tasks.start_soon(stream_up, stub, 32 * MB)
        assert await timed(stream_down(stub, 32 * MB)) < 1.15 * 32 * MB / link.rate


@pytest.mark.slow
@pytest.mark.parametrize("transfer", SINGLE)
async def test_small_calls_do_not_queue_behind_a_transfer(virtual_time, transfer):
    link, large = SlowLink(0.1, 100, queue=0.3), {"max_receive_message": 20 * MB}
    settings = {"settings": ServerSettings(**large), "channel_settings": ChannelSettings(**large)}
    async with linked(link, Bulk(), **settings) as (_, _, stub):
        await unary_down(stub, 0)
        took, small = await beside(stub, transfer(stub, 16 * MB))
    assert took < 16 * MB / link.rate + 2 * link.rtt
    assert small < 1.3 * link.rtt


@pytest.mark.slow
@pytest.mark.parametrize("piece", [PIECE, 500_000])
async def test_window_of_a_slow_reader_does_not_grow(virtual_time, piece):
    async with linked(SlowLink(0.1, 1_000), service := Bulk()) as (_, _, stub), feed(stub, 99 * MB, piece) as call:
        for count in range(1, 7):
            await anext(call)
            await anyio.sleep(0.5)
            assert service.sent[0] - count * piece <= WINDOW + 65_536 + 2 * piece


@pytest.mark.slow
async def test_paused_streams_neither_slow_another_nor_grow_with_it(virtual_time):
    link = SlowLink(0.1, 100)
    async with linked(link, service := Bulk()) as (_, _, stub), AsyncExitStack() as stack:
        for _ in range(20):
            await anext(await stack.enter_async_context(feed(stub, 99 * MB)))
        await anyio.sleep(1)
        assert await timed(stream_down(stub, 8 * MB)) < 8 * MB / link.rate + 2.5 * link.rtt
        await anyio.sleep(1)
        assert max(service.sent[:20]) <= WINDOW + QUEUED


@pytest.mark.release
@pytest.mark.parametrize(("reads", "bound"), [(1, 24 * 2**20), (8, 88 * 2**20)], ids=["at once", "after growing"])
async def test_streams_that_pause_on_a_warm_connection_stay_within_the_bound_and_resume(virtual_time, reads, bound):
    async with linked(SlowLink(0.1, 1_000), service := Bulk()) as (_, _, stub), AsyncExitStack() as stack:
        await stream_down(stub, 8 * MB)
        calls = []
        for _ in range(40):
            calls.append(await stack.enter_async_context(feed(stub, 8 * MB)))
            for _ in range(reads):
                await anext(calls[-1])
        await unary_down(stub, MB)
        await anyio.sleep(5)
        assert sum(service.sent[1:]) <= 40 * (WINDOW + QUEUED + reads * PIECE) + bound
        for call in calls[0], calls[-1]:
            assert len([1 async for _ in call]) == 8 * MB // PIECE - reads


@pytest.mark.release
async def test_reader_that_slows_down_shows_progress_while_its_window_shrinks(virtual_time):
    settings = ServerSettings(patience=PeerTimeoutSettings(stall=60))
    async with linked(SlowLink(0.1, 20), Bulk(), settings=settings) as (_, _, stub):
        count = 0
        async for _ in feed(stub, 8 * MB):
            count += 1
            await anyio.sleep(5 if count > 10 else 0)
    assert count == 8 * MB // PIECE


@pytest.mark.slow
@pytest.mark.parametrize("given", [{"stream_window": WINDOW}, {"adaptive_window": False}])
async def test_window_that_a_program_has_set_stays_as_set(virtual_time, given):
    async with linked(SlowLink(0.1, 1_000), Bulk(), channel_settings=ChannelSettings(**given)) as (_, _, stub):
        await unary_down(stub, 0)
        assert await timed(stream_down(stub, 2 * MB)) > 2 * MB // WINDOW * 0.1


@pytest.mark.parametrize("kind", [ChannelSettings, ServerSettings])
@pytest.mark.parametrize(
    ("given", "adaptive"),
    [
        ({}, True),
        ({"stream_window": WINDOW}, False),
        ({"connection_window": 4_194_304}, False),
        ({"stream_window": 100, "adaptive_window": True}, True),
    ],
)
def test_copies_of_settings_keep_whether_a_window_was_set(kind, given, adaptive):
    for settings in replace(kind(), **given), pickle.loads(pickle.dumps(replace(kind(**given)))):
        assert settings.upkeep().adaptive_window is adaptive


@pytest.mark.parametrize(
    ("given", "adaptive"),
    [
        ({}, True),
        ({"bdp_probe": 0}, False),
        ({"lookahead_bytes": WINDOW}, False),
        ({"lookahead_bytes": WINDOW, "bdp_probe": 1}, True),
    ],
)
def test_grpcio_adapter_has_adaptive_windows_unless_an_option_fixes_them(given, adaptive):
    options = {f"grpc.http2.{name}": value for name, value in given.items()}
    assert settings_of(options, None).upkeep().adaptive_window is adaptive
    assert _settings(_Options(options.items()), None, "test").upkeep().adaptive_window is adaptive


@pytest.mark.parametrize("translate", [channel_settings, server_settings])
def test_grpclib_adapter_has_adaptive_windows_unless_one_is_configured(translate):
    assert translate(None).upkeep().adaptive_window
    assert translate(Configuration(_keepalive_time=60)).upkeep().adaptive_window
    assert not translate(Configuration(http2_stream_window_size=MB)).upkeep().adaptive_window


@pytest.mark.parametrize("adaptive", [True, False])
def test_server_of_a_node_follows_the_window_setting_of_its_transport(adaptive):
    config = NodeConfig(node=NodeSettings(name="a"), transport=TransportConfig(http2_adaptive_window=adaptive))
    assert node_settings(config).upkeep().adaptive_window is adaptive


def distant_server():
    wire = H2Connection(client=False, adaptive=True)
    wire.start(0.0)
    wire.tick(0.1)
    wire.receive_data(raw.PREFACE + raw.settings() + raw.settings(ack=True) + raw.headers(1))
    wire.data_to_send()
    return wire


def test_bdp_ping_needs_bulk_data_after_the_previous_acknowledgement():
    wire, frame = distant_server(), raw.data(1, raw.message(bytes(20_000)))

    def pings(data):
        wire.tick(wire.guard.now + 0.1)
        wire.receive_data(data)
        return raw.of_kind(wire.data_to_send(), raw.PING)

    assert not pings(frame)
    [(*_, opaque)] = pings(frame * 6)
    assert not pings(raw.ping(opaque, ack=True))
    assert len(pings(frame * 2)) == 1


def test_peer_that_ignores_a_lowered_initial_window_has_its_streams_reset():
    wire, body = distant_server(), raw.message(bytes(200_000))
    for _ in range(5):
        wire.receive_data(raw.data(1, body))
        wire.return_credit(1, len(body))
        wire.expect_message(1)
    wire.release(1)
    wire.receive_data(raw.headers(3))
    wire.expect_message(3)
    wire.data_to_send()
    for stream_id in range(5, 35, 2):
        wire.receive_data(raw.headers(stream_id) + raw.data(stream_id, body) * 9)
        assert_sound(wire)
    resets = raw.resets(wire.data_to_send())
    assert resets[0][0] > 15  # what may have been in flight is accepted
    assert resets[-1] == (33, raw.FLOW_CONTROL_ERROR)


def test_each_stream_grows_by_at_most_a_quarter_of_what_is_left_so_that_later_ones_can_too():
    flow = AdaptiveFlowControl(WireSettings(), {}, Mock())
    grown = []
    for stream_id in (1, 3, 5):
        window = ReceiveWindow(flow.stream_window)
        stream = SimpleNamespace(id=stream_id, receive_phase=None, released=False, receive_window=window)
        flow._resize(stream, flow.stream_window + 15 * 2**20)
        grown.append((window.size - flow.stream_window) / 2**20)
    assert grown == [15, (64 - 15) / 4, (64 - 15 - 12.25) / 4]
