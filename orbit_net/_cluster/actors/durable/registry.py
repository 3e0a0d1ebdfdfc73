"""The entry to this package for a node: it registers subclasses of ``Actor``, and makes their handles."""

from __future__ import annotations

import inspect
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from orbit_net._cluster.actors.actor_type import ActorType
from orbit_net._cluster.actors.durable.actor import Actor
from orbit_net._cluster.actors.durable.host import Host
from orbit_net._cluster.actors.durable.reference import DurableRef
from orbit_net._cluster.actors.durable.runner import DurableRunner
from orbit_net._cluster.actors.durable.schema import ActorSchema, is_durable
from orbit_net._cluster.model.message import RELEASE, REMIND, REPAIR

if TYPE_CHECKING:
    from collections.abc import Callable
    from random import Random

    from orbit_net._base.aio.tasks import TaskOwner
    from orbit_net._base.validation import Timeout
    from orbit_net._cluster.actors.activation import Activation
    from orbit_net._cluster.actors.durable.host import HostNode
    from orbit_net._cluster.actors.reply_to import ReplyTo
    from orbit_net._rpc.transport.timers import Timers
    from orbit_net.model import AddressableReference, Invocation, NodeId

_OWN: Final = frozenset(name for name in vars(Actor) if not name.startswith("_"))


class ActorClass(ActorType):
    """An actor type with typed arguments. Raises :class:`ConfigurationError` for an unsupported annotation."""

    def __init__(self, actor_class: type, name: str, factory: Callable[[AddressableReference], Any] | None) -> None:
        if factory is None and not inspect.signature(actor_class).parameters:
            factory = lambda _: actor_class()  # noqa: E731
        local = {one for one in _OWN if not inspect.iscoroutinefunction(getattr(actor_class, one))}
        super().__init__(actor_class, name, factory, local)
        self.schema = ActorSchema.of(actor_class)
        for method in self._methods:
            self.schema.method(method)

    def has(self, method: str) -> bool:
        """Return whether the type has an invocable method of this name, including those of the runtime."""
        return method in self._methods or method in (RELEASE, REMIND, REPAIR)


class Registry:
    """The ``Actor`` classes of one node. The arguments are those of :class:`Host`."""

    def __init__(
        self,
        node: HostNode,
        tasks: TaskOwner,
        timers: Timers,
        random: Random,
        redeliver: Callable[[Invocation, ReplyTo], None],
    ) -> None:
        self.host = Host(node, tasks, timers, random, redeliver)
        self.classes: dict[str, type] = {}
        """The registered classes, by the name of their type."""

    def register(
        self, actor_class: type, name: str, factory: Callable[[AddressableReference], Any] | None
    ) -> tuple[ActorType, Callable[[Activation], DurableRunner]]:
        """Return the actor type of a class, and the function that creates its runners."""
        actor_type = ActorClass(actor_class, name, factory)
        if actor_type.schema.stateful:
            self.host.shapes.add(name, actor_type.schema)
        self.classes[name] = actor_class
        if is_durable(actor_class):
            self.host.durable_types.add(name)
            self.host.start()
        return actor_type, partial(DurableRunner, self.host, actor_type.schema)

    def ref(
        self,
        actor_class: type,
        reference: AddressableReference,
        timeout: Timeout,
        idempotent: frozenset[str],
        via: tuple[NodeId, ...],
    ) -> DurableRef:
        """Return a handle of an actor, whose class need not be registered."""
        schema = ActorSchema.of(actor_class)
        return DurableRef(self.host, schema, reference, timeout=timeout, idempotent=idempotent, via=via)
