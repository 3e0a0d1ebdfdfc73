"""Orbit's own health service, ``orbit.shared.HealthService``, backed by a health registry."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from orbit_net._base.public import set_module
from orbit_net._rpc.server.small_requests import with_small_requests
from orbit_net._rpc.services.health.answer import one_status, status_changes
from orbit_net._rpc.services.health.registry import OVERALL, HealthRegistry, ServingStatus
from orbit_net._rpc.services.health.reporter import HealthReporter
from orbit_net.proto.orbit.shared import HealthCheckRequest, HealthCheckResponse, HealthCheckResponseServingStatus
from orbit_net.proto.orbit.shared.services import HealthServiceBase

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from grpclib.const import Handler


_ORBIT: Final = "orbit"
"""The service name that Orbit's clients ask for."""


@set_module("orbit_net.health")
class OrbitHealthService(HealthServiceBase, HealthReporter):
    """Orbit's health service (``orbit.shared.HealthService``), which cluster nodes use to check each other.

    Without ``registry`` it creates one, and agrees with a :class:`GrpcHealthService` on the same server: for each name,
    both report the worse of their two statuses. To keep them separate, give each its own registry.

    The service ``orbit`` is registered as SERVING unless the registry already has it. When the server drains, every
    service becomes NOT_SERVING, and watches end after that update.
    """

    _overall_names = (_ORBIT,)
    _default_registry: HealthRegistry | None = None

    def __init__(self, registry: HealthRegistry | None = None) -> None:
        self.registry = HealthRegistry() if registry is None else registry
        self._default_registry = self.registry if registry is None else None
        if self.registry.get(_ORBIT) is None:
            self.registry.set(_ORBIT, ServingStatus.SERVING)

    def __mapping__(self) -> dict[str, Handler]:
        """Return the handlers. They accept only small requests, because they usually need no token."""
        return with_small_requests(super().__mapping__())

    def _own_registry(self) -> HealthRegistry:
        return self.registry

    def _has_given_registry(self) -> bool:
        return self.registry is not self._default_registry

    async def set_serving_status(self, status: ServingStatus | bool) -> None:
        """Set the node's health status, both for the whole server and for the service name ``orbit``."""
        self.registry.set(OVERALL, status)
        self.registry.set(_ORBIT, status)

    async def check(self, request: HealthCheckRequest) -> HealthCheckResponse:
        """Return the current health status of a service. Fails with NOT_FOUND if it is not registered."""
        return _response(one_status(self, request.service))

    async def watch(self, request: HealthCheckRequest) -> AsyncIterator[HealthCheckResponse]:
        """Stream a service's health status, now and after each change; SERVICE_UNKNOWN while it is not registered."""
        async with status_changes(self, request.service) as statuses:
            async for status in statuses:
                yield _response(status)


def _response(status: ServingStatus) -> HealthCheckResponse:
    return HealthCheckResponse(status=HealthCheckResponseServingStatus(status.value))
