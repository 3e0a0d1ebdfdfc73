"""GOAWAY, and calls that a server certainly never saw (RFC 9113 §6.8; gRFC A6 "Transparent Retries")."""

import anyio
import pytest
from grpclib.const import Cardinality

from orbit_net._rpc.client.lifecycle import Call
from orbit_net._rpc.transport.stream import Failure
from orbit_net.client import ChannelSettings, Connectivity, RetrySettings
from orbit_net.errors import RpcError
from orbit_net.status import Status
from support.rawpeer import OK_HEADERS, OK_TRAILERS, message, scripted
from support.settle import assert_no_leaks, connections_of, until

pytestmark = pytest.mark.anyio

REFUSED = 7
HEDGED = {"methodConfig": [{"name": [{}], "hedgingPolicy": {"maxAttempts": 2, "hedgingDelay": "5s"}}]}
EACH_POLICY = pytest.mark.parametrize("config", [None, HEDGED], ids=["plain", "hedged"])


def server_of(*connections):
    """Return a script that plays one function for each connection in turn, and the requests that were answered."""
    left = list(connections)
    served = []

    async def script(peer):
        await peer.accept()
        await left.pop(0)(peer, served)
        await peer.until_closed()

    return script, served


async def answer(peer, served, number=100):
    """Answer ``number`` requests with their own bodies."""
    for _ in range(number):
        stream_id, fields, body = await peer.request()
        served.append((fields[":path"], body))
        await peer.send(
            peer.headers(stream_id, OK_HEADERS),
            peer.data(stream_id, body or message()),
            peer.headers(stream_id, OK_TRAILERS, end=True),
        )


async def test_after_goaway_new_calls_reconnect_while_accepted_calls_finish():
    old, finish = [], anyio.Event()

    async def first(peer, served):
        stream_id, _, _ = await peer.request()
        old.append(stream_id)
        await peer.send(peer.goaway(stream_id))
        await finish.wait()
        await peer.respond(stream_id, b"from the old one")

    script, _ = server_of(first, answer)
    async with scripted(script) as (channel, stub):
        replies = []

        async def call():
            replies.append(await stub.unary(b"x"))

        async with anyio.create_task_group() as tasks:
            tasks.start_soon(call)
            await until(lambda: old and channel.state is Connectivity.IDLE)
            assert await stub.unary(b"new") == b"new"
            assert len(connections_of(channel)) == 2
            finish.set()
        assert replies == [b"from the old one"]
        await until(lambda: len(connections_of(channel)) == 1)
        assert channel.subchannel._connector.connects == 2
        await assert_no_leaks(channel)


async def test_calls_above_goaway_last_stream_id_are_retried_transparently():
    async def first(peer, served):
        await peer.request()
        await peer.send(peer.goaway(0))

    script, served = server_of(first, answer)
    async with scripted(script) as (channel, stub):
        assert await stub.unary(b"again") == b"again"
        assert served == [("/test.Echo/Unary", message(b"again"))]
        await assert_no_leaks(channel)


async def test_call_reset_with_refused_stream_is_retried_on_the_same_connection():
    """REFUSED_STREAM on the same connection: the whole of a finished request is replayed once."""

    async def first(peer, served):
        stream_id, _, _ = await peer.request()
        await peer.send(peer.reset(stream_id, REFUSED))
        stream_id, _, body = await peer.request()
        served.append(body)
        await peer.respond(stream_id, b"fine")

    script, served = server_of(first)
    async with scripted(script) as (channel, stub):
        assert await stub.sum([b"1", b"2", b"3"]) == b"fine"
        assert served == [message(b"1") + message(b"2") + message(b"3")]
        assert channel.subchannel._connector.connects == 1
        await assert_no_leaks(channel)


async def test_refused_request_without_messages_is_retried_transparently():
    async def first(peer, served):
        stream_id, _, _ = await peer.request()
        await peer.send(peer.reset(stream_id, REFUSED))
        stream_id, _, body = await peer.request()
        served.append(body)
        await peer.respond(stream_id, b"fine")

    script, served = server_of(first)
    async with scripted(script) as (channel, stub):
        assert await stub.sum([]) == b"fine"
        assert served == [b""]
        await assert_no_leaks(channel)


async def test_sixth_refused_stream_fails_the_call_as_unavailable(virtual_time):
    async def first(peer, served):
        for _ in range(6):
            stream_id, _, _ = await peer.request()
            await peer.send(peer.reset(stream_id, REFUSED))
        await answer(peer, served)

    script, served = server_of(first)
    async with scripted(script) as (channel, stub):
        with pytest.raises(RpcError, match="REFUSED_STREAM") as raised:
            await stub.unary(b"x")
        assert raised.value.status is Status.UNAVAILABLE
        assert await stub.unary(b"y") == b"y"
        assert served == [("/test.Echo/Unary", message(b"y"))]
        await assert_no_leaks(channel)


async def go_away(peer, served):
    await peer.request()
    served.append(anyio.current_time())
    await peer.send(peer.goaway(0))


