"""The service config: what a channel does for each method, in Python or as gRPC's own JSON.

Source: gRPC *service_config.md*, ``grpc.service_config.ServiceConfig`` and gRFC A6.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from orbit_net._base.public import set_module
from orbit_net._base.validation import instance, invalid_argument
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from collections.abc import Mapping

    from orbit_net._rpc.client.balancer.config import Balancing
    from orbit_net._rpc.client.config.method_config import MethodConfig
    from orbit_net._rpc.client.config.retry_policy import RetryThrottling


@set_module("orbit_net.client")
@dataclass(frozen=True, slots=True, kw_only=True)
class ServiceConfig:
    """What a channel does for each method, and the tokens that all of them share.

    ``load_balancing`` keeps the names of the policies asked for; the first known one is used, with its defaults unless
    ``balancing`` says it in full. ``health_check`` is the service whose health each backend of a policy that has
    several is asked for, the empty name that of the whole server, None nobody's (gRFC A17).

    Example::

        ServiceConfig.from_json('{"methodConfig": [{"name": [{"service": "greeter.Greeter"}], "timeout": "1.5s"}]}')
    """

    methods: tuple[MethodConfig, ...] = ()
    throttling: RetryThrottling | None = None
    load_balancing: tuple[str, ...] = ()
    balancing: Balancing | None = None
    health_check: str | None = None
    _by_name: dict[str, MethodConfig] = field(init=False, repr=False, compare=False, default_factory=dict)

    def __post_init__(self) -> None:
        object.__setattr__(self, "methods", tuple(self.methods))
        object.__setattr__(self, "load_balancing", tuple(self.load_balancing))
        self._check_parts()
        for config in self.methods:
            for name in config.names:
                if name in self._by_name:
                    raise ConfigurationError(f"ServiceConfig.methods: {name!r} is named twice; each name may be once")
                self._by_name[name] = config
        if self.load_balancing or self.balancing is not None:
            from orbit_net._rpc.client.balancer.config import (  # noqa: PLC0415 - most channels have one server
                balancing_of,
                check_balancing,
            )

            check_balancing("ServiceConfig.balancing", self.balancing)
            balancing = balancing_of("ServiceConfig.load_balancing", self.load_balancing)
            object.__setattr__(self, "balancing", self.balancing or balancing)
        health: Any = self.health_check
        if health is not None and not isinstance(health, str):
            raise invalid_argument("ServiceConfig.health_check", health, "the name of a service, '' or None")

    def _check_parts(self) -> None:
        # Most channels have the empty config, and load nothing of what others are made of.
        if self.methods or self.throttling is not None:
            from orbit_net._rpc.client.config.method_config import MethodConfig  # noqa: PLC0415 - the reason is above
            from orbit_net._rpc.client.config.retry_policy import RetryThrottling  # noqa: PLC0415

            instance("ServiceConfig.throttling", self.throttling, RetryThrottling)
            for config in self.methods:
                instance("an element of ServiceConfig.methods", config, MethodConfig, optional=False)

    @classmethod
    def from_json(cls, config: str | Mapping[str, Any]) -> ServiceConfig:
        """Return what gRPC's JSON says, as text or as the mapping that ``json.loads`` gives.

        Raises :class:`ConfigurationError` with the path and the value of what is wrong, and what is allowed there.
        Unknown keys are ignored, as in gRPC, with a warning in the log because they may be misspelt. An unknown policy
        in ``loadBalancingConfig`` is skipped for the next one.
        """
        from orbit_net._rpc.client.config.parser import read_service_config  # noqa: PLC0415 - few have JSON

        return read_service_config(config, cls)

    def method(self, path: str) -> MethodConfig | None:
        """Return what holds for ``/package.Service/Method``: its own name, else its service's, else the default."""
        name = path.removeprefix("/")
        by_name = self._by_name
        return by_name.get(name) or by_name.get(name.rpartition("/")[0]) or by_name.get("")
