"""A class decorator that gives public values and errors their public import path."""

from __future__ import annotations

from dataclasses import MISSING, fields
from enum import Enum
from typing import TYPE_CHECKING, Any, ForwardRef, TypeVar

if TYPE_CHECKING:
    from collections.abc import Callable

Class = TypeVar("Class", bound=type)


def set_module(module: str) -> Callable[[Class], Class]:
    """Declare the public module of a class. Apply it above all other decorators.

    Python finds both a pickled class and its source file through ``__module__``, so only one of them can work with a
    re-exported class. Values and errors get ``module``: their pickles, reprs and tracebacks must not depend on the
    private layout. All other classes keep the module that defines them, so :func:`inspect.getsource` finds them.
    """

    def decorate(cls: Class) -> Class:
        if not is_value(cls):
            return cls
        # typing.get_type_hints() looks names up in the module of the class, so tie each annotation to the defining one.
        annotations = vars(cls).get("__annotations__", {})
        for name, annotation in annotations.items():
            text = getattr(annotation, "__forward_arg__", annotation)
            if isinstance(text, str) and text not in _BUILTIN:
                annotations[name] = ForwardRef(text, is_argument=False, module=cls.__module__, is_class=True)
        cls.__module__ = module
        if getattr(vars(cls).get("__setstate__"), "__module__", None) == "dataclasses":
            cls.__setstate__ = _set_state  # type: ignore[attr-defined]
        if "__firstlineno__" in vars(cls):  # Python 3.13.0 would show that line of the public module as the source
            delattr(cls, "__firstlineno__")
        return cls

    return decorate


def _set_state(self: Any, state: list[Any]) -> None:
    """Unpickle a frozen dataclass with slots. The fields that were added since the pickle get their defaults."""
    for position, field in enumerate(fields(self)):
        if position < len(state):
            object.__setattr__(self, field.name, state[position])
        elif field.default is not MISSING:
            object.__setattr__(self, field.name, field.default)


def is_value(cls: type) -> bool:
    """Return whether instances are data that a program may pickle: errors, enums, dataclasses, or equal by content."""
    by_content = any("__eq__" in vars(base) for base in cls.__mro__[:-1])
    return by_content or issubclass(cls, (BaseException, Enum)) or hasattr(cls, "__dataclass_fields__")


# A forward reference compiles its text, which the commonest annotations can do without.
_BUILTIN = frozenset(f"{name}{tail}" for name in ("bool", "bytes", "float", "int", "str") for tail in ("", " | None"))
