"""The programs for grpcio, unchanged, on ``orbit_net.grpcio``."""

from importlib import import_module

from orbit_net.grpcio import install

install()
AIO = import_module(".grpcio_", __package__)
BLOCKING = import_module(".grpcio_blocking", __package__)
