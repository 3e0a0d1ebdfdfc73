"""Spans of calls, and propagation of trace context in headers."""

from contextlib import asynccontextmanager

import anyio
import pytest
from grpclib.exceptions import GRPCError
from opentelemetry import baggage, context, trace
from opentelemetry.baggage.propagation import W3CBaggagePropagator
from opentelemetry.context import Context
from opentelemetry.propagators.composite import CompositePropagator
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from opentelemetry.sdk.trace.sampling import ALWAYS_OFF, ALWAYS_ON, ParentBased
from opentelemetry.trace import SpanKind, StatusCode
from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

from orbit_net.client import Channel
from orbit_net.errors import RpcError
from orbit_net.server import Server, current_call
from orbit_net.status import Status
from orbit_net.telemetry.opentelemetry import Traces
from orbit_net.telemetry.trace_context import TraceFields, Untraced
from support.delays import Delays, retrying
from support.echo import Echo, EchoStub, RawCodec, running
from support.memory import in_memory
from support.settle import until
from support.spans import named, parents, recorded

pytestmark = pytest.mark.anyio

UNSAMPLED = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-00"


class Relay(Echo):
    """Asks another service, in a span of its own, and tells what it has seen of the trace."""

    def __init__(self, tracer, stub):
        self._tracer = tracer
        self._stub = stub

    async def unary(self, request):
        with self._tracer.start_as_current_span("work"):
            return await self._stub.unary(request)


async def test_nested_calls_form_one_trace_under_the_callers_span():
    with recorded() as (tracer, finished):
        async with running() as (_, _, inner), running(Relay(tracer, inner)) as (_, _, stub):
            with tracer.start_as_current_span("caller") as caller:
                assert await stub.unary(b"x") == b"x"
            assert trace.get_current_span() is trace.INVALID_SPAN
            await until(lambda: len(finished()) == 8)
    spans = finished()
    assert {span.context.trace_id for span in spans} == {caller.get_span_context().trace_id}
    [work] = [span for span in spans if span.name == "work"]
    calls = ["Recv.test.Echo.Unary", "Attempt.test.Echo.Unary", "Sent.test.Echo.Unary"]
    assert parents(spans, min(spans, key=lambda one: one.end_time)) == [*calls, "work", *calls, "caller"]
    assert work.parent.is_remote is False


async def test_call_spans_have_the_kinds_events_and_attributes_of_grfc_a72():
    """Kinds, events and attributes are those of gRFC A72."""
    with recorded() as (_, finished):
        async with running() as (_, _, stub):
            await stub.sum([b"1"])  # which has to wait for the connection
            assert await stub.unary(b"four") == b"four"
            await until(lambda: len(finished()) == 6)
    spans = finished()
    first = named(spans, "Attempt.test.Echo.Sum").events[0]
    assert first.name == "Delayed LB pick complete"
    spans = [span for span in spans if "Unary" in span.name]
    sent, attempt, served = (named(spans, f"{name}.test.Echo.Unary") for name in ("Sent", "Attempt", "Recv"))
    assert [span.kind for span in (sent, attempt, served)] == [SpanKind.CLIENT, SpanKind.INTERNAL, SpanKind.SERVER]
    assert attempt.attributes == {"previous-rpc-attempts": 0, "transparent-retry": False}
    message = {"sequence-number": 0, "message-size": 4}
    there, back = ("Outbound message", message), ("Inbound message", message)
    assert [(event.name, event.attributes) for event in attempt.events] == [there, back]
    assert [(event.name, event.attributes) for event in served.events] == [back, there]
    assert not sent.events
    assert {span.status.status_code for span in spans} == {StatusCode.OK}
    assert {span.instrumentation_scope.name for span in spans} == {"orbit_net"}


async def test_span_message_events_have_sequence_numbers_and_compressed_sizes():
    with recorded() as (_, finished):
        async with running() as (_, _, stub):
            async with stub.chat(compression="gzip") as stream:
                for message in (b"a", b"b" * 10_000):
                    await stream.send_message(message)
                    assert await stream.recv_message() == message
                await stream.end()
                assert await stream.recv_message() is None
            await until(lambda: len(finished()) == 3)
    sent, read = (
        [(event.name, event.attributes) for event in named(finished(), span).events if event.name.startswith(direction)]
        for span, direction in (("Attempt.test.Echo.Chat", "Outbound"), ("Recv.test.Echo.Chat", "Inbound"))
    )
    small, large = {"sequence-number": 0, "message-size": 1}, {"sequence-number": 1, "message-size": 10_000}
    compressed = {"sequence-number": 1, "message-size-compressed": sent[2][1]["message-size-compressed"]}
    assert 0 < compressed["message-size-compressed"] < 1_000
    assert sent == [
        ("Outbound message", small),
        ("Outbound message", large),
        ("Outbound message compressed", compressed),
    ]
    assert read == [("Inbound message", small), ("Inbound compressed message", compressed), ("Inbound message", large)]


