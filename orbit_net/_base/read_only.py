"""Protection against changes: a read-only dict, and options that cannot be assigned as attributes."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, NoReturn, TypeVar

if TYPE_CHECKING:
    from collections.abc import Callable, Collection

_Key = TypeVar("_Key")
_Value = TypeVar("_Value")


class ReadOnlyDict(dict[_Key, _Value]):
    """A dict that raises :class:`TypeError` on every change. ``copy()`` and ``|`` return an ordinary dict.

    Unlike ``MappingProxyType`` it can be pickled and copied, so immutable values use it for their fields.
    """

    __slots__ = ()

    def _reject(self, *_: Any, **__: Any) -> NoReturn:
        raise TypeError("the mapping is read-only")

    __setitem__ = __delitem__ = __ior__ = clear = pop = popitem = setdefault = update = _reject

    def __reduce__(self) -> tuple[Any, ...]:
        return type(self), (dict(self),)


def refuse_options(names: Collection[str], taken_by: str) -> Callable[[object, str, object], None]:
    """Return a ``__setattr__`` that raises :class:`AttributeError` for options, whose assignment would have no effect.

    ``taken_by`` names the function that takes them. A member of the class, such as a stub's rpc, may have such a name.
    """

    def assign(self: object, name: str, value: object) -> None:
        if name in names and not hasattr(type(self), name):
            raise AttributeError(f"cannot assign {type(self).__name__}.{name}; use {taken_by}({name}=...)")
        object.__setattr__(self, name, value)

    return assign
