"""OpenTelemetry spans and events of gRPC calls (gRFC A72), built on :mod:`orbit_net.observe`."""

from __future__ import annotations

from typing import TYPE_CHECKING, ClassVar, Final, Self

from opentelemetry.context import attach, get_current
from opentelemetry.propagate import get_global_textmap
from opentelemetry.trace import SpanKind, StatusCode, get_tracer, set_span_in_context

import orbit_net
from orbit_net._base.observe.call_record import CallObserver
from orbit_net._base.observe.observation import observe_calls
from orbit_net._base.public import set_module
from orbit_net._rpc.client.call_stats import DefaultFields
from orbit_net.status import Status
from orbit_net.telemetry._conventions import Attributes, Conventions, server_attributes
from orbit_net.telemetry.invocation_traces import InvocationTraces
from orbit_net.telemetry.raft_traces import RaftTraces
from orbit_net.telemetry.status_text import span_description
from orbit_net.telemetry.trace_context import TraceFields, Untraced, declined
from orbit_net.telemetry.transaction_traces import TransactionTraces

if TYPE_CHECKING:
    from collections.abc import Callable

    from opentelemetry.context import Context
    from opentelemetry.propagators.textmap import TextMapPropagator
    from opentelemetry.trace import Span, TracerProvider

    from orbit_net._base.observe.call_record import AttemptRecord, CallRecord
    from orbit_net._base.observe.calls import Side
    from orbit_net._base.observe.observation import CallObservation, Observation

__all__ = ["Traces"]

_INVOCATIONS: Final = "/orbit.shared.ConnectionService/OpenStream"
_SHARED: Final = frozenset(
    {
        "/etcdserverpb.Lease/LeaseKeepAlive",
        "/etcdserverpb.Watch/Watch",
        "/orbit.consensus.RaftConsensus/Exchange",
        _INVOCATIONS,
        "/orbit.transactions.TransactionExchange/Exchange",
    }
)
"""Long-lived streams between nodes, which multiplex many operations and so belong to no single trace."""


class TracedCall(CallObserver):
    """A call that is being recorded: its span, and those of its attempts. At a server the call is its only attempt."""

    __slots__ = ("_attempts", "_context", "_conventions", "_delayed", "_name", "_span", "_traces")

    def __init__(
        self, traces: Traces, conventions: Conventions, span: Span, context: Context, name: str, side: Side
    ) -> None:
        self._traces = traces
        self._conventions = conventions
        self._span = span
        self._context = context
        self._name = name
        self._attempts = {1: span} if side == "server" else {}
        self._delayed = False

    def delayed(self) -> None:
        self._delayed = True

    def attempt_begun(self, attempt: AttemptRecord) -> None:
        if self not in self._traces.open_calls:
            return
        attributes = {"previous-rpc-attempts": attempt.previous, "transparent-retry": attempt.transparent}
        span = self._traces.tracer.start_span(f"Attempt.{self._name}", self._context, attributes=attributes)
        self._attempts[attempt.number] = span
        if self._delayed:
            self._delayed = False
            span.add_event("Delayed LB pick complete")
        attempt.fields.extend(self._traces.fields.write_span(span, self._context))

    def attempt_ended(self, attempt: AttemptRecord) -> None:
        span = self._attempts.pop(attempt.number, None)
        if span is not None:
            _end(span, attempt.status, None)

    def message_sent(self, attempt: AttemptRecord, size: int, compressed_size: int) -> None:
        span = self._attempts.get(attempt.number)
        if span is not None:
            _add_message(span, "Outbound message", attempt.sent, "message-size", size)
            if compressed_size != size:
                _add_message(
                    span, "Outbound message compressed", attempt.sent, "message-size-compressed", compressed_size
                )

    def message_received(self, attempt: AttemptRecord, size: int, compressed_size: int) -> None:
        span = self._attempts.get(attempt.number)
        if span is not None:
            if compressed_size != size:
                _add_message(
                    span, "Inbound compressed message", attempt.received, "message-size-compressed", compressed_size
                )
            _add_message(span, "Inbound message", attempt.received, "message-size", size)

    def ended(self, call: CallRecord) -> None:
        if self in self._traces.open_calls:
            self._span.set_attributes(self._conventions.of_status(call.status, is_error=self._is_error(call)))
        if call.last is not None:
            self.attempt_ended(call.last)
        if self in self._traces.open_calls:
            self._traces.open_calls.remove(self)
            self._end_span(call)

    def _is_error(self, call: CallRecord) -> bool:
        return call.status is not Status.OK

    def _end_span(self, call: CallRecord) -> None:
        _end(self._span, call.status, call.message)

    def give_up(self) -> None:
        """End the spans as they are."""
        for span in {*self._attempts.values(), self._span}:
            span.end()
        self._attempts.clear()


