"""The actor classes of an ``EmbeddedNode``. The node imports this module only if it has the argument ``actors``."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import anyio

from orbit_net._actors.replicated.classes import classes_of
from orbit_net._actors.replicated.engine import GroupActors, Timing
from orbit_net._actors.replicated.service import ActorService
from orbit_net._actors.replicated.worker import Worker
from orbit_net._base.aio.threads import run_to_completion
from orbit_net._base.validation import duration
from orbit_net._node.part import Part
from orbit_net._node.type_kinds import record_classes

if TYPE_CHECKING:
    from orbit_net._actors.replicated.states import GroupStates
    from orbit_net._node.arguments import NodeArguments
    from orbit_net._node.part import Supervisor

_ADMISSION_CHECK: Final = 0.01


class NodeClasses:
    """The checked ``actors``. The node's member needs their ``worker``, and their engine needs that member."""

    def __init__(self, arguments: NodeArguments, supervisor: Supervisor) -> None:
        topology = arguments.topology
        other_types = {*topology.hosts, *topology.replicated_types, *topology.retired_types}
        self.by_name = classes_of(arguments.actors, other_types)
        self.timing = Timing(duration("reminder_timeout", arguments.reminder_timeout))
        self.worker = Worker(supervisor.tasks)


class ActorPart(Part):
    """Runs ``classes`` on the member that has ``states``."""

    def __init__(
        self, arguments: NodeArguments, classes: NodeClasses, states: GroupStates, supervisor: Supervisor
    ) -> None:
        assert arguments.folder is not None
        self._folder = arguments.folder
        self._supervisor = supervisor
        self.engine = GroupActors(
            classes.by_name, states, classes.worker, supervisor.tasks, supervisor.check_open, classes.timing
        )
        self.services = [
            ActorService(states.view.node, self.engine.calls, classes.by_name, arguments.invoke, arguments.security)
        ]

    async def open(self) -> None:
        """Record the classes in the node's folder, which Raft's log has locked by now."""
        await run_to_completion(record_classes, self._folder, self.engine.classes)

    def start(self, supervisor: Supervisor) -> None:
        """Compare the classes with the stored schemas, and then run them."""
        supervisor.start_vital(self.engine.admit)

    async def wait_ready(self) -> None:
        """Wait until the classes run."""
        while not self.engine.is_admitted:
            self._supervisor.check_running()
            await anyio.sleep(_ADMISSION_CHECK)
