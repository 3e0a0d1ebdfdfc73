"""The API of ``grpclib.health``: gRPC health checks."""

from orbit_net.grpclib.health.check import ServiceCheck, ServiceStatus
from orbit_net.grpclib.health.service import OVERALL, Health

__all__ = ["OVERALL", "Health", "ServiceCheck", "ServiceStatus"]
