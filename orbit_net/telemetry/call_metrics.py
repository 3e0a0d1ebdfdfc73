"""The standard gRPC metrics of calls and attempts (gRFC A66) and of retries (gRFC A96)."""

from __future__ import annotations

from bisect import bisect_left
from collections import Counter
from typing import TYPE_CHECKING, Final

from orbit_net._base.observe.call_record import CallObserver
from orbit_net._base.observe.histogram import LATENCIES, SIZES, Histogram
from orbit_net.status import Status
from orbit_net.telemetry.instruments import counter, histogram
from orbit_net.telemetry.registry import COUNTING, Cells

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from orbit_net._base.observe.call_record import AttemptRecord, CallRecord
    from orbit_net.telemetry.call_names import CallNames
    from orbit_net.telemetry.instruments import Instrument
    from orbit_net.telemetry.registry import Family, Labels

__all__ = ["ATTEMPT", "ATTEMPTS", "CALL", "CALLS", "INSTRUMENTS", "SERVICE", "CallMetrics"]

_SERVED: Final = ("grpc.method",)
_MADE: Final = ("grpc.method", "grpc.target")
_SERVED_ENDED: Final = (*_SERVED, "grpc.status")
_MADE_ENDED: Final = (*_MADE, "grpc.status")

ATTEMPTS: Final = counter("grpc.client.attempt.started", "{attempt}", _MADE, "Call attempts started")
ATTEMPT: Final = (
    histogram("grpc.client.attempt.duration", "s", _MADE_ENDED, "Duration of a call attempt"),
    histogram(
        *("grpc.client.attempt.sent_total_compressed_message_size", "By", _MADE_ENDED),
        "Bytes of all messages that an attempt has sent, compressed",
    ),
    histogram(
        *("grpc.client.attempt.rcvd_total_compressed_message_size", "By", _MADE_ENDED),
        "Bytes of all messages that an attempt has received, compressed",
    ),
)
CALL: Final = histogram("grpc.client.call.duration", "s", _MADE_ENDED, "Duration of a call, including all attempts")
_RETRIES: Final = histogram(
    "grpc.client.call.retries",
    "{retry}",
    _MADE,
    "Retries per call, for calls with any",
    (1, 2, 3, 4, 5),
)
_TRANSPARENT: Final = histogram(
    *("grpc.client.call.transparent_retries", "{transparent_retry}", _MADE),
    *("Transparent retries per call, for calls with any", (1, 2, 3, 4, 5, 10)),
)
_HEDGES: Final = histogram(
    "grpc.client.call.hedges",
    "{hedge}",
    _MADE,
    "Hedged attempts per call, for calls with any",
    (1, 2, 3, 4, 5),
)
_DELAY: Final = histogram("grpc.client.call.retry_delay", "s", _MADE, "Total backoff time of a retried call")
_REPEATS: Final = (_RETRIES, _TRANSPARENT, _HEDGES, _DELAY)
CALLS: Final = counter("grpc.server.call.started", "{call}", _SERVED, "Calls received")
SERVICE: Final = (
    histogram("grpc.server.call.duration", "s", _SERVED_ENDED, "Duration of a call on the server"),
    histogram(
        *("grpc.server.call.sent_total_compressed_message_size", "By", _SERVED_ENDED),
        "Bytes of all response messages of a call, compressed",
    ),
    histogram(
        *("grpc.server.call.rcvd_total_compressed_message_size", "By", _SERVED_ENDED),
        "Bytes of all request messages of a call, compressed",
    ),
)

INSTRUMENTS: Final = (ATTEMPTS, *ATTEMPT, CALL, *_REPEATS, CALLS, *SERVICE)


