"""``orbit-net bench``: a gRPC load generator with text, JSON and HTML reports."""

from orbit_net._tools.cli.bench.command import run

__all__ = ["run"]
