"""Reads the JSON form of a service config.

Source: the JSON mapping of protobuf for ``grpc.service_config.ServiceConfig``: numbers may be strings, a duration is
text in seconds, a status is a name or a number.
"""

from __future__ import annotations

import logging
import re
from collections.abc import Mapping
from dataclasses import replace
from typing import TYPE_CHECKING, Any, Final, NoReturn, TypeVar

from orbit_net._base.strict_json import read_json
from orbit_net._base.validation import shown
from orbit_net._rpc.client.balancer.config import (
    MAX_RING_SIZE,
    FailurePercentage,
    LeastRequest,
    OutlierDetection,
    PickFirst,
    RingHash,
    RoundRobin,
    SuccessRate,
    WeightedRoundRobin,
)
from orbit_net._rpc.client.config.method_config import MethodConfig
from orbit_net._rpc.client.config.retry_policy import HedgingPolicy, RetryPolicy, RetryThrottling
from orbit_net.errors import ConfigurationError
from orbit_net.status import STATUS_BY_NUMBER, Status

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from orbit_net._rpc.client.balancer.config import Balancing

Made = TypeVar("Made")
_log: Final = logging.getLogger("orbit_net.client")
Config = TypeVar("Config")


# A value of a JSON document that knows where it stands, and the scalars that protobuf's JSON mapping has.
#
# Numbers may be strings, a duration is text in seconds.

_DURATION = re.compile(r"(\d{1,12}(?:\.\d{0,9})?|\.\d{1,9})s", re.ASCII).fullmatch


def text(node: Node) -> str:
    """Return a string; refuses anything else."""
    return node.value if isinstance(node.value, str) else node.refuse("a string")


def boolean(node: Node) -> bool:
    """Return true or false; refuses anything else."""
    return node.value if isinstance(node.value, bool) else node.refuse("true or false")


def integer(node: Node) -> int:
    """Return an integer, which may be written as text; refuses anything else."""
    value = node.value
    # ``isdigit`` alone takes digits of every script, and also ``²``, which ``int`` refuses.
    if isinstance(value, str) and value.isascii() and value.isdigit():
        return int(value)
    # The JSON mapping of protobuf takes 5.0 and 5e0 for 5: JavaScript, say, has one kind of number.
    if isinstance(value, float) and value.is_integer():
        return int(value)
    return value if isinstance(value, int) and not isinstance(value, bool) else node.refuse("an integer")


def number(node: Node) -> float:
    """Return a number, which may be written as text; refuses anything else."""
    value = node.value
    if isinstance(value, (int, float)) and not isinstance(value, bool):
        return value
    try:
        return float(text(node))
    except ValueError:
        node.refuse("a number")


def duration(node: Node) -> float:
    """Return seconds; refuses anything else."""
    match = _DURATION(node.value) if isinstance(node.value, str) else None
    return float(match[1]) if match else node.refuse("a duration in seconds such as '1.5s'")


class Node:
    """A value and where it stands."""

    def __init__(self, path: str, value: Any) -> None:
        self.path = path
        self.value = value

    def refuse(self, allowed: str) -> NoReturn:
        """Raise :class:`ConfigurationError` that says what is allowed here."""
        where = self.path.lstrip(".") or "it"
        raise ConfigurationError(f"service config: {where} is {shown(self.value)}; it must be {allowed}")

    @property
    def mapping(self) -> Mapping[str, Any]:
        """The object that stands here; refuses anything else."""
        return self.value if isinstance(self.value, Mapping) else self.refuse("an object")

    def only(self, *keys: str) -> Mapping[str, Any]:
        """Return this object; refuses any other value. Other keys are ignored, as in gRPC, with a warning."""
        for key in self.mapping:
            if key not in keys:
                path = f"{self.path}.{key}".lstrip(".")
                _log.warning(
                    "service config: ignoring the unknown key %s; known here: %s", path, ", ".join(keys) or "none"
                )
        return self.mapping

    def required(self, key: str, read: Callable[[Node], Any]) -> Any:
        """Return what ``read`` makes of a key that must be there."""
        if self.mapping.get(key) is None:
            self.refuse(f"an object with {key}")
        return read(Node(f"{self.path}.{key}", self.mapping[key]))

    def optional(self, key: str, read: Callable[[Node], Any]) -> Any:
        """A null is as good as no key (JSON mapping of protobuf)."""
        return None if self.mapping.get(key) is None else self.required(key, read)

    def items(self, key: str) -> list[Node]:
        """Return the elements of a list; none without the key."""
        values = self.mapping.get(key)
        if values is not None and not isinstance(values, list):
            Node(f"{self.path}.{key}", values).refuse("a list")
        return [Node(f"{self.path}.{key}[{i}]", value) for i, value in enumerate(values or ())]

    def make(self, kind: Callable[..., Made], **fields: Any) -> Made:
        """Make the object of this node; what it refuses is told with the path."""
        try:
            return kind(**fields)
        # Without the cause, which says the same again without the path.
        except ConfigurationError as error:
            where = self.path.lstrip(".")
            raise ConfigurationError(f"service config{': ' + where if where else ''}: {error}") from None


