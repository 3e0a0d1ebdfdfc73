"""The state store of every database: it combines concurrent commits, and concurrent loads, into batches."""

from __future__ import annotations

from collections import deque
from contextlib import aclosing
from functools import partial
from random import Random
from typing import TYPE_CHECKING, Any, Final, Self

import anyio

from orbit_net._actors.state.store import MAX_COMMIT_BYTES, MAX_WRITES, CommitFailed, CommitUnknown, is_actor
from orbit_net._base.aio.backend import current_backend
from orbit_net._base.aio.lifecycle import Openable, close_in_turn
from orbit_net._base.aio.tasks import Signal, TaskOwner
from orbit_net._orbit_node.stores.backend import PAGE, Locked, Rejected, Unconfirmed
from orbit_net.errors import StorageError

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence

    from orbit_net._actors.state.store import Due, Record
    from orbit_net._base.aio.backend import Wakeup
    from orbit_net._orbit_node.stores.backend import Commit, StoreBackend

_OPERATIONS: Final = 127
"""etcd's default limit, less one for the backend. It counts each commit, and three for each write of the largest."""
_MAX_BATCH_WRITES: Final = 160
"""At five parameters each, they fit the 999 of a statement in old versions of SQLite."""
_OVERHEAD: Final = 512
"""Bytes allowed for the keys and conditions of a write, in addition to five copies of the actor's ID."""
_READERS: Final = 2
_FIRST_BACKOFF: Final = 0.004
_MAX_BACKOFF: Final = 0.25
"""Seconds until a commit that met a lock is queued again. The jitter separates it from the rest of its batch."""


class _Request:
    """A queued load or commit. ``outcome`` is its result or its error, once ``done`` is set."""

    __slots__ = ("argument", "deadline", "done", "limit", "outcome")

    def __init__(self, argument: Any, deadline: float, done: Wakeup) -> None:
        self.argument = argument
        self.deadline = deadline
        self.done = done
        self.limit = _MAX_BATCH_WRITES
        """The greatest number of requests in a batch that starts with this one."""
        self.outcome: Any = None

    def finish(self, outcome: object) -> None:
        self.outcome = outcome
        self.done.set()


class _Queue:
    """Requests that wait for a batch. Each has a waiting caller, so the limits on actors bound their number."""

    def __init__(self, failure: type[StorageError]) -> None:
        self.requests: deque[_Request] = deque()
        self.changed = Signal()
        self.preparing = anyio.Lock()
        self.failure = failure
        """The error of a request that was not sent."""

    def fail(self, reason: str, until: float = float("inf")) -> None:
        """Fail the requests whose deadline is not after ``until``."""
        while self.requests and self.requests[0].deadline <= until:
            self.requests.popleft().finish(self.failure(reason))


