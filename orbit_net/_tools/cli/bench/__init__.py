"""``orbit-net bench``: load for a server, and how well it bears it."""

from orbit_net._tools.cli.bench.command import run

__all__ = ["run"]
