"""``OrbitConnectionService`` with hand-written clients: drains, slow readers, timeouts and callbacks."""

import json
import logging
from contextlib import asynccontextmanager
from dataclasses import replace

import anyio
import pytest

from orbit_net import orbit_rs as orbit
from orbit_net._transports.streams.link import Link
from orbit_net.actors import LinkSettings
from orbit_net.errors import ConfigurationError, ConnectionLost, MessageTypeError, RpcError
from orbit_net.model import Invocation, InvocationValue, MessageTargetConverter, Unicast
from orbit_net.proto.orbit.shared import ConnectionInfoRequestProto, MessageContentProto, MessageProto, NodeIdProto
from orbit_net.server import ServerSettings, broadcast, current_call
from orbit_net.status import Status
from orbit_net.testing import ChannelFor
from support.cluster import FAST, Ledger, cluster, owned_by
from support.jobs import job, outcome_of
from support.orbit_rs.connection import OrbitRsClient

pytestmark = [pytest.mark.anyio, pytest.mark.usefixtures("virtual_time")]

WORKER = orbit.NodeId("worker")
ACTOR = orbit.AddressableReference("Job", orbit.StringKey("1"))
SOURCES = pytest.mark.parametrize("source", [None, "dispatcher"])
SMALL_QUOTA = 4_000_000
"""A client's share of it is 166 kB, and stalled streams may keep 500 kB."""


class Jobs:
    """Runs ``job(number, "run", seconds, size)``."""

    def __init__(self):
        self.started, self.finished = [], []

    async def invoke(self, request):
        seconds, size = json.loads(request.arguments)
        self.started.append(int(request.reference.key.string_key))
        await anyio.sleep(seconds)
        self.finished.append(int(request.reference.key.string_key))
        return json.dumps("x" * size)


@asynccontextmanager
async def serving(invoke, settings=None, **options):
    """Yield a stub and the ``ChannelFor`` of a service."""
    site = ChannelFor([orbit.OrbitConnectionService(WORKER, invoke, **options)], server_settings=settings)
    with anyio.fail_after(3_600):
        async with site as channel:
            yield orbit.ConnectionServiceStub(channel), site


async def read_all(stream, pause=0):
    """Return the outcome of each message ID, and the status."""
    outcomes = {}
    try:
        async for reply in stream:
            outcomes[reply.message_id] = outcome_of(reply)
            await anyio.sleep(pause)
    except RpcError as error:
        return outcomes, error.status
    return outcomes, Status.OK


async def drain_after(seconds, server):
    await anyio.sleep(seconds)
    await server.drain(100)


def warnings_of(caplog):
    return [record.getMessage() for record in caplog.records if record.levelno >= logging.WARNING]


# --- drains --------------------------------------------------------------------------------------


@SOURCES
async def test_drain_ends_a_stream_with_unread_jobs_with_unavailable(source):
    jobs = Jobs()
    async with serving(jobs.invoke, max_in_flight=2) as (stub, site), anyio.create_task_group() as tasks:
        tasks.start_soon(drain_after, 0.5, site.server)
        stream = stub.open_stream([job(number, "run", 1, 1, source=source) for number in range(20)])
        outcomes, status = await read_all(stream)
    assert status is Status.UNAVAILABLE
    assert stream.trailing_metadata["orbit-stream"] == "drained"
    assert sorted(jobs.started) == sorted(number for number in outcomes if outcomes[number] == "x") == [0, 1]


async def test_client_that_asks_for_the_node_id_first_is_not_taken_for_a_link():
    hello = MessageContentProto(info_request=ConnectionInfoRequestProto())
    messages = [MessageProto(source=NodeIdProto("dispatcher", "default"), content=hello)]
    messages += [job(number, "run", 1, 1, source="dispatcher") for number in range(1, 20)]
    async with serving(Jobs().invoke, max_in_flight=2) as (stub, site), anyio.create_task_group() as tasks:
        tasks.start_soon(drain_after, 0.5, site.server)
        with pytest.raises(RpcError, match="UNAVAILABLE"):
            _ = [reply async for reply in stub.open_stream(messages)]


