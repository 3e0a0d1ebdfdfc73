"""Re-exports grpclib's google.protobuf messages of the gRPC health service."""

from grpclib.health.v1.health_pb2 import HealthCheckRequest, HealthCheckResponse

__all__ = ["HealthCheckRequest", "HealthCheckResponse"]
