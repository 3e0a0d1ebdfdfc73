"""A registered ``Actor`` class."""

from __future__ import annotations

import inspect
from typing import TYPE_CHECKING, Any, Final

from orbit_net._cluster.actors.actor_type import ActorType
from orbit_net._cluster.actors.durable.actor import Actor
from orbit_net._cluster.actors.durable.header import RELEASE, REMIND
from orbit_net._cluster.actors.durable.schema import Schema
from orbit_net._cluster.actors.durable.values import Mismatch

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from orbit_net._cluster.actors.durable.host import Host
    from orbit_net.model import AddressableReference, Invocation

_OWN: Final = frozenset(name for name in vars(Actor) if not name.startswith("_"))


class ActorClass(ActorType):
    """An actor type with typed arguments. Raises :class:`ConfigurationError` for an unsupported annotation."""

    def __init__(
        self,
        actor_class: type[Actor[Any]],
        name: str,
        factory: Callable[[AddressableReference], Any] | None,
        host: Host,
    ) -> None:
        if factory is None and not inspect.signature(actor_class).parameters:
            factory = lambda _: actor_class()  # noqa: E731
        local = {one for one in _OWN if not inspect.iscoroutinefunction(getattr(actor_class, one))}
        super().__init__(actor_class, name, factory, local)
        self.host = host
        self.schema = Schema.of(actor_class)
        for method in self._methods:
            self.schema.method(method)

    def has(self, method: str) -> bool:
        """Return whether the type has an invocable method of this name, including those of the runtime."""
        return method in self._methods or method in (RELEASE, REMIND)

    def bind(self, invocation: Invocation) -> tuple[tuple[Any, ...], Mapping[str, Any]]:
        """Return an invocation's arguments, converted by their annotations. Raises :class:`InvocationFailed`."""
        if invocation.method == REMIND:
            return (), {}
        given = super().bind(invocation)
        try:
            positional, named = self.schema.method(invocation.method).decode(*given)
        except Mismatch as error:
            raise self._refusal(invocation.method, f"invalid argument {error}") from None
        return tuple(positional), named
