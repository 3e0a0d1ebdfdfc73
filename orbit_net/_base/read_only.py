"""A read-only dict for the fields of immutable values. Unlike ``MappingProxyType`` it can be pickled and copied."""

from __future__ import annotations

from typing import Any, NoReturn, TypeVar

_Key = TypeVar("_Key")
_Value = TypeVar("_Value")


class ReadOnlyDict(dict[_Key, _Value]):
    """A dict that raises :class:`TypeError` on every change. ``copy()`` and ``|`` return an ordinary dict."""

    __slots__ = ()

    def _reject(self, *_: Any, **__: Any) -> NoReturn:
        raise TypeError("the mapping is read-only")

    __setitem__ = __delitem__ = __ior__ = clear = pop = popitem = setdefault = update = _reject

    def __reduce__(self) -> tuple[Any, ...]:
        return type(self), (dict(self),)
