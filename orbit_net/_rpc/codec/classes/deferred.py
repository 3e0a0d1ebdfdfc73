"""Makes a generated message class a dataclass when it is first used, so that a large API is quick to import.

The class itself exists from the start, with its name, its annotations and its entry in the message pool. The attributes
that are slow to build start as placeholders (descriptors). When any placeholder is first read, all of them are replaced
by the real attributes.
"""

from __future__ import annotations

import dataclasses
import sys
from contextlib import suppress
from functools import partial
from inspect import get_annotations
from typing import Any, Final

from orbit_net._rpc.codec.classes.oneofs import oneof_attributes

_ADDED: Final = ("__init__", "__match_args__", "__dataclass_params__", "__dataclass_fields__") + (
    ("__replace__",) if sys.version_info >= (3, 13) else ()
)
"""The attributes that ``@dataclass(eq=False, repr=False)`` adds to a class that has a docstring."""


def defer_dataclass(cls: type) -> None:
    """Take the declarations of fields from a class, whose bases must have none, and defer the rest."""
    declared = {name: one for name, one in vars(cls).items() if type(one) is partial}
    if sys.version_info >= (3, 14):
        # The first reading adds a cache to vars(cls), which must not grow while a decorator iterates over it.
        with suppress(NameError):
            get_annotations(cls)
    names = [*_ADDED]
    if cls.__doc__ is None:
        names.append("__doc__")
    for name, one in declared.items():
        delattr(cls, name)
        if "group" in one.keywords and "__setattr__" not in names:
            names.append("__setattr__")
    pending = _Pending(cls, declared, names)
    for name in names:
        setattr(cls, name, _Deferred(pending, name))


class _Pending:
    __slots__ = ("_cls", "_declared", "_names", "_results")

    def __init__(self, cls: type, declared: dict[str, partial[Any]], names: list[str]) -> None:
        self._cls = cls
        self._declared = declared
        self._names = names
        self._results: list[dict[str, Any]] = []

    def complete(self) -> dict[str, Any]:
        """Give the class its attributes, except those that the program has replaced, and return them."""
        if not self._results:
            self._results.append(self._build())  # threads may do so at the same time; all use the first result
        cls, found = self._cls, self._results[0]
        for name in self._names:
            if type(vars(cls).get(name)) is _Deferred:
                setattr(cls, name, found[name])
        return found

    def _build(self) -> dict[str, Any]:
        """Process a stand-in, because other threads must never see the class half done."""
        cls, fields = self._cls, {name: declare() for name, declare in self._declared.items()}
        added = oneof_attributes(cls, fields, has_constructor=True)
        body = {
            "__annotations__": {name: hint for name, hint in get_annotations(cls).items() if name in fields},
            "__doc__": None if "__doc__" in self._names else cls.__doc__,
            "__module__": cls.__module__ if cls.__module__ in sys.modules else __name__,
            "__post_init__": None,
            "__qualname__": cls.__qualname__,
        }
        twin: Any = dataclasses.dataclass(eq=False, repr=False)(type(cls.__name__, (), body | fields | added))
        return {name: getattr(twin, name) for name in self._names}


class _Deferred:
    """The placeholder of an attribute. It is also a proxy, for decorators and mocks that take it from ``vars(cls)``."""

    __slots__ = ("_source",)

    def __init__(self, pending: _Pending, name: str) -> None:
        object.__setattr__(self, "_source", (pending, name))

    def __get__(self, message: object, kind: type | None = None) -> Any:
        value = _value_of(self)
        return value.__get__(message, kind) if callable(value) else value

    def __getattribute__(self, name: str) -> Any:
        """Forward all names, also ``__class__`` for ``isinstance``."""
        return getattr(_value_of(self), name)

    def __setattr__(self, name: str, value: object) -> None:
        setattr(_value_of(self), name, value)

    def __call__(self, /, *positional: Any, **named: Any) -> Any:
        return _value_of(self)(*positional, **named)


def _value_of(placeholder: _Deferred) -> Any:
    pending, name = object.__getattribute__(placeholder, "_source")
    return pending.complete()[name]
