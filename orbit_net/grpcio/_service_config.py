"""Reads a service config as grpcio does, which accepts more than the native parser."""

from __future__ import annotations

from typing import Any, Final

from orbit_net._base.strict_json import read_json
from orbit_net._rpc.client.config.parser import Node, duration, integer
from orbit_net.client import ServiceConfig

_MAX_TOKENS: Final = 1_000
"""The limit of gRFC A6, which grpcio does not enforce."""


def service_config_of(json: str) -> ServiceConfig:
    """Parse the option ``grpc.service_config``. Raises :class:`ConfigurationError` if it is invalid."""
    try:
        config = read_json(json.removeprefix("\ufeff"))
    except ValueError:
        config = None
    if not isinstance(config, dict):
        return ServiceConfig.from_json(json)  # it reports the cause
    root = Node("", config)
    for method in root.items("methodConfig"):
        _adapt_method(method)
    root.optional("retryThrottling", _adapt_throttling)
    # Without the address of a balancer, grpclb falls back to its child policy over the resolved addresses.
    if str(config.get("loadBalancingPolicy")).lower() == "grpclb":
        config["loadBalancingPolicy"] = "round_robin"
    config["loadBalancingConfig"] = [each for node in root.items("loadBalancingConfig") for each in _policies(node)]
    return ServiceConfig.from_json(config)


def _adapt_method(method: Node) -> None:
    if method.optional("timeout", duration) == 0:  # no timeout
        del method.value["timeout"]
    method.value.pop("hedgingPolicy", None)  # grpcio never hedges, so a program may not expect repeated requests
    # A name with a slash matches no method.
    names = [(name.value, name.mapping.get("service"), name.mapping.get("method")) for name in method.items("name")]
    method.value["name"] = [name for name, *parts in names if not any("/" in str(part) for part in parts)]


def _adapt_throttling(throttling: Node) -> None:
    throttling.value["maxTokens"] = min(throttling.required("maxTokens", integer), _MAX_TOKENS)


def _policies(entry: Node) -> list[Any]:
    if list(entry.mapping) != ["grpclb"]:
        return [entry.value]
    children = entry.required("grpclb", lambda grpclb: grpclb.items("childPolicy"))
    return [child.value for child in children] or [{"round_robin": {}}]