@pytest.mark.parametrize(("half_closes", "expected"), [(False, Status.UNAVAILABLE), (True, Status.OK)])
async def test_drain_ends_an_answered_stream_with_ok_only_if_it_is_half_closed(half_closes, expected):
    async with serving(Jobs().invoke, max_in_flight=1) as (stub, site), anyio.create_task_group() as tasks:
        tasks.start_soon(drain_after, 0.5, site.server)
        async with stub.open_stream() as stream:
            await stream.send_message(job(1, "run", 1, 1))
            if half_closes:
                await anyio.sleep(0.7)
                await stream.end()
            assert await read_all(stream) == ({1: "x"}, expected)


async def test_job_that_is_sent_in_reaction_to_the_last_reply_of_a_drain_is_not_hidden():
    async with serving(Jobs().invoke) as (stub, site), anyio.create_task_group() as tasks:
        tasks.start_soon(drain_after, 0.5, site.server)
        async with stub.open_stream() as stream:
            await stream.send_message(job(1, "run", 1, 1))
            await anext(stream)
            await stream.send_message(job(2, "run", 1, 1))
            assert await read_all(stream) == ({}, Status.UNAVAILABLE)


async def test_stream_of_jobs_that_opens_after_finish_ends_with_unavailable():
    service = orbit.OrbitConnectionService(WORKER, Jobs().invoke)
    async with ChannelFor([service]) as channel:
        service.finish()
        stream = orbit.ConnectionServiceStub(channel).open_stream([job(1, "run", 0, 1)])
        assert await read_all(stream) == ({}, Status.UNAVAILABLE)


@pytest.mark.parametrize("greeting", ["tried", "skipped"])
async def test_link_learns_which_invocations_a_drain_has_left_unread(greeting):
    jobs, results, statuses = Jobs(), [], []

    async def ask(link):
        results.append(await link.ask(Invocation(ACTOR, "run", "[1, 1]"), until=anyio.current_time() + 5))

    async def observe(call, proceed):
        call.on_end(lambda status, _: statuses.append(status))
        await proceed(call)

    async with serving(jobs.invoke, max_in_flight=2) as (_, site):
        options = {"settings": LinkSettings(greeting=greeting), "connector": site.connector, "interceptors": [observe]}
        async with Link(orbit.NodeId("n2"), WORKER, "worker:1", **options) as link, anyio.create_task_group() as tasks:
            tasks.start_soon(drain_after, 0.5, site.server)
            for _ in range(10):
                tasks.start_soon(ask, link)
    assert [result.content for result in results if result.may_have_run] == [InvocationValue('"x"')] * 2
    assert len(jobs.started) == 2
    assert {type(result.error) for result in results if result.error} == {ConnectionLost}
    assert statuses == [Status.OK if greeting == "tried" else Status.UNAVAILABLE]


@pytest.mark.slow
async def test_node_without_a_handshake_loses_no_call_when_its_peer_drains():
    settings = replace(FAST, greeting="skipped")
    async with cluster("n1", "n2", "c1", settings=settings, max_in_flight=2) as ([first, _, caller], _):
        ref = caller.ref("Ledger", owned_by(first)[0])

        async def keep_calling():
            for _ in range(10):
                await ref.invoke("add", 1, "call")
                await anyio.sleep(0.01)

        async with anyio.create_task_group() as tasks:
            for _ in range(4):
                tasks.start_soon(keep_calling)
            await anyio.sleep(0.05)
            await first.drain()
    assert Ledger.log[ref.reference].count("call") == 40


# --- readers -------------------------------------------------------------------------------------


