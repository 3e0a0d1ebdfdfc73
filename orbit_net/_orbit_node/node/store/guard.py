"""Guards a node's state store: actors reach it only while it is known to be the cluster's store.

The guard runs a *check* every second, which detects two faults:

- A wrong store. The check reads the store's identity, a record with the store's random ID. It compares that identity
  with the identities that this node and its peers have recorded.
- A store that has lost data. The node remembers the versions of a few records, such as those that it has saved last.
  The check reads these *witnesses* again. Versions never decrease, so a lower version proves that the store was rolled
  back. The latest save is also recorded in the node's folder, as a witness for its next start.

Requests to the store must not rely on an outdated check. So a request waits for a new check if the last check is over
2 s old, or if any request has failed since the last check.

For example, suppose that a request or a check fails during a failover of the store. That failure forces a new check
before any request reaches the new primary. The node's last save is one of that check's witnesses, so the check notices
if the failover has lost that save.

The identity
------------

A node with durable actors records the store's identity in the file ``store.json`` in its data folder. Every second, it
checks that the store still has that identity. At startup and every minute, it also checks that its peers have the same
identity.

The effect of a wrong identity depends on when the node finds it:

- With SQLite or PostgreSQL, a node compares the store with ``store.json`` while it starts. If the identities differ,
  the node does not start.
- In all other cases, the node finds the wrong identity only once it is running. For example, a store in the key space
  or in etcd is checked only after startup, as is a store that was unreachable at first. The node then keeps running but
  is not ready, and calls of its durable actors fail.

The check has these further rules and limits:

- If the nodes are connected to two different stores, they accept the one that more of them have recorded or use, and
  reject the other. In a tie, both stores are rejected.
- If a node rejects its store while peers are using the right one, the node leaves the durable actors to those peers. It
  keeps rejecting its store even if those peers go down. Correct the node's configuration, and restart it.
- A change of store goes unnoticed if all nodes restart together before any of them has recorded an identity in
  ``store.json``. The reason is that a node without a recorded identity can compare its store only with its peers'
  stores.
- Emptying a store also deletes the record that holds its identity. A running node checks the identity whenever an actor
  has no record, so it notices an emptied store before any actor starts empty.
- If the store is swapped for another that has records of the same actors, only the periodic check of the identity
  notices. The node may then use the wrong store for up to two seconds.

Health
------

``status`` reports the store as slow after three checks in a row have taken 0.5 s or more. A node makes a test write to
its store only at startup and after a failure. If the test write fails, the node repeats it until it succeeds. A node is
never ready before its store has worked once. So if a deployment has a wrong address for the store, its first node never
becomes ready, which halts the rollout.

A node with a data folder also notices a rollback that happens while it is stopped, unless that folder is rolled back
too. It records its latest save in ``.last-save.json`` when it stops, and every 10 s in case it crashes.
"""

from __future__ import annotations

import logging
import threading
from collections import deque
from contextlib import aclosing, suppress
from dataclasses import replace
from math import inf
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeVar

import anyio

from orbit_net._actors.state.store import CommitFailed, Conflict, Fenced
from orbit_net._base.aio.backend import current_backend
from orbit_net._base.aio.gather import gather
from orbit_net._base.aio.tasks import Signal
from orbit_net._base.aio.threads import run_apart, run_to_completion
from orbit_net._base.log.rate_limit import LogRateLimiter
from orbit_net._base.observe.topics import observed
from orbit_net._orbit_node.node.store.record import record_identity, record_save, recorded_identity, recorded_save
from orbit_net._orbit_node.node.store.rules import StoreClaim, WrongStore, check_peers, check_record, remedy
from orbit_net._orbit_node.stores.identity import IDENTITY, Identity, identity_in, read_identity, update_identity
from orbit_net.errors import StorageError

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine, Sequence

    from orbit_net._actors.state.store import Due, Record, Write
    from orbit_net._orbit_node.node.configuration.config import NodeConfig
    from orbit_net._orbit_node.stores.batching import BatchedStore
    from orbit_net.model import NodeId

_log: Final = logging.getLogger("orbit_net.node")

Result = TypeVar("Result")

