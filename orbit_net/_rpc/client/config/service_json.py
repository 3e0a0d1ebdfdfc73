"""Reads the JSON form of a service config.

Source: the JSON mapping of protobuf for ``grpc.service_config.ServiceConfig``: numbers may be strings, a duration is
text in seconds, a status is a name or a number.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final, TypeVar

from orbit_net._base.strict_json import read_json
from orbit_net._rpc.client.config.balance_json import read_balancing
from orbit_net._rpc.client.config.json_node import Node as _Node
from orbit_net._rpc.client.config.json_node import boolean as _boolean
from orbit_net._rpc.client.config.json_node import duration as _duration
from orbit_net._rpc.client.config.json_node import integer as _integer
from orbit_net._rpc.client.config.json_node import number as _number
from orbit_net._rpc.client.config.json_node import text as _text
from orbit_net._rpc.client.config.method_config import MethodConfig
from orbit_net._rpc.client.config.retry_policy import HedgingPolicy, RetryPolicy, RetryThrottling
from orbit_net.errors import ConfigurationError
from orbit_net.status import STATUS_BY_NUMBER, Status

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping


Config = TypeVar("Config")

_KEYS: Final = ("methodConfig", "retryThrottling", "loadBalancingConfig", "loadBalancingPolicy", "healthCheckConfig")


def read_service_config(config: str | Mapping[str, Any], kind: Callable[..., Config]) -> Config:
    """Return what ``kind`` makes of the fields of ``config``; see ``ServiceConfig.from_json``, whose class is given."""
    if isinstance(config, str):
        try:
            config = read_json(config.removeprefix("\ufeff"))
        except ValueError as error:
            raise ConfigurationError(f"the service config is not JSON: {error}") from None
    root = _Node("", config)
    root.only(*_KEYS)
    return root.make(
        kind,
        methods=tuple(_method(node) for node in root.items("methodConfig")),
        throttling=root.optional("retryThrottling", _throttling),
        load_balancing=tuple(_policies(root)),
        balancing=read_balancing(root.items("loadBalancingConfig")),
        health_check=root.optional("healthCheckConfig", _health_check),
    )


def _health_check(node: _Node) -> str | None:
    node.only("serviceName")
    name: str | None = node.optional("serviceName", _text)
    return name


def _policies(root: _Node) -> list[str]:
    names = [name for node in root.items("loadBalancingConfig") for name in node.mapping]
    # The older field counts only where the newer is empty (service_config.proto). It is an enum there, which JSON
    # writes in capitals, while policies have names in lower case.
    older = None if names else root.optional("loadBalancingPolicy", _policy_name)
    return [older] if older else names


def _policy_name(node: _Node) -> str | None:
    if type(node.value) is int and node.value in (0, 1):
        return "round_robin" if node.value else None
    name = _text(node).lower()
    return None if name in ("", "unspecified") else name


def _method(node: _Node) -> MethodConfig:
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
        timeout=node.optional("timeout", _duration),
        wait_for_ready=node.optional("waitForReady", _boolean),
        max_request_message=node.optional("maxRequestMessageBytes", _integer),
        max_response_message=node.optional("maxResponseMessageBytes", _integer),
        retry=node.optional("retryPolicy", _retry),
        hedging=node.optional("hedgingPolicy", _hedging),
    )


def _name(node: _Node) -> str:
    node.only("service", "method")
    service = node.optional("service", _text) or ""
    method = node.optional("method", _text) or ""
    # service_config.proto: an empty service is "all services", and a method of all services is none.
    if method and not service:
        node.refuse("a name whose method comes with its service")
    return f"{service}/{method}" if method else service


def _retry(node: _Node) -> RetryPolicy | None:
    node.only("maxAttempts", "initialBackoff", "maxBackoff", "backoffMultiplier", "retryableStatusCodes")
    fields = {
        "max_attempts": node.required("maxAttempts", _integer),
        "initial_backoff": node.required("initialBackoff", _duration),
        "max_backoff": node.required("maxBackoff", _duration),
        "backoff_multiplier": node.required("backoffMultiplier", _number),
    }
    # OK is a valid code in the list, but a call that succeeds is not retried.
    codes = node.required("retryableStatusCodes", _statuses)
    return (
        None if codes == {Status.OK} else node.make(RetryPolicy, **fields, retryable_status_codes=codes - {Status.OK})
    )


def _hedging(node: _Node) -> HedgingPolicy:
    node.only("maxAttempts", "hedgingDelay", "nonFatalStatusCodes")
    return node.make(
        HedgingPolicy,
        max_attempts=node.required("maxAttempts", _integer),
        hedging_delay=node.optional("hedgingDelay", _duration) or 0.0,
        non_fatal_status_codes=(node.optional("nonFatalStatusCodes", _statuses) or frozenset()) - {Status.OK},
    )


def _throttling(node: _Node) -> RetryThrottling:
    node.only("maxTokens", "tokenRatio")
    return node.make(
        RetryThrottling,
        max_tokens=node.required("maxTokens", _integer),
        token_ratio=node.required("tokenRatio", _number),
    )


def _statuses(node: _Node) -> frozenset[Status]:
    if not isinstance(node.value, list):
        node.refuse("a list of status names or numbers")
    return frozenset(_status(_Node(f"{node.path}[{i}]", value)) for i, value in enumerate(node.value))


def _status(node: _Node) -> Status:
    value = node.value
    # gRFC A6: status names in any case, or their numbers.
    if isinstance(value, str) and value.upper() in Status.__members__:
        return Status[value.upper()]
    if isinstance(value, int) and not isinstance(value, bool) and value in STATUS_BY_NUMBER:
        return STATUS_BY_NUMBER[value]
    return node.refuse("the name or the number of a status, such as 'UNAVAILABLE' or 14")