@pytest.mark.slow
@SOURCES
@pytest.mark.parametrize("pause", [0, 20])
async def test_reader_that_keeps_reading_gets_results_far_above_its_quota(source, pause, caplog):
    async with serving(Jobs().invoke, max_unanswered=SMALL_QUOTA) as (stub, _):
        stream = stub.open_stream([job(number, "run", 1, 150_000, source=source) for number in range(12)])
        outcomes, status = await read_all(stream, pause)
    assert (outcomes, status) == (dict.fromkeys(range(12), "x" * 150_000), Status.OK)
    assert not warnings_of(caplog)


async def test_stalled_readers_hold_up_no_other_stream_of_their_host():
    async with serving(Jobs().invoke, max_unanswered=SMALL_QUOTA) as (stub, _):
        stalled = [stub.open_stream() for _ in range(4)]
        for stream in stalled:
            for number in range(10):
                await stream.send_message(job(number, "run", 1 + number / 20, 100_000))
            await anyio.sleep(2)
        assert await read_all(stub.open_stream([job(1, "run", 0, 100_000)])) == ({1: "x" * 100_000}, Status.OK)
        for stream in stalled:
            await stream.aclose()


async def test_stream_with_a_backlog_starts_no_further_jobs():
    jobs = Jobs()
    async with serving(jobs.invoke, max_unanswered=SMALL_QUOTA) as (stub, _), stub.open_stream() as stream:
        for number in range(20):
            await stream.send_message(job(number, "run", 0, 100_000, source="dispatcher"))
            await anyio.sleep(0.1)
        assert len(jobs.started) < 10
        await stream.end()
        assert await read_all(stream) == (dict.fromkeys(range(20), "x" * 100_000), Status.OK)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("max_responses", "stall", "kept", "reason"),
    [(None, 65, 9, "nothing for 60 s"), (1_800_000, 10, 13, "nothing for 5 s"), (1_000_000, 2, 10, "the limit")],
)
async def test_stalled_reader_gets_errors_for_the_results_above_the_memory_limit(
    max_responses, stall, kept, reason, monkeypatch, caplog
):
    quota = SMALL_QUOTA if max_responses is None else 1_000_000
    if max_responses is not None:
        monkeypatch.setattr("orbit_net._transports.streams.memory_quota._MAX_RESPONSES", max_responses)
    async with serving(Jobs().invoke, max_unanswered=quota) as (stub, _), stub.open_stream() as stream:
        for number in range(15):
            await stream.send_message(job(number, "run", 1, 100_000, source="dispatcher"))
        await stream.end()
        await anyio.sleep(stall)
        outcomes, status = await read_all(stream)
    errors = [outcome for outcome in outcomes.values() if outcome != "x" * 100_000]
    assert (len(outcomes), status) == (15, Status.OK)
    assert kept - 3 <= 15 - len(errors) <= kept
    assert all("was dropped" in error for error in errors)
    [warning] = warnings_of(caplog)
    assert reason in warning


async def test_unread_results_stay_within_the_servers_memory_budget():
    settings = ServerSettings(max_request_memory=1_000_000)
    async with serving(Jobs().invoke, settings) as (stub, _), stub.open_stream() as stream:
        for number in range(30):
            await stream.send_message(job(number, "run", 1, 100_000))
        await stream.end()
        await anyio.sleep(2)
        outcomes, _ = await read_all(stream)
    kept = [outcome for outcome in outcomes.values() if "was dropped" not in outcome]
    assert len(outcomes) == 30
    assert 8 <= len(kept) < 30


# --- timeouts ------------------------------------------------------------------------------------


@pytest.mark.parametrize("delay", [0, 0.5], ids=["sent together", "sent during the pause"])
async def test_job_whose_timeout_expires_while_it_is_unread_does_not_run(delay):
    jobs = Jobs()
    async with serving(jobs.invoke, max_in_flight=1) as (stub, _), stub.open_stream() as stream:
        await stream.send_message(job(1, "run", 2, 1))
        if delay:
            await anyio.sleep(delay)
        await stream.send_message(job(2, "run", 0, 1, timeout_ms=1_400))
        await anyio.sleep(1)
        await stream.send_message(job(3, "run", 0, 1, timeout_ms=1_400))
        await stream.end()
        outcomes, _ = await read_all(stream)
    assert jobs.started == [1, 3]
    assert "deadline expired" in outcomes[2]


