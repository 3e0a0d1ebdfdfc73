"""Records gRPC's standard call and attempt metrics (gRFC A66) with OpenTelemetry instruments."""

from __future__ import annotations

from typing import TYPE_CHECKING, Self

import orbit_net
from orbit_net._base.observe.call_record import CallObserver
from orbit_net._base.observe.observation import observe_calls
from orbit_net._base.public import set_module
from orbit_net._base.validation import whole
from orbit_net.telemetry.call_metrics import ATTEMPT, ATTEMPTS, CALL, CALLS, SERVICE
from orbit_net.telemetry.call_names import CallNames
from orbit_net.telemetry.registry import Cells

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from opentelemetry.metrics import Counter, Histogram, Meter, MeterProvider

    from orbit_net._base.observe.call_record import AttemptRecord, CallRecord
    from orbit_net._base.observe.observation import CallObservation
    from orbit_net.telemetry.instruments import Instrument
    from orbit_net.telemetry.registry import Labels

__all__ = ["Measurements"]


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


@set_module("orbit_net.telemetry.opentelemetry")
class Measurements:
    """Records the standard gRPC call and attempt metrics (gRFC A66) with an OpenTelemetry ``meter_provider``.

    ``max_series``, ``targets`` and ``methods`` limit label cardinality as in :class:`~orbit_net.telemetry.Metrics`.
    Each call makes several SDK calls, so this costs more than :mod:`orbit_net.telemetry.prometheus`, which also has
    more metrics.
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
            call.observers.append(self._made[call.method, call.target])
        else:
            served = self._served[(call.method,) if call.registered else self._names.unknown(call.method)]
            call.observers.append(served)
            served.record_start()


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
