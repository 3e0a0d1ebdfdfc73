"""The tracing of ``opentelemetry-instrument`` and of a node's ``telemetry.traces``.

There are two conventions for the spans of gRPC calls: that of gRFC A72, which :class:`Traces` follows, and
OpenTelemetry's own. This module serves users who enable tracing without writing code, and so have not chosen gRFC A72.
For them, it adjusts the spans of :class:`Traces` to OpenTelemetry's convention. Tracing backends need that convention
to compute error rates and to group operations.

The convention has these rules:

- A server's span is an error only for UNKNOWN, DEADLINE_EXCEEDED, UNIMPLEMENTED, INTERNAL, UNAVAILABLE and DATA_LOSS.
- ``Sent`` and ``Recv`` have ``server.address`` and ``server.port``, from the channel's target or the request's
  authority. A target that is no single address, such as ``static:a:1,b:1``, is the ``server.address`` as a whole.
- An exception of a handler is an ``exception`` event, with its traceback and the start of its text.
- A call of an unknown method has the span ``Recv._OTHER``. A call that a ``router`` serves gets its method's name if it
  succeeds.

The entry point's ``instrument()`` takes a ``tracer_provider``, and ``uninstrument()`` stops it.

Each call is traced once. The wrapper and the nodes of a process share their spans, and pause while the program has its
own ``Traces`` open.
"""

from __future__ import annotations

import traceback
from typing import TYPE_CHECKING, ClassVar, Final, cast

from opentelemetry.context import get_value
from opentelemetry.propagate import get_global_textmap

from orbit_net._base.fork import fork_safe_lock, notice_fork
from orbit_net._base.log.escape import shortened
from orbit_net.status import Status
from orbit_net.telemetry._conventions import OTHER_METHOD, Attributes, Conventions, is_error, server_attributes
from orbit_net.telemetry.traces import TracedCall, Traces, explicit, span_name

if TYPE_CHECKING:
    from opentelemetry.trace import TracerProvider

    from orbit_net._base.observe.call_record import CallRecord
    from orbit_net._rpc.server.call_stats import ServerReport

_LONGEST_AUTHORITY: Final = 260
"""Bytes of the longest host name with a port."""
_LONGEST_METHOD: Final = 256
"""Characters that a span keeps of an unknown method's path, which the client has chosen."""


def _name_of(call: CallRecord, conventions: Conventions, *, is_known: bool) -> str:
    """Return the name of a call's span."""
    if conventions.stable:
        return call.method.removeprefix("/") if is_known else "grpc"
    return span_name(call) if is_known else f"Recv.{OTHER_METHOD}"


def _authority_of(call: CallRecord) -> str:
    authority = cast("ServerReport", call).authority
    return authority.decode("latin-1") if len(authority) <= _LONGEST_AUTHORITY else ""


class _ConventionalCall(TracedCall):
    __slots__ = ()

    def handler_failed(self, error: BaseException) -> None:
        # Not record_exception(): it has no limit on the length of the message, which may repeat a request.
        summary = traceback.TracebackException.from_exception(error)
        lines = [shortened(line) for line in summary.format(chain=False)]
        kind = type(error)
        name = kind.__qualname__ if kind.__module__ == "builtins" else f"{kind.__module__}.{kind.__qualname__}"
        attributes = {"exception.type": name, "exception.message": shortened(str(summary))}
        self._span.add_event("exception", attributes | {"exception.stacktrace": "".join(lines)})

    def _is_error(self, call: CallRecord) -> bool:
        return is_error(call.status, call.side)

    def _end_span(self, call: CallRecord) -> None:
        if call.side == "server" and not call.registered:
            self._record_unregistered(call)
        if call.status is Status.OK or self._is_error(call):
            super()._end_span(call)
        else:
            self._span.end()

    def _record_unregistered(self, call: CallRecord) -> None:
        if call.status is Status.OK:  # a router knows the method
            self._span.update_name(_name_of(call, self._conventions, is_known=True))
            self._span.set_attributes(self._conventions.of_method(call.method))
        elif self._conventions.stable:
            self._span.set_attribute("rpc.method_original", call.method.removeprefix("/")[:_LONGEST_METHOD])


class _ConventionalTraces(Traces):
    """Traces native calls with OpenTelemetry's global propagator."""

    _traced: ClassVar = _ConventionalCall

    def start(self) -> None:
        """Trace new calls. Unlike :meth:`open`, this does not count as explicit tracing."""
        self._subscribe()

    def stop(self) -> None:
        """Trace no new calls. Unlike :meth:`close`, this does not end the spans in flight."""
        self._unsubscribe()

    def _begin(self, call: CallRecord) -> None:
        # The adapter's calls are left to grpcio's instrumentation. They include the OTLP exporter's own.
        if call.is_grpcio or (call.side == "client" and get_value("suppress_instrumentation")):
            return
        self.fields.use(get_global_textmap())  # the program may set it after the instrumentor has started
        super()._begin(call)

    def _describe(self, call: CallRecord) -> tuple[str, Attributes]:
        is_known = call.side == "client" or call.registered
        method = self._conventions.of_method(call.method if is_known else None)
        server = server_attributes(call.target if call.side == "client" else _authority_of(call), call.side)
        return _name_of(call, self._conventions, is_known=is_known), method | server


class _Automatic:
    """The tracing that instrumentors and nodes share, so that each call is traced once.

    It runs while one of them is open, and no explicit :class:`Traces` is. It uses the tracer provider that was given
    last, or else the global one.
    """

    def __init__(self) -> None:
        self._lock = fork_safe_lock()
        self._owners: dict[object, TracerProvider | None] = {}
        self._traces: _ConventionalTraces | None = None
        self._provider: TracerProvider | None = None
        explicit.on_change = self._update

    def start(self, owner: object, provider: TracerProvider | None = None) -> None:
        """Trace on behalf of ``owner``."""
        notice_fork()
        with self._lock:
            self._owners[owner] = provider
        self._update()

    def stop(self, owner: object) -> None:
        """Stop tracing on behalf of ``owner``. Calls in flight keep their spans."""
        notice_fork()
        with self._lock:
            self._owners.pop(owner, None)
        self._update()

    def _update(self) -> None:
        notice_fork()
        with self._lock:
            is_wanted = bool(self._owners) and not explicit.open
            provider = next((one for one in reversed(self._owners.values()) if one is not None), None)
            if self._traces is not None and not (is_wanted and provider is self._provider):
                self._traces.stop()
                self._traces = None
            if is_wanted and self._traces is None:
                self._traces, self._provider = _ConventionalTraces(provider), provider
                self._traces.start()


automatic: Final = _Automatic()