@EACH_POLICY
async def test_call_that_five_connections_refuse_is_served_once_by_the_sixth(virtual_time, config):
    script, served = server_of(*[go_away] * 5, answer)
    async with scripted(script, service_config=config) as (channel, stub):
        assert await stub.unary(b"x") == b"x"
        assert served[5:] == [("/test.Echo/Unary", message(b"x"))]
        assert served[4] - served[0] == pytest.approx(0.13, rel=0.2)
        await assert_no_leaks(channel)


@EACH_POLICY
@pytest.mark.parametrize(("timeout", "requests"), [(None, 6), (0.08, 4)])
async def test_endless_refusals_end_as_unavailable_within_the_deadline(virtual_time, config, timeout, requests):
    script, served = server_of(*[go_away] * 9)
    async with scripted(script, service_config=config) as (channel, stub):
        with pytest.raises(RpcError, match="GOAWAY") as raised:
            await stub.unary(b"x", timeout=timeout)
        assert (raised.value.status, len(served)) == (Status.UNAVAILABLE, requests)
        await assert_no_leaks(channel)


@EACH_POLICY
@pytest.mark.parametrize("ending", ["cancel", "close"])
async def test_call_that_ends_during_the_delay_is_not_sent_again(virtual_time, config, ending):
    async def call():
        with pytest.raises(RpcError, match="closed"):
            await stub.unary(b"x")

    script, served = server_of(*[go_away] * 9)
    async with scripted(script, service_config=config) as (channel, stub):
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(call)
            await anyio.sleep(0.07)
            (channel.close if ending == "close" else tasks.cancel_scope.cancel)()
        await anyio.sleep(1)
        assert len(served) == 4
        await assert_no_leaks(channel)


async def test_single_message_above_the_replay_buffer_is_retried_transparently():
    script, served = server_of(go_away, answer)
    async with scripted(script, settings=ChannelSettings(retry=RetrySettings(call_buffer=10))) as (channel, stub):
        assert await (call := stub.unary(b"x" * 99)) == b"x" * 99
        assert served[1:] == [("/test.Echo/Unary", message(b"x" * 99))]
        assert (call._call._call.replay.messages, channel.retries.budget.used) == ([], 0)
        await assert_no_leaks(channel)


async def test_call_that_is_never_sent_ends_without_a_deadline(virtual_time, monkeypatch):
    def lose(call, connection):
        stream = begin(call, connection)
        stream.fail(Failure(Status.UNAVAILABLE, "lost", unprocessed=True, unsent=True))
        times.append(anyio.current_time())
        return stream

    async def ignore(peer, served):
        pass

    times, begin = [], Call.begin
    monkeypatch.setattr(Call, "begin", lose)
    async with scripted(server_of(ignore)[0]) as (channel, stub):
        with pytest.raises(RpcError, match="lost"):
            await stub.unary(b"x", wait_for_ready=True)
        assert (len(times), times[-1] - times[0]) == (21, pytest.approx(4.13, rel=0.2))
        await assert_no_leaks(channel)


async def test_no_transparent_retry_after_response_headers():
    async def first(peer, served):
        stream_id, _, _ = await peer.request()
        await peer.send(peer.headers(stream_id, OK_HEADERS), peer.reset(stream_id, REFUSED))
        await answer(peer, served)

    script, served = server_of(first)
    async with scripted(script) as (_, stub):
        with pytest.raises(RpcError) as raised:
            await stub.unary(b"x")
        assert raised.value.status is Status.UNAVAILABLE
        assert served == []


async def test_no_transparent_retry_after_the_replay_buffer_overflows():
    async def first(peer, served):
        await peer.send(peer.settings(INITIAL_WINDOW_SIZE=2**20), peer.window(0, 2**20))
        stream_id, _, _ = await peer.request()
        await peer.send(peer.reset(stream_id, REFUSED))
        await peer.until_closed()

    script, _ = server_of(first)
    async with scripted(script) as (channel, stub):
        with pytest.raises(RpcError) as raised:
            await stub.sum([b"x" * 100_000] * 3)
        assert raised.value.status is Status.UNAVAILABLE
        await assert_no_leaks(channel)


async def test_no_transparent_retry_after_an_internal_error_reset():
    """INTERNAL_ERROR may have been seen by the application: it is not tried again."""

    async def first(peer, served):
        stream_id, _, _ = await peer.request()
        await peer.send(peer.reset(stream_id, 2))
        await answer(peer, served)

    script, served = server_of(first)
    async with scripted(script) as (_, stub):
        with pytest.raises(RpcError) as raised:
            await stub.unary(b"x")
        assert raised.value.status is Status.INTERNAL
        assert served == []


@pytest.mark.parametrize("how", ["refused", "goaway"])
async def test_transparent_retry_of_a_bidi_call_loses_and_repeats_no_message(how):
    async def first(peer, served):
        frame = await peer.read()
        await peer.read()
        await peer.send(peer.reset(frame.stream_id, REFUSED) if how == "refused" else peer.goaway(0))
        if how == "refused":
            await answer(peer, served)

    script, served = server_of(first, answer)
    async with scripted(script) as (channel, stub):
        async with stub.chat() as call, anyio.create_task_group() as tasks:

            async def send():
                await call.send_message(b"1")
                await until(lambda: call._call._retry_state)
                await call.send_message(b"2")
                await call.end()

            tasks.start_soon(send)
            assert await call.recv_message() == b"1"
            assert await call.recv_message() == b"2"
            assert await call.recv_message() is None
        assert served == [("/test.Echo/Chat", message(b"1") + message(b"2"))]
        await assert_no_leaks(channel)