class Refusing(Echo):
    """Refuses a first attempt."""

    async def unary(self, request):
        if not current_call().previous_attempts:
            raise GRPCError(Status.UNAVAILABLE, "not now")
        return request


@asynccontextmanager
async def refusing(**options):
    async with Server([Refusing()], codec=RawCodec()) as server:
        [target] = await server.listen("127.0.0.1:0")
        async with Channel(target, codec=RawCodec(), **options) as channel:
            yield channel, EchoStub(channel)


async def test_retried_call_has_a_client_and_a_server_span_per_attempt():
    with recorded() as (_, finished):
        async with refusing(service_config=retrying()) as (channel, stub), anyio.create_task_group() as tasks:
            tasks.start_soon(Delays(channel).end)
            assert await stub.unary(b"x") == b"x"
            await until(lambda: len(finished()) == 5)
    spans = finished()
    sent = named(spans, "Sent.test.Echo.Unary")
    first, second = sorted((span for span in spans if "Attempt" in span.name), key=lambda span: span.start_time)
    assert {first.parent.span_id, second.parent.span_id} == {sent.context.span_id}
    assert [span.attributes["previous-rpc-attempts"] for span in (first, second)] == [0, 1]
    assert (first.status.status_code, first.status.description) == (StatusCode.ERROR, "UNAVAILABLE")
    assert [span.status.status_code for span in (second, sent)] == [StatusCode.OK] * 2
    causes = {span.parent.span_id: span.status.description for span in spans if "Recv" in span.name}
    assert causes == {first.context.span_id: "UNAVAILABLE: not now", second.context.span_id: None}


async def test_span_of_a_failed_call_has_its_status_and_message():
    with recorded() as (_, finished):
        async with refusing() as (_, stub):
            with pytest.raises(RpcError):
                await stub.unary(b"x")
            await until(lambda: len(finished()) == 3)
    assert named(finished(), "Sent.test.Echo.Unary").status.description == "UNAVAILABLE: not now"


async def test_span_has_only_the_start_of_a_huge_status_message():
    class Repeating(Echo):
        async def unary(self, request):
            current_call().abort(Status.NOT_FOUND, request.decode())

    with recorded() as (_, finished):
        async with in_memory(Repeating()) as (_, _, stub):
            with pytest.raises(RpcError):
                await stub.unary(b"x" * 1_016_384)
            await until(lambda: len(finished()) == 3)
    description = named(finished(), "Recv.test.Echo.Unary").status.description
    assert description == f"NOT_FOUND: {'x' * 16_384}… (1000000 more characters)"


class Telling(Echo):
    """Answers with the trace fields of its request, and what its handler sees of them."""

    async def unary(self, request):
        seen = trace.get_current_span().get_span_context()
        [header] = current_call().metadata.getall("traceparent")
        return f"{header} {seen.trace_id:032x} {seen.is_remote} {baggage.get_baggage('of')}".encode()


def declined(header=UNSAMPLED):
    """Return the context of a program that has decided against a trace."""
    return TraceContextTextMapPropagator().extract({"traceparent": header, "tracestate": "a=1"}, context.Context())


@pytest.mark.parametrize("sampler", [ParentBased(ALWAYS_ON), ParentBased(ALWAYS_OFF)], ids=["by caller", "by sampler"])
async def test_unsampled_call_records_no_span_but_propagates_its_context(sampler):
    with recorded(sampler=sampler) as (_, finished):
        async with running(Telling()) as (_, _, stub):
            outside = declined() if "root:AlwaysOn" in sampler.get_description() else context.Context()
            token = context.attach(baggage.set_baggage("of", "ada", outside))
            header, trace_id, remote, of = (await stub.unary(b"")).decode().split()
            context.detach(token)
    assert finished() == ()
    assert header.startswith(f"00-{trace_id}-")
    assert int(header[-2:], 16) & trace.TraceFlags.SAMPLED == 0
    assert (remote, of) == ("True", "ada")


class Passing(Echo):
    """Asks another service."""

    def __init__(self, stub):
        self._stub = stub

    async def unary(self, request):
        return await self._stub.unary(request)


async def test_handler_forwards_an_unsampled_traceparent_unchanged():
    with recorded() as (_, finished):
        async with running(Telling()) as (_, _, inner), running(Passing(inner)) as (_, _, stub):
            token = context.attach(declined())
            told = (await stub.unary(b"")).decode()
            context.detach(token)
    assert told == f"{UNSAMPLED} {UNSAMPLED.split('-')[1]} True None"
    assert finished() == ()


async def test_span_of_an_unknown_method_ends_with_unimplemented():
    with recorded() as (_, finished):
        async with running() as (_, _, stub):
            with pytest.raises(RpcError):
                await stub._unary_unary("/made.Up/Name", b"", bytes)
            await stub.unary(b"")
            await until(lambda: len(finished()) == 6)
    spans = finished()
    assert named(spans, "Recv.made.Up.Name").status.description == "UNIMPLEMENTED: Method not found: /made.Up/Name"
    assert len({span.context.trace_id for span in spans}) == 2


