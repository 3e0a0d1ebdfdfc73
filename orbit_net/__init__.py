"""A gRPC runtime in pure Python for asyncio and trio, and the network layer of Orbit on top of it.

Start with :class:`orbit_net.client.Channel` and :class:`orbit_net.server.Server`.
"""

import sys
from importlib.machinery import ModuleSpec

from orbit_net._base.log.filter import filter_logs

__version__ = "0.8.0"


class _MovedModules:
    """Finds the import paths of earlier releases. As the last finder, it sees no import that has a file."""

    @staticmethod
    def find_spec(name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        if not name.startswith("orbit_net."):
            return None
        from orbit_net._base import moved  # noqa: PLC0415 - most programs never need the tables

        return moved.spec_of(name)


sys.meta_path.append(_MovedModules)
filter_logs()
