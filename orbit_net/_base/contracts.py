"""Checks of the objects and functions that users implement: state machines, storages, resolvers and hooks.

Suppose that a user writes ``async def`` where a plain function is needed. Calling the function runs none of its body,
and returns a coroutine object, which is truthy. To the library that looks like a write that succeeded, or like a hook
that approved. A generator function has the same effect. There are two lines of defence:

- When the user passes an object or a function to the library, :func:`implements` and :func:`plain` inspect it. They
  reject a function that is async or a generator, and :func:`implements` also rejects missing methods and wrong
  parameters. A fault in a method that a program may never need, such as ``snapshot``, only causes a warning.
- A wrapper or a lambda hides whether the function behind it is async. So :func:`completed` and :func:`approves` also
  check the value that a call returns, wherever stored data or an access decision depends on the call.

The opposite mistake is to pass a plain function where an async one is needed. The library cannot reject it early,
because a plain function may return an awaitable. If the result is not awaitable, the ``await`` fails harmlessly, and
:func:`check_awaitable` raises an error that names the function.
"""

from __future__ import annotations

import logging
from functools import partial
from inspect import isasyncgenfunction, isawaitable, iscoroutinefunction, isgeneratorfunction, signature
from types import AsyncGeneratorType, CoroutineType, FunctionType, GeneratorType, MethodType
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeVar

from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from collections.abc import Iterable

Result = TypeVar("Result")

_log: Final = logging.getLogger("orbit_net.containment")

_NOT_RUN: Final = frozenset({CoroutineType, GeneratorType, AsyncGeneratorType})
"""The results of a call that has run none of the function's body."""


class Method(NamedTuple):
    """One method of an interface.

    Attributes:
        name: Its name.
        parameters: The names of the arguments that it is called with, by position.
        is_plain: Whether it must have done its work when it returns.
        is_required: Whether every use of the object needs it.
        keywords: The names of the arguments that it is called with, by keyword.
    """

    name: str
    parameters: tuple[str, ...] = ()
    is_plain: bool = True
    is_required: bool = True
    keywords: tuple[str, ...] = ()

    def __str__(self) -> str:
        arguments = [*self.parameters, *(f"{keyword}=..." for keyword in self.keywords)]
        return f"{self.name}({', '.join(arguments)})"


def implements(name: str, value: Any, expected: str, methods: Iterable[Method]) -> None:
    """Check that the argument ``name`` can work as an object with these methods, and at least one of them.

    ``expected`` completes the sentence "it must be". Errors show only the value's type, since it may hold secrets.
    """
    is_class = isinstance(value, type)
    owner = value.__name__ if is_class else type(value).__name__
    found = {method: getattr(value, method.name, None) for method in methods}
    present = {method: function for method, function in found.items() if is_written(function)}
    lacking = [method for method in found if method not in present and (method.is_required or not present)]
    if lacking:
        names = ", ".join(map(str, lacking))
        raise ConfigurationError(f"{name} is of type {owner}, which lacks {names}; it must be {expected}")
    for method, function in present.items():
        if not _accepts(function, method):
            # A class works as it is if its methods are static.
            if is_class:
                raise ConfigurationError(f"{name} is the class {owner}; pass an instance: {owner}(...)")
            fault = f"{owner}.{method.name} has the wrong parameters: it is called as {method}"
        elif method.is_plain and (kind := _deferring_kind(function)):
            fault = _not_plain(f"{owner}.{method.name}", kind)
        else:
            continue
        if method.is_required:
            raise ConfigurationError(f"invalid {name}: {fault}")
        _log.warning("the %s will fail when this method is needed: %s", name, fault)


def is_written(method: object) -> bool:
    """Return whether a method is callable, and not the empty body that a class inherits from one of our protocols."""
    if not isinstance(method, MethodType):
        return callable(method)
    for cls in type(method.__self__).__mro__:
        is_our_protocol = vars(cls).get("_is_protocol") and cls.__module__.startswith("orbit_net.")
        if is_our_protocol and method.__func__ in vars(cls).values():
            return False
    return True


def plain(name: str, function: Any) -> None:
    """Check that an argument is None, or a function that has done its work when it returns."""
    if isinstance(function, type) and any("__call__" in vars(each) for each in function.__mro__):
        raise ConfigurationError(f"{name} is the class {function.__name__}; pass an instance: {function.__name__}(...)")
    if function is not None and (kind := _deferring_kind(function)):
        raise ConfigurationError(_not_plain(name, kind))


def completed(name: str, result: Result) -> Result:
    """Return the result of the plain function ``name``. Raises :class:`TypeError` if it shows that nothing has run."""
    if type(result) in _NOT_RUN:
        raise not_run(name, result)
    return result


def approves(name: str, result: object) -> bool:
    """Return whether the plain function ``name`` has returned True. Any other true value is logged, as a no."""
    if result is True or result is False:
        return result
    if is_pending(result):
        _log.error("access denied: %s", not_run(name, result))
    elif result:
        _log.error("access denied: %s returned a %s; it must return True or False", name, type(result).__name__)
    return False


def is_pending(result: object) -> bool:
    """Return whether a result stands for one that is yet to come, as a coroutine, a generator or a future does."""
    kind = type(result)
    return kind in _NOT_RUN or hasattr(kind, "__await__") or hasattr(kind, "add_done_callback")


def not_run(name: str, result: object) -> TypeError:
    """Discard the pending result of the plain function ``name``, and return the error for it."""
    discard(result)
    return TypeError(
        f"{name} returned a {type(result).__name__}, which nothing runs or awaits; "
        "it must be a plain 'def' that does its work before it returns"
    )


def discard(result: object) -> None:
    """Close a result if it is a coroutine, so that Python does not also warn that it was never awaited."""
    if isinstance(result, CoroutineType) and not result.cr_suspended and not result.cr_running:
        result.close()


def check_awaitable(name: str, result: object) -> None:
    """Raise a :class:`TypeError` that names the function if its result is not awaitable.

    Call it after the ``await`` has raised a TypeError, so that a successful call pays nothing.
    """
    if not isawaitable(result):
        raise TypeError(f"{name} must be 'async def': it returned {type(result).__name__}, not an awaitable") from None


def _not_plain(name: str, kind: str) -> str:
    return f"{name} is {kind}, so its body would never run; make it a plain 'def' that returns its result"


def _deferring_kind(function: Any) -> str | None:
    """Describe a function whose call runs none of its body. A decorator is not unwrapped: it may run the body."""
    defined = _definition_of(function)
    if iscoroutinefunction(defined) or isasyncgenfunction(defined):
        return "'async def'"
    return "a generator function" if isgeneratorfunction(defined) else None


def _definition_of(function: Any) -> FunctionType | None:
    """Return the Python function that a call runs, if that is certain.

    Mocks and the proxies of decorators describe another function than the one that runs, even to ``isinstance``.
    """
    while type(function) in (partial, MethodType):  # since Python 3.14, a partial in a class is bound too
        function = function.func if type(function) is partial else function.__func__
    if type(function) is not FunctionType:
        function = getattr(type(function), "__call__", None)  # noqa: B004 - the method itself is needed
    return function if type(function) is FunctionType else None


def _accepts(function: Any, method: Method) -> bool:
    """Return whether a function can be called with the arguments of ``method``. True if that is unknown."""
    defined = function.__func__ if type(function) is MethodType else function
    if type(defined) is not FunctionType:
        return True
    try:
        parameters = signature(function, follow_wrapped=False)
    except (TypeError, ValueError):
        return True
    try:
        parameters.bind(*method.parameters, **dict.fromkeys(method.keywords))
    except TypeError:
        return False
    return True
