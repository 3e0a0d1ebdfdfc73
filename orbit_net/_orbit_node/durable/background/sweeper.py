"""Removes the expired receipts of deleted state, whose results may be personal data.

A *receipt* is the stored result of a call, from which an actor answers a repetition of that call. The receipts up to a
deletion expire after 24 hours (:mod:`.receipts`). An actor drops them when it saves, but it may never save again. In a
record without state, all other receipts expire too, once the newest is 24 hours old.

So the nodes periodically *sweep* the store: they read all of it, a page at a time, and remove the expired receipts. If
an actor has a second record for receipts (its :mod:`archive`), they remove the copies there too. From the
buckets of evicted keys (:mod:`.overflow`), they remove all expired receipts, whether or not the actor is deleted.

The actor's main record stays in the store, and keeps the time of the newest removed receipt
(:meth:`Receipts.without_expired`). The actor needs that time to reject a very late retry. If the call was first sent at
or before that time, it may already have been applied, and no receipt is left to show it.

The nodes could avoid sweeps by adding each deleted actor to the store's index of due reminders. They do not, for three
reasons:

- The records of actors that earlier releases have deleted are not in the index.
- Nodes of those releases would invoke each listed actor whenever they poll the index.
- Invoking an actor runs its ``on_activate``, and needs its class.

A sweep needs no lease, and does not activate the actor. It is safe even if the actor is active:

- The sweep never overwrites a save, because its write succeeds only if the record still has the version that the sweep
  has read.
- The write leaves the record's fencing token unchanged.
- An active actor stops using its cached record once a receipt has expired.
- If a sweep comes between an actor's read and its save, the actor sees that only receipts have gone, and saves again.

If the store is small, each node sweeps all of it independently. If it is large, the nodes share their progress in the
record ``#sweep``. One node then sweeps for the whole cluster, and another can continue if that node restarts::

    {"format":1,"after":"Order/o-17","at":1800000000000}

``after`` is the position that the sweep has reached, and is empty once the sweep has finished. ``#sweep`` is only a
hint: if two nodes sweep concurrently, they merely repeat each other's reads.

A small store is swept at every hourly check. In a large one, these waits follow a deletion in the worst case. Their sum
is the bound that docs/cluster/actors.md promises:

- 24 hours until the receipts expire, by the clock of the node that sweeps;
- the rest of a running sweep, which may have passed the actor's record just before the receipts expired;
- 12 hours until the next sweep is due, and one hour until a node checks;
- the time that this next sweep takes to reach the record.

A sweep reads about 128 records a second. The tombstone that remains has about 200 bytes. Older versions of a record can
remain elsewhere:

=================================================  ===================================================================
Where                                              Until
=================================================  ===================================================================
your backups                                       you delete them
the history of the key space or of etcd            it is compacted. A quiet key space can take long to reach its limit
Raft's log and snapshot, with the key space        a snapshot is taken after that compaction
free pages and logs of SQLite, PostgreSQL or etcd  they are reused, or you vacuum or defragment the database
=================================================  ===================================================================
"""

from __future__ import annotations

import logging
import re
from contextlib import suppress
from itertools import count
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import anyio

from orbit_net._actors.classes.encoding.conversion import Mismatch
from orbit_net._actors.classes.records.archive import ARCHIVES, archive_of, fitted, with_archive
from orbit_net._actors.classes.records.document import ARCHIVED, FORMAT, expecting_document, parse_record
from orbit_net._actors.classes.records.receipts import FIELDS, read_receipts
from orbit_net._actors.classes.schema.guard import cause_of
from orbit_net._actors.state.listing import may_lack_state
from orbit_net._actors.state.store import MAX_COMMIT_BYTES, Conflict, Fenced, Write, is_actor
from orbit_net._base.strict_json import read_json, write_json, write_unicode_json
from orbit_net._orbit_node.durable.turns import overflow

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit_net._actors.classes.records.receipts import Receipts
    from orbit_net._actors.state.store import Record, StateStore

_log: Final = logging.getLogger("orbit_net.messaging")

PROGRESS: Final = "#sweep"
"""The ID of the record. No actor's ID starts with ``#``."""

_DELETED: Final = re.compile(rb'"deleted":\s*\d')
"""Finds the time of a deletion without parsing the record. A field of the state may match too."""
_FIRST_DELAY: Final = 10.0
"""Seconds from a node's start to its first check. Joining and the first activations come first."""
CHECK_INTERVAL: Final = 3_600.0
"""Seconds between two checks of whether a sweep is due."""
_SWEEP_INTERVAL: Final = 12 * 3_600_000
"""Milliseconds from the end of a large store's sweep to the next: half the time for which keys are kept."""
_ABANDONED: Final = 1_800_000
"""Milliseconds without progress after which another node continues. A slow store may need minutes for ten pages."""
_PAGE: Final = 32
"""Records per read. If each has the largest state, that is 16 MiB."""
_PAUSE: Final = 0.25
"""Seconds between two pages. A million records then take two hours, and a small part of one core."""
_PAGES_PER_SAVE: Final = 30
"""Pages between two saves of the progress. A store with fewer, about 1,000 records, counts as small."""


class Progress(NamedTuple):
    """The record ``#sweep``. Its version is 0 if there is none."""

    version: int = 0
    after: str = ""
    at: int | None = None

    def is_due(self, now: int) -> bool:
        """Return whether a node should begin or continue. A time in the future is that of a wrong clock."""
        return self.at is None or abs(now - self.at) >= (_ABANDONED if self.after else _SWEEP_INTERVAL)


