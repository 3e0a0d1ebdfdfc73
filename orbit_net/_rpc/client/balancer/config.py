"""Settings of the client's load balancing policies, named as in gRPC's service config."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final, TypeAlias

from orbit_net._base.public import set_module
from orbit_net._base.validation import Seconds, instance, invalid_argument, number, seconds, settle, whole, wholes
from orbit_net._rpc.client.balancer.pick_first import PickFirst as PickFirst

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

MAX_RING_SIZE: Final = 8_388_608
"""The largest ring size that gRFC A42 allows."""


@set_module("orbit_net.client")
@dataclass(frozen=True, slots=True, kw_only=True)
class RoundRobin:
    """The round robin load balancing policy: calls rotate over all READY backends."""


@set_module("orbit_net.client")
@dataclass(frozen=True, slots=True, kw_only=True)
class WeightedRoundRobin:
    """The weighted round robin load balancing policy (gRFC A58), with the gRFC's defaults.

    A backend's weight is ``qps / (utilization + eps / qps * error_penalty)``, from its ORCA load reports. While fewer
    than two backends have one, the resolver's weights apply. Durations are seconds or :class:`~datetime.timedelta`.

    Args:
        reports: False ignores load reports and uses only the resolver's weights.
        out_of_band: Receive reports on a separate stream instead of in each call's trailers.
        report_period: The requested interval of out-of-band reports.
        blackout: How long a backend must have been reporting before its weight is used.
        expiry: How long a weight stays valid after the last report.
        update_period: How often weights are recomputed; at least 0.1 seconds.
        error_penalty: The multiplier of the error rate in the formula.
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
    """The least request policy (gRFC A48): use the least busy of ``choices`` randomly sampled backends.

    ``choices`` is at least 2 and capped at 10. Two are nearly as good as comparing all backends, and keep independent
    clients from herding onto the same one.
    """

    choices: int = 2

    def __post_init__(self) -> None:
        whole("LeastRequest.choices", self.choices, 2)
        # gRFC A48 clamps larger values instead of rejecting them.
        object.__setattr__(self, "choices", min(self.choices, 10))


@set_module("orbit_net.client")
@dataclass(frozen=True, slots=True, kw_only=True)
class RingHash:
    """The ring hash policy (gRFC A42, A76): consistent hashing sends calls with the same key to the same backend.

    The key is the call's ``hash_key``, else the value of ``header``. A call without a key goes to a random READY
    backend.

    Args:
        min_ring_size: The minimum number of ring entries. Used only for the gRFC's ring (``places=None``).
        max_ring_size: The maximum number of ring entries, of 16 bytes each.
        header: The metadata key whose value is hashed.
        places: Ring entries per unit of a backend's weight, halved until the ring fits ``max_ring_size``. Removing a
            backend then moves only its own keys. None, as with a JSON config, builds the gRFC's ring, which matches
            clients in other languages but also moves some other backends' keys.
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
        # Header names are lower case (RFC 9113 §8.2), so any other key would never match.
        if header is not None and (not isinstance(header, str) or not header or header != header.lower()):
            raise invalid_argument("RingHash.header", header, "a metadata key in lower case")
        if header is not None and header.endswith("-bin"):
            raise invalid_argument("RingHash.header", header, "a metadata key that does not end in -bin")


@set_module("orbit_net.client")
@dataclass(frozen=True, slots=True, kw_only=True)
class SuccessRate:
    """The outlier detection rule that ejects backends with a success rate far below the mean (gRFC A50).

    Args:
        stdev_factor: The threshold, in thousandths of a standard deviation below the mean.
        enforcement: The probability in percent that a detected outlier is ejected.
        minimum_hosts: The rule applies only if this many backends reach ``request_volume``.
        request_volume: The calls per interval that a backend needs to be evaluated.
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
    """The outlier detection rule that ejects backends with too high a failure rate (gRFC A50).

    Args:
        threshold: The percentage of failed calls above which a backend is an outlier.
        enforcement: The probability in percent that a detected outlier is ejected.
        minimum_hosts: The rule applies only if this many backends reach ``request_volume``.
        request_volume: The calls per interval that a backend needs to be evaluated.
    """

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
    """Outlier detection (gRFC A50): temporarily eject backends whose calls fail unusually often.

    Durations are seconds or :class:`~datetime.timedelta`.

    Args:
        interval: How often call results are evaluated.
        base_ejection: The duration of an ejection, multiplied by the backend's number of recent ejections.
        max_ejection: The longest ejection.
        max_ejected_percent: No further backend is ejected while this percentage of them is.
        success_rate: The success rate rule; None disables it.
        failure_percentage: The failure percentage rule; None disables it.
        child: The policy that picks among the remaining backends. With ``PickFirst`` nothing is ejected.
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
        # A backend has one record and one ejection flag, so nested detection would have no effect.
        if isinstance(self.child, OutlierDetection):
            raise invalid_argument("OutlierDetection.child", self.child, "any other balancing policy")
        check_balancing("OutlierDetection.child", self.child, optional=False)


Balancing: TypeAlias = PickFirst | RoundRobin | WeightedRoundRobin | LeastRequest | RingHash | OutlierDetection
"""The settings of any load balancing policy."""

_POLICIES: Final = (PickFirst, RoundRobin, WeightedRoundRobin, LeastRequest, RingHash, OutlierDetection)


def picking_policy(balancing: Balancing) -> Balancing:
    """Return the policy that picks: the child of outlier detection, else ``balancing`` itself."""
    return balancing.child if isinstance(balancing, OutlierDetection) else balancing


def check_balancing(name: str, value: Any, *, optional: bool = True) -> None:
    """Validate that ``value`` is an instance of a policy class, or None if ``optional``."""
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
"""The policies by their service config names, with and without the ``_experimental`` suffix."""


def balancing_of(name: str, policies: Sequence[str]) -> Balancing | None:
    """Return the first supported policy among the names, with its defaults; None for an empty list."""
    for policy in policies:
        if policy in _BALANCERS:
            return _BALANCERS[policy]()
    if policies:
        raise invalid_argument(name, list(policies), f"at least one of {', '.join(_BALANCERS)}")
    return None
