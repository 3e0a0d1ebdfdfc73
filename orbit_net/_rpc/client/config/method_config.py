"""The per-method entries of a gRPC service config.

Source: gRPC *service_config.md*, ``grpc.service_config.MethodConfig``.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from orbit_net._base.public import set_module
from orbit_net._base.validation import OptionalSeconds, instance, invalid_argument, optional_seconds, settle, whole
from orbit_net._rpc.client.config.retry_policy import HedgingPolicy, RetryPolicy
from orbit_net.errors import ConfigurationError


@set_module("orbit_net.client")
@dataclass(frozen=True, slots=True, kw_only=True)
class MethodConfig:
    """Service config settings for a set of methods. Durations are seconds or :class:`~datetime.timedelta`.

    Without ``retry`` or ``hedging``, only transparent retries are made.

    Args:
        names: ``"package.Service/Method"``, ``"package.Service"`` for a service's other methods, or ``""`` for the
            default.
        timeout: Time limit of a call. If the call has its own, the earlier one applies.
        wait_for_ready: The default for calls that do not specify it.
        max_request_message: Request size limit in bytes. If the channel has one too, the smaller applies.
        max_response_message: Response size limit in bytes. The smaller of this and the channel's applies.
        retry: The retry policy. Cannot be combined with ``hedging``.
        hedging: The hedging policy.
        attempt_timeout: Time limit of each attempt of a call with a unary response, including the wait for a
            connection. It is sent as ``grpc-timeout``, and expiry is a DEADLINE_EXCEEDED that ``retry`` may retry. Not
            part of gRPC's JSON; cannot be combined with ``hedging``.
    """

    names: tuple[str, ...] = ("",)
    timeout: OptionalSeconds = optional_seconds(None)
    wait_for_ready: bool | None = None
    max_request_message: int | None = None
    max_response_message: int | None = None
    retry: RetryPolicy | None = None
    hedging: HedgingPolicy | None = None
    attempt_timeout: OptionalSeconds = optional_seconds(None)

    def __post_init__(self) -> None:
        names: Any = self.names
        # A bare string would be iterated as single letters.
        if isinstance(names, str):
            raise invalid_argument("MethodConfig.names", names, "a tuple of names")
        object.__setattr__(self, "names", tuple(names))
        for name in names:
            if not isinstance(name, str) or name.startswith("/") or name.count("/") > 1 or name.endswith("/"):
                raise invalid_argument("MethodConfig.names", name, "'package.Service/Method', 'package.Service' or ''")
        settle(self, "timeout", zero=True, optional=True)
        settle(self, "attempt_timeout", optional=True)
        for size in ("max_request_message", "max_response_message"):
            whole(f"MethodConfig.{size}", getattr(self, size), 0, optional=True)
        instance("MethodConfig.retry", self.retry, RetryPolicy)
        instance("MethodConfig.hedging", self.hedging, HedgingPolicy)
        if self.retry is not None and self.hedging is not None:
            raise ConfigurationError("MethodConfig has both retry and hedging; a method may have one of them (gRFC A6)")
        if self.attempt_timeout is not None and self.hedging is not None:
            raise ConfigurationError("MethodConfig has both attempt_timeout and hedging; a method may have one of them")
