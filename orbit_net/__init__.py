"""A gRPC runtime in pure Python for asyncio and trio, and the network layer of Orbit on top of it.

Start with :class:`orbit_net.client.Channel` and :class:`orbit_net.server.Server`.
"""

import sys
import typing
from importlib.machinery import ModuleSpec

from orbit_net._base import lazy
from orbit_net._base.log.filter import filter_logs

__version__ = "0.12.0"


class _MovedModules:
    """Finds the import paths of earlier releases. As the last finder, it sees no import that has a file."""

    @staticmethod
    def find_spec(name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        if not name.startswith("orbit_net."):
            return None
        from orbit_net._base import moved  # noqa: PLC0415 - most programs never need the tables

        return moved.spec_of(name)


# A program that imports only orbit_rs may use these modules as attributes of the package.
_WITH_ORBIT_RS = ("codec", "messaging", "net", "security", "server")
if not typing.TYPE_CHECKING:
    __getattr__ = lazy.lazy_exports(__name__, {}, submodules=_WITH_ORBIT_RS)[0]

sys.meta_path.append(_MovedModules)
filter_logs()
