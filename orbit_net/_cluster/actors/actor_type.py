"""What an actor class offers: its async methods, their arguments in JSON, and which may run twice."""

from __future__ import annotations

import inspect
from typing import TYPE_CHECKING, Any, Final, TypeVar
from weakref import WeakKeyDictionary

from orbit_net._base.strict_json import read_json
from orbit_net._cluster.actors.envelope import unwrap
from orbit_net._cluster.actors.method_parameters import MethodParameters
from orbit_net.errors import ConfigurationError, InvocationFailed

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from orbit_net.model import AddressableReference, Invocation


Function = TypeVar("Function", bound="Callable[..., Any]")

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
