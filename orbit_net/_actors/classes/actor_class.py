"""A subclass of ``Actor`` as the type that one node runs."""

from __future__ import annotations

import inspect
from copy import copy
from typing import TYPE_CHECKING, Any, Final

from orbit_net._actors.actor_type import ActorType, marks_of
from orbit_net._actors.classes.actor import Actor
from orbit_net._actors.classes.definition import ActorDefinition
from orbit_net._actors.classes.records.fields import indexes_of
from orbit_net._transports.common.model.message import RELEASE, REMIND, REPAIR

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit_net.model import AddressableReference

_OWN: Final = frozenset(name for name in vars(Actor) if not name.startswith("_"))


class ActorClass(ActorType):
    """An actor type with typed arguments. Raises :class:`ConfigurationError` for an unsupported annotation."""

    def __init__(self, actor_class: type, name: str, factory: Callable[[AddressableReference], Any] | None) -> None:
        local = {one for one in _OWN if not inspect.iscoroutinefunction(getattr(actor_class, one))}
        super().__init__(actor_class, name, factory, local)
        self.public_methods = self.invocable
        self.idempotent = marks_of(actor_class).idempotent
        self.invocable |= {RELEASE, REMIND, REPAIR}
        self.definition = copy(ActorDefinition.of(actor_class))  # with the gaps of this node's store
        self.indexes = indexes_of(actor_class)
        methods = [self.definition.method(method) for method in self._methods]  # raises for an unsupported annotation
        self.with_decimals = {method.name for method in methods if method.has_decimals}