_INTERVAL: Final = 1.0
"""Seconds between two checks."""
_VALID: Final = 2.0
"""Seconds for which requests rely on a check."""
_PEER_INTERVAL: Final = 60.0
"""Seconds between two comparisons with the peers while the node serves."""
_RECORD_INTERVAL: Final = 10.0
"""Seconds between two records of the latest save. Each costs two fsyncs, and a crash forgets the saves since."""
_RECORD_TIMEOUT: Final = 2.0
"""Seconds for which a stop waits for that record: enough for a busy disk, and a hung one must not prevent the stop."""
_SAVES: Final = 4
"""The latest saves that are witnesses. Concurrent batches are not acknowledged in the order of the store's log."""
_CONFLICTS: Final = 32
_TOLERATED: Final = 30.0
"""Seconds of an outage before the node is not ready. A failover takes less."""
_SLOW: Final = 0.5
"""Seconds of a check, which makes about two reads, from which status reports call the store slow."""
_ONE_ROLLBACK: Final = 10.0
"""Seconds in which further lost saves count as the same rollback."""
_SHOWN: Final = 3_600.0
"""Seconds for which status reports show a rollback."""


class HostActions(NamedTuple):
    """The actions that a node lets its guard take. ``StoreHost`` describes them."""

    peer_stores: Callable[[], Awaitable[dict[str, StoreClaim | None]]]
    reload_actors: Callable[[], Awaitable[None]]
    checked: Callable[..., Awaitable[None]]
    watch_outages: Callable[[], Coroutine[Any, Any, None]]


