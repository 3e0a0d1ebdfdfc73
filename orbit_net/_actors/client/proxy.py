"""A proxy with the methods of an actor's class."""

from __future__ import annotations

import inspect
from functools import partial
from typing import TYPE_CHECKING, Any

from orbit_net._actors.actor_type import MethodParameters
from orbit_net._base.public import set_module
from orbit_net._transports.streams.chain import calling
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine

    from orbit_net._actors.client.reference import ActorRef


async def _call(ref: ActorRef, name: str, method: MethodParameters, /, *positional: Any, **named: Any) -> Any:
    # Check the arguments locally, as a direct call would. Send them by position if possible, which every peer accepts.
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


class _TurnsMethod(partial["Coroutine[Any, Any, Any]"]):
    """:func:`_call`, which reports each new coroutine to the running turn. That can then detect a missing ``await``.

    An ``async def`` runs no code until it is awaited. A plain function would fail ``inspect.iscoroutinefunction``,
    which looks through a ``partial``.
    """

    __slots__ = ()

    def __call__(self, /, *positional: Any, **named: Any) -> Coroutine[Any, Any, Any]:
        call = _call(*self.args, *positional, **named)
        if (turn := calling.get()) is not None:
            turn.expect_start(call, self)
        return call

    def __getattr__(self, attribute: str) -> str:
        """Have the names of a function, which decorators and task groups read."""
        if attribute not in ("__name__", "__qualname__"):
            raise AttributeError(attribute)
        name: str = self.args[1]
        return name

    def __str__(self) -> str:
        ref, name, _ = self.args
        return f"{ref.reference}.{name}"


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
        return _TurnsMethod(_call, self._ref, name, method)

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
