"""Replaces names in grpclib's modules, so that code that imports grpclib runs on orbit_net.

A module that is not loaded yet gets its replacements when the program imports it. Importing it here could do harm:
grpclib's health service needs google.protobuf, and registers messages that conflict with those of grpcio's.
"""

from __future__ import annotations

import sys
import warnings
from importlib import import_module
from types import ModuleType
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence
    from importlib.machinery import ModuleSpec

_REPLACED: Final = {
    "grpclib.client": ("_installed", ["Channel"]),
    "grpclib.server": ("_installed", ["Server"]),
    "grpclib.testing": ("_installed", ["ChannelFor"]),
    "grpclib.utils": ("utils", ["graceful_exit"]),
    "grpclib.health.check": ("health.check", ["CheckBase", "ServiceCheck", "ServiceStatus"]),
    "grpclib.health.service": ("health.service", ["Health"]),
}
"""For each module of grpclib: the module of this package that has the replacements, and their names.

Names that grpclib's own classes look up, such as ``Stream``, must stay: those classes may have been imported already.
"""


def install() -> None:
    """Make code that imports ``grpclib`` run on orbit_net, in this process. Calling it again has no effect.

    That code gets grpclib's own exceptions, and its calls inherit no deadline. The classes that are imported from
    ``orbit_net.grpclib`` are not affected. Child processes that start a new interpreter must call it too.

    Call it before importing the code. A :class:`RuntimeWarning` lists the earlier imports, subclasses, channels and
    servers, which stay on grpclib.
    """
    import_module("orbit_net.grpclib._installed")  # first, because its classes derive from the original ones
    if _Finder in sys.meta_path:
        return
    sys.meta_path.insert(0, _Finder)
    originals: dict[str, object] = {}
    for name in _REPLACED:
        if name in sys.modules:
            originals |= _replace_names(name)
    missed = sorted({*_imports_of(originals), *_subclasses_of(originals), *_instances()})
    if missed:
        warnings.warn(
            f"orbit_net.grpclib.install() came too late for {', '.join(missed)}, which will still use grpclib; "
            "call it before importing the code that uses grpclib",
            RuntimeWarning,
            stacklevel=2,
        )


def _replace_names(module: str) -> dict[str, object]:
    """Replace the names in one of grpclib's modules, and return their former values."""
    source, names = _REPLACED[module]
    ours = import_module(f"orbit_net.grpclib.{source}")
    originals = {name: getattr(sys.modules[module], name) for name in names}
    for name in names:
        setattr(sys.modules[module], name, getattr(ours, name))
    return originals


class _Finder:
    """Finds a module of grpclib through the other finders, and wraps its loader."""

    @classmethod
    def find_spec(cls, name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        if name not in _REPLACED:
            return None
        for finder in sys.meta_path[sys.meta_path.index(cls) + 1 :]:
            if hasattr(finder, "find_spec") and (spec := finder.find_spec(name, path, target)) is not None:
                spec.loader = _Loader(spec.loader)  # type: ignore[assignment]
                return spec
        return None


class _Loader:
    """Executes a module with ``loader``, and then replaces its names."""

    def __init__(self, loader: Any) -> None:
        self._loader = loader

    def exec_module(self, module: ModuleType) -> None:
        self._loader.exec_module(module)
        _replace_names(module.__name__)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._loader, name)


def _is_program(module: str) -> bool:
    return module.partition(".")[0] not in ("grpclib", "orbit_net")


def _imports_of(originals: dict[str, object]) -> Iterator[str]:
    identities = {id(original) for original in originals.values()}
    for module_name, module in sys.modules.copy().items():
        if _is_program(module_name) and issubclass(type(module), ModuleType):
            names = object.__getattribute__(module, "__dict__")  # vars() would load a lazy module
            for name, value in names.copy().items():
                if id(value) in identities:
                    yield f"{module_name}.{name}"


def _subclasses_of(originals: dict[str, object]) -> Iterator[str]:
    for original in originals.values():
        if isinstance(original, type):
            subclasses: list[type] = original.__subclasses__()
            for subclass in subclasses:
                if _is_program(subclass.__module__):
                    yield f"{subclass.__module__}.{subclass.__qualname__}"


def _instances() -> Iterator[str]:
    registry = sys.modules.get("grpclib._registry")
    for kind in ("channels", "servers"):
        if getattr(registry, kind, None):
            yield f"the existing {kind}"
