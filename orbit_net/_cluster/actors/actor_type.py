"""What an actor class offers: its async methods, their arguments in JSON, and which may run twice."""

from __future__ import annotations

import inspect
from contextlib import suppress
from dataclasses import replace
from inspect import Parameter
from math import inf
from typing import TYPE_CHECKING, Any, Final, TypeVar
from weakref import WeakKeyDictionary

from orbit_net._base.strict_json import read_json, write_json
from orbit_net.errors import ConfigurationError, InvocationFailed

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Mapping

    from orbit_net.model import AddressableReference, Invocation

Function = TypeVar("Function", bound="Callable[..., Any]")


_KEPT: Final = "__orbit_parameters__"

_NAMED: Final = (Parameter.POSITIONAL_OR_KEYWORD, Parameter.KEYWORD_ONLY)
_PLACED: Final = (Parameter.POSITIONAL_ONLY, Parameter.POSITIONAL_OR_KEYWORD)


class MethodParameters:
    """An ``async def`` of an actor's class; its ``signature`` has self."""

    __slots__ = ("_known", "_least", "_most", "_needed", "function", "signature")

    def __init__(self, function: Callable[..., Any]) -> None:
        self.signature = inspect.signature(function)
        self.function = function
        parameters = list(self.signature.parameters.values())[1:]
        placed = [one for one in parameters if one.kind in _PLACED]
        named = [one for one in parameters if one.kind in _NAMED]
        kinds = {one.kind for one in self.signature.parameters.values()}
        self._least = sum(one.default is one.empty for one in placed)
        self._most = inf if Parameter.VAR_POSITIONAL in kinds else len(placed)
        if any(one.kind is Parameter.KEYWORD_ONLY and one.default is one.empty for one in parameters):
            self._most = -1  # nothing fits by position alone
        self._needed = {one.name for one in (*placed, *named) if one.default is one.empty}
        self._known = {one.name for one in named}

    @classmethod
    def of(cls, function: Any) -> MethodParameters | None:
        """Return that of a function, which keeps it; None for what is no ``async def``."""
        # The function itself: a table would keep the classes of all that it has seen. A decorator copies what a
        # function has to the one that it makes of it, so whose it is has to be looked at.
        kept: MethodParameters | None = getattr(function, _KEPT, None)
        if kept is not None and kept.function is function:
            return kept
        if not inspect.iscoroutinefunction(function):
            return None
        made = cls(function)
        with suppress(AttributeError, TypeError):  # an object that is called like a function, and takes no attributes
            setattr(function, _KEPT, made)
        return made

    def has(self, named: Mapping[str, Any]) -> bool:
        """Whether arguments by name are all that a call needs, each for a parameter of its name."""
        return self._needed <= named.keys() <= self._known

    def check(self, positional: Collection[Any], named: Mapping[str, Any]) -> None:
        """Raise :class:`TypeError` for arguments that do not fit; those of a call are all of one kind."""
        if named:
            if self.has(named):
                return
        elif self._least <= len(positional) <= self._most:
            return
        # It may still fit, by ``**named`` for instance. Otherwise this knows what is wrong.
        self.signature.bind(None, *positional, **named)

    def __repr__(self) -> str:
        return f"<MethodParameters of {self.function.__qualname__}{self.signature}>"


_WRAPPED: Final = {"value", "type_name"}


def unwrap(given: Any) -> Any:
    """Return the values of a list in which each is ``{"value": …, "type_name": "dynamic"}``.

    Anything that is not of this very shape stays: what is wrong with it, its actor says.
    """
    wrapped = isinstance(given, list) and all(map(_is_wrapped, given))
    return [one["value"] for one in given] if wrapped else given


def _is_wrapped(argument: Any) -> bool:
    return isinstance(argument, dict) and argument.keys() == _WRAPPED and argument["type_name"] == "dynamic"


def in_order(invocation: Invocation) -> Invocation:
    """Return the invocation with its arguments in an array, in the order of the method's parameters.

    Raises :class:`ConfigurationError` where that order is not known, or JSON has no form for a default that is needed.
    """
    if not invocation.arguments.startswith("{"):
        return invocation
    named = read_json(invocation.arguments)
    try:
        return replace(invocation, arguments=write_json(_ordered(invocation, named) if named else []))
    except (TypeError, ValueError) as error:
        what = f"{invocation.reference}.{invocation.method}"
        raise ConfigurationError(f"the arguments of {what} cannot be put in order: {error}") from error


def _ordered(invocation: Invocation, named: dict[str, Any]) -> list[Any]:
    signature = invocation.signature
    if signature is None:
        raise ConfigurationError(
            f"the node of {invocation.reference} takes no named arguments, and the order of those of "
            f"{invocation.method} is not known; pass them by position, or use a proxy of the class"
        )
    bound = signature.bind(None, **named)
    given = [name for name in signature.parameters if name in bound.arguments]
    if signature.parameters[given[-1]].kind is inspect.Parameter.VAR_KEYWORD:
        raise ConfigurationError(
            f"the node of {invocation.reference} takes no named arguments, and those of {invocation.method} that have "
            "no parameter have no order"
        )
    bound.apply_defaults()
    # Defaults stand only where a gap would be. Behind the last argument that was given they are left to the node that
    # runs the method, whose class may be a newer one.
    names = [name for name, one in signature.parameters.items() if one.kind is not inspect.Parameter.VAR_POSITIONAL]
    return [bound.arguments[name] for name in names[1 : names.index(given[-1]) + 1]]


