"""Health checking: a registry of serving statuses, and the gRPC and Orbit services that report it."""

from typing import TYPE_CHECKING

from orbit_net._base.lazy import lazy_exports
from orbit_net._rpc.services.health.grpc_service import GrpcHealthService
from orbit_net._rpc.services.health.registry import OVERALL, HealthRegistry, ServingStatus

if TYPE_CHECKING:
    from orbit_net._transports.health import OrbitHealthService
else:
    __getattr__, __dir__ = lazy_exports(__name__, {"orbit_net._transports.health": ["OrbitHealthService"]})

__all__ = ["OVERALL", "GrpcHealthService", "HealthRegistry", "OrbitHealthService", "ServingStatus"]
