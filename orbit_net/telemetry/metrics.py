"""Collects the metrics of this process, independently of the exporter."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final, Self

from orbit_net._base.fork import notice_fork, reset_in_child
from orbit_net._base.observe import subjects
from orbit_net._base.observe.observation import observe_calls, observe_or_count
from orbit_net._base.observe.transactions import ShortCommit
from orbit_net._base.public import set_module
from orbit_net._base.validation import whole
from orbit_net.observe import TransactionPhase, observe
from orbit_net.telemetry import (
    actor_metrics,
    balancing_metrics,
    call_metrics,
    connection_metrics,
    coordinator_metrics,
    raft_metrics,
    transaction_metrics,
)
from orbit_net.telemetry.call_metrics import CallMetrics
from orbit_net.telemetry.call_names import CallNames
from orbit_net.telemetry.coordinator_metrics import CoordinatorMetrics
from orbit_net.telemetry.registry import Tallies
from orbit_net.telemetry.transaction_metrics import TransactionMetrics

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from orbit_net._base.observe.observation import CallObservation, Observation
    from orbit_net.telemetry.instruments import Instrument
    from orbit_net.telemetry.registry import Family

__all__ = ["INSTRUMENTS", "Metrics"]

_RARE: Final = (
    *connection_metrics.INSTRUMENTS,
    *balancing_metrics.INSTRUMENTS,
    *actor_metrics.INSTRUMENTS,
    *transaction_metrics.INSTRUMENTS,
    *coordinator_metrics.INSTRUMENTS,
    *raft_metrics.INSTRUMENTS,
)

INSTRUMENTS: Final[tuple[Instrument, ...]] = (*call_metrics.INSTRUMENTS, *_RARE)
"""The definitions of all metrics."""


@set_module("orbit_net.telemetry")
class Metrics:
    """Collects this process's metrics while it is open, for :mod:`orbit_net.telemetry.prometheus` and other exporters.

    Label cardinality is bounded. A gRPC method is labelled ``other`` if the server does not implement it, or if a
    client has already called 1,024 other methods. So are pairs of method and target beyond ``max_series``. ``targets``
    filters which targets get their own label (default: all); use it in a client that dials many addresses. ``methods``
    selects methods that keep their name instead of ``other``. Both filters follow gRFC A66.

    Open it before the components that it measures: a Raft node reports its role only when that changes.

    Example::

        with Metrics() as metrics:
            ...
            for instrument, readings in metrics.families():
                print(instrument.name, len(readings))
    """

    def __init__(
        self,
        *,
        max_series: int = 500,
        targets: Callable[[str], bool] | None = None,
        methods: Callable[[str], bool] | None = None,
    ) -> None:
        whole("max_series", max_series, 1)
        self._names = CallNames(targets, methods)
        self._max_series = max_series
        self._observations: list[Observation | CallObservation] = []
        self._reset()
        reset_in_child(self, Metrics._reset)

    def _reset(self) -> None:
        """Count from zero. A forked child does, or each of its parent's calls would be reported twice."""
        was_open = bool(self._observations)
        if was_open:
            self.close()
        self._calls = CallMetrics(self._max_series, self._names)
        self._tallies = Tallies(_RARE, self._max_series)
        self._transactions = TransactionMetrics(self._tallies)
        self._coordinators = CoordinatorMetrics(self._tallies)
        if was_open:
            self.open()

    def open(self) -> Self:
        """Start collecting metrics. Has no effect if already open."""
        notice_fork()
        if not self._observations:
            tallies = self._tallies
            self._observations = [
                observe_calls(self._calls.begin),
                observe(
                    partial(connection_metrics.count_connection, tallies=tallies, names=self._names),
                    *connection_metrics.KINDS,
                ),
                observe(
                    partial(balancing_metrics.count_balancing, tallies=tallies, names=self._names),
                    *balancing_metrics.KINDS,
                ),
                observe_or_count(
                    partial(actor_metrics.count_actor, tallies=tallies),
                    actor_metrics.duration_counter(tallies),
                    *actor_metrics.KINDS,
                ),
                observe_or_count(self._transactions.count, self._count_without_event, TransactionPhase),
                observe_or_count(
                    partial(raft_metrics.count_raft, tallies=tallies),
                    raft_metrics.proposal_counter(tallies),
                    *raft_metrics.KINDS,
                ),
            ]
            subjects.listeners.add(self._clear)
        return self

    def _count_without_event(self, kind: type[object], labels: tuple[str, ...], seconds: float) -> None:
        if kind is ShortCommit:
            self._transactions.count_commit(len(labels), seconds)
        else:
            self._coordinators.count_fence(labels)

    def _clear(self, subject: subjects.Subject, name: str) -> None:
        if subject == "breaker":
            connection_metrics.clear_breaker(name, self._tallies, self._names)
        elif subject == "node":
            actor_metrics.clear_node(name, self._tallies)
        else:
            raft_metrics.clear_raft(name, self._tallies, has_failed=subject == "failed_raft")

    def close(self) -> None:
        """Stop collecting metrics, except for calls in flight.

        Counters and histograms keep their values; gauges are dropped.
        """
        notice_fork()
        subjects.listeners.discard(self._clear)
        while self._observations:
            self._observations.pop().close()
        self._transactions.forget_open()
        self._tallies.forget_gauges()

    def families(self) -> Iterator[Family]:
        """Yield each metric's definition with its current value for each label set."""
        notice_fork()
        if self._observations:
            self._coordinators.read()
        yield from self._calls.families()
        yield from self._tallies.families()

    def __enter__(self) -> Self:
        return self.open()

    def __exit__(self, *_: object) -> None:
        self.close()

    def __repr__(self) -> str:
        return f"<Metrics {'open' if self._observations else 'closed'}>"
