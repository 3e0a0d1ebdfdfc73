"""Records gRPC's standard call and attempt metrics (gRFC A66) with OpenTelemetry instruments."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final, Self

import orbit_net
from orbit_net._base.observe.call_record import CallObserver
from orbit_net._base.observe.observation import observe_calls
from orbit_net._base.public import set_module
from orbit_net._base.validation import whole
from orbit_net.telemetry._conventions import (
    OTHER_METHOD,
    Conventions,
    is_error,
    server_attributes,
    stable_method,
    stable_status,
)
from orbit_net.telemetry.call_metrics import ATTEMPT, ATTEMPTS, CALL, CALLS, SERVICE
from orbit_net.telemetry.call_names import CallNames
from orbit_net.telemetry.instruments import histogram
from orbit_net.telemetry.registry import OTHER, Cells

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from opentelemetry.metrics import Counter, Histogram, Meter, MeterProvider

    from orbit_net._base.observe.call_record import AttemptRecord, CallRecord
    from orbit_net._base.observe.observation import CallObservation
    from orbit_net.telemetry.instruments import Instrument
    from orbit_net.telemetry.registry import Labels

__all__ = ["Measurements"]

_BOUNDS: Final = (0.005, 0.01, 0.025, 0.05, 0.075, 0.1, 0.25, 0.5, 0.75, 1, 2.5, 5, 7.5, 10)
"""The buckets that OpenTelemetry's conventions advise for the duration of a call."""
_STABLE_CLIENT: Final = histogram("rpc.client.call.duration", "s", (), "Duration of an outgoing call", _BOUNDS)
_STABLE_SERVER: Final = histogram("rpc.server.call.duration", "s", (), "Duration of an incoming call", _BOUNDS)


class _Recorder(CallObserver):
    """Records attempts, or calls of a server, with the attributes that a method has."""

    def __init__(self, started: Counter, ended: Sequence[Histogram], attributes: dict[str, str]) -> None:
        self._started = started
        self._ended = ended
        self.attributes = attributes

    def record_start(self) -> None:
        self._started.add(1, self.attributes)

    def record_end(self, record: AttemptRecord | CallRecord) -> None:
        attributes = {**self.attributes, "grpc.status": record.status.name}
        values = record.seconds, record.sent_bytes, record.received_bytes
        for instrument, value in zip(self._ended, values, strict=True):
            instrument.record(value, attributes)


class _Served(_Recorder):
    ended = _Recorder.record_end


class _Made(_Recorder):
    attempt_ended = _Recorder.record_end

    def __init__(
        self, started: Counter, ended: Sequence[Histogram], calls: Histogram, attributes: dict[str, str]
    ) -> None:
        super().__init__(started, ended, attributes)
        self._calls = calls

    def attempt_begun(self, attempt: AttemptRecord) -> None:
        self.record_start()

    def ended(self, call: CallRecord) -> None:
        if call.last is not None:
            self.record_end(call.last)
        self._calls.record(call.seconds, {**self.attributes, "grpc.status": call.status.name})


class _StableDuration(CallObserver):
    """Records the calls of one method, and on a client of one target, as OpenTelemetry's stable conventions say."""

    def __init__(self, durations: Histogram, labels: Labels) -> None:
        method, *targets = labels
        self._durations = durations
        self._attributes = stable_method(OTHER_METHOD if method == OTHER else method)
        if targets and targets[0] != OTHER:
            self._attributes |= server_attributes(targets[0])

    def ended(self, call: CallRecord) -> None:
        outcome = stable_status(call.status, is_error=is_error(call.status, call.side))
        self._durations.record(call.seconds, self._attributes | outcome)


@set_module("orbit_net.telemetry.opentelemetry")
class Measurements:
    """Records the standard gRPC call and attempt metrics (gRFC A66) with an OpenTelemetry ``meter_provider``.

    ``max_series``, ``targets`` and ``methods`` limit label cardinality as in :class:`~orbit_net.telemetry.Metrics`.
    Each call makes several SDK calls, so this costs more than :mod:`orbit_net.telemetry.prometheus`, which also has
    more metrics.

    With ``rpc`` or ``rpc/dup`` in ``OTEL_SEMCONV_STABILITY_OPT_IN``, it also records OpenTelemetry's
    ``rpc.client.call.duration`` and ``rpc.server.call.duration``.
    """

    def __init__(
        self,
        meter_provider: MeterProvider,
        *,
        max_series: int = 500,
        targets: Callable[[str], bool] | None = None,
        methods: Callable[[str], bool] | None = None,
    ) -> None:
        whole("max_series", max_series, 1)
        meter = meter_provider.get_meter("orbit_net", orbit_net.__version__)
        self._names = CallNames(targets, methods)
        attempts, calls = (meter.create_counter(one.name, one.unit, one.description) for one in (ATTEMPTS, CALLS))
        attempt, service = ([_histogram(meter, one) for one in family] for family in (ATTEMPT, SERVICE))
        call = _histogram(meter, CALL)
        self._made = Cells(
            lambda labels: _Made(attempts, attempt, call, _attributes(ATTEMPTS, labels)), max_series, self._names.fold
        )
        self._served = Cells(
            lambda labels: _Served(calls, service, _attributes(CALLS, labels)), max_series, self._names.fold
        )
        self._stable: dict[str, Cells[_StableDuration]] = {}
        if Conventions.from_environment().stable:
            for side, instrument in (("client", _STABLE_CLIENT), ("server", _STABLE_SERVER)):
                make = partial(_StableDuration, _histogram(meter, instrument))
                self._stable[side] = Cells(make, max_series, self._names.fold)
        self._observation: CallObservation | None = None

    def open(self) -> Self:
        """Start recording call metrics. Has no effect if already open."""
        if self._observation is None:
            self._observation = observe_calls(self._begin)
        return self

    def close(self) -> None:
        """Stop recording new calls. Calls in flight are still recorded when they end."""
        if self._observation is not None:
            self._observation.close()
            self._observation = None

    def __enter__(self) -> Self:
        return self.open()

    def __exit__(self, *_: object) -> None:
        self.close()

    def _begin(self, call: CallRecord) -> None:
        if call.side == "client":
            key: Labels = (call.method, call.target)
            call.observers.append(self._made[key])
        else:
            key = (call.method,) if call.registered else self._names.unknown(call.method)
            served = self._served[key]
            call.observers.append(served)
            served.record_start()
        if self._stable:
            call.observers.append(self._stable[call.side][key])


def _attributes(instrument: Instrument, labels: Labels) -> dict[str, str]:
    return dict(zip(instrument.labels, labels, strict=True))


def _histogram(meter: Meter, instrument: Instrument) -> Histogram:
    kind = meter.create_histogram
    try:
        return kind(
            *(instrument.name, instrument.unit, instrument.description),
            explicit_bucket_boundaries_advisory=instrument.bounds,
        )
    except TypeError:  # an API before 1.30, where the program has to choose the buckets
        return kind(instrument.name, instrument.unit, instrument.description)
