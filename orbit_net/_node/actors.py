"""The actor classes of an ``EmbeddedNode``. The node imports this module only if it has the argument ``actors``."""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit_net._actors.replicated.classes import classes_of
from orbit_net._actors.replicated.engine import GroupActors, Timing
from orbit_net._actors.replicated.service import ActorService
from orbit_net._actors.replicated.worker import Worker
from orbit_net._base.validation import duration
from orbit_net._node.type_kinds import record_classes

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit_net._actors.replicated.states import GroupStates
    from orbit_net._base.aio.tasks import TaskOwner
    from orbit_net._base.validation import Timeout
    from orbit_net._node.folder import DataFolder
    from orbit_net._node.topology import Topology
    from orbit_net.security import ClusterSecurity


class NodeActors:
    """The checked ``actors`` of a node. Its member needs ``worker`` before the engine exists."""

    engine: GroupActors

    def __init__(self, actors: object, reminder_timeout: Timeout, topology: Topology, tasks: TaskOwner) -> None:
        self.classes = classes_of(actors, {*topology.hosts, *topology.replicated_types, *topology.retired_types})
        self.worker = Worker(tasks)
        self._timing = Timing(duration("reminder_timeout", reminder_timeout))
        self._tasks = tasks

    def record_in(self, folder: DataFolder) -> None:
        """Record the classes in the node's folder. Blocks."""
        record_classes(folder, self.classes)

    def assemble(
        self, states: GroupStates, check_open: Callable[[], None], invoke: object, security: ClusterSecurity | None
    ) -> ActorService:
        """Create the engine, and return the service for its invocations."""
        self.engine = GroupActors(self.classes, states, self.worker, self._tasks, check_open, self._timing)
        return ActorService(states.view.node, self.engine.calls, self.classes, invoke, security)
