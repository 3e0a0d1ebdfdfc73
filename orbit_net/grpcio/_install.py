"""Makes ``import grpc`` import the adapter: ``grpc.X`` is the module ``orbit_net.grpcio.X``, not a copy of it."""

from __future__ import annotations

import logging
import sys
from importlib import import_module
from importlib.machinery import ModuleSpec
from importlib.util import find_spec
from typing import TYPE_CHECKING, Final

from orbit_net.grpcio import _grpcio_metadata
from orbit_net.grpcio._common import unsupported

if TYPE_CHECKING:
    from types import ModuleType

_ADAPTER: Final = "orbit_net.grpcio"

STAND_IN_MARK: Final = "__orbit_net_stand_in__"
"""A global of the stand-in wheel's ``grpc/__init__.py``. Installed wheels have it, so it cannot be renamed."""


class _Aliases:
    """Finds and loads the submodules of ``grpc``. It precedes the path finder, which would execute them again."""

    @classmethod
    def find_spec(cls, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        if name.partition(".")[0] != "grpc":
            return None
        found = find_spec(_ADAPTER + name.removeprefix("grpc"))
        if found is None:
            return None
        is_package = found.submodule_search_locations is not None
        return ModuleSpec(name, cls, origin=found.origin, is_package=is_package)  # type: ignore[arg-type]

    @staticmethod
    def create_module(spec: ModuleSpec) -> None:
        return None

    @staticmethod
    def exec_module(module: ModuleType) -> None:
        if module.__name__ == "grpc.beta":
            raise ImportError(str(unsupported("grpc.beta")), name="grpc.beta")
        # An import returns what it finds in sys.modules afterwards.
        sys.modules[module.__name__] = import_module(_ADAPTER + module.__name__.removeprefix("grpc"))


def alias(name: str) -> None:
    """Give an imported module of the adapter its ``grpc`` name too, if the adapter is installed.

    Otherwise the first ``import grpc.aio`` would assign ``grpc.aio`` again, and so undo a patch of that attribute.
    """
    if name in sys.modules and sys.modules.get("grpc") is import_module(_ADAPTER):
        sys.modules.setdefault("grpc" + name.removeprefix(_ADAPTER), sys.modules[name])


def install() -> None:
    """Make ``import grpc`` import this package, in this process. Calling it again has no effect.

    Call it before anything imports ``grpc``. Child processes that start a new interpreter must call it too.

    Raises:
        RuntimeError: Another ``grpc`` is already imported. Code that has it would not catch the adapter's errors.
    """
    adapter = import_module(_ADAPTER)
    current = sys.modules.get("grpc")
    if current is not None and current is not adapter and not hasattr(current, STAND_IN_MARK):
        raise RuntimeError(
            f"cannot install orbit_net.grpcio as grpc: {current!r} is already imported; "
            "call install() before the first 'import grpc'"
        )
    if _Aliases not in sys.meta_path:
        sys.meta_path.insert(0, _Aliases)
        logging.getLogger("grpc").addHandler(logging.NullHandler())  # grpcio's logger, which programs configure
    if current is not adapter and hasattr(current, "__version__"):  # a stand-in that was built with --version
        for module in adapter, _grpcio_metadata:
            vars(module)["__version__"] = vars(current)["__version__"]
    sys.modules["grpc"] = adapter
    for package in "aio", "experimental":
        alias(f"{_ADAPTER}.{package}")
