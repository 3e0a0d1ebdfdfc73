"""The standard gRPC health service (``grpc.health.v1.Health``), backed by a health registry."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from grpclib.const import Status
from grpclib.exceptions import GRPCError

from orbit_net._base.public import set_module
from orbit_net._rpc.server.small_requests import with_small_requests
from orbit_net._rpc.services.health.answer import all_statuses, one_status, status_changes
from orbit_net._rpc.services.health.reporter import HealthReporter
from orbit_net.proto.grpc.health.v1 import (
    HealthCheckRequest,
    HealthCheckResponse,
    HealthCheckResponseServingStatus,
    HealthListRequest,
    HealthListResponse,
)
from orbit_net.proto.grpc.health.v1.services import HealthBase

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from grpclib.const import Handler

    from orbit_net._rpc.services.health.registry import HealthRegistry, ServingStatus


_MAX_LISTED: Final = 100
"""Services that one List answer may hold (gRFC A90)."""


@set_module("orbit_net.health")
class GrpcHealthService(HealthBase, HealthReporter):
    """The standard gRPC health service, used by load balancers and ``grpc_health_probe``.

    For an unregistered service, ``Check`` fails with NOT_FOUND, and ``Watch`` sends SERVICE_UNKNOWN and stays open.
    When the server drains, every service becomes NOT_SERVING, and watches end after that update.
    It also reports the status of an :class:`OrbitHealthService` on the same server, unless that was given another
    registry.
    """

    _serves_grpc_health = True

    def __init__(self, registry: HealthRegistry) -> None:
        self._registry = registry

    def __mapping__(self) -> dict[str, Handler]:
        """Return the handlers. They accept only small requests, because they usually need no token."""
        return with_small_requests(super().__mapping__())

    def _own_registry(self) -> HealthRegistry:
        return self._registry

    async def check(self, request: HealthCheckRequest) -> HealthCheckResponse:
        """Return the current status of a service."""
        return _response(one_status(self, request.service))

    async def watch(self, request: HealthCheckRequest) -> AsyncIterator[HealthCheckResponse]:
        """Send the status now and after each change, until the client leaves or the server drains."""
        async with status_changes(self, request.service) as statuses:
            async for status in statuses:
                yield _response(status)

    async def list(self, request: HealthListRequest) -> HealthListResponse:
        """Return the status of all services."""
        statuses = all_statuses(self)
        if len(statuses) > _MAX_LISTED:
            text = f"cannot list {len(statuses)} services: the limit is {_MAX_LISTED}"
            raise GRPCError(Status.RESOURCE_EXHAUSTED, text)
        return HealthListResponse(statuses={name: _response(status) for name, status in statuses.items()})


def _response(status: ServingStatus) -> HealthCheckResponse:
    return HealthCheckResponse(status=HealthCheckResponseServingStatus(status.value))
