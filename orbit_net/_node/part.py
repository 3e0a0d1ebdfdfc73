"""The lifecycle of one part of an ``EmbeddedNode``, and the tasks that the parts share."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Final

from orbit_net._base.aio.tasks import TaskOwner
from orbit_net.errors import ConfigurationError, OrbitError

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Sequence

    from orbit_net._base.aio.closing import Caller
    from orbit_net.health import HealthRegistry
    from orbit_net.model import NodeId

_log: Final = logging.getLogger("orbit_net.node")


class Part:
    """A node calls each method on all its parts in their order, and closes them in reverse. By default none acts.

    The listener is built from the node's readiness, and so is not asked for that, nor to step aside.

    Attributes:
        services: What the node's server serves for it.
        can_become_unready: Whether :meth:`wait_unready` applies. A node has at most one such part.
    """

    services: Sequence[object] = ()
    can_become_unready = False

    async def open(self) -> None:
        """Check and recover. An error stops the node before any later part opens."""

    def start(self, supervisor: Supervisor) -> None:
        """Start its tasks, once all parts are open."""

    async def wait_ready(self) -> None:
        """Wait until it lets the node be ready. Raises if the node stops first."""

    async def wait_unready(self) -> None:
        """Wait until the node must no longer be ready."""

    async def advance(self) -> None:
        """Do now what its tasks would do soon, because the program has waited for the readiness and will use it."""

    async def step_aside(self) -> None:
        """Hand over its work, while the node still listens."""

    def caller(self) -> Caller | None:
        """Return the current task if the part runs it. A close from that task must not wait for it."""
        return None

    async def aclose(self) -> None:
        """Release what it holds, also if it has not opened."""


class Supervisor:
    """Runs the tasks of the node ``own``, and stops that node if one of them fails.

    Attributes:
        failure: The first error that has stopped the node.
        failure_listeners: Called after each such error.
    """

    def __init__(self, own: NodeId, health: HealthRegistry) -> None:
        self.tasks = TaskOwner("a node")
        self.failure: OrbitError | None = None
        self.failure_listeners: list[Callable[[], None]] = []
        self._own = own
        self._health = health

    def start_vital(self, task: Callable[[], Awaitable[None]]) -> None:
        """Start a task whose :class:`OrbitError` stops the node, since only a restart can help."""
        self.tasks.start_soon(self._stop_on_failure, task)

    async def _stop_on_failure(self, task: Callable[[], Awaitable[None]]) -> None:
        try:
            await task()
        except OrbitError as error:
            self._fail(error)

    def _fail(self, error: OrbitError) -> None:
        if self.failure is None:
            self.failure = error
            _log.error("%s has stopped: %s", self._own, error)
        self._health.shut_down()
        self.tasks.interrupt(error)
        for listener in self.failure_listeners:
            listener()

    def check_open(self) -> None:
        """Raise unless the node has been opened, on this event loop."""
        if not self.tasks.opened:
            raise ConfigurationError("the node is not open: use it inside 'async with EmbeddedNode(...) as node'")
        self.tasks.check_home()

    def check_not_failed(self) -> None:
        """Raise the error that has stopped the node, if any."""
        if self.failure is not None:
            raise self.failure

    def check_running(self) -> None:
        """Raise if the node has failed or is closed."""
        self.check_not_failed()
        if not self.tasks.running:
            raise ConfigurationError("the node is closed: create a new one")
