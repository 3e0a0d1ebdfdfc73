"""Health lookups shared by the gRPC and Orbit health services. A draining server reports NOT_SERVING."""

# ruff: noqa: SLF001 - see reporter.py

from __future__ import annotations

from contextlib import aclosing
from typing import TYPE_CHECKING

from grpclib.const import Status
from grpclib.exceptions import GRPCError

from orbit_net._rpc.server.call import current_call
from orbit_net._rpc.services.health.registry import ServingStatus

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Mapping

    from orbit_net._rpc.services.health.reporter import HealthReporter


def one_status(reporter: HealthReporter, service: str) -> ServingStatus:
    """Return the status of a service now; NOT_FOUND for one that is not registered."""
    call = current_call()
    status = reporter._health_among(call._call_state.context.health).get(service)
    if status is None:
        raise GRPCError(Status.NOT_FOUND, f"the service {service!r} is not registered")
    return ServingStatus.NOT_SERVING if call.draining else status


def all_statuses(reporter: HealthReporter) -> Mapping[str, ServingStatus]:
    """Return the status of every service."""
    call = current_call()
    statuses = reporter._health_among(call._call_state.context.health).statuses
    return dict.fromkeys(statuses, ServingStatus.NOT_SERVING) if call.draining else statuses


def status_changes(reporter: HealthReporter, service: str) -> aclosing[AsyncGenerator[ServingStatus, None]]:
    """Give the status now and after each change, until the block is left or the server drains."""
    call = current_call()
    health = reporter._health_among(call._call_state.context.health)
    call.on_drain(health.wake)
    return aclosing(health.watch(service, until=lambda: call.draining))