@set_module("orbit_net.telemetry.opentelemetry")
class Traces:
    """Records this process's calls as OpenTelemetry spans in ``tracer_provider`` while it is open.

    A client call has the span ``Sent.package.Service.Method``, with an ``Attempt.…`` child per attempt. On the server,
    ``Recv.…`` is a child of the attempt and the handler's current span. Messages are span events. ``propagator``
    carries the context in headers. Both arguments default to OpenTelemetry's global ones. With ``rpc`` or
    ``rpc/dup`` in ``OTEL_SEMCONV_STABILITY_OPT_IN``, the attributes have OpenTelemetry's stable names.

    An actor invocation has ``Invoke.Type.method`` at the caller and the child ``Run.…`` at the actor. Transactions and
    Raft proposals have the spans ``Transaction`` and ``Propose``.

    An unsampled trace creates no spans, and the sampling decision is propagated. While it is open, it replaces the
    tracing of ``opentelemetry-instrument`` and of a node's ``telemetry.traces``.

    Example::

        with Traces():
            await GreeterStub(channel).say(Hello(name="Ada"))
    """

    _traced: ClassVar = TracedCall

    def __init__(
        self, tracer_provider: TracerProvider | None = None, *, propagator: TextMapPropagator | None = None
    ) -> None:
        self.tracer = get_tracer("orbit_net", orbit_net.__version__, tracer_provider)
        self.fields = TraceFields(get_global_textmap() if propagator is None else propagator)
        self.open_calls: set[TracedCall] = set()
        self._conventions = Conventions.from_environment()
        self._others = [kind(self.tracer, self.fields) for kind in (InvocationTraces, TransactionTraces, RaftTraces)]
        self._observations: list[Observation | CallObservation] = []

    def open(self) -> Self:
        """Start tracing new calls. Has no effect if already open."""
        explicit.update(self, is_open=True)
        self._subscribe()
        return self

    def _subscribe(self) -> None:
        if not self._observations:
            self._observations = [
                observe_calls(self._begin),
                *(observation for other in self._others for observation in other.observe()),
            ]

    def _unsubscribe(self) -> None:
        while self._observations:
            self._observations.pop().close()
        for other in self._others:
            other.close()

    def close(self) -> None:
        """Stop tracing, and end the spans of calls in flight."""
        self._unsubscribe()
        explicit.update(self, is_open=False)
        while self.open_calls:
            self.open_calls.pop().give_up()

    def __enter__(self) -> Self:
        return self.open()

    def __exit__(self, *_: object) -> None:
        self.close()

    def _begin(self, call: CallRecord) -> None:
        """Start a call's span. An unsampled call only gets its context and headers."""
        if call.method in _SHARED:
            if call.method == _INVOCATIONS and call.side == "client":
                self._add_context(call)
            return
        if call.side == "client":
            parent = get_current()
            decision = self.fields.write_decision(parent)
            if decision is not None:
                call.added = [*call.added, *decision] if call.added else decision
                return
            span = self._start(call, parent, SpanKind.CLIENT)
            if span.is_recording():
                self._record(call, span, set_span_in_context(span, parent))
            else:
                call.added = [*call.added, *self.fields.write_span(span, parent)]
            return
        context = self.fields.read(call.fields)
        if type(context) is not Untraced and not declined(context):
            span = self._start(call, context, SpanKind.SERVER)
            context = set_span_in_context(span, context)
            if span.is_recording():
                self._record(call, span, context)
        # It stays current for as long as there is the context of the handler, which is its own.
        attach(context)

    def _add_context(self, call: CallRecord) -> None:
        """Send the current context without a span, for the invocations of a stream that carry none of their own."""
        fields = self.fields.write(get_current())
        if fields:
            call.added = [*call.added, *fields] if call.added else DefaultFields(fields)

    def _start(self, call: CallRecord, parent: Context, kind: SpanKind) -> Span:
        name, attributes = self._describe(call)
        # The attributes are set at the start, so that a sampler sees them.
        return self.tracer.start_span(name, parent, kind, attributes)

    def _describe(self, call: CallRecord) -> tuple[str, Attributes]:
        """Return the name of a call's span, and its attributes."""
        attributes = self._conventions.of_method(call.method)
        if self._conventions.stable and call.side == "client":
            attributes |= server_attributes(call.target)
        return span_name(call), attributes

    def _record(self, call: CallRecord, span: Span, context: Context) -> None:
        traced = self._traced(self, self._conventions, span, context, _dotted(call), call.side)
        self.open_calls.add(traced)
        call.observers.append(traced)
        call.tells = True


class _Explicit:
    """The open :class:`Traces` of the program, during which automatic tracing pauses."""

    def __init__(self) -> None:
        self.open: set[Traces] = set()
        self.on_change: Callable[[], None] = lambda: None

    def update(self, traces: Traces, *, is_open: bool) -> None:
        """Record that ``traces`` has opened or closed."""
        (self.open.add if is_open else self.open.discard)(traces)
        self.on_change()


explicit: Final = _Explicit()


def span_name(call: CallRecord) -> str:
    """Return the name that gRFC A72 gives the span of a call."""
    return f"{'Sent' if call.side == 'client' else 'Recv'}.{_dotted(call)}"


def _dotted(call: CallRecord) -> str:
    return call.method.removeprefix("/").replace("/", ".")


def _end(span: Span, status: Status, message: str | None) -> None:
    """End a span as gRFC A72 has it: what is not OK is an error, whose description begins with the status."""
    if status is Status.OK:
        span.set_status(StatusCode.OK)
    else:
        span.set_status(StatusCode.ERROR, span_description(status, message))
    span.end()


def _add_message(span: Span, event: str, count: int, attribute: str, size: int) -> None:
    """Add the gRFC A72 event of the ``count``-th message in one direction."""
    span.add_event(event, {"sequence-number": count - 1, attribute: size})
