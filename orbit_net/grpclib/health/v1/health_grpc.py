"""Re-exports grpclib's stub and base class of the gRPC health service."""

from grpclib.health.v1.health_grpc import HealthBase, HealthStub

__all__ = ["HealthBase", "HealthStub"]
