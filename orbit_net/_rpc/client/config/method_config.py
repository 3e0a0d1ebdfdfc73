"""What a service config says of some methods.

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
    """What holds for some methods.

    ``names`` are ``"package.Service/Method"``, ``"package.Service"`` for all methods of a service that are not named
    themselves, or ``""`` for all the others. ``timeout`` in seconds or as a timedelta: a call ends by the earlier of it
    and its own. ``wait_for_ready`` holds for calls that do not say it themselves. Message sizes in bytes: the smaller
    of these and the channel's limits counts. With neither ``retry`` nor ``hedging``, which exclude each other, a call
    is tried again only while the server cannot have seen it.

    ``attempt_timeout`` (seconds or a timedelta) limits each attempt of a call with one reply, waiting for a connection
    included: then it fails with DEADLINE_EXCEEDED, which ``retry`` may take up within the time of the call. The server
    is told the time of the attempt. It is not in gRPC's JSON, and excludes ``hedging``.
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
        # A single name would be taken for a name for each of its letters.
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