class _Traffic(CallObserver):
    """Histograms of duration, bytes sent and bytes received for one label set, by status.

    This runs for every call, so it calls no Python function: statuses are keyed by their integer value, and
    :meth:`Histogram.record` is inlined.
    """

    __slots__ = ("ended_by", "started")

    def __init__(self) -> None:
        self.started = 0
        self.ended_by: dict[int, tuple[Histogram, Histogram, Histogram]] = {}

    def count_end(self, record: AttemptRecord | CallRecord) -> None:
        """Record a finished attempt or call."""
        status = record.status._value_
        with COUNTING:
            histograms = self.ended_by.get(status)
            if histograms is None:
                histograms = self.ended_by[status] = (Histogram(LATENCIES), Histogram(SIZES), Histogram(SIZES))
            seconds, sent, received = histograms
            seconds.counts[bisect_left(LATENCIES, record.seconds)] += 1
            seconds.total += record.seconds
            sent.counts[bisect_left(SIZES, record.sent_bytes)] += 1
            sent.total += record.sent_bytes
            received.counts[bisect_left(SIZES, record.received_bytes)] += 1
            received.total += record.received_bytes


class _Served(_Traffic):
    """The metrics of one server method."""

    __slots__ = ()

    ended = _Traffic.count_end


class _Made(_Traffic):
    """The metrics of one client method and target: attempts and calls."""

    __slots__ = ("calls", "repeats")

    def __init__(self) -> None:
        super().__init__()
        self.calls: dict[int, Histogram] = {}
        self.repeats: dict[Instrument, Histogram] = {}

    attempt_ended = _Traffic.count_end

    def attempt_begun(self, attempt: AttemptRecord) -> None:
        with COUNTING:
            self.started += 1

    def ended(self, call: CallRecord) -> None:
        if call.last is not None:
            self.count_end(call.last)
        status = call.status._value_
        with COUNTING:
            seconds = self.calls.get(status)
            if seconds is None:
                seconds = self.calls[status] = Histogram(LATENCIES)
            seconds.counts[bisect_left(LATENCIES, call.seconds)] += 1
            seconds.total += call.seconds
            if len(call.attempts) > 1:
                self._count_repeats(call.attempts[1:])

    def _count_repeats(self, attempts: Sequence[AttemptRecord]) -> None:
        waits = [attempt.waited for attempt in attempts if attempt.waited is not None]
        repeats = Counter(
            _TRANSPARENT if attempt.transparent else _HEDGES if attempt.waited is None else _RETRIES
            for attempt in attempts
        )
        for kind, number in repeats.items():
            self._histogram(kind).record(number)
        # Waits before transparent retries are not retry delay (A96).
        if waits and repeats.keys() != {_TRANSPARENT}:
            self._histogram(_DELAY).record(sum(waits))

    def _histogram(self, kind: Instrument) -> Histogram:
        return self.repeats.setdefault(kind, Histogram(kind.bounds))


class CallMetrics:
    """Call metrics for at most ``most`` server methods, and as many client pairs of method and target."""

    def __init__(self, most: int, names: CallNames) -> None:
        self._names = names
        self._made = Cells(lambda _: _Made(), most, names.fold)
        self._served = Cells(lambda _: _Served(), most, names.fold)

    def begin(self, call: CallRecord) -> None:
        """Attach the observer that records a call's metrics."""
        if call.side == "client":
            call.observers.append(self._made[call.method, call.target])
        else:
            served = self._served[(call.method,) if call.registered else self._names.unknown(call.method)]
            with COUNTING:
                served.started += 1
            call.observers.append(served)

    def families(self) -> Iterator[Family]:
        """Yield what was counted."""
        made = list(self._made.by_labels.items())
        yield ATTEMPTS, [(labels, one.started) for labels, one in made]
        yield from _families(ATTEMPT, made)
        calls = [
            ((*labels, Status(status).name), one_histogram)
            for labels, one in made
            for status, one_histogram in list(one.calls.items())
        ]
        yield CALL, calls
        for kind in _REPEATS:
            yield kind, [(labels, one.repeats[kind]) for labels, one in made if kind in one.repeats]
        served = list(self._served.by_labels.items())
        yield CALLS, [(labels, one.started) for labels, one in served]
        yield from _families(SERVICE, served)


def _families(instruments: Sequence[Instrument], cells: Sequence[tuple[Labels, _Traffic]]) -> Iterator[Family]:
    flat = [
        ((*labels, Status(status).name), histograms)
        for labels, one in cells
        for status, histograms in list(one.ended_by.items())
    ]
    for place, instrument in enumerate(instruments):
        yield instrument, [(labels, histograms[place]) for labels, histograms in flat]
