"""gRPC's own metrics of calls and attempts (gRFC A66), and of what was tried again (gRFC A96)."""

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

ATTEMPTS: Final = counter("grpc.client.attempt.started", "{attempt}", _MADE, "Attempts of calls that were begun")
ATTEMPT: Final = (
    histogram("grpc.client.attempt.duration", "s", _MADE_ENDED, "From the beginning of an attempt to its status"),
    histogram(
        *("grpc.client.attempt.sent_total_compressed_message_size", "By", _MADE_ENDED),
        "Bytes of all messages that an attempt has sent, compressed",
    ),
    histogram(
        *("grpc.client.attempt.rcvd_total_compressed_message_size", "By", _MADE_ENDED),
        "Bytes of all messages that an attempt has received, compressed",
    ),
)
CALL: Final = histogram(
    "grpc.client.call.duration", "s", _MADE_ENDED, "From the beginning of a call to its end, with all its attempts"
)
_RETRIES: Final = histogram(
    "grpc.client.call.retries",
    "{retry}",
    _MADE,
    "Attempts of each call that followed a failed one, of calls that had some",
    (1, 2, 3, 4, 5),
)
_TRANSPARENT: Final = histogram(
    *("grpc.client.call.transparent_retries", "{transparent_retry}", _MADE),
    *("Retries of each call that had some of which no server had seen the attempt before", (1, 2, 3, 4, 5, 10)),
)
_HEDGES: Final = histogram(
    "grpc.client.call.hedges",
    "{hedge}",
    _MADE,
    "Attempts of each hedged call that were sent while others went on",
    (1, 2, 3, 4, 5),
)
_DELAY: Final = histogram(
    "grpc.client.call.retry_delay", "s", _MADE, "What each call that was tried again has waited between its attempts"
)
_REPEATS: Final = (_RETRIES, _TRANSPARENT, _HEDGES, _DELAY)
CALLS: Final = counter("grpc.server.call.started", "{call}", _SERVED, "Calls that have arrived")
SERVICE: Final = (
    histogram("grpc.server.call.duration", "s", _SERVED_ENDED, "From the headers of a call to the end of its answer"),
    histogram(
        *("grpc.server.call.sent_total_compressed_message_size", "By", _SERVED_ENDED),
        "Bytes of all messages that a call was answered with, compressed",
    ),
    histogram(
        *("grpc.server.call.rcvd_total_compressed_message_size", "By", _SERVED_ENDED),
        "Bytes of all messages that a call has brought, compressed",
    ),
)

INSTRUMENTS: Final = (ATTEMPTS, *ATTEMPT, CALL, *_REPEATS, CALLS, *SERVICE)


class _Traffic(CallObserver):
    """Seconds, bytes sent and bytes received of the attempts, or the calls, that have ended, by their status.

    One observes all calls of its labels. Each of them comes here some times, and may not cost a tenth more for it: so
    nothing is called that is written in Python. What has ended is found by the number of its status, whose hash is, and
    :meth:`Histogram.record` is written out.
    """

    __slots__ = ("ended_by", "started")

    def __init__(self) -> None:
        self.started = 0
        self.ended_by: dict[int, tuple[Histogram, Histogram, Histogram]] = {}

    def count_end(self, record: AttemptRecord | CallRecord) -> None:
        """Count what an attempt or a call came to."""
        status = record.status._value_
        with COUNTING:
            spreads = self.ended_by.get(status)
            if spreads is None:
                spreads = self.ended_by[status] = (Histogram(LATENCIES), Histogram(SIZES), Histogram(SIZES))
            seconds, sent, received = spreads
            seconds.counts[bisect_left(LATENCIES, record.seconds)] += 1
            seconds.total += record.seconds
            sent.counts[bisect_left(SIZES, record.sent_bytes)] += 1
            sent.total += record.sent_bytes
            received.counts[bisect_left(SIZES, record.received_bytes)] += 1
            received.total += record.received_bytes


class _Served(_Traffic):
    """What is counted of one method of a server."""

    __slots__ = ()

    ended = _Traffic.count_end


class _Made(_Traffic):
    """What is counted of one method at one target: attempts, and the calls that they were made for."""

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
            self._spread(kind).record(number)
        # A wait before nothing but attempts that no server has seen is none of the policy's (A96).
        if waits and repeats.keys() != {_TRANSPARENT}:
            self._spread(_DELAY).record(sum(waits))

    def _spread(self, kind: Instrument) -> Histogram:
        return self.repeats.setdefault(kind, Histogram(kind.bounds))


class CallMetrics:
    """Counts calls, of ``most`` methods at servers and as many pairs of a method and a target at clients."""

    def __init__(self, most: int, names: CallNames) -> None:
        self._names = names
        self._made = Cells(lambda _: _Made(), most, names.fold)
        self._served = Cells(lambda _: _Served(), most, names.fold)

    def begin(self, call: CallRecord) -> None:
        """Have a call counted by what it comes to: one that has arrived now, those of clients by their attempts."""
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
            ((*labels, Status(status).name), spread)
            for labels, one in made
            for status, spread in list(one.calls.items())
        ]
        yield CALL, calls
        for kind in _REPEATS:
            yield kind, [(labels, one.repeats[kind]) for labels, one in made if kind in one.repeats]
        served = list(self._served.by_labels.items())
        yield CALLS, [(labels, one.started) for labels, one in served]
        yield from _families(SERVICE, served)


def _families(instruments: Sequence[Instrument], cells: Sequence[tuple[Labels, _Traffic]]) -> Iterator[Family]:
    flat = [
        ((*labels, Status(status).name), spreads)
        for labels, one in cells
        for status, spreads in list(one.ended_by.items())
    ]
    for place, instrument in enumerate(instruments):
        yield instrument, [(labels, spreads[place]) for labels, spreads in flat]
