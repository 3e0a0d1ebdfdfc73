"""Parser for the JSON form of a gRPC service config.

The parser follows the protobuf JSON mapping of ``grpc.service_config.ServiceConfig``: numbers may be strings, a
duration is a string in seconds, and a status is a name or a number. Invalid values raise :class:`ConfigurationError`
with their path.
"""

from __future__ import annotations

import logging
import re
from collections.abc import Mapping
from dataclasses import replace
from typing import TYPE_CHECKING, Any, Final, NoReturn, TypeVar

from orbit_net._base.status_codes import STATUS_BY_NUMBER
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
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from orbit_net._rpc.client.balancer.config import Balancing

Made = TypeVar("Made")
_log: Final = logging.getLogger("orbit_net.client")
Config = TypeVar("Config")


_DURATION = re.compile(r"(\d{1,12}(?:\.\d{0,9})?|\.\d{1,9})s", re.ASCII).fullmatch


def text(node: Node) -> str:
    """Parse a string."""
    return node.value if isinstance(node.value, str) else node.refuse("a string")


def boolean(node: Node) -> bool:
    """Parse a boolean."""
    return node.value if isinstance(node.value, bool) else node.refuse("true or false")


def integer(node: Node) -> int:
    """Parse an integer, which may be written as a string."""
    value = node.value
    # isdigit() alone accepts non-ASCII digits such as "²", which int() rejects.
    if isinstance(value, str) and value.isascii() and value.isdigit():
        return int(value)
    # The protobuf JSON mapping accepts 5.0 and 5e0 as integers.
    if isinstance(value, float) and value.is_integer():
        return int(value)
    return value if isinstance(value, int) and not isinstance(value, bool) else node.refuse("an integer")


def number(node: Node) -> float:
    """Parse a number, which may be written as a string."""
    value = node.value
    if isinstance(value, (int, float)) and not isinstance(value, bool):
        return value
    try:
        return float(text(node))
    except ValueError:
        node.refuse("a number")


def duration(node: Node) -> float:
    """Parse a duration into seconds."""
    match = _DURATION(node.value) if isinstance(node.value, str) else None
    return float(match[1]) if match else node.refuse("a duration in seconds such as '1.5s'")


class Node:
    """A JSON value and its path in the document."""

    def __init__(self, path: str, value: Any) -> None:
        self.path = path
        self.value = value

    def refuse(self, allowed: str) -> NoReturn:
        """Raise :class:`ConfigurationError` with the path, the value and what is ``allowed``."""
        where = self.path.lstrip(".") or "it"
        raise ConfigurationError(f"service config: {where} is {shown(self.value)}; it must be {allowed}")

    @property
    def mapping(self) -> Mapping[str, Any]:
        """The value, which must be a JSON object."""
        return self.value if isinstance(self.value, Mapping) else self.refuse("an object")

    def only(self, *keys: str) -> Mapping[str, Any]:
        """Return the value as an object. Keys other than ``keys`` are ignored, as in gRPC, with a warning."""
        for key in self.mapping:
            if key not in keys:
                path = f"{self.path}.{key}".lstrip(".")
                _log.warning(
                    "service config: ignoring the unknown key %s; known here: %s", path, ", ".join(keys) or "none"
                )
        return self.mapping

    def required(self, key: str, read: Callable[[Node], Any]) -> Any:
        """Parse a required key with ``read``."""
        if self.mapping.get(key) is None:
            self.refuse(f"an object with {key}")
        return read(Node(f"{self.path}.{key}", self.mapping[key]))

    def optional(self, key: str, read: Callable[[Node], Any]) -> Any:
        """Parse an optional key with ``read``. A null counts as absent (protobuf JSON mapping)."""
        return None if self.mapping.get(key) is None else self.required(key, read)

    def items(self, key: str) -> list[Node]:
        """Return the elements of the list at ``key``; empty if the key is absent."""
        values = self.mapping.get(key)
        if values is not None and not isinstance(values, list):
            Node(f"{self.path}.{key}", values).refuse("a list")
        return [Node(f"{self.path}.{key}[{i}]", value) for i, value in enumerate(values or ())]

    def make(self, kind: Callable[..., Made], **fields: Any) -> Made:
        """Construct ``kind``, adding this node's path to any validation error."""
        try:
            return kind(**fields)
        # Drop the cause, which only repeats the message.
        except ConfigurationError as error:
            where = self.path.lstrip(".")
            raise ConfigurationError(f"service config{': ' + where if where else ''}: {error}") from None


# --- loadBalancingConfig (gRFCs A42, A48, A50, A58, A62, A76) ------------------------------------

_RING_CAP: Final = 4_096
"""Ring sizes in a service config are clamped to this (gRFC A42)."""
_MIN_PERIOD: Final = 0.1
"""Shortest timer period in seconds; shorter ones are raised to it (gRFC A58)."""


def read_balancing(nodes: Sequence[Node]) -> Balancing | None:
    """Return the first supported policy in the list, or None if there is none."""
    # Check all entries first, so that a malformed list fails regardless of which policies are supported.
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
    """Parse the keys that are present into keyword arguments. ``others`` are keys that the caller parses."""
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
    # Use the gRFC's ring, which clients in other languages may share through this config.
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
    # In JSON an absent rule is disabled, whereas the Python class enables this one by default.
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


_KEYS: Final = (
    "methodConfig",
    "retryThrottling",
    "loadBalancingConfig",
    "loadBalancingPolicy",
    "healthCheckConfig",
    "connectionScaling",
)


def read_service_config(config: str | bytes | Mapping[str, Any], kind: Callable[..., Config]) -> Config:
    """Parse ``config`` and construct ``kind`` from its fields. See ``ServiceConfig.from_json``."""
    if isinstance(config, (str, bytes)):
        try:
            text = config if isinstance(config, str) else config.decode()
            config = read_json(text.removeprefix("\ufeff"))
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
        max_connections_per_subchannel=root.optional("connectionScaling", _connection_scaling),
    )


def _connection_scaling(node: Node) -> int | None:
    node.only("maxConnectionsPerSubchannel")
    limit: int | None = node.optional("maxConnectionsPerSubchannel", integer)
    return limit or None


def _health_check(node: Node) -> str | None:
    node.only("serviceName")
    name: str | None = node.optional("serviceName", text)
    return name


def _policies(root: Node) -> list[str]:
    names = [name for node in root.items("loadBalancingConfig") for name in node.mapping]
    # The deprecated field applies only if the new one is empty (service_config.proto). It is an upper-case enum.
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
    # These are a oneof in service_config.proto.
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
    # An empty service means all services, and cannot be combined with a method (service_config.proto).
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