@pytest.mark.parametrize("sampler", [ALWAYS_ON, ALWAYS_OFF], ids=["traced", "not traced"])
async def test_span_of_an_unknown_method_does_not_leak_into_later_calls(sampler):
    seen = []

    class Seeing(Echo):
        async def unary(self, request):
            seen.append(trace.get_current_span().get_span_context())
            return request

    async with running(Seeing()) as (_, _, stub):
        with recorded(sampler=sampler):
            with pytest.raises(RpcError):
                await stub._unary_unary("/made.Up/Name", b"", bytes)
            await stub.unary(b"")
            assert seen.pop().is_valid
        await stub.unary(b"")
        assert not seen.pop().is_valid


async def test_closing_traces_ends_the_spans_of_open_calls():
    exporter = InMemorySpanExporter()
    tracers = TracerProvider()
    tracers.add_span_processor(SimpleSpanProcessor(exporter))
    async with running() as (_, _, stub):
        traces = Traces(tracers).open()
        async with stub.chat() as stream:
            await stream.send_message(b"x")
            await stream.recv_message()
            traces.close()
            assert len(exporter.get_finished_spans()) == 3
            await stream.end()
    assert len(exporter.get_finished_spans()) == 3


PARENT = b"00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-"
PROPAGATOR = CompositePropagator([TraceContextTextMapPropagator(), W3CBaggagePropagator()])
FIELDS = TraceFields(PROPAGATOR)


def span_in(context):
    """Return what a context says of its span."""
    return trace.get_current_span(context).get_span_context()


@pytest.mark.parametrize(("flags", "sampled"), [(b"00", False), (b"01", True), (b"02", False), (b"ff", True)])
def test_traceparent_header_becomes_the_remote_parent_span(flags, sampled):
    context = FIELDS.read([(b"user-agent", b"x"), (b"traceparent", PARENT + flags), (b"tracestate", b"a=1")])
    span = span_in(context)
    assert (f"{span.trace_id:032x}", f"{span.span_id:016x}") == tuple(PARENT.decode().split("-")[1:3])
    assert (span.is_remote, bool(span.trace_flags.sampled), dict(span.trace_state)) == (True, sampled, {"a": "1"})
    assert isinstance(context, Untraced) is not sampled
    assert not trace.get_current_span(context).is_recording()


@pytest.mark.parametrize(
    "fields",
    [
        [],
        [(b"traceparent", b"")],
        [(b"traceparent", b"00-" + b"0" * 32 + b"-b7ad6b7169203331-00")],
        [(b"traceparent", b"00-0af7651916cd43dd8448eb211c80319c-" + b"0" * 16 + b"-00")],
        [(b"traceparent", PARENT + b"00-more")],
        [(b"traceparent", PARENT.upper() + b"00\xff")],
    ],
)
def test_missing_or_invalid_traceparent_gives_no_parent_span(fields):
    context = FIELDS.read(fields)
    assert not isinstance(context, Untraced)
    assert not span_in(context).is_valid


def test_baggage_is_read_and_forwarded_unchanged():
    fields = [(b"traceparent", PARENT + b"00"), (b"baggage", b"of=ada,for=eve")]
    context = FIELDS.read(fields)
    assert baggage.get_all(context) == {"of": "ada", "for": "eve"}
    assert FIELDS.write(context) == fields


def test_baggage_added_to_an_unsampled_context_is_propagated():
    context = FIELDS.read([(b"traceparent", PARENT + b"00")])
    changed = baggage.set_baggage("of", "ada", context)
    assert sorted(FIELDS.write(changed)) == [(b"baggage", b"of=ada"), (b"traceparent", PARENT + b"00")]


@pytest.mark.parametrize("state", [None, trace.TraceState([("a", "1")])])
@pytest.mark.parametrize("extra", [{}, {"of": "ada"}])
def test_trace_headers_equal_those_of_the_opentelemetry_propagator(state, extra):
    span = trace.NonRecordingSpan(trace.SpanContext(0xABC, 0xDEF, False, trace.TraceFlags(1), state))
    context = trace.set_span_in_context(span, Context())
    for name, value in extra.items():
        context = baggage.set_baggage(name, value, context)
    carrier = {}
    PROPAGATOR.inject(carrier, context)
    assert carrier["traceparent"] == f"00-{0xABC:032x}-{0xDEF:016x}-01"
    assert dict(FIELDS.write(context)) == {name.encode(): value.encode() for name, value in carrier.items()}


def test_empty_context_produces_no_trace_headers():
    assert FIELDS.write(Context()) == []


def test_multiple_w3c_baggage_headers_are_merged():
    """OpenTelemetry 1.27 reads only the first value that it is given."""

    class FirstOnly(W3CBaggagePropagator):
        def extract(self, carrier, context=None, *rest):
            return super().extract({name: values[:1] for name, values in carrier.items()}, context, *rest)

    context = TraceFields(FirstOnly()).read([(b"baggage", b"tenant=a"), (b"baggage", b"user=b")])
    assert baggage.get_all(context) == {"tenant": "a", "user": "b"}
