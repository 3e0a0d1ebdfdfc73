"""The health checking service, ``grpc.health.v1``."""
