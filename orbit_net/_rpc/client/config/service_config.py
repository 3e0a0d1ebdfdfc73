"""The service config: a channel's per-method settings and load balancing policy.

Source: gRPC *service_config.md*, ``grpc.service_config.ServiceConfig`` and gRFC A6.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from orbit_net._base.public import set_module
from orbit_net._base.validation import instance, invalid_argument, several, whole
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from collections.abc import Mapping

    from orbit_net._rpc.client.balancer.config import Balancing
    from orbit_net._rpc.client.config.method_config import MethodConfig
    from orbit_net._rpc.client.config.retry_policy import RetryThrottling


@set_module("orbit_net.client")
@dataclass(frozen=True, slots=True, kw_only=True)
class ServiceConfig:
    """A gRPC service config: per-method settings, retry throttling and load balancing.

    Args:
        methods: The per-method settings. Each name may appear once.
        throttling: The retry throttle that all methods share.
        load_balancing: Policy names in order of preference. The first supported one is used, with its defaults.
        balancing: A fully configured policy. Overrides ``load_balancing``.
        health_check: The service name for client-side health checking (gRFC A17): "" for the whole server, None to
            disable it. Pick first ignores it.
        max_connections_per_subchannel: Overrides the channel setting of this name (gRFC A105), up to 10 or that
            setting, whichever is larger.

    Example::

        ServiceConfig.from_json('{"methodConfig": [{"name": [{"service": "greeter.Greeter"}], "timeout": "1.5s"}]}')
    """

    methods: tuple[MethodConfig, ...] = ()
    throttling: RetryThrottling | None = None
    load_balancing: tuple[str, ...] = ()
    balancing: Balancing | None = None
    health_check: str | None = None
    max_connections_per_subchannel: int | None = None
    _by_name: dict[str, MethodConfig] = field(init=False, repr=False, compare=False, default_factory=dict)

    def __post_init__(self) -> None:
        object.__setattr__(self, "methods", tuple(self.methods))
        object.__setattr__(self, "load_balancing", tuple(several(self.load_balancing)))
        self._check_parts()
        whole("ServiceConfig.max_connections_per_subchannel", self.max_connections_per_subchannel, 1, optional=True)
        for config in self.methods:
            for name in config.names:
                if name in self._by_name:
                    raise ConfigurationError(
                        f"ServiceConfig.methods: {name!r} is named twice; a name may appear in only one MethodConfig"
                    )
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
        # Most channels have an empty config, and skip these imports.
        if self.methods or self.throttling is not None:
            from orbit_net._rpc.client.config.method_config import MethodConfig  # noqa: PLC0415
            from orbit_net._rpc.client.config.retry_policy import RetryThrottling  # noqa: PLC0415

            instance("ServiceConfig.throttling", self.throttling, RetryThrottling)
            for config in self.methods:
                instance("an element of ServiceConfig.methods", config, MethodConfig, optional=False)

    @classmethod
    def from_json(cls, config: str | bytes | Mapping[str, Any]) -> ServiceConfig:
        """Parse gRPC's JSON service config, given as text or as an already parsed mapping.

        Unknown keys are ignored, as in gRPC, and logged as warnings. Unknown policies in ``loadBalancingConfig`` are
        skipped. Raises :class:`ConfigurationError` with the path of an invalid value.
        """
        from orbit_net._rpc.client.config.parser import read_service_config  # noqa: PLC0415 - few have JSON

        return read_service_config(config, cls)

    def method(self, path: str) -> MethodConfig | None:
        """Return the config for ``/package.Service/Method``: the method's own, else its service's, else the default."""
        name = path.removeprefix("/")
        by_name = self._by_name
        return by_name.get(name) or by_name.get(name.rpartition("/")[0]) or by_name.get("")
