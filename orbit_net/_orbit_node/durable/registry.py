"""Registers the subclasses of ``Actor`` with a node. This module is the node's entry point into the package."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any

from orbit_net._actors.classes.actor_class import ActorClass
from orbit_net._actors.classes.definition import is_durable
from orbit_net._orbit_node.durable.background.poller import ReminderPoller
from orbit_net._orbit_node.durable.background.sweeper import CHECK_INTERVAL, keep_sweeping
from orbit_net._orbit_node.durable.turns.host import Host
from orbit_net._orbit_node.durable.turns.runner import DurableRunner

if TYPE_CHECKING:
    from collections.abc import Callable
    from random import Random

    from orbit_net._actors.actor_type import ActorType
    from orbit_net._base.aio.tasks import TaskOwner
    from orbit_net._orbit_node.durable.turns.host import NodeAccess
    from orbit_net._orbit_node.hosting.activation import Activation
    from orbit_net._rpc.transport.timers import Timers
    from orbit_net._transports.streams.reply_to import ReplyTo
    from orbit_net.model import AddressableReference, Invocation


class Registry(Host):
    """A host that registers ``Actor`` classes, and runs the background tasks of the durable ones."""

    def __init__(
        self,
        node: NodeAccess,
        tasks: TaskOwner,
        timers: Timers,
        random: Random,
        redeliver: Callable[[Invocation, ReplyTo], None],
    ) -> None:
        super().__init__(node, tasks, timers, random, redeliver)
        self.reminders = ReminderPoller(self)
        self.expect_reminder = self.reminders.expect
        self.note_scheduling = self.reminders.scheduled
        self._sweep_interval = CHECK_INTERVAL
        self._polling = False

    def use_clock(self, clock: Callable[[], float]) -> None:
        """Read the seconds since the epoch from ``clock``, instead of the wall clock."""
        self.clock = clock

    def sweep_every(self, seconds: float) -> None:
        """Set the time between the checks for a sweep. Call it before :meth:`start`."""
        self._sweep_interval = seconds

    def start(self) -> None:
        """Start delivering reminders and sweeping the store, if the node runs and has durable types."""
        if self.durable_types and self._tasks.running and not self._polling:
            self.start_soon(self.reminders.run, self.store)
            self.start_soon(keep_sweeping, self.store, self.now, self._sweep_interval)
            self._polling = True

    def register(
        self, actor_class: type, name: str, factory: Callable[[AddressableReference], Any] | None
    ) -> tuple[ActorType, Callable[[Activation], DurableRunner]]:
        """Return the actor type of a class, and the function that creates its runners."""
        actor_type = ActorClass(actor_class, name, factory)
        if actor_type.definition.stateful:
            self.schemas.add(name, actor_type.definition)
            self.uncalled.add(name)
        self.classes[name] = actor_class
        if is_durable(actor_class):
            self.durable_types.add(name)
            self.start()
        return actor_type, partial(DurableRunner, self, actor_type.definition)