class BatchedStore(Openable):
    """A :class:`~orbit_net._actors.state.store.StateStore` on a database, which it first contacts on first use.

    A request never waits for others to arrive: a batch is what was queued while the earlier ones ran. A request that is
    still queued after ``timeout`` seconds fails without being sent. A commit of an actor that another transaction has
    locked is repeated for ``timeout`` seconds, and holds up no batch meanwhile. A batch that the database rejects is
    halved until the request that causes it is alone.

    A record that the backend reports as unconfirmed is read again in a queue of its own, because that may take as long
    as a commit.
    """

    def __init__(self, backend: StoreBackend, timeout: float) -> None:
        self.backend = backend
        self._timeout = timeout
        self._loads = _Queue(StorageError)
        self._confirmations = _Queue(StorageError)
        self._commits = _Queue(CommitFailed)
        self._tasks = TaskOwner("a state store")
        self._prepared = False
        self._random = Random()
        self._clock: Callable[[], float] = anyio.current_time
        self._new_wakeup: Callable[[], Wakeup] = anyio.Event

    async def open(self) -> Self:
        """Start the tasks that send batches."""
        await self._tasks.open()
        self._clock, self._new_wakeup = current_backend().clock, current_backend().new_wakeup
        for _ in range(_READERS):
            self._tasks.start_soon(self._serve, self._loads, partial(self._read, confirm=False))
        self._tasks.start_soon(self._serve, self._confirmations, partial(self._read, confirm=True))
        for _ in range(self.backend.writers):
            self._tasks.start_soon(self._serve, self._commits, self._write)
        return self

    async def aclose(self) -> None:
        """Fail the pending requests and close the connections."""
        self._fail_queued()
        try:
            await close_in_turn(self._tasks.close, self.backend.aclose)
        finally:
            self._fail_queued()  # a rejected batch may have returned meanwhile

    def _fail_queued(self) -> None:
        for queue in (self._loads, self._confirmations, self._commits):
            queue.fail(f"{self.backend.name} was closed")

    async def prepare(self) -> None:
        """Create the stored layout or check its format, unless that was done. Raises :class:`StorageError`."""
        if not self._tasks.running:
            raise StorageError(f"{self.backend.name} is not open")
        if not self._prepared:
            await self.backend.prepare()
            self._prepared = True

    async def load(self, actor: str) -> Record | None:
        """Return an actor's record, or None."""
        return (await self.load_together(actor))[0]

    async def load_together(self, actor: str, *others: str) -> Sequence[Record | None]:
        """Return an actor's record, and from the same request to the database a few others, as :meth:`peek` does."""
        records: list[Record | None] = await self._submit(self._loads, (actor, *others))
        if type(records[0]) is Unconfirmed:
            [records[0]] = await self._submit(self._confirmations, (actor,))
        return records

    async def peek(self, actor: str) -> Record | None:
        """Return a record that a failover may still undo, or None. No response to a call may depend on it."""
        record: Record | None = (await self._submit(self._loads, (actor,)))[0]
        return record

    async def commit(self, writes: Commit) -> Sequence[int]:
        """Apply all writes or none, and return the versions."""
        size = 0
        for write in writes:
            size += len(write.data or b"")
        if len(writes) > MAX_WRITES or size > MAX_COMMIT_BYTES:
            raise CommitFailed(f"a commit may have at most {MAX_WRITES} actors and {MAX_COMMIT_BYTES} bytes")
        versions: Sequence[int] = await self._submit(self._commits, writes)
        return versions

    async def due(self, until: int, *, after: Due | None = None, limit: int) -> Sequence[Due]:
        """Return the next entries of the reminder index."""
        await self.prepare()
        return await self.backend.due(until, after, limit)

    async def scan(self, *, after: str = "", limit: int) -> Sequence[Record]:
        """Return the next records in the order of their IDs."""
        await self.prepare()
        page = await self.backend.scan(after, min(limit, PAGE))
        if confirmed := await self._confirmed(page):
            return [confirmed.get(one.actor) or one for one in page]
        return page

    async def _confirmed(self, page: Sequence[Record]) -> dict[str, Record | None]:
        """Read the unconfirmed actors of a page again, and return their records once they are durable."""
        actors = [one.actor for one in page if type(one) is Unconfirmed and is_actor(one.actor)]
        if not actors:
            return {}
        return dict(zip(actors, await self._submit(self._confirmations, actors), strict=True))

    async def scan_snapshot(self, after: str) -> AsyncGenerator[Sequence[Record]]:
        """Yield the records that follow ``after`` as they are at one moment, each page once it is durable."""
        await self.prepare()
        async with aclosing(self.backend.snapshot(after)) as pages:
            async for page in pages:
                confirmed = await self._confirmed(page)
                for one in page:
                    # A later version is of another moment. But the log is replicated in order, so it confirms this one.
                    durable = confirmed.get(one.actor, one)
                    if durable is None or (durable.version <= one.version and durable != one):
                        raise StorageError(f"{self.backend.name} has lost a write of {one.actor} during the scan")
                yield page

    async def snapshot(self) -> AsyncGenerator[Sequence[Record]]:
        """Yield all records as they are at one moment, in pages."""
        await self.prepare()
        async with aclosing(self.backend.snapshot()) as pages:
            async for page in pages:
                yield page

    async def _submit(self, queue: _Queue, argument: object) -> Any:
        now, backoff = self._clock(), _FIRST_BACKOFF
        deadline = now + self._timeout
        while True:
            if not self._tasks.running:
                raise queue.failure(f"{self.backend.name} is not open")
            request = _Request(argument, now + self._timeout, self._new_wakeup())
            queue.requests.append(request)
            queue.changed.set()
            await request.done.wait()
            if not isinstance(outcome := request.outcome, StorageError):
                return outcome
            # A new exception for each caller: those of a batch share one.
            if isinstance(outcome, Rejected):
                raise queue.failure(str(outcome))
            if not isinstance(outcome, Locked) or queue is self._loads:
                raise type(outcome)(str(outcome))
            if self._clock() + backoff >= deadline:
                raise queue.failure(f"timed out after {self._timeout:g} s: {outcome}")
            await anyio.sleep(self._random.uniform(0, backoff))
            now, backoff = self._clock(), min(2 * backoff, _MAX_BACKOFF)

    async def _serve(self, queue: _Queue, send: Callable[[deque[_Request]], Awaitable[None]]) -> None:
        while True:
            while not queue.requests:
                await queue.changed.wait()
            if not self._prepared:
                await self._prepare_for(queue)
            queue.fail(f"timed out waiting for earlier requests to {self.backend.name}", self._clock())
            if queue.requests and self._prepared:
                await send(queue.requests)

    async def _prepare_for(self, queue: _Queue) -> None:
        # One task at a time: a second attempt would keep its connection open after the requests have failed.
        async with queue.preparing:
            try:
                if queue.requests:
                    await self.prepare()
            except StorageError as error:
                queue.fail(str(error))

    async def _read(self, queued: deque[_Request], *, confirm: bool) -> None:
        batch: list[_Request] = []
        actors: dict[str, None] = {}  # an ordered set
        limit = min(queued[0].limit, PAGE)
        while not batch or (queued and len(batch) < limit and len(actors) + len(queued[0].argument) <= PAGE):
            batch.append(queued.popleft())
            actors |= dict.fromkeys(batch[-1].argument)
        outcomes: Sequence[object] = [StorageError(f"{self.backend.name} was closed")] * len(batch)
        try:
            found = await (self.backend.read_confirmed if confirm else self.backend.read)(list(actors))
            outcomes = [list(map(found.get, request.argument)) for request in batch]
        except (Rejected, UnicodeEncodeError) as error:
            outcomes = self._halve(batch, queued, error)
        except StorageError as error:
            outcomes = [error] * len(batch)
        finally:
            for request, outcome in zip(batch, outcomes, strict=True):
                request.finish(outcome)

    async def _write(self, queued: deque[_Request]) -> None:
        batch = _take_commits(queued)
        outcomes: Sequence[object] = [CommitUnknown(f"{self.backend.name} was closed during the commit")] * len(batch)
        try:
            outcomes = await self.backend.write([request.argument for request in batch])
        except (Rejected, UnicodeEncodeError) as error:
            outcomes = self._halve(batch, queued, error)
        except StorageError as error:
            outcomes = [error if isinstance(error, CommitFailed) else CommitUnknown(str(error))] * len(batch)
        finally:
            for request, outcome in zip(batch, outcomes, strict=True):
                request.finish(outcome)

    def _halve(self, batch: list[_Request], queued: deque[_Request], error: Exception) -> list[Rejected]:
        """Move a rejected batch back to the queue, to be sent in halves. Of a single request, return the outcome."""
        if len(batch) == 1:
            return [error if isinstance(error, Rejected) else Rejected(f"{self.backend.name}: an ID is not UTF-8")]
        limit = (len(batch) + 1) // 2
        while batch:
            batch[-1].limit = limit
            queued.appendleft(batch.pop())
        return []

    def __repr__(self) -> str:
        return f"<BatchedStore on {self.backend.name}>"


def _take_commits(queued: deque[_Request]) -> list[_Request]:
    """Remove the first commits that fit one batch and have no actor in common."""
    batch: list[_Request] = []
    actors: set[str] = set()
    size, largest, limit = 0, 0, queued[0].limit
    while queued and len(batch) < limit:
        writes: Commit = queued[0].argument
        count = len(actors) + len(writes)
        largest = max(largest, len(writes))
        for write in writes:
            actors.add(write.actor)
            size += len(write.data or b"") + 5 * len(write.actor) + _OVERHEAD
        is_full = count > _MAX_BATCH_WRITES or size > MAX_COMMIT_BYTES or len(batch) + 1 + 3 * largest > _OPERATIONS
        if batch and (is_full or len(actors) < count):
            break
        batch.append(queued.popleft())
    return batch
