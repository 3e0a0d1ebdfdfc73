"""The backend of SQL databases with blocking drivers: a pool of connections, used from worker threads."""

from __future__ import annotations

from contextlib import contextmanager
from threading import Lock
from typing import TYPE_CHECKING, Protocol, TypeVar

import anyio
from anyio import to_thread

from orbit_net._cluster.state.backend import PAGE, Locked, rejection
from orbit_net._cluster.state.store import CommitFailed, CommitUnknown, Due, Record
from orbit_net.errors import StorageError

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Callable, Iterator, Mapping, Sequence

    from orbit_net._cluster.state.backend import Commit, Outcome
    from orbit_net._cluster.state.store import Write

Result = TypeVar("Result")


class Session(Protocol):
    """A blocking connection. Its methods raise :class:`StorageError`, after which it is closed."""

    def prepare(self) -> None:
        """Create the tables, or check their format."""

    def read(self, actors: Sequence[str]) -> Sequence[Record]:
        """Return the records that exist."""

    def lock(self, writes: Sequence[Write]) -> Mapping[str, tuple[int, int] | None]:
        """Start a transaction, lock these actors, and return the versions and fencing tokens of their records.

        An actor that another transaction has locked is not waited for, and maps to None.
        """

    def put(self, writes: Sequence[Write]) -> None:
        """Write the records, each with the next version. After :class:`Locked`, it has rolled back and stays open."""

    def commit(self) -> None:
        """Commit durably. Raises :class:`CommitFailed` if the transaction was certainly rolled back."""

    def due(self, until: int, after: Due, limit: int) -> Sequence[Due]:
        """Read the reminder index."""

    def scan(self, after: str, limit: int) -> Sequence[Record]:
        """Return the next records in the order of their IDs."""

    def freeze(self) -> None:
        """Start a transaction whose reads all see one moment."""

    def close(self) -> None:
        """Close the connection, which rolls back its transaction. Never raises."""


class _Attempt:
    """Settles the race between a thread that is about to commit and a caller that times out."""

    def __init__(self) -> None:
        self._lock = Lock()
        self.abandoned = self.committing = False
        self.stage = "waiting for a free connection"
        """What the thread is doing, for the message of a timeout."""

    def start_commit(self) -> None:
        with self._lock:
            if self.abandoned:
                raise CommitFailed("the commit timed out")
            self.committing = True
        self.stage = "waiting for the response to COMMIT"

    def abandon(self) -> None:
        with self._lock:
            self.abandoned = True


class _Pool:
    """At most ``size`` connections, made on demand. A connection is used by one thread at a time."""

    def __init__(self, name: str, connect: Callable[[], Session], size: int, timeout: float) -> None:
        self._name = name
        self._connect = connect
        self._size = size
        self._timeout = timeout
        self._limiter = anyio.CapacityLimiter(size)
        self._lock = Lock()
        self._idle: list[Session] = []

    async def run(
        self, work: Callable[[Session], Result], attempt: _Attempt | None = None, *, retry: bool = True
    ) -> Result:
        """Call ``work`` in a thread. After a timeout the thread ends by the connection's own timeouts."""
        attempt = attempt or _Attempt()
        try:
            with anyio.move_on_after(self._timeout):
                return await to_thread.run_sync(
                    self._work, work, attempt, retry, abandon_on_cancel=True, limiter=self._limiter
                )
        finally:
            attempt.abandon()
        raise StorageError(f"a request to {self._name} timed out after {self._timeout:g} s while {attempt.stage}")

    def _work(self, work: Callable[[Session], Result], attempt: _Attempt, retry: bool) -> Result:
        earlier = ""
        while True:
            with self._lock:
                idle = self._idle.pop() if self._idle else None
            try:
                attempt.stage = f"connecting{earlier}"
                with self._borrowed(idle or self._connect()) as session:
                    attempt.stage = f"waiting for a response{earlier}"
                    return work(session)
            except Locked:
                raise
            except StorageError as error:
                earlier = f", after {error}"
                # After a restart or a failover all connections are dead, and each could take a timeout to show it.
                with self._lock:
                    others, self._idle = self._idle, []
                _close_all(others)
                if idle is None or not retry or attempt.committing or attempt.abandoned:
                    raise

    @contextmanager
    def _borrowed(self, session: Session) -> Iterator[Session]:
        is_kept = False
        try:
            yield session
            with self._lock:
                if is_kept := len(self._idle) < self._size:
                    self._idle.append(session)
        finally:
            if not is_kept:
                session.close()

    async def aclose(self) -> None:
        """Close the idle connections. Those in use are closed by their threads."""
        with self._lock:
            idle, self._idle, self._size = self._idle, [], 0
        if idle:
            with anyio.move_on_after(self._timeout, shield=True):
                await to_thread.run_sync(_close_all, idle, abandon_on_cancel=True)