async def test_overdue_job_gets_one_error_but_finishes_and_keeps_its_slot():
    jobs = Jobs()
    async with serving(jobs.invoke, max_in_flight=1) as (stub, _), stub.open_stream() as stream:
        await stream.send_message(job(1, "run", 5, 1, timeout_ms=1_000))
        await stream.send_message(job(2, "run", 0, 1))
        with anyio.fail_after(1.1):
            assert "timed out" in outcome_of(await anext(stream))
        await stream.end()
        assert await read_all(stream) == ({2: "x"}, Status.OK)
    assert jobs.finished == [1, 2]


async def test_half_closed_stream_lets_an_overdue_job_finish():
    jobs = Jobs()
    async with serving(jobs.invoke, max_in_flight=1) as (stub, _), stub.open_stream() as stream:
        await stream.send_message(job(1, "run", 5, 1, timeout_ms=1_000), end=True)
        with anyio.fail_after(1.1):
            assert "timed out" in outcome_of(await anext(stream))
        assert await read_all(stream) == ({}, Status.OK)
    assert jobs.finished == [1]


async def test_drain_lets_an_overdue_job_finish():
    jobs = Jobs()
    async with serving(jobs.invoke) as (stub, site), stub.open_stream() as stream:
        await stream.send_message(job(1, "run", 5, 1, timeout_ms=1_000))
        await drain_after(2, site.server)
        assert jobs.finished == [1]
        await stream.aclose()


async def test_job_that_is_withdrawn_before_it_starts_does_not_run():
    jobs = Jobs()
    async with serving(jobs.invoke, max_in_flight=3) as (stub, _):
        messages = [job(1, "run", 0, 1), MessageProto(message_id=1, withdrawn=True), job(2, "run", 0, 1)]
        assert await read_all(stub.open_stream(messages)) == ({2: "x"}, Status.OK)
    assert jobs.started == [2]


@pytest.mark.parametrize(("count", "seconds", "warns"), [(3, 45, True), (2, 45, False), (8, 20, False)])
async def test_callbacks_that_keep_requests_waiting_for_30_s_are_logged(count, seconds, warns, caplog):
    async with serving(Jobs().invoke, max_in_flight=2) as (stub, _):
        await read_all(stub.open_stream([job(number, "run", seconds, 1) for number in range(count)]))
    assert ["max_in_flight" in warning for warning in warnings_of(caplog)] == [True] * warns


# --- callbacks -----------------------------------------------------------------------------------


async def test_plain_callback_may_return_a_result_or_an_awaitable(caplog):
    def invoke(request):
        return '"plain"' if request.method == "plain" else Jobs().invoke(request)

    async with serving(invoke) as (stub, _):
        outcomes, _ = await read_all(stub.open_stream([job(1, "plain"), job(2, "run", 0, 1)]))
    assert outcomes == {1: "plain", 2: "x"}
    assert not warnings_of(caplog)


async def test_each_callback_reads_its_own_message():
    seen = {}

    async def invoke(request):
        await anyio.sleep(1)
        message = orbit.current_message()
        seen[message.message_id] = message
        return "true"

    elsewhere = MessageTargetConverter.to_proto(Unicast(orbit.NodeId("elsewhere")))
    sent = {1: job(1), 2: job(2, source="dispatcher", target=elsewhere, attempts=3, timeout_ms=5_000)}
    async with serving(invoke) as (stub, _):
        assert await read_all(stub.open_stream(sent.values())) == ({1: True, 2: True}, Status.OK)
    assert seen == sent
    with pytest.raises(ConfigurationError, match="current_message"):
        orbit.current_message()


