"""Warns when a class method that builds a message, such as ``parse``, is called on an existing one.

In betterproto, ``order.parse(data)`` fills ``order``. Here it returns a new message, as in betterproto2, so code that
was written for betterproto would go on with an empty one. Filling it would change the programs that use one instance as
a parser, or that derive a copy with ``order.from_dict(...)``.

``Order().parse(data)`` is right with both libraries and must not warn. The bound method therefore holds its instance
weakly: an instance that has been collected before the call was a temporary, which the program cannot read.

An empty instance gets a warning. One with content is more often just a way to reach its class, as in
``order.from_json(order.to_json())``. That is logged once per class. So is the warning if the program has turned
warnings into errors, because the call may be right.
"""

from __future__ import annotations

import logging
import warnings
import weakref
from contextlib import suppress
from functools import wraps
from types import MethodType
from typing import TYPE_CHECKING, Any, Final, TypeVar

if TYPE_CHECKING:
    from collections.abc import Callable

_Class = TypeVar("_Class", bound=type)

_log: Final = logging.getLogger("orbit_net.net")

_NOT_FILLED: Final = "%s() does not fill the message that it is called on; use the result of %s.%s()"
_logged: Final = weakref.WeakSet[type]()


class _Constructor(classmethod):  # type: ignore[type-arg]  # not subscriptable at run time
    def __get__(self, message: Any, cls: Any = None) -> Any:
        if message is None:
            return MethodType(self.__func__, cls)
        return MethodType(_with_warning(self.__func__, weakref.ref(message)), type(message))


def _with_warning(build: Callable[..., Any], message: Callable[[], object]) -> Callable[..., Any]:
    @wraps(build)
    def build_and_warn(cls: type, /, *arguments: Any, **options: Any) -> Any:
        if (held := message()) is not None:
            with suppress(Exception):  # in __setstate__ it has no fields yet, and a subclass may have its own __bool__
                _report(held, build.__name__)
        return build(cls, *arguments, **options)

    return build_and_warn


def _report(message: object, method: str) -> None:
    cls = type(message)
    if not message:
        with suppress(RuntimeWarning):
            warnings.warn(_NOT_FILLED % (method, cls.__name__, method), RuntimeWarning, stacklevel=3)
            return
    if cls not in _logged:
        _logged.add(cls)
        _log.warning(_NOT_FILLED, method, cls.__name__, method, stacklevel=3)


def constructors(*names: str) -> Callable[[_Class], _Class]:
    """Return a class decorator that makes the class methods with these names warn on an instance."""

    def decorate(cls: _Class) -> _Class:
        for name in names:
            setattr(cls, name, _Constructor(vars(cls)[name].__func__))
        return cls

    return decorate
