"""The grpclib program, unchanged, after ``orbit_net.grpclib.install()``."""

import orbit_net.grpclib

orbit_net.grpclib.install()

from .grpclib_ import connect, serve  # noqa: E402 - must follow install()

__all__ = ["connect", "serve"]
