"""The TCP keepalive of connections that are made from a connection string."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING

from orbit_net._rpc.client.pool.config import TransportConfig
from orbit_net._transports.common.silence import libpq_keepalive

if TYPE_CHECKING:
    from orbit_net._transports.common.postgres.settings import PostgresSettings


def with_keepalive(settings: PostgresSettings, transport: TransportConfig | None = None) -> PostgresSettings:
    """Add the times of ``transport`` where the settings have none. A system's default outlasts a NAT's memory."""
    defaults = libpq_keepalive(transport or TransportConfig())
    return replace(settings, parameters={**defaults, **settings.parameters})
