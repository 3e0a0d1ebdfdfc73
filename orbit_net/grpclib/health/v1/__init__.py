"""Re-exports grpclib's generated messages and stubs of the gRPC health service."""

from orbit_net.grpclib.health.v1.health_grpc import HealthBase, HealthStub
from orbit_net.grpclib.health.v1.health_pb2 import HealthCheckRequest, HealthCheckResponse

__all__ = ["HealthBase", "HealthCheckRequest", "HealthCheckResponse", "HealthStub"]