def unwrapped(invocation: Invocation) -> Invocation:
    """Return the invocation with plain arguments where :func:`unwrap` finds others.

    For what is sent on, or given to a user's function; an actor's arguments are unwrapped when they are read.
    """
    # A look at the text, which is cheap: only the few that may be wrapped are parsed once more.
    if '"dynamic"' not in invocation.arguments:
        return invocation
    try:
        given = read_json(invocation.arguments)
    except ValueError:
        return invocation
    values = unwrap(given)
    if values is given:
        return invocation
    return replace(invocation, arguments=write_json(values), wrapped=False)


_MARK: Final = "__orbit_idempotent__"
_HOOKS: Final = frozenset({"on_activate", "on_deactivate"})

_marked: Final[WeakKeyDictionary[type, frozenset[str]]] = WeakKeyDictionary()


def idempotent(function: Function) -> Function:
    """Mark an actor's method: running it twice does no harm, so it is sent again when its connection is lost.

    Example::

        class Account:
            @idempotent
            async def balance(self) -> int: ...
    """
    setattr(function, _MARK, True)
    return function


def idempotent_methods(actor_class: type) -> frozenset[str]:
    """Return the names of the methods that are marked in a class, as they were when it was first asked about."""
    found = _marked.get(actor_class)
    if found is None:
        members = inspect.getmembers(actor_class)
        found = _marked[actor_class] = frozenset(name for name, member in members if getattr(member, _MARK, False))
    return found


class ActorType:
    """One registered type. Its methods are the public ``async def`` of the class, the two hooks left out.

    Raises :class:`ConfigurationError` for a class without any, and for a public method that is not ``async def`` or
    takes no ``self``.
    """

    def __init__(
        self, actor_class: type, name: str, factory: Callable[[AddressableReference], Any] | None = None
    ) -> None:
        self.name = name
        self.make: Callable[[AddressableReference], Any] = actor_class if factory is None else factory
        self._methods = _methods_of(actor_class)
        if not self._methods:
            raise ConfigurationError(f"the actor type {name!r} has no public async method")

    def has(self, method: str) -> bool:
        """Whether actors of the type have a method that may be invoked."""
        return method in self._methods

    def lacks(self, method: str) -> str:
        """Say that there is no such method, and which there are."""
        return f"there is no method {method!r}; {self.name} has {', '.join(sorted(self._methods))}"

    def bind(self, invocation: Invocation) -> tuple[tuple[Any, ...], Mapping[str, Any]]:
        """Return the positional and the named arguments of a call, which is sure to fit the method.

        Raises :class:`InvocationFailed` for an unknown method, broken JSON, and arguments that do not fit.
        """
        method, arguments = invocation.method, invocation.arguments
        found = self._methods.get(method)
        if found is None:
            raise self._refusal(method, self.lacks(method))
        try:
            given = read_json(arguments) if arguments else []
            if invocation.wrapped:
                given = unwrap(given)
        except ValueError as error:
            raise self._refusal(method, f"the arguments are not JSON: {error}") from None
        if isinstance(given, dict):
            positional, named = [], given
        elif isinstance(given, list):
            positional, named = given, {}
        else:
            raise self._refusal(method, "the arguments must be a JSON object or array")
        try:
            # Tried here and not left to the call: a TypeError of that may come from inside the method too, and would be
            # the actor's fault and not the caller's.
            found.check(positional, named)
        except TypeError as error:
            raise self._refusal(method, f"the arguments do not fit: {error}") from None
        return tuple(positional), named

    def _refusal(self, method: str, reason: str) -> InvocationFailed:
        return InvocationFailed(reason, actor_type=self.name, method=method)

    def __repr__(self) -> str:
        return f"<ActorType {self.name}: {', '.join(sorted(self._methods))}>"


def _methods_of(actor_class: type) -> dict[str, MethodParameters]:
    methods = {}
    for name, member in inspect.getmembers(actor_class, inspect.isroutine):
        where = f"{actor_class.__name__}.{name}"
        raw = inspect.getattr_static(actor_class, name)
        bound = isinstance(raw, (staticmethod, classmethod))
        if name in _HOOKS and (bound or not inspect.iscoroutinefunction(member)):
            raise ConfigurationError(f"{where} is {_kind_of(raw)}; it must be 'async def {name}(self)'")
        if name.startswith("_") or name in _HOOKS or not (bound or inspect.isfunction(raw)):
            continue
        if isinstance(raw, classmethod) and not inspect.iscoroutinefunction(member):
            continue  # another way of making one, which nobody can take for something to invoke
        if bound or not inspect.iscoroutinefunction(member):
            raise ConfigurationError(
                f"{where} is {_kind_of(raw)}, and what actors are asked for is 'async def {name}(self, ...)'; "
                "name it with an underscore if nobody invokes it"
            )
        methods[name] = _parameters(where, member)
    return methods


def _kind_of(member: Any) -> str:
    for kind in (staticmethod, classmethod):
        if isinstance(member, kind):
            return f"a @{kind.__name__}"
    return "an async generator" if inspect.isasyncgenfunction(member) else "not 'async def'"


def _parameters(where: str, member: Callable[..., Any]) -> MethodParameters:
    method = MethodParameters.of(member)
    assert method is not None  # it is an ``async def``
    try:
        method.signature.bind_partial(None)
    except TypeError:
        raise ConfigurationError(f"{where} has no place for self") from None
    return method
