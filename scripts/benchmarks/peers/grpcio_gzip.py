"""grpcio with gzip in both directions."""

from __future__ import annotations

from functools import partial

from grpc import Compression

from . import grpcio_

serve = partial(grpcio_.serve, compression=Compression.Gzip)
connect = partial(grpcio_.connect, compression=Compression.Gzip)