async def test_one_transparent_retry_resumes_both_blocked_sender_and_receiver():
    settings = {"INITIAL_WINDOW_SIZE": 10}
    served = []

    async def script(peer):
        if not served:
            served.append("first")
            await peer.accept(**settings)
            await peer.read()
            await peer.read()
            await peer.send(peer.goaway(0))
        else:
            await peer.accept(INITIAL_WINDOW_SIZE=2**20)
            await peer.send(peer.window(0, 2**20))
            stream_id, _, body = await peer.request()
            await peer.respond(stream_id, b"%d" % len(body))
        await peer.until_closed()

    async with scripted(script) as (channel, stub):
        async with stub.chat() as call, anyio.create_task_group() as tasks:

            async def send():
                for _ in range(4):
                    await call.send_message(b"x" * 50_000)
                await call.end()

            await call.send_request()
            tasks.start_soon(send)
            assert await call.recv_message() == b"%d" % (4 * 50_005)
            assert await call.recv_message() is None
        await assert_no_leaks(channel)


async def test_goaway_retries_only_the_calls_above_its_last_stream_id():
    async def first(peer, served):
        for _ in range(20):
            await peer.request()
        await peer.send(peer.goaway(19))
        for stream_id in range(1, 20, 2):
            await peer.respond(stream_id, b"old")

    script, served = server_of(first, answer)
    replies = []
    async with scripted(script) as (channel, stub):
        async with anyio.create_task_group() as tasks:

            async def call(number):
                replies.append(await stub.unary(b"%d" % number))

            for number in range(20):
                tasks.start_soon(call, number)
        assert replies.count(b"old") == 10
        assert len(served) == 10
        await assert_no_leaks(channel)


async def test_two_phase_goaway_fails_no_call():
    ready = anyio.Event()

    async def first(peer, served):
        first_id, _, _ = await peer.request()
        await peer.send(peer.goaway(2**31 - 1))
        ready.set()
        await peer.send(peer.goaway(first_id))
        await peer.respond(first_id, b"finished")

    script, _ = server_of(first, answer)
    async with scripted(script) as (channel, stub):
        assert await stub.unary(b"x") == b"finished"
        assert await stub.unary(b"y") == b"y"
        await until(lambda: len(connections_of(channel)) == 1)


async def test_transparent_retry_that_cannot_connect_fails_with_the_connect_error():
    async def first(peer, served):
        await peer.request()
        await peer.send(peer.goaway(0))

    script, _ = server_of(first)
    async with scripted(script) as (channel, stub):
        network = channel.subchannel._connector

        async def once():
            if network.connects:
                raise OSError("gone for good")
            return await network()

        channel.subchannel._connector = once
        with pytest.raises(RpcError, match="gone for good") as raised:
            await stub.unary(b"x")
        assert raised.value.status is Status.UNAVAILABLE
        await assert_no_leaks(channel)


async def test_call_lost_after_error_goaway_reports_the_debug_data():
    async def first(peer, served):
        stream_id, _, _ = await peer.request()
        await peer.send(peer.goaway(stream_id, 11, b"too_many_pings"))
        await peer.stream.aclose()

    script, _ = server_of(first)
    async with scripted(script) as (channel, _):
        with pytest.raises(RpcError) as raised:
            async with channel.request("/a.B/C", Cardinality.UNARY_UNARY, bytes, bytes) as call:
                await call.send_message(b"x")
                await call.recv_message()
        assert raised.value.status is Status.UNAVAILABLE
        assert "too_many_pings" in raised.value.message


async def farewell(peer):
    """Send GOAWAY together with the SETTINGS, so that the connection is never used."""
    await peer.send(peer.settings(), peer.goaway(0))


async def test_graceful_goaway_before_first_call_reconnects_without_backoff():
    made = []

    async def script(peer):
        made.append(peer)
        if len(made) <= 3:
            await farewell(peer)
        else:
            await peer.accept()
            await answer(peer, [])

    async with scripted(script) as (channel, stub):
        assert await stub.unary(b"x") == b"x"
        assert len(made) == 4
        assert channel.state is Connectivity.READY


@pytest.mark.usefixtures("virtual_time")
async def test_repeated_goaway_before_first_call_becomes_transient_failure():
    made = []

    async def script(peer):
        made.append(peer)
        await farewell(peer)

    async with scripted(script) as (channel, stub):
        with pytest.raises(RpcError, match="the server is going away") as caught:
            await stub.unary(b"x")
        assert caught.value.status is Status.UNAVAILABLE
        assert len(made) == 4
        assert channel.state is Connectivity.TRANSIENT_FAILURE
