"""A class decorator that sets ``__module__`` to the public import path, so that reprs and pickles show that path."""

from __future__ import annotations

from typing import TYPE_CHECKING, ForwardRef, TypeVar

if TYPE_CHECKING:
    from collections.abc import Callable

Class = TypeVar("Class", bound=type)


def set_module(module: str) -> Callable[[Class], Class]:
    """Make reprs, tracebacks and pickles name ``module`` instead of the file that defines the class.

    Apply it above all other decorators.
    """

    def decorate(cls: Class) -> Class:
        # typing.get_type_hints() looks names up in the module of the class, so tie each annotation to the defining one.
        annotations = vars(cls).get("__annotations__", {})
        for name, annotation in annotations.items():
            text = getattr(annotation, "__forward_arg__", annotation)
            if isinstance(text, str) and text not in _BUILTIN:
                annotations[name] = ForwardRef(text, is_argument=False, module=cls.__module__, is_class=True)
        cls.__module__ = module
        return cls

    return decorate


# A forward reference compiles its text, which the commonest annotations can do without.
_BUILTIN = frozenset(f"{name}{tail}" for name in ("bool", "bytes", "float", "int", "str") for tail in ("", " | None"))