# Reads ``loadBalancingConfig`` of a service config.
#
# Source: ``grpc.service_config.LoadBalancingConfig`` and the gRFCs A42, A48, A50, A58, A62, A76.

_RING_CAP: Final = 4_096
"""Larger ring sizes in a service config count as this one (gRFC A42)."""
_MIN_PERIOD: Final = 0.1
"""Shorter periods of timers count as this one (gRFC A58), in seconds."""


def read_balancing(nodes: Sequence[Node]) -> Balancing | None:
    """Return the first policy of the list that is known; None of an empty list, or of a list of unknown ones."""
    # All of them before one is chosen: a list that is wrong is refused whichever policies are known here.
    for node in nodes:
        if len(node.mapping) != 1:
            node.refuse("an object with one key, the name of the policy")
    for node in nodes:
        [name] = node.mapping
        read = _POLICIES.get(name)
        if read is not None:
            return node.required(name, read)  # type: ignore[no-any-return]
    return None


def _given(node: Node, *others: str, **readers: tuple[str, Callable[[Node], Any]]) -> dict[str, Any]:
    """Return what the node says; what it does not say is left to the defaults, and ``others`` to the caller."""
    node.only(*(key for key, _ in readers.values()), *others)
    values = {name: node.optional(key, read) for name, (key, read) in readers.items()}
    return {name: value for name, value in values.items() if value is not None}


def _pick_first(node: Node) -> PickFirst:
    return node.make(PickFirst, **_given(node, shuffle=("shuffleAddressList", boolean)))


def _round_robin(node: Node) -> RoundRobin:
    return node.make(RoundRobin, **_given(node))


def _weighted(node: Node) -> WeightedRoundRobin:
    given = _given(
        node,
        out_of_band=("enableOobLoadReport", boolean),
        report_period=("oobReportingPeriod", duration),
        blackout=("blackoutPeriod", duration),
        expiry=("weightExpirationPeriod", duration),
        update_period=("weightUpdatePeriod", duration),
        error_penalty=("errorUtilizationPenalty", number),
    )
    if "update_period" in given:
        given["update_period"] = max(given["update_period"], _MIN_PERIOD)
    return node.make(WeightedRoundRobin, **given)


def _least_request(node: Node) -> LeastRequest:
    return node.make(LeastRequest, **_given(node, choices=("choiceCount", integer)))


def _ring_hash(node: Node) -> RingHash:
    given = _given(
        node,
        min_ring_size=("minRingSize", integer),
        max_ring_size=("maxRingSize", integer),
        header=("requestHashHeader", text),
    )
    # In proto3, 0 and an empty string are the same as an absent field.
    given = {"max_ring_size": MAX_RING_SIZE} | {name: value for name, value in given.items() if value}
    if "header" in given:
        given["header"] = given["header"].lower()
    # The ring of the gRFC: the JSON may be that of clients in other languages too.
    ring = node.make(RingHash, **given, places=None)
    return replace(
        ring, min_ring_size=min(ring.min_ring_size, _RING_CAP), max_ring_size=min(ring.max_ring_size, _RING_CAP)
    )


def _outlier_detection(node: Node) -> OutlierDetection:
    given = _given(
        node,
        "successRateEjection",
        "childPolicy",
        interval=("interval", duration),
        base_ejection=("baseEjectionTime", duration),
        max_ejection=("maxEjectionTime", duration),
        max_ejected_percent=("maxEjectionPercent", integer),
        failure_percentage=("failurePercentageEjection", _failure_percentage),
    )
    if given.get("interval") == 0:
        given["interval"] = _MIN_PERIOD
    # In gRPC's JSON a rule that is not there is off; the class in Python has one on.
    given["success_rate"] = node.optional("successRateEjection", _success_rate)
    child = read_balancing(node.items("childPolicy"))
    return node.make(OutlierDetection, **given, **({} if child is None else {"child": child}))


def _success_rate(node: Node) -> SuccessRate:
    return node.make(SuccessRate, **_rule(node, stdev_factor=("stdevFactor", integer)))


def _failure_percentage(node: Node) -> FailurePercentage:
    return node.make(FailurePercentage, **_rule(node, threshold=("threshold", integer)))


def _rule(node: Node, **own: tuple[str, Callable[[Node], Any]]) -> dict[str, Any]:
    return _given(
        node,
        **own,
        enforcement=("enforcementPercentage", integer),
        minimum_hosts=("minimumHosts", integer),
        request_volume=("requestVolume", integer),
    )


_POLICIES: Final[Mapping[str, Callable[[Node], Balancing]]] = {
    "pick_first": _pick_first,
    "round_robin": _round_robin,
    "weighted_round_robin": _weighted,
    "least_request_experimental": _least_request,
    "least_request": _least_request,
    "ring_hash_experimental": _ring_hash,
    "ring_hash": _ring_hash,
    "outlier_detection_experimental": _outlier_detection,
    "outlier_detection": _outlier_detection,
}


