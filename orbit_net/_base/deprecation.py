"""Aliases that keep the names of earlier releases working, each with a DeprecationWarning."""

from __future__ import annotations

import sys
import warnings
from functools import reduce, wraps
from importlib import import_module
from inspect import iscoroutinefunction
from operator import attrgetter
from typing import TYPE_CHECKING, Any, Final, TypeVar

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping
    from types import FrameType


Decorated = TypeVar("Decorated", bound="Callable[..., Any]")

MISSING: Final[Any] = object()
"""The default of a required parameter that may be given by its old name: see :func:`take_renamed`."""

# Packages whose frames can lie between the user's line and an alias.
_INTERMEDIATE = frozenset({"orbit_net", "contextlib", "copy", "dataclasses"})


def warn_deprecated(old: str, replacement: str) -> None:
    """Warn that ``old`` is deprecated. The warning points at the nearest caller outside this package."""
    frame: FrameType | None = sys._getframe()  # noqa: SLF001
    level = 1
    while frame is not None:
        # warnings.warn() does not count the frames of the import system.
        if not frame.f_code.co_filename.startswith("<frozen importlib"):
            if frame.f_globals.get("__name__", "").partition(".")[0] not in _INTERMEDIATE:
                break
            level += 1
        frame = frame.f_back
    warnings.warn(f"{old} is deprecated; use {replacement}", DeprecationWarning, stacklevel=level)


def renamed_keywords(**names: str) -> Callable[[Decorated], Decorated]:
    """Make a function or a class accept old keywords, given as ``old="current"``.

    Apply it above ``@dataclass``. If a call has both keywords, the old one wins, because :func:`dataclasses.replace`
    adds the current keyword with the unchanged value. The wrapper costs one function call, so a function on a hot
    path uses :func:`take_renamed` instead.
    """

    def decorate(target: Any) -> Any:
        function = target.__init__ if isinstance(target, type) else target  # type: ignore[misc]

        @wraps(function)
        def translate(*arguments: Any, **keywords: Any) -> Any:
            if keywords and not names.keys().isdisjoint(keywords):
                for old in [name for name in names if name in keywords]:
                    warn_deprecated(f"{target.__qualname__}({old}=)", f"{names[old]}=")
                    keywords[names[old]] = keywords.pop(old)
            return function(*arguments, **keywords)

        @wraps(translate)
        async def translate_and_await(*arguments: Any, **keywords: Any) -> Any:
            return await translate(*arguments, **keywords)

        if not isinstance(target, type):
            return translate_and_await if iscoroutinefunction(function) else translate
        target.__init__ = translate  # type: ignore[misc]
        return target

    return decorate


def take_renamed(function: str, old: str, current: str, value: Any, keywords: Mapping[str, Any]) -> Any:
    """Return the argument of a renamed parameter, for a function on a hot path that cannot afford a wrapper.

    The parameter has the default ``MISSING``, and the function calls this if it is missing or has extra ``keywords``.
    """
    if unknown := keywords.keys() - {old}:
        raise TypeError(f"{function}() got an unexpected keyword argument {min(unknown)!r}")
    if old in keywords:
        warn_deprecated(f"{function}({old}=)", f"{current}=")
        return keywords[old]
    if value is MISSING:
        raise TypeError(f"{function}() missing 1 required argument: {current!r}")
    return value


class DeprecatedMember:
    """An attribute that warns, names ``use``, and calls ``read(instance)`` or ``write(instance, value)``."""

    def __init__(self, read: Callable[[Any], Any], write: Callable[[Any, Any], None], *, use: str) -> None:
        self._read, self._write, self._use = read, write, use

    def __set_name__(self, owner: type, name: str) -> None:
        self._old = f"{owner.__name__}.{name}"

    def __get__(self, instance: object, owner: type | None = None) -> Any:
        if instance is None:
            return self
        warn_deprecated(self._old, self._use)
        return self._read(instance)

    def __set__(self, instance: object, value: Any) -> None:
        warn_deprecated(self._old, self._use)
        self._write(instance, value)


class RenamedMember(DeprecatedMember):
    """The old name of an attribute or a method: ``value = RenamedMember("key")``, without an annotation.

    Reads and assignments go to ``path``, which may have dots. The warning names ``use``, by default the path.
    """

    def __init__(self, path: str, *, use: str | None = None) -> None:
        *holders, name = path.split(".")
        super().__init__(
            attrgetter(path),
            lambda instance, value: setattr(reduce(getattr, holders, instance), name, value),
            use=use or path,
        )

    def __call__(self, /, *arguments: Any, **keywords: Any) -> Any:
        """Call a renamed method through its class, as in ``Base.old(self)``."""
        return self.__get__(arguments[0])(*arguments[1:], **keywords)


def renamed_names(
    module: str, names: Mapping[str, str], fallback: Callable[[str], Any] | None = None
) -> Callable[[str], Any]:
    """Return a module's ``__getattr__`` (PEP 562) that resolves old names, given as ``{"Old": "package.Current"}``.

    ``fallback`` is the ``__getattr__`` that the module already has, if any.
    """

    def find(name: str) -> Any:
        if name in names:
            warn_deprecated(f"{module}.{name}", names[name])
            home, _, current = names[name].rpartition(".")
            return getattr(import_module(home), current)
        if fallback is not None:
            return fallback(name)
        raise AttributeError(f"module {module!r} has no attribute {name!r}", name=name, obj=sys.modules[module])

    return find