class StoreGuard:
    """A :class:`~orbit_net._actors.state.store.StateStore`. It does not contact ``database`` before its first request.

    ``file`` is the database's file, if it is SQLite.
    """

    def __init__(self, config: NodeConfig, database: BatchedStore, file: Path | None) -> None:
        self.health = StoreHealth(config.node_id)
        self.is_active = False
        """Whether the store has been used, after which it is checked."""
        self._node = config.node_id
        self._folder = None if config.folder is None else Path(config.folder)
        self._timeout = config.state.timeout
        self._database = database
        self._name = database.backend.name
        self._file = file
        self._inode: int | None = None
        self._clock: Callable[[], float] = anyio.current_time
        # The identities.
        self._recorded: Identity | None = None
        self._recording = anyio.Lock()
        self._found: Identity | None = None
        """The store's identity, if the node's own record permits it."""
        self._peers: dict[str, StoreClaim] = {}
        self._is_serving = False
        # The checks, which are numbered from 1.
        self._started = self._finished = self._wanted = self._trusted_from = 0
        self._valid_until = -inf
        self._failure: StorageError | None = None
        self._wake, self._checked = Signal(), Signal()
        self._reloads = 0
        # The witnesses, as actor and version.
        self._saved: deque[tuple[str, int]] = deque(maxlen=_SAVES)
        self._expected: deque[tuple[str, int]] = deque(maxlen=_CONFLICTS)
        self._verified: list[tuple[str, int]] = []
        self._recorded_save: tuple[str, int] | None = None
        self._writing_save = threading.Lock()
        """A cancelled write continues in its thread, so the next one must wait for it."""
        # The test write.
        self._must_write = False
        self._unwritable: str | None = None

    @property
    def claim(self) -> StoreClaim:
        """This node's store, as it is reported to the peers."""
        own, recorded = self._found or self._recorded, self._recorded
        if own is None:
            return StoreClaim("", self._name, is_recorded=False, is_serving=False)
        is_recorded = recorded is not None and own.id == recorded.id
        return StoreClaim(own.id, self._name, is_recorded, is_recorded and self._is_serving)

    # --- requests --------------------------------------------------------------------------------

    async def load(self, actor: str) -> Record | None:
        """Return an actor's record, or None. Only the cluster's store can show that an actor has none."""
        try:
            record, identity = await self._read(lambda: self._database.load_together(actor, IDENTITY))
        except StorageError:
            self._must_write = True  # a load waits for the standby, as a save does, and a check does not
            raise
        if record is None:
            found = identity_in(self._database, identity)
            if found is None or found.id != self.claim.id:
                self._distrust()
                return await self._read(lambda: self._database.load(actor))
        return record

    async def due(self, until: int, *, after: Due | None = None, limit: int) -> Sequence[Due]:
        """Return the next entries of the reminder index."""
        return await self._read(lambda: self._database.due(until, after=after, limit=limit))

    async def scan(self, *, after: str = "", limit: int) -> Sequence[Record]:
        """Return the next records in the order of their IDs."""
        return await self._read(lambda: self._database.scan(after=after, limit=limit))

    async def scan_snapshot(self, after: str) -> AsyncGenerator[Sequence[Record]]:
        """Yield the records that follow ``after`` as they are at one moment."""
        async with aclosing(self._database.scan_snapshot(after)) as pages:
            while page := await self._read(lambda: anext(pages, None)):
                yield page

    async def _read(self, request: Callable[[], Awaitable[Result]]) -> Result:
        if self._clock() >= self._valid_until:
            await self._wait_valid(StorageError)
        try:
            return await request()
        except StorageError:
            self._distrust()
            raise

    async def commit(self, writes: Sequence[Write]) -> Sequence[int]:
        """Apply all writes or none, and return the versions."""
        if self._clock() >= self._valid_until:
            reloads = self._reloads
            await self._wait_valid(CommitFailed)
            if reloads != self._reloads:
                raise Conflict(f"{self._name} was replaced or has gone back in time")
        try:
            versions = await self._database.commit(writes)
        except Fenced:
            raise
        except Conflict:
            self._expected.extend((write.actor, write.version) for write in writes if write.version)
            self._distrust()
            raise
        except StorageError:
            self._must_write = True
            self._distrust()
            raise
        for write, version in zip(writes, versions, strict=True):
            if write.data is not None:
                self._saved.append((write.actor, version))
                break
        return versions

    def _distrust(self) -> None:
        """Make requests wait for a check that has not started yet."""
        self._valid_until, self._trusted_from = -inf, self._started + 1

    async def _wait_valid(self, error: type[StorageError]) -> None:
        """Wait for a successful check, or raise ``error``."""
        if isinstance(self._failure, WrongStore):
            raise error(f"wrong state store: {self._failure}")
        self.is_active = True
        self._wanted = wanted = max(self._trusted_from, self._finished + 1)
        self._wake.set()
        with anyio.move_on_after(self._timeout):
            while self._finished < wanted:
                await self._checked.wait()
                if self._failure is not None:
                    break
            if self._failure is None:
                return
        reason = self._failure or f"the check of {self._name} timed out after {self._timeout:g} s"
        raise error(f"wrong state store: {reason}" if isinstance(reason, WrongStore) else str(reason))

    # --- lifecycle -------------------------------------------------------------------------------

    async def open(self) -> None:
        """Read the node's record. Raises :class:`StorageError`."""
        self._clock = current_backend().clock
        if self._folder is not None:
            self._recorded = await run_to_completion(recorded_identity, self._folder)
            if self._recorded is not None:
                save = await run_to_completion(recorded_save, self._folder, self._recorded)
                if save is not None:
                    self._expected.append(save)

    async def check_at_start(self) -> None:
        """Compare the store with the node's record. Raises :class:`WrongStore`, and the errors of the store."""
        await self._check_file()
        await self._database.prepare()
        self._check_record(await read_identity(self._database))

    async def check_for_backup(self) -> None:
        """Raise :class:`StorageError` if a backup would read another store than the cluster's."""
        if self.is_active:
            await self._wait_valid(StorageError)
        elif self._recorded is not None:
            await self.check_at_start()

    async def wait_checked(self) -> None:
        """Wait until :attr:`health` has the result of a new check, for at most the store's timeout."""
        self._distrust()
        with suppress(StorageError):
            await self._wait_valid(StorageError)

    async def run(self, host: HostActions) -> None:
        """Check the store from its first use until cancelled."""
        while not self.is_active:
            await self._wake.wait()
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(self._run_slow_checks, host)
            if self._folder is not None:
                tasks.start_soon(self._run_recording, self._folder)
            tasks.start_soon(host.watch_outages)
            while True:
                await self._check(host)
                with anyio.move_on_after(_INTERVAL):
                    while self._wanted <= self._finished:
                        await self._wake.wait()

    async def _run_slow_checks(self, host: HostActions) -> None:
        """Poll the peers, and test a write after a failed save or load. Requests do not wait for either."""
        polled = self._clock()
        while True:
            await anyio.sleep(_INTERVAL)
            if self._is_serving and self._must_write and self._failure is None:
                await self._write()
            if self._is_serving and self._clock() - polled >= _PEER_INTERVAL:
                await self._poll_peers(host)
                polled = self._clock()

    async def _run_recording(self, folder: Path) -> None:
        """Record the latest save periodically, and when the node stops."""
        try:
            while True:
                await anyio.sleep(_RECORD_INTERVAL)
                await self._record_save(folder)
        except anyio.get_cancelled_exc_class():
            with anyio.move_on_after(_RECORD_TIMEOUT, shield=True):
                await self._record_save(folder)
            raise

    async def _record_save(self, folder: Path) -> None:
        saves = self._saved or self._verified
        if not saves or saves[-1] == self._recorded_save or self._recorded is None:
            return
        latest = saves[-1]
        identity = self._recorded

        def write() -> None:
            with self._writing_save:
                record_save(folder, identity, *latest)

        try:
            await run_apart(write)
        except OSError as error:
            _log.warning("%s failed to record its latest save: %s", self._node, error)
        self._recorded_save = latest

    # --- one check -------------------------------------------------------------------------------

    async def _check(self, host: HostActions) -> None:
        self._started += 1
        lost, started = None, self._clock()
        try:
            lost = await self._verify(host)
        except StorageError as error:
            self._valid_until, self._failure = -inf, error
        else:
            self._failure = None
            self.health.durations.append(self._clock() - started)
            if self._started >= self._trusted_from:
                self._valid_until = self._clock() + _VALID
        self._finished = self._started
        self.health.record(self._clock(), self._failure, self._unwritable, lost)
        self._checked.set()
        is_wrong = isinstance(self._failure, WrongStore)
        if is_wrong and self._is_serving:
            self._is_serving = False
            await self._reload(host)
        if is_wrong and self._found is None:
            await self._poll_peers(host)
        await host.checked(withdraw=not self._is_serving and any(one.is_serving for one in self._peers.values()))

    async def _verify(self, host: HostActions) -> str | None:
        """Return the evidence of a rollback, if any. Raises :class:`WrongStore`, and the errors of the store."""
        recorded, lost = self._recorded, None  # before the read, since a test write may raise the generation
        found = await self._identify(host)
        if recorded is None or found.id != recorded.id:
            if self._is_serving:
                await self._reload(host)
            self._saved.clear()
            self._expected.clear()
            self._verified = []
            await self._record(found)
            await self._check_file()
            _log.info("%s has adopted %s as its state store, with the identity %s", self._node, self._name, found.id)
        else:
            lost = await self._lost_save()
            if found.generation < recorded.generation:
                if lost is None or not self._is_serving:
                    lost = f"{self._name} has generation {found.generation}, but had {recorded.generation}"
                await self._record(found)
            if lost is not None:
                await self._reload(host)
            elif self._is_serving and not (found.copied and self._verified):
                return None
        self._is_serving = True
        await self._write()
        return lost

    async def _identify(self, host: HostActions) -> Identity:
        """Return the store's identity if the node may use the store. A new cluster's store is given one."""
        try:
            await self._check_file()
            found = await read_identity(self._database)
            if found is None and self._recorded is None:
                await self._poll_peers(host)
                # Read again: a peer may have just created the identity that it reports.
                if (found := await read_identity(self._database)) is None:
                    check_peers(self.claim, None, self._peers)
                    found = await update_identity(self._database, lambda old: old or Identity())
            self._check_record(found)
        except WrongStore:
            self._found = None
            raise
        assert found is not None
        # The peers see this before they are polled, so of two nodes that start together at least one sees the other.
        self._found = found
        if self.claim.is_serving:
            with suppress(WrongStore):
                check_peers(self.claim, found, self._peers)
                return found
        await self._poll_peers(host)
        check_peers(self.claim, found, self._peers)
        return found

    def _check_record(self, found: Identity | None) -> None:
        check_record(self._name, found, self._recorded, has_saved=bool(self._saved or self._verified))

    async def _check_file(self) -> None:
        """Detect a missing or replaced SQLite file. A read would create it, or use the old file that is still open."""
        if self._file is None or self._recorded is None:
            return
        try:
            inode = (await run_to_completion(self._file.stat)).st_ino
        except FileNotFoundError:
            raise WrongStore(
                f"this node's actors are in the state store {self._recorded.id}, but {self._file} is missing. "
                f"{remedy(self._recorded.id)}"
            ) from None
        except OSError as error:
            raise StorageError(str(error)) from None
        if self._inode not in (None, inode):
            raise WrongStore(f"{self._file} was replaced while the node was running: restart the node")
        self._inode = inode

    async def _poll_peers(self, host: HostActions) -> None:
        """Update the peers' claims. A rejecting node keeps those of serving peers, in case they go down."""
        kept = {name: one for name, one in self._peers.items() if one.is_serving and not self._is_serving}
        claims = {**kept, **await host.peer_stores()}
        self._peers = {name: claim for name, claim in claims.items() if claim is not None}

    async def _lost_save(self) -> str | None:
        """Read the witnesses, and describe one that has gone back. The latest save stays a witness."""
        latest = list(self._saved)[-1:] or self._verified
        witnesses, lost = {*self._verified, *self._saved, *self._expected}, list[str]()

        async def compare(actor: str, version: int) -> None:
            record = await self._database.peek(actor)
            if record is None or record.version < version:
                now = "no record" if record is None else f"version {record.version}"
                lost.append(f"{actor} had version {version} in {self._name}, and now has {now}")

        if witnesses:
            await gather(compare, witnesses)
        for queue in (self._saved, self._expected):
            while queue and (lost or queue[0] in witnesses):
                queue.popleft()
        self._verified = [] if lost else latest
        return min(lost, default=None)

    async def _reload(self, host: HostActions) -> None:
        self._valid_until = -inf
        self._reloads += 1
        await host.reload_actors()

    async def _record(self, identity: Identity, *, only_after: Identity | None = None) -> None:
        async with self._recording:
            if only_after is None or only_after is self._recorded:
                if self._folder is not None:
                    await run_to_completion(record_identity, self._folder, identity)
                self._recorded = identity

    async def _write(self) -> None:
        """Raise the store's generation. That shows that the store takes writes, and outdates its earlier copies."""
        recorded = self._recorded
        assert recorded is not None

        def advance(old: Identity | None) -> Identity:
            if old is None or old.id != recorded.id:
                raise StorageError(f"the identity of {self._name} has changed")
            return replace(old, generation=old.generation + 1, copied=False)

        self._must_write = False
        try:
            await self._record(await update_identity(self._database, advance), only_after=recorded)
            self._unwritable = None
        except StorageError as error:
            self._must_write, self._unwritable = True, str(error)

    def __repr__(self) -> str:
        return f"<StoreGuard of {self._name}, {self.health.condition}>"