_KEYS: Final = ("methodConfig", "retryThrottling", "loadBalancingConfig", "loadBalancingPolicy", "healthCheckConfig")


def read_service_config(config: str | Mapping[str, Any], kind: Callable[..., Config]) -> Config:
    """Return what ``kind`` makes of the fields of ``config``; see ``ServiceConfig.from_json``, whose class is given."""
    if isinstance(config, str):
        try:
            config = read_json(config.removeprefix("\ufeff"))
        except ValueError as error:
            raise ConfigurationError(f"the service config is not JSON: {error}") from None
    root = Node("", config)
    root.only(*_KEYS)
    return root.make(
        kind,
        methods=tuple(_method(node) for node in root.items("methodConfig")),
        throttling=root.optional("retryThrottling", _throttling),
        load_balancing=tuple(_policies(root)),
        balancing=read_balancing(root.items("loadBalancingConfig")),
        health_check=root.optional("healthCheckConfig", _health_check),
    )


def _health_check(node: Node) -> str | None:
    node.only("serviceName")
    name: str | None = node.optional("serviceName", text)
    return name


def _policies(root: Node) -> list[str]:
    names = [name for node in root.items("loadBalancingConfig") for name in node.mapping]
    # The older field counts only where the newer is empty (service_config.proto). It is an enum there, which JSON
    # writes in capitals, while policies have names in lower case.
    older = None if names else root.optional("loadBalancingPolicy", _policy_name)
    return [older] if older else names


def _policy_name(node: Node) -> str | None:
    if type(node.value) is int and node.value in (0, 1):
        return "round_robin" if node.value else None
    name = text(node).lower()
    return None if name in ("", "unspecified") else name


def _method(node: Node) -> MethodConfig:
    node.only(
        "name",
        "timeout",
        "waitForReady",
        "maxRequestMessageBytes",
        "maxResponseMessageBytes",
        "retryPolicy",
        "hedgingPolicy",
    )
    # A oneof in service_config.proto: a call is either sent again after a failure, or before one.
    if node.mapping.get("hedgingPolicy") is not None and node.mapping.get("retryPolicy") is not None:
        node.refuse("an object with one of retryPolicy and hedgingPolicy, not both")
    return node.make(
        MethodConfig,
        names=tuple(_name(name) for name in node.items("name")),
        timeout=node.optional("timeout", duration),
        wait_for_ready=node.optional("waitForReady", boolean),
        max_request_message=node.optional("maxRequestMessageBytes", integer),
        max_response_message=node.optional("maxResponseMessageBytes", integer),
        retry=node.optional("retryPolicy", _retry),
        hedging=node.optional("hedgingPolicy", _hedging),
    )


def _name(node: Node) -> str:
    node.only("service", "method")
    service = node.optional("service", text) or ""
    method = node.optional("method", text) or ""
    # service_config.proto: an empty service is "all services", and a method of all services is none.
    if method and not service:
        node.refuse("a name whose method comes with its service")
    return f"{service}/{method}" if method else service


def _retry(node: Node) -> RetryPolicy | None:
    node.only("maxAttempts", "initialBackoff", "maxBackoff", "backoffMultiplier", "retryableStatusCodes")
    fields = {
        "max_attempts": node.required("maxAttempts", integer),
        "initial_backoff": node.required("initialBackoff", duration),
        "max_backoff": node.required("maxBackoff", duration),
        "backoff_multiplier": node.required("backoffMultiplier", number),
    }
    # OK is a valid code in the list, but a call that succeeds is not retried.
    codes = node.required("retryableStatusCodes", _statuses)
    return (
        None if codes == {Status.OK} else node.make(RetryPolicy, **fields, retryable_status_codes=codes - {Status.OK})
    )


def _hedging(node: Node) -> HedgingPolicy:
    node.only("maxAttempts", "hedgingDelay", "nonFatalStatusCodes")
    return node.make(
        HedgingPolicy,
        max_attempts=node.required("maxAttempts", integer),
        hedging_delay=node.optional("hedgingDelay", duration) or 0.0,
        non_fatal_status_codes=(node.optional("nonFatalStatusCodes", _statuses) or frozenset()) - {Status.OK},
    )


def _throttling(node: Node) -> RetryThrottling:
    node.only("maxTokens", "tokenRatio")
    return node.make(
        RetryThrottling,
        max_tokens=node.required("maxTokens", integer),
        token_ratio=node.required("tokenRatio", number),
    )


def _statuses(node: Node) -> frozenset[Status]:
    if not isinstance(node.value, list):
        node.refuse("a list of status names or numbers")
    return frozenset(_status(Node(f"{node.path}[{i}]", value)) for i, value in enumerate(node.value))


def _status(node: Node) -> Status:
    value = node.value
    # gRFC A6: status names in any case, or their numbers.
    if isinstance(value, str) and value.upper() in Status.__members__:
        return Status[value.upper()]
    if isinstance(value, int) and not isinstance(value, bool) and value in STATUS_BY_NUMBER:
        return STATUS_BY_NUMBER[value]
    return node.refuse("the name or the number of a status, such as 'UNAVAILABLE' or 14")
