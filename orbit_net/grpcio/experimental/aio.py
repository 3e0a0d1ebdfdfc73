"""The former location of ``grpc.aio``."""

from orbit_net.grpcio.aio import *  # noqa: F403
