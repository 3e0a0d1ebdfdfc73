"""The backend of SQL databases with blocking drivers: a pool of connections, used from worker threads."""

from __future__ import annotations

import logging
from queue import Empty
from threading import Event, Lock
from time import monotonic
from typing import TYPE_CHECKING, Final, Protocol, TypeVar

import anyio

from orbit_net._actors.state.store import CommitFailed, CommitUnknown, Due, Record
from orbit_net._base.aio.green import new_queue
from orbit_net._base.aio.threads import run_limited
from orbit_net._orbit_node.stores.backend import PAGE, Locked, Rejected, rejection
from orbit_net.errors import StorageError

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Callable, Mapping, Sequence
    from queue import SimpleQueue

    from orbit_net._actors.state.store import Write
    from orbit_net._orbit_node.stores.backend import Commit, Outcome

Result = TypeVar("Result")

_log: Final = logging.getLogger("orbit_net.node")


class NotConfirmed(StorageError):
    """A transaction was committed, but the database has stopped waiting for its replica."""


_ENDED: Final = (Locked, Rejected, NotConfirmed)


class Session(Protocol):
    """A blocking connection. Its methods raise :class:`StorageError`, after which it is closed.

    It stays open after :class:`Locked`, :class:`Rejected` and :class:`NotConfirmed`, which end its transaction.
    A ``deadline`` is the time of :func:`time.monotonic` at which the caller stops waiting.
    """

    def prepare(self) -> None:
        """Create the tables, or check their format."""

    def read(self, actors: Sequence[str]) -> Sequence[Record]:
        """Return the records that exist."""

    def read_confirmed(self, actors: Sequence[str], deadline: float) -> Sequence[Record]:
        """Return the records that exist, once they are as durable as an acknowledged commit."""

    def lock(self, writes: Sequence[Write]) -> Mapping[str, tuple[int, int] | None]:
        """Start a transaction, lock these actors, and return the versions and fencing tokens of their records.

        An actor that another transaction has locked is not waited for, and maps to None.
        """

    def put(self, writes: Sequence[Write]) -> None:
        """Write the records, each with the next version."""

    def commit(self, deadline: float) -> None:
        """Commit durably. Raises :class:`CommitFailed` if the transaction was certainly rolled back."""

    def rollback(self) -> None:
        """End a transaction that has written nothing."""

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

    def __init__(self, timeout: float) -> None:
        self._lock = Lock()
        self.deadline = monotonic() + timeout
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
        self._timeout = timeout
        self._limiter = anyio.CapacityLimiter(size)
        self._permits: SimpleQueue[None] = new_queue()
        """One for each connection. A thread keeps its permit after a timeout, but not always its limiter token."""
        for _ in range(size):
            self._permits.put(None)
        self._lock = Lock()
        self._idle: list[Session] = []
        self._working = 0
        """Threads that may be using the database, including those whose callers have left."""
        self._closed = False
        self._drained = Event()
        """Set once the pool is closed and no thread is working."""

    async def run(
        self, work: Callable[[Session], Result], attempt: _Attempt | None = None, *, retry: bool = True
    ) -> Result:
        """Call ``work`` in a thread. After a timeout the thread ends by the connection's own timeouts."""
        attempt = attempt or _Attempt(self._timeout)
        try:
            with anyio.move_on_after(self._timeout):
                return await run_limited(self._limiter, self._work, work, attempt, retry)
        finally:
            attempt.abandon()
        raise StorageError(self._timed_out(attempt))

    def _work(self, work: Callable[[Session], Result], attempt: _Attempt, retry: bool) -> Result:
        try:
            self._permits.get(timeout=max(attempt.deadline - monotonic(), 0))
        except Empty:
            raise StorageError(self._timed_out(attempt)) from None
        with self._lock:
            self._working += 1
        try:
            earlier = ""
            while True:
                with self._lock:
                    if self._closed:
                        break
                    idle = self._idle.pop() if self._idle else None
                try:
                    attempt.stage = f"connecting{earlier}"
                    session = idle or self._connect()
                    attempt.stage = f"waiting for a response{earlier}"
                    return self._use(session, work)
                except _ENDED:
                    raise
                except StorageError as error:
                    earlier = f", after {error}"
                    # After a restart or a failover all connections are dead, and each could take a timeout to show it.
                    with self._lock:
                        others, self._idle = self._idle, []
                    _close_all(others)
                    if idle is None or not retry or attempt.committing or attempt.abandoned:
                        raise
        finally:
            self._permits.put(None)
            with self._lock:
                self._working -= 1
                if self._closed and not self._working:
                    self._drained.set()
        raise StorageError(f"{self._name} was closed")

    def _use(self, session: Session, work: Callable[[Session], Result]) -> Result:
        is_usable = False
        try:
            result, is_usable = work(session), True
        except _ENDED:
            is_usable = True
            raise
        except (ValueError, OverflowError) as error:  # its text may quote a record
            raise Rejected(f"{self._name} cannot store or return a value: {type(error).__name__}") from None
        finally:
            with self._lock:
                if is_kept := is_usable and not self._closed:
                    self._idle.append(session)
            if not is_kept:
                session.close()
        return result

    def _timed_out(self, attempt: _Attempt) -> str:
        return f"a request to {self._name} timed out after {self._timeout:g} s while {attempt.stage}"

    async def aclose(self, *, wait: bool) -> None:
        """Close the idle connections, within the timeout. Those in use are closed by their threads.

        With ``wait``, also wait for those threads.
        """
        with self._lock:
            if self._closed:
                return
            self._closed = True
            idle, self._idle = self._idle, []
            must_wait = wait and self._working > 0
        if not idle and not must_wait:
            return

        def close() -> None:
            # First, because SQLite removes its write-ahead log only if one connection is the last to close.
            if must_wait:
                self._drained.wait(self._timeout)
            _close_all(idle)

        with anyio.move_on_after(self._timeout, shield=True):
            await run_limited(anyio.CapacityLimiter(1), close)  # hung requests may hold all tokens of the pool
        if must_wait and not self._drained.is_set():
            _log.warning("closing %s timed out after %g s: a request may still write to it", self._name, self._timeout)