def _close_all(sessions: Sequence[Session]) -> None:
    for session in sessions:
        session.close()


class SqlBackend:
    """A :class:`~orbit_net._cluster.state.backend.StoreBackend` that runs each batch as one SQL transaction.

    Args:
        name: What messages call the database.
        connect: Opens a connection; it is called in a worker thread.
        connections: The size of the pool. A snapshot has a connection of its own.
        writers: The number of concurrent write transactions.
        timeout: Seconds for one request, including the wait for a connection.
    """

    def __init__(
        self, name: str, connect: Callable[[], Session], *, connections: int, writers: int, timeout: float
    ) -> None:
        self.name = name
        self.writers = writers
        self._connect = connect
        self._timeout = timeout
        self._pool = _Pool(name, connect, connections, timeout)

    async def prepare(self) -> None:
        """Create the tables, or check their format."""
        await self._pool.run(lambda session: session.prepare())

    async def aclose(self) -> None:
        """Close the connections."""
        await self._pool.aclose()

    async def read(self, actors: Sequence[str]) -> Mapping[str, Record]:
        """Return the records that exist."""
        return {record.actor: record for record in await self._pool.run(lambda session: session.read(actors))}

    async def write(self, commits: Sequence[Commit]) -> Sequence[Outcome]:
        """Apply the commits whose conditions hold. The outcome is unknown only once COMMIT has been sent."""
        attempt = _Attempt()

        def work(session: Session) -> Sequence[Outcome]:
            found = session.lock([write for commit in commits for write in commit])
            stored = {actor: record for actor, record in found.items() if record is not None}
            outcomes: list[Outcome] = []
            accepted: list[Write] = []
            for commit in commits:
                locked = [write.actor for write in commit if write.actor in found and write.actor not in stored]
                rejected = (
                    Locked(f"{self.name}: another transaction holds a lock on {locked[0]}")
                    if locked
                    else rejection(commit, stored)
                )
                outcomes.append(rejected or [write.version + (write.data is not None) for write in commit])
                if rejected is None:
                    accepted += [write for write in commit if write.data is not None]
            if accepted:
                try:
                    session.put(accepted)
                except Locked as error:
                    return [error] * len(commits)
                attempt.start_commit()
            session.commit()
            return outcomes

        try:
            return await self._pool.run(work, attempt)
        except StorageError as error:
            is_unknown = attempt.committing and not isinstance(error, CommitFailed)
            raise (CommitUnknown if is_unknown else CommitFailed)(str(error)) from None

    async def due(self, until: int, after: Due | None, limit: int) -> Sequence[Due]:
        """Read the reminder index."""
        return await self._pool.run(lambda session: session.due(until, after or Due(-1, ""), limit))

    async def scan(self, after: str, limit: int) -> Sequence[Record]:
        """Return the next records in the order of their IDs."""
        return await self._pool.run(lambda session: session.scan(after, limit))

    async def snapshot(self) -> AsyncGenerator[Sequence[Record]]:
        """Yield all records from one read transaction."""
        pool, after = _Pool(self.name, self._connect, 1, self._timeout), ""

        def next_page(session: Session) -> Sequence[Record]:
            return session.scan(after, PAGE)

        try:
            await pool.run(lambda session: session.freeze())
            while page := await pool.run(next_page, retry=False):
                yield page
                after = page[-1].actor
        finally:
            await pool.aclose()
