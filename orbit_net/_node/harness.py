"""A Raft group of one member in memory, which the pytest fixture ``actor_cluster`` provides with ``group=True``."""

from __future__ import annotations

import time
from random import Random
from typing import TYPE_CHECKING, Any, Final, Self

import anyio

from orbit_net._actors.replicated.classes import classes_of
from orbit_net._actors.replicated.engine import GroupActors, Timing
from orbit_net._actors.replicated.states import GroupStates
from orbit_net._actors.replicated.worker import Worker
from orbit_net._base.aio.lifecycle import close_in_turn
from orbit_net._base.aio.tasks import TaskOwner
from orbit_net._base.public import set_module
from orbit_net._node.actor_access import ActorAccess
from orbit_net._transports.group.client import SystemClient
from orbit_net._transports.group.swap import SWAP_ROUTES
from orbit_net._transports.raft.node import RaftNode
from orbit_net.model import NodeId
from orbit_net.raft import GrpcRaftTransport, MemoryStorage, RaftConfig

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    from orbit_net.model import AddressableReference

_OWN: Final = NodeId("test")
_NEVER: Final = 1e6
"""Seconds between two ticks and checks. A lone member needs none, and they would slow down virtual time."""
_CONFIG: Final = RaftConfig(
    election_timeout=(10 * _NEVER, 20 * _NEVER), heartbeat_interval=_NEVER, tick=_NEVER, forward=True
)


@set_module("orbit_net.testing")
class ActorGroup(ActorAccess):
    """Runs actors as an ``EmbeddedNode`` does, without sockets or files. Its wall clock follows the event loop's.

    Args:
        classes: The actor classes.
        factories: Functions that create the instances of some classes, given the actor's reference.
    """

    _actors: GroupActors

    def __init__(
        self, classes: Sequence[type], *, factories: Mapping[type, Callable[[AddressableReference], Any]] | None = None
    ) -> None:
        self._factories = factories or {}
        self._storage = MemoryStorage()
        epoch = int(time.time()) - anyio.current_time()
        self._timing = Timing(clock=lambda: epoch + anyio.current_time(), interval=_NEVER)
        self._classes = classes
        self._assemble(classes)

    def _assemble(self, classes: Sequence[type]) -> None:
        checked = classes_of({each: self._factories.get(each) for each in classes}, ())
        self._tasks = TaskOwner("an actor group")
        worker = Worker(self._tasks)
        self._node = RaftNode(
            _OWN,
            [_OWN],
            _CONFIG,
            state_machine=None,
            storage=self._storage,
            handlers=(),
            random=Random(0),
            security=None,
            evaluation_task=worker,
        )
        self._node.requests.add(SWAP_ROUTES)
        self._states = GroupStates(self._node, SystemClient(self._node), checked, None)
        self._actors = GroupActors(checked, self._states, worker, self._tasks, self._node.running, self._timing)

    def _engine(self) -> GroupActors:
        return self._actors

    def _open_states(self) -> GroupStates:
        return self._states

    async def open(self) -> Self:
        """Start the member."""
        self._bind_loop()
        try:
            await self._node.open()
            await self._tasks.open()
            await self._node.start(GrpcRaftTransport(_OWN, {}))
            driver = self._node.started()
            driver.in_next_turn(driver.core.timer.expire)
            driver.in_next_turn(driver.core.tick)
            await self._actors.admit()
        except BaseException:
            await self.aclose()
            raise
        return self

    async def aclose(self) -> None:
        """Stop the member."""
        await close_in_turn(self._tasks.close, self._node.aclose)

    async def restart(self, *classes: type, downtime: float = 0.0) -> None:
        """Stop the member, and start a new one on the same log; see :meth:`ActorCluster.restart`."""
        await self.aclose()
        await anyio.sleep(downtime)
        self._assemble(classes or self._classes)
        await self.open()
        self._classes = classes or self._classes
