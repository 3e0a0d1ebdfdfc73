"""What a user says about balancing: one frozen class for each policy, named as in gRPC's service config."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final, TypeAlias

from orbit_net._base.public import set_module
from orbit_net._base.validation import Seconds, instance, invalid_argument, number, seconds, settle, whole, wholes
from orbit_net._rpc.client.balancer.pick_first import PickFirst

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

__all__ = [
    "MAX_RING_SIZE",
    "Balancing",
    "FailurePercentage",
    "LeastRequest",
    "OutlierDetection",
    "PickFirst",
    "RingHash",
    "RoundRobin",
    "SuccessRate",
    "WeightedRoundRobin",
    "balancing_of",
    "check_balancing",
    "picking_policy",
]

MAX_RING_SIZE: Final = 8_388_608
"""The largest ring size that gRFC A42 allows."""


@set_module("orbit_net.client")
@dataclass(frozen=True, slots=True, kw_only=True)
class RoundRobin:
    """Calls go to all backends in turn."""


@set_module("orbit_net.client")
@dataclass(frozen=True, slots=True, kw_only=True)
class WeightedRoundRobin:
    """Calls go to backends in proportion to weights: those that they report (gRFC A58), else those of the resolver.

    A reported weight is ``qps / (utilization + eps / qps * error_penalty)``. It counts after ``blackout`` seconds of
    reports, because a server that has just started is not yet what it will be, and until ``expiry`` seconds after the
    last one; all weights are looked at every ``update_period`` seconds (0.1 at least). Reports come with the trailers
    of calls, or, with ``out_of_band``, every ``report_period`` seconds on a stream of their own. ``reports`` False
    takes notice of no report. Times are seconds or :class:`~datetime.timedelta`; the defaults are those of the gRFC.
    """

    reports: bool = True
    out_of_band: bool = False
    report_period: Seconds = seconds(10.0)
    blackout: Seconds = seconds(10.0)
    expiry: Seconds = seconds(180.0)
    update_period: Seconds = seconds(1.0)
    error_penalty: float = 1.0

    def __post_init__(self) -> None:
        settle(self, "blackout", "expiry", "report_period", zero=True)
        settle(self, "update_period")
        number("WeightedRoundRobin.update_period", self.update_period, 0.1)
        number("WeightedRoundRobin.error_penalty", self.error_penalty, 0)


@set_module("orbit_net.client")
@dataclass(frozen=True, slots=True, kw_only=True)
class LeastRequest:
    """A call goes to the backend with the fewest open calls among ``choices`` taken by chance (gRFC A48).

    Two choices are almost as good as looking at all of them, and clients that do not know of each other do not all run
    to the same one. 2 to 10; more are 10, as in the gRFC.
    """

    choices: int = 2

    def __post_init__(self) -> None:
        whole("LeastRequest.choices", self.choices, 2)
        # gRFC A48 has a larger number taken for 10, and not refused.
        object.__setattr__(self, "choices", min(self.choices, 10))


@set_module("orbit_net.client")
@dataclass(frozen=True, slots=True, kw_only=True)
class RingHash:
    """Calls with the same key go to the same backend, and most still do when one comes or leaves (gRFC A42, A76).

    The key is the ``hash_key`` of the call, else the value of the metadata ``header``. A call without a key goes
    to a random READY backend.

    Each server has ``places`` on the ring for each unit of its weight, so that one that leaves moves only its own keys;
    the 128 give servers equal shares within some 10 %. They are halved while the ring would have more than
    ``max_ring_size`` places, each of which takes 16 bytes, and 3 µs to make. With ``places`` None, as in gRPC's JSON,
    the ring is that of the gRFC, on which clients in other languages agree: ``min_ring_size`` places at least, which
    the servers share, so that one of ten that leaves moves up to twice its share.
    """

    min_ring_size: int = 1_024
    max_ring_size: int = 4_096
    header: str | None = None
    places: int | None = 128

    def __post_init__(self) -> None:
        whole("RingHash.places", self.places, 1, 65_536, optional=True)
        for name in ("min_ring_size", "max_ring_size"):
            whole(f"RingHash.{name}", getattr(self, name), 1, MAX_RING_SIZE)
        if self.min_ring_size > self.max_ring_size:
            raise invalid_argument(
                "RingHash.min_ring_size", self.min_ring_size, f"at most max_ring_size, {self.max_ring_size}"
            )
        header: Any = self.header
        # Fields travel in lower case (RFC 9113 §8.2), so no other key is ever found.
        if header is not None and (not isinstance(header, str) or not header or header != header.lower()):
            raise invalid_argument("RingHash.header", header, "the key of metadata, in lower case")
        if header is not None and header.endswith("-bin"):
            raise invalid_argument("RingHash.header", header, "the key of metadata that is text")


@set_module("orbit_net.client")
@dataclass(frozen=True, slots=True, kw_only=True)
class SuccessRate:
    """Ejects whose rate of success is ``stdev_factor`` / 1000 standard deviations below the mean of all (gRFC A50).

    Only backends with ``request_volume`` calls in the interval are looked at, and only if they are ``minimum_hosts``;
    ``enforcement`` is the chance in percent that a backend that was found is ejected.
    """

    stdev_factor: int = 1_900
    enforcement: int = 100
    minimum_hosts: int = 5
    request_volume: int = 100

    def __post_init__(self) -> None:
        whole("SuccessRate.enforcement", self.enforcement, 0, 100)
        wholes(self, "stdev_factor", "minimum_hosts", "request_volume", least=0)


@set_module("orbit_net.client")
@dataclass(frozen=True, slots=True, kw_only=True)
class FailurePercentage:
    """Ejects those of whose calls more than ``threshold`` percent failed (gRFC A50); else as :class:`SuccessRate`."""

    threshold: int = 85
    enforcement: int = 100
    minimum_hosts: int = 5
    request_volume: int = 50

    def __post_init__(self) -> None:
        whole("FailurePercentage.threshold", self.threshold, 0, 100)
        whole("FailurePercentage.enforcement", self.enforcement, 0, 100)
        wholes(self, "minimum_hosts", "request_volume", least=0)


@set_module("orbit_net.client")
@dataclass(frozen=True, slots=True, kw_only=True)
class OutlierDetection:
    """Leaves out, for a while, backends whose calls fail more than those of the others (gRFC A50). Seconds or
    :class:`~datetime.timedelta`.

    Every ``interval`` the calls since the last time are judged by ``success_rate`` and ``failure_percentage`` (None:
    not by that). A backend is out for ``base_ejection`` times the number of times it was found, at most
    ``max_ejection``. No further one is ejected while ``max_ejected_percent`` of all are. ``child`` is the policy that
    chooses among the rest; with ``PickFirst``, which has nobody else to choose, nothing is judged.
    """

    interval: Seconds = seconds(10.0)
    base_ejection: Seconds = seconds(30.0)
    max_ejection: Seconds = seconds(300.0)
    max_ejected_percent: int = 10
    success_rate: SuccessRate | None = field(default_factory=SuccessRate)
    failure_percentage: FailurePercentage | None = None
    child: PickFirst | RoundRobin | WeightedRoundRobin | LeastRequest | RingHash = field(default_factory=RoundRobin)

    def __post_init__(self) -> None:
        settle(self, "interval")
        settle(self, "base_ejection", "max_ejection", zero=True)
        whole("OutlierDetection.max_ejected_percent", self.max_ejected_percent, 0, 100)
        instance("OutlierDetection.success_rate", self.success_rate, SuccessRate)
        instance("OutlierDetection.failure_percentage", self.failure_percentage, FailurePercentage)
        # A backend is ejected or not, and has one record of its calls: a second detection inside would have no effect.
        if isinstance(self.child, OutlierDetection):
            raise invalid_argument("OutlierDetection.child", self.child, "another policy than OutlierDetection")
        check_balancing("OutlierDetection.child", self.child, optional=False)


Balancing: TypeAlias = PickFirst | RoundRobin | WeightedRoundRobin | LeastRequest | RingHash | OutlierDetection
"""Any of the policies."""

_POLICIES: Final = (PickFirst, RoundRobin, WeightedRoundRobin, LeastRequest, RingHash, OutlierDetection)


def picking_policy(balancing: Balancing) -> Balancing:
    """Return what picks: the policy, or the one inside outlier detection, which only leaves backends out (gRFC A50)."""
    return balancing.child if isinstance(balancing, OutlierDetection) else balancing


def check_balancing(name: str, value: Any, *, optional: bool = True) -> None:
    """Check that a value is one of the policies, or None; its name as text and its class are not."""
    if not (isinstance(value, _POLICIES) or (optional and value is None)):
        allowed = ", ".join(f"{kind.__name__}()" for kind in _POLICIES)
        raise invalid_argument(name, value, f"one of {allowed}{', or None' if optional else ''}")


_BALANCERS: Final[Mapping[str, type[Balancing]]] = {
    "pick_first": PickFirst,
    "round_robin": RoundRobin,
    "weighted_round_robin": WeightedRoundRobin,
    "least_request_experimental": LeastRequest,
    "least_request": LeastRequest,
    "ring_hash_experimental": RingHash,
    "ring_hash": RingHash,
    "outlier_detection_experimental": OutlierDetection,
    "outlier_detection": OutlierDetection,
}
"""The policies by their names in gRPC's JSON, and by the names that remain when they are no experiment any more."""


def balancing_of(name: str, policies: Sequence[str]) -> Balancing | None:
    """Return the policy that a service config asks for by the names of several, with its defaults; None without any."""
    # The first that is known counts: a config may name newer policies before it, for clients that have them.
    for policy in policies:
        if policy in _BALANCERS:
            return _BALANCERS[policy]()
    if policies:
        raise invalid_argument(name, list(policies), f"at least one of {', '.join(_BALANCERS)}")
    return None