async def keep_sweeping(store: StateStore, now: Callable[[], int], interval: float) -> None:
    """Check every ``interval`` seconds whether a sweep is due. ``now`` returns milliseconds since the epoch."""
    await anyio.sleep(_FIRST_DELAY)
    while True:
        try:
            await sweep(store, now)
        except Exception as error:  # noqa: BLE001 - the store may be a user's
            _log.warning("failed to remove the receipts of deleted actors, retrying in an hour: %s", cause_of(error))
        await anyio.sleep(interval)


async def sweep(store: StateStore, now: Callable[[], int]) -> None:
    """Begin or continue a sweep, if one is due. Raises the errors of the store."""
    progress = await _read_progress(store)
    if not progress.is_due(now()):
        return
    version, after = progress.version, progress.after
    with suppress(Conflict):  # another node has saved its progress, and continues
        for pages in count(1):
            page = await store.scan(after=after, limit=_PAGE)
            # A store may return the same page again for an ID that is not UTF-8.
            if not page or page[-1].actor == after:
                break
            for record in page:
                if record.actor.startswith(ARCHIVES):
                    await _sweep_archive(store, record, now())
                elif record.actor.startswith(overflow.BUCKETS):
                    await _sweep_bucket(store, record, now())
                else:
                    await _sweep_record(store, record, now())
            after = page[-1].actor
            if pages % _PAGES_PER_SAVE == 0:
                version = await _save_progress(store, Progress(version, after, now()))
            await anyio.sleep(_PAUSE)
        if version:
            await _save_progress(store, Progress(version, "", now()))


async def _sweep_record(store: StateStore, record: Record, now: int) -> None:
    if not (is_actor(record.actor) and (may_lack_state(record) or _DELETED.search(record.data))):
        return
    try:
        stored = parse_record(record.data)
        if stored["format"] == ARCHIVED:
            stored = with_archive(stored, await store.load(archive_of(record.actor)))
        data = _swept(stored, now)
    except Mismatch:  # reported when the actor is activated
        return
    if data is None:
        return
    write = Write(record.actor, record.version, record.fence, data, record.due, record.due)
    name = archive_of(record.actor)
    empty = write_unicode_json({"format": FORMAT, "actor": record.actor}).encode()
    with suppress(Conflict, Fenced, Mismatch):  # the actor is in use again, or its archive is damaged
        if len(data) + len(empty) > MAX_COMMIT_BYTES:
            # The record still needs its archive. Its horizons must move before the receipts there go.
            await store.commit(await fitted(store, [write]))
            if (archive := await store.load(name)) is not None:
                await _remove_copies(store, archive, _receipts_of(stored, now).deleted, now)
        elif (archive := await store.load(name)) is not None:
            await store.commit([write, Write(name, archive.version, archive.fence, empty)])
        else:
            await store.commit([write])


async def _sweep_bucket(store: StateStore, bucket: Record, now: int) -> None:
    with suppress(Conflict, Mismatch):  # its actor has just removed them, or reports the damage
        await overflow.remove_expired(store, bucket, now)


async def _sweep_archive(store: StateStore, archive: Record, now: int) -> None:
    """Remove the copies of expired receipts that an actor has dropped itself. An archive outlives its use."""
    with suppress(Conflict, Mismatch):
        copies = parse_record(archive.data)
        if copies.keys().isdisjoint(FIELDS) or (record := await store.load(str(copies.get("actor")))) is None:
            return
        stored = parse_record(record.data)
        if stored["format"] == ARCHIVED:
            stored = with_archive(stored, archive)
        receipts = _receipts_of(stored, now)
        if receipts.without_expired(now) is receipts:
            await _remove_copies(store, archive, receipts.deleted, now)


async def _remove_copies(store: StateStore, archive: Record, deleted: int, now: int) -> None:
    copies = parse_record(archive.data)
    with expecting_document():
        receipts = read_receipts(copies)._replace(deleted=deleted)
    if (rest := receipts.without_expired(now)) is not receipts:
        data = _with_receipts(copies, rest._replace(deleted=0))
        await store.commit([Write(archive.actor, archive.version, archive.fence, data)])


def _swept(stored: dict[str, Any], now: int) -> bytes | None:
    """Return a parsed record without its expired receipts, or None if it has none. Raises :class:`Mismatch`."""
    receipts = _receipts_of(stored, now)
    rest = receipts.without_expired(now)
    if rest is receipts:
        return None
    if stored["state"] is None and rest.expiry is None:
        rest = rest._replace(deleted=0)
    return _with_receipts(stored, rest)


def _receipts_of(stored: dict[str, Any], now: int) -> Receipts:
    with expecting_document():
        receipts = read_receipts(stored)
        return receipts.of_record_without_state(now) if stored["state"] is None else receipts


def _with_receipts(stored: dict[str, Any], receipts: Receipts) -> bytes:
    others = {name: value for name, value in stored.items() if name not in FIELDS}
    unclosed = write_unicode_json(others).removesuffix("}")
    return f"{unclosed}{receipts.fields()}}}".encode()


async def _read_progress(store: StateStore) -> Progress:
    record = await store.load(PROGRESS)
    if record is None:
        return Progress()
    with suppress(ValueError, TypeError, KeyError):
        stored = read_json(record.data)
        if type(stored["after"]) is str and type(stored["at"]) is int:
            return Progress(record.version, stored["after"], stored["at"])
    return Progress(record.version)


async def _save_progress(store: StateStore, progress: Progress) -> int:
    """Replace the record of ``progress.version``, and return the new version."""
    data = write_json({"format": 1, "after": progress.after, "at": progress.at}).encode()
    [version] = await store.commit([Write(PROGRESS, progress.version, 0, data)])
    return version