async def test_orbit_rs_client_is_served_despite_its_placeholder_target():
    def invoke(request):
        return json.dumps([orbit.current_message().target.unicast_target.target.key, *json.loads(request.arguments)])

    async with ChannelFor([orbit.OrbitConnectionService(WORKER, invoke)]) as channel, OrbitRsClient(channel) as client:
        assert await client.invoke("Job", "1", "run", 5) == ["server", 5]


async def test_any_task_can_send_a_message_to_a_connected_client():
    members = []

    async def invoke(request):
        members.append(current_call())
        return "true"

    async with serving(invoke) as (stub, _), stub.open_stream() as stream:
        await stream.send_message(job(1, "join"))
        await anext(stream)
        await members[0].send_message(job(2))
        assert members[0].send_nowait(job(3))
        assert broadcast(job(4), members) == []
        assert [await anext(stream) for _ in range(3)] == [job(2), job(3), job(4)]
        with pytest.raises(MessageTypeError, match="MessageProto, not NodeIdProto"):
            await members[0].send_message(NodeIdProto())
        await stream.end()


@pytest.mark.slow
@pytest.mark.parametrize("client", ["link", "by hand"])
async def test_callback_runs_in_the_trace_of_its_caller(client):
    from opentelemetry.trace import get_current_span

    from support.spans import recorded

    async def invoke(request):
        return json.dumps(get_current_span().get_span_context().trace_id)

    with recorded() as (tracer, _):
        async with serving(invoke) as (stub, site):
            with tracer.start_as_current_span("dispatch") as span:
                trace_id = span.get_span_context().trace_id
                if client == "by hand":
                    assert await read_all(stub.open_stream([job(1)])) == ({1: trace_id}, Status.OK)
                    return
            context = (("traceparent", f"00-{trace_id:032x}-{1:016x}-01"),)
            async with Link(orbit.NodeId("n2"), WORKER, "worker:1", connector=site.connector) as link:
                result = await link.ask(Invocation(ACTOR, "run", context=context), until=anyio.current_time() + 5)
            assert result.content == InvocationValue(str(trace_id))


@pytest.mark.slow
@pytest.mark.parametrize("is_caller_traced", [False, True])
async def test_callback_keeps_the_trace_context_of_its_interceptor(is_caller_traced):
    from opentelemetry import baggage, context
    from opentelemetry.trace import get_current_span

    from support.spans import recorded

    async def identify(call, proceed):
        context.attach(baggage.set_baggage("tenant", "blue"))
        with tracer.start_as_current_span("session") as span:
            sessions.append(span.get_span_context().trace_id)
            await proceed(call)

    async def invoke(request):
        return json.dumps([dict(baggage.get_all()), get_current_span().get_span_context().trace_id])

    sessions = []
    metadata = {"baggage": "tenant=red,region=north"}
    if is_caller_traced:
        metadata["traceparent"] = f"00-{7:032x}-{1:016x}-01"
    service = orbit.OrbitConnectionService(WORKER, invoke)
    with recorded() as (tracer, _):
        async with ChannelFor([service], server_interceptors=[identify]) as channel:
            outcomes, _ = await read_all(orbit.ConnectionServiceStub(channel).open_stream([job(1)], metadata=metadata))
    assert outcomes[1] == [{"tenant": "blue", "region": "north"}, 7 if is_caller_traced else sessions[0]]


@pytest.mark.slow
async def test_stream_with_its_own_traceparent_gets_no_second_one():
    from support.spans import recorded

    own = f"00-{7:032x}-{1:016x}-01"
    with recorded() as (tracer, _), tracer.start_as_current_span("dispatch"):
        async with serving(lambda _: json.dumps(current_call().metadata.getall("traceparent"))) as (stub, _):
            stream = stub.open_stream([job(1)], metadata={"traceparent": own})
            assert await read_all(stream) == ({1: [own]}, Status.OK)


async def test_service_with_a_str_as_its_node_id_is_refused():
    with pytest.raises(orbit.ConfigurationError, match="node_id is 'worker'; it must be a NodeId"):
        orbit.OrbitConnectionService("worker", Jobs().invoke)