def _close_all(sessions: Sequence[Session]) -> None:
    for session in sessions:
        session.close()


class SqlBackend:
    """A :class:`~orbit_net._orbit_node.stores.backend.StoreBackend` that runs each batch as one SQL transaction.

    Args:
        name: What messages call the database.
        connect: Opens a connection; it is called in a worker thread.
        connections: The size of the pool. A snapshot has a connection of its own.
        writers: The number of concurrent write transactions.
        timeout: Seconds for one request, including the wait for a connection.
        is_local: Whether connections write to local files. Closing then waits for cancelled requests, up to
            ``timeout``, so that the program can remove or reuse the folder.
    """

    def __init__(
        self,
        name: str,
        connect: Callable[[], Session],
        *,
        connections: int,
        writers: int,
        timeout: float,
        is_local: bool = False,
    ) -> None:
        self.name = name
        self.writers = writers
        self._connect = connect
        self._timeout = timeout
        self._is_local = is_local
        self._pool = _Pool(name, connect, connections, timeout)

    async def prepare(self) -> None:
        """Create the tables, or check their format."""
        await self._pool.run(lambda session: session.prepare())

    async def aclose(self) -> None:
        """Close the connections."""
        await self._pool.aclose(wait=self._is_local)

    async def read(self, actors: Sequence[str]) -> Mapping[str, Record]:
        """Return the records that exist."""
        return {record.actor: record for record in await self._pool.run(lambda session: session.read(actors))}

    async def read_confirmed(self, actors: Sequence[str]) -> Mapping[str, Record]:
        """Return the records that exist, once they are as durable as an acknowledged commit."""
        attempt = _Attempt(self._timeout)
        found = await self._pool.run(lambda session: session.read_confirmed(actors, attempt.deadline), attempt)
        return {record.actor: record for record in found}

    async def write(self, commits: Sequence[Commit]) -> Sequence[Outcome]:
        """Apply the commits whose conditions hold. The outcome is unknown only once COMMIT has been sent."""
        attempt = _Attempt(self._timeout)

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
            if not accepted:
                session.rollback()
                return outcomes
            try:
                session.put(accepted)
            except Locked as error:
                return [error] * len(commits)
            attempt.start_commit()
            session.commit(attempt.deadline)
            return outcomes

        try:
            return await self._pool.run(work, attempt)
        except Rejected:
            raise
        except StorageError as error:
            is_unknown = attempt.committing and not isinstance(error, CommitFailed)
            raise (CommitUnknown if is_unknown else CommitFailed)(str(error)) from None

    async def due(self, until: int, after: Due | None, limit: int) -> Sequence[Due]:
        """Read the reminder index."""
        return await self._pool.run(lambda session: session.due(until, after or Due(-1, ""), limit))

    async def scan(self, after: str, limit: int) -> Sequence[Record]:
        """Return the next records in the order of their IDs."""
        return await self._pool.run(lambda session: session.scan(after, limit))

    async def snapshot(self, after: str = "") -> AsyncGenerator[Sequence[Record]]:
        """Yield the records that follow ``after`` from one read transaction."""
        pool = _Pool(self.name, self._connect, 1, self._timeout)

        def next_page(session: Session) -> Sequence[Record]:
            return session.scan(after, PAGE)

        try:
            await pool.run(lambda session: session.freeze())
            while page := await pool.run(next_page, retry=False):
                yield page
                after = page[-1].actor
        finally:
            await pool.aclose(wait=self._is_local)
