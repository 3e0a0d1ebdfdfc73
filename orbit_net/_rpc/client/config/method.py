"""What a channel knows of one method: the headers of its calls, and what its service config says."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from orbit_net._rpc.client.config.method_config import MethodConfig
    from orbit_net._rpc.client.config.retry_policy import HedgingPolicy, RetryPolicy
    from orbit_net._rpc.client.settings import ChannelSettings
    from orbit_net._rpc.http2 import HeaderTemplate


@dataclass(frozen=True, slots=True)
class Method:
    """One method of one channel, remembered by its ``path``.

    ``timeout`` and ``attempt_timeout`` in seconds. ``max_send`` is the limit that counts; ``max_receive`` is None where
    the connection's does.
    """

    path: str
    template: HeaderTemplate
    timeout: float | None
    wait_for_ready: bool
    max_send: int | None
    max_receive: int | None
    retry: RetryPolicy | None
    compression: str | None
    hedging: HedgingPolicy | None = None
    attempt_timeout: float | None = None


def configured(
    path: str,
    template: HeaderTemplate,
    config: MethodConfig | None,
    settings: ChannelSettings,
    compression: str | None,
) -> Method:
    """Return the method as the channel's settings and its service config say; ``compression`` is for its requests."""
    if config is None:
        return Method(path, template, None, False, settings.max_send_message, None, None, compression)
    # service_config.proto: where the application has a limit too, the smaller counts. The owner of a service may not
    # make a client take more than it has room for.
    sizes = [size for size in (settings.max_send_message, config.max_request_message) if size is not None]
    response = config.max_response_message
    return Method(
        path,
        template,
        config.timeout,
        bool(config.wait_for_ready),
        min(sizes, default=None),
        None if response is None else min(response, settings.max_receive_message),
        config.retry if settings.retry.enabled else None,
        compression,
        config.hedging if settings.retry.enabled else None,
        config.attempt_timeout,
    )
