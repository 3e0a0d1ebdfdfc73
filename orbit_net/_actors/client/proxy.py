"""A proxy with the methods of an actor's class."""

from __future__ import annotations

import inspect
from functools import partial
from typing import TYPE_CHECKING, Any, Self

from orbit_net._actors.actor_type import MethodParameters
from orbit_net._base.public import set_module
from orbit_net._transports.streams.chain import calling
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine

    from orbit_net._actors.client.reference import ActorRef
    from orbit_net.model import AddressableReference


class _TurnsMethod(partial["Coroutine[Any, Any, Any]"]):
    """A proxy's method that reports each new coroutine to the running turn, which can then detect a missing ``await``.

    An ``async def`` runs no code until it is awaited. A plain function would fail ``inspect.iscoroutinefunction``,
    which looks through a ``partial``.
    """

    __name__: str
    __qualname__: str
    _callee: AddressableReference

    @classmethod
    def of(cls, call: Callable[..., Coroutine[Any, Any, Any]], callee: AddressableReference, name: str) -> Self:
        method = cls(call)
        method.__name__ = name
        method.__qualname__ = name
        method._callee = callee
        return method

    def __call__(self, /, *positional: Any, **named: Any) -> Coroutine[Any, Any, Any]:
        call = self.func(*positional, **named)
        if (turn := calling.get()) is not None:
            turn.expect_start(call, self._callee, self.__name__)
        return call


@set_module("orbit_net.actors")
class ActorProxy:
    """A proxy whose methods invoke the same methods of a remote actor. Get one from :meth:`ActorNode.proxy`."""

    __slots__ = ("_actor_class", "_ref")

    def __init__(self, actor_class: type, ref: ActorRef) -> None:
        if isinstance(actor_class, str):  # type: ignore[unreachable]
            raise ConfigurationError("a proxy needs the actor's class: for the name of a type, use ref()")
        self._actor_class = actor_class
        self._ref = ref

    def __getattr__(self, name: str) -> Callable[..., Coroutine[Any, Any, Any]]:
        method = None if name.startswith("_") else MethodParameters.of(getattr(self._actor_class, name, None))
        if method is None:
            raise AttributeError(f"{self._actor_class.__name__} has no async method {name!r}")
        ref = self._ref

        async def call(*positional: Any, **named: Any) -> Any:
            # Check the arguments locally, as a direct call would. Send them by position if possible, which every peer
            # accepts.
            try:
                if not named:
                    method.check(positional, named)
                    given: Any = list(positional)
                elif not positional and method.has(named):
                    given = named
                else:
                    given = _named(method.signature.bind(None, *positional, **named))
                return await ref.carry(name, given, method.signature)
            except (TypeError, ConfigurationError) as error:
                if (turn := calling.get()) is not None:
                    turn.note_invalid_call(ref.reference, error)
                raise

        # Hot path: outside an actor, a call has no turn that must know of it.
        return call if calling.get() is None else _TurnsMethod.of(call, ref.reference, name)

    def __repr__(self) -> str:
        return f"<ActorProxy {self._ref.reference}>"


def _named(bound: inspect.BoundArguments) -> dict[str, Any]:
    """Return all arguments by name. Raises :class:`ConfigurationError` for positional-only parameters."""
    named: dict[str, Any] = {}
    for name, value in list(bound.arguments.items())[1:]:
        kind = bound.signature.parameters[name].kind
        if kind is inspect.Parameter.VAR_KEYWORD:
            named.update(value)
        elif kind in (inspect.Parameter.VAR_POSITIONAL, inspect.Parameter.POSITIONAL_ONLY):
            raise ConfigurationError(f"{name} cannot be passed by name; pass all arguments by position")
        else:
            named[name] = value
    return named
