"""``exit_on_failure``: runs a node for a program that would outlive its failure, such as a web server.

A web server only logs an error of its lifespan, and keeps responding. So a task of its own enters the node, sees every
failure that would end an ``async with`` block, and ends the process.
"""

from __future__ import annotations

import logging
import os
import sys
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Final, Generic, NoReturn, TypeVar

import anyio
import anyio.lowlevel

from orbit_net._base.aio.lifecycle import Openable
from orbit_net._base.aio.tasks import TaskOwner
from orbit_net._base.termination import call_later
from orbit_net._base.validation import invalid_argument
from orbit_net._node.node import EmbeddedNode
from orbit_net._node.predecessor import wait_for_predecessor
from orbit_net._rpc.server.background import Job, jobs_of
from orbit_net.errors import ConfigurationError, OrbitError

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterable
    from types import TracebackType

    from anyio.abc import TaskStatus

    from orbit_net.raft import RaftMember

Node = TypeVar("Node", bound="EmbeddedNode | RaftMember")

_STATUS: Final = 1
"""The exit status. A supervisor might take a SIGTERM for a requested stop, and not restart the process."""
_LOG_TIMEOUT: Final = 2.0
"""Seconds for flushing the logs, which may be on the disk that has failed."""

_log: Final = logging.getLogger("orbit_net.node")


def exit_on_failure(node: Node, *, background: Iterable[Callable[[], Awaitable[object]]] = ()) -> ExitingNode[Node]:
    """Return a resource that runs an :class:`EmbeddedNode` or a ``RaftMember``, and ends the process if that fails.

    Pass it to a function of :mod:`orbit_net.frameworks`, or use it in ``async with``. Both give you the node itself.

    After a failure it logs the cause, and exits with status 1 and without cleanup, so that a supervisor restarts the
    process. An error while the node opens or closes is raised instead. A node that you stop yourself ends no process.

    If another process has the node's folder, as the old worker does in gunicorn's reload, it first waits up to 25 s.
    SIGTERM then ends the process.

    Args:
        node: The node, not yet open.
        background: Async functions to run while the node is open. They are cancelled before it closes. If one raises an
            exception, the process exits in the same way.

    Example::

        app = FastAPI(lifespan=lifespan(exit_on_failure(node)))
    """
    if not isinstance(node, EmbeddedNode):
        from orbit_net.raft import RaftMember  # noqa: PLC0415 - only if used

        if not isinstance(node, RaftMember):
            raise invalid_argument("node", node, "an EmbeddedNode or a RaftMember")
    return ExitingNode(node, background)


class ExitingNode(Openable, Generic[Node]):
    """The resource of :func:`exit_on_failure`."""

    def __init__(self, node: Node, background: Iterable[Callable[[], Awaitable[object]]]) -> None:
        self._node = node
        self._background = background
        self._tasks = TaskOwner("a node")
        self._serving: anyio.CancelScope | None = None
        self._closed: anyio.Event | None = None
        self._is_interrupted = False

    async def open(self) -> Node:
        """Open the node, and return it."""
        self._bind_loop()
        jobs = jobs_of(self._background)
        await wait_for_predecessor(_log_folders(self._node))
        await self._tasks.open()
        try:
            await self._tasks.start(self._run, jobs)
        except BaseException:
            await self._tasks.close()
            raise
        return self._node

    async def _run(self, jobs: list[Job], task_status: TaskStatus[None]) -> None:
        self._closed = anyio.Event()
        try:
            async with self._node:
                with anyio.CancelScope() as self._serving:
                    task_status.started()
                    await self._serve(jobs)
        except Exception as error:
            if self._serving is None or self._serving.cancel_called:
                raise
            self._exit(error)
        finally:
            self._closed.set()

    async def _serve(self, jobs: list[Job]) -> None:
        async with anyio.create_task_group() as tasks:
            for job in jobs:
                tasks.start_soon(self._run_job, job)
            try:
                await self._node.wait_stopped()
            except OrbitError as error:  # before the node closes, which waits for a write that hangs
                self._exit(error)
            tasks.cancel_scope.cancel()

    async def _run_job(self, job: Job) -> None:
        try:
            await job.run(anyio.lowlevel.checkpoint)
        except Exception as error:  # noqa: BLE001 - it ends the process
            self._exit(error, f"the background job {job.name}")

    def _exit(self, error: Exception, job: str | None = None) -> NoReturn:
        call_later(_LOG_TIMEOUT, os._exit, _STATUS)
        try:
            trace = None if job is None and isinstance(error, OrbitError) else error
            _log.critical(
                "exiting with status %d, because %s has failed: %s", _STATUS, job or self._node, error, exc_info=trace
            )
            logging.shutdown()
            with suppress(AttributeError):  # a process may have no stdout
                sys.stdout.flush()
        finally:
            os._exit(_STATUS)

    async def aclose(self) -> None:
        """Close the node gracefully. A cancellation skips the wait for its calls."""
        self._check_loop("a node")
        await self._tasks.close(self._finish)

    async def _finish(self) -> None:
        if self._serving is not None and self._closed is not None:
            # A task of the block, such as a watch, may see a failure before the node reports it, and end the block.
            if (failure := _failure_of(self._node)) is not None:
                self._exit(failure)
            self._serving.cancel()
            if not self._is_interrupted:
                await self._closed.wait()

    async def __aenter__(self) -> Node:  # type: ignore[override]  # the block wants the node
        await super().__aenter__()
        return self._node

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._is_interrupted = error is not None
        await super().__aexit__(kind, error, trace)

    def __repr__(self) -> str:
        return f"exit_on_failure({self._node!r})"


def _log_folders(node: EmbeddedNode | RaftMember) -> list[Path]:
    """Return the folders of the Raft log and of the votes, which a node closes last. It need not have either."""
    logs: list[object] = []
    with suppress(ConfigurationError):
        logs.append(node.raft.storage)
    if isinstance(node, EmbeddedNode):
        with suppress(ConfigurationError):
            participants = node.transactions.participants
            from orbit_net._transports.transactions.participating.participants import host_of  # noqa: PLC0415 - only if used

            logs.append(host_of(participants).log)
    return [Path(folder) for log in logs if (folder := getattr(log, "directory", None)) is not None]


def _failure_of(node: EmbeddedNode | RaftMember) -> Exception | None:
    """Return the error that has stopped a node's Raft member or its coordinator, which it need not have."""
    with suppress(ConfigurationError):
        raft = node.raft
        from orbit_net._transports.raft.consensus import node_of  # noqa: PLC0415 - only if used

        driver = node_of(raft).driver
        if driver is not None and driver.failure is not None:
            return driver.failure
    if isinstance(node, EmbeddedNode):
        with suppress(ConfigurationError):
            return node.transactions.coordinator.failure
    return None
