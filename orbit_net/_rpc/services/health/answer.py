"""Health lookups shared by the gRPC and Orbit health services. A draining server reports NOT_SERVING."""

from __future__ import annotations

from contextlib import aclosing
from typing import TYPE_CHECKING

from grpclib.const import Status
from grpclib.exceptions import GRPCError

from orbit_net._rpc.server.call import current_call
from orbit_net._rpc.services.health.registry import ServingStatus

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Mapping

    from orbit_net._rpc.services.health.registry import HealthRegistry


def one_status(registry: HealthRegistry, service: str) -> ServingStatus:
    """Return the status of a service now; NOT_FOUND for one that is not registered."""
    status = registry.get(service)
    if status is None:
        raise GRPCError(Status.NOT_FOUND, f"the service {service!r} is not registered")
    return ServingStatus.NOT_SERVING if current_call().draining else status


def all_statuses(registry: HealthRegistry) -> Mapping[str, ServingStatus]:
    """Return the status of every service."""
    statuses = registry.statuses
    return dict.fromkeys(statuses, ServingStatus.NOT_SERVING) if current_call().draining else statuses


def status_changes(registry: HealthRegistry, service: str) -> aclosing[AsyncGenerator[ServingStatus, None]]:
    """Give the status now and after each change, until the block is left or the server drains."""
    call = current_call()
    call.on_drain(registry.wake)
    return aclosing(registry.watch(service, until=lambda: call.draining))