class StoreHealth:
    """The results of the checks of a store. Times are seconds on one monotonic clock."""

    def __init__(self, node: NodeId) -> None:
        self.condition = "unchecked"
        """``unchecked``, or the ``outcome`` of the last ``StoreChecked``."""
        self.not_ready: str | None = None
        """Why the store makes the node unready: it is wrong, has never worked, or has been failing for long."""
        self.withdrawn: frozenset[str] = frozenset()
        """The durable actor types that the node leaves to its peers."""
        self.durations: deque[float] = deque([0.0], maxlen=3)
        """The seconds that the latest successful checks took."""
        self._node = node
        self._problem: str | None = None
        self._failing_since = -inf
        self._rollback: str | None = None
        self._rollback_at = -inf
        self._gate = LogRateLimiter.for_connections()
        self._is_logged = False

    def degraded(self) -> list[str]:
        """Return why the last check failed, if it did."""
        return [] if self._problem is None else [self._problem]

    def warnings(self) -> list[str]:
        """Return the evidence of a recent rollback or of a slow store, and the withdrawn actor types."""
        found = [] if self._rollback is None else [self._rollback]
        if self.condition == "ok" and (fastest := min(self.durations)) >= _SLOW:
            found.append(f"the state store is slow: the latest checks took at least {fastest:.1f} s")
        if self.withdrawn:
            types = ", ".join(sorted(self.withdrawn))
            found.append(f"the node leaves the actors of {types} to its peers until its state store has recovered")
        return found

    def record(self, now: float, failure: StorageError | None, unwritable: str | None, lost: str | None) -> None:
        """Record a check: its error, that of the last test write, and its evidence of lost saves."""
        is_rollback = lost is not None and now - self._rollback_at >= _ONE_ROLLBACK
        if is_rollback:
            _log.error(
                "%s found that its state store has gone back in time, and reloads its actors: %s", self._node, lost
            )
            self._rollback, self._rollback_at = f"the state store has gone back in time, and lost saves: {lost}", now
        elif now - self._rollback_at > _SHOWN:
            self._rollback = None
        before = self._problem
        if isinstance(failure, WrongStore):
            self.condition, self._problem = "wrong_store", f"wrong state store: {failure}"
            if self._problem != before:
                _log.error("%s rejects durable actors: %s", self._node, self._problem)
                self._is_logged = True
        elif failure is not None or unwritable is not None:
            self.condition = "unwritable" if failure is None else "unavailable"
            self._problem = f"the state store is {self.condition}: {failure or unwritable}"
            if self._gate.count(now):
                _log.warning("%s failed to check its state store, retrying: %s", self._node, self._problem)
                self._is_logged = True
        else:
            if self._is_logged:
                _log.info("%s can use its state store again", self._node)
            self._gate.reset()
            self.condition, self._problem, self._is_logged = "ok", None, False
        self._update_readiness(now)
        if observed.actors is not None:
            from orbit_net._base.observe.actors import StoreChecked  # noqa: PLC0415 - few observe

            observed.actors.tell(StoreChecked(str(self._node), self.condition, is_rollback))

    def _update_readiness(self, now: float) -> None:
        if self.condition == "ok":
            self._failing_since = inf
        else:
            self._failing_since = -inf if self.condition == "wrong_store" else min(self._failing_since, now)
        self.not_ready = self._problem if now - self._failing_since >= _TOLERATED else None
