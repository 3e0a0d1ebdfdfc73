"""Keeps the idempotency keys that no longer fit an actor's record, until they expire.

An actor's record holds only its latest keys, because each save rewrites all of them. A busy actor evicts keys long
before their 24 hours are over. It first copies their receipts to *buckets*, which are records of their own::

    {"format":1,"keys":{"forgotten":0,"receipts":{"order-7":[1797408000000,"5c1e0d7a9b3f2e41","15",null]}}}

A store never removes a record, so a record for each key would grow it without end. Instead, an actor's buckets form a
hash trie. A key whose hash starts with ``a7`` goes to ``#keys/<actor>/a``, or if that is full to ``#keys/<actor>/a7``,
and so on. Expired receipts make room for new ones, so the number of buckets follows the actor's busiest day.

Writing a bucket is harmless if the actor's commit never follows, because it gets only receipts that are already
committed. So it needs no place in that commit, which a transaction may fill with 32 actors.
"""

from __future__ import annotations

from hashlib import blake2b
from typing import TYPE_CHECKING, Final

from orbit_net._actors.classes.encoding.conversion import Mismatch
from orbit_net._actors.classes.records.document import expecting_document
from orbit_net._actors.classes.records.receipts import KEY_RETENTION, Table, receipts_in
from orbit_net._actors.state.store import Conflict, Record, Write
from orbit_net._base.aio.gather import gather
from orbit_net._base.strict_json import read_json

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from orbit_net._actors.classes.records.receipts import Receipt
    from orbit_net._actors.state.store import StateStore

BUCKETS: Final = "#keys/"
"""The start of each bucket's ID."""
_FORMAT: Final = 1
_FULL: Final = 4 * 1_024
"""Bytes from which a bucket takes no more. With short keys, that is about 70."""
_ATTEMPTS: Final = 4
"""Writes of one bucket that may meet a sweep, or an earlier activation's late write."""


def path_of(text: str) -> str:
    """Return the digits that place an actor among the buckets' IDs, or a key in its actor's trie."""
    return blake2b(text.encode(errors="surrogatepass"), digest_size=16).hexdigest()


def buckets_of(actor: str) -> str:
    """Return the start of the IDs of an actor's buckets."""
    return f"{BUCKETS}{path_of(actor)}/"


def _bucket(actor: str, path: str) -> str:
    return buckets_of(actor) + path


def _by_path(receipts: Mapping[str, Receipt], depth: int) -> dict[str, dict[str, Receipt]]:
    by_path: dict[str, dict[str, Receipt]] = {}
    for key, receipt in receipts.items():
        by_path.setdefault(path_of(key)[:depth], {})[key] = receipt
    return by_path


def read_bucket(record: Record) -> dict[str, Receipt]:
    """Return all receipts of a bucket. Raises :class:`Mismatch`."""
    try:
        with expecting_document():
            stored = read_json(record.data)
            if stored["format"] != _FORMAT:
                raise Mismatch(f"it has format {stored['format']!r:.20}, and this release reads only {_FORMAT}")
            return receipts_in("keys", stored["keys"]) if "keys" in stored else {}
    except Mismatch as error:
        raise Mismatch(f"the record {record.actor} with earlier idempotency keys cannot be read: {error}") from None


def _unexpired(receipts: Mapping[str, Receipt], now: int) -> dict[str, Receipt]:
    return {key: receipt for key, receipt in receipts.items() if receipt.at > now - KEY_RETENTION}


def _data(receipts: Mapping[str, Receipt]) -> bytes:
    return f'{{"format":{_FORMAT}{Table.of(receipts).field("keys")}}}'.encode()


async def find(store: StateStore, actor: str, key: str, now: int) -> Receipt | None:
    """Return the receipt of an evicted key, or None. Raises :class:`Mismatch`, and the errors of the store."""
    digits = path_of(key)
    for depth in range(1, len(digits) + 1):
        record = await store.load(_bucket(actor, digits[:depth]))
        if record is None:
            break
        if (receipt := _unexpired(read_bucket(record), now).get(key)) is not None:
            return receipt
    return None


async def keep(store: StateStore, actor: str, receipts: Mapping[str, Receipt], now: int, depth: int = 1) -> None:
    """Copy committed receipts to an actor's buckets. Raises :class:`Mismatch`, and the errors of the store."""
    by_path = _by_path(receipts, depth)

    async def keep_below(path: str) -> None:
        if rest := await _fill(store, _bucket(actor, path), by_path[path], now):
            await keep(store, actor, rest, now, depth + 1)

    await gather(keep_below, [(path,) for path in by_path])


async def _fill(store: StateStore, bucket: str, receipts: Mapping[str, Receipt], now: int) -> dict[str, Receipt]:
    """Add receipts to a bucket until it is full, and return the others."""
    for _ in range(_ATTEMPTS):
        record = await store.load(bucket)
        stored = {} if record is None else read_bucket(record)
        kept = _unexpired(stored, now)
        size = len(record.data) if record is not None and len(kept) == len(stored) else Table.of(kept).size
        rest = _add(kept, size, receipts)
        try:
            if kept != stored:
                await store.commit([Write(bucket, 0 if record is None else record.version, 0, _data(kept))])
        except Conflict:
            continue
        return rest
    raise Conflict(f"another writer keeps changing {bucket}")


def _add(kept: dict[str, Receipt], size: int, receipts: Mapping[str, Receipt]) -> dict[str, Receipt]:
    """Add receipts to those of a bucket of ``size`` bytes until it is full, and return the others."""
    rest = {}
    for key, receipt in receipts.items():
        if key in kept or size < _FULL:
            kept[key] = receipt
            size += Table.of({key: receipt}).size
        else:
            rest[key] = receipt
    return rest


def new_buckets(actor: str, receipts: Mapping[str, Receipt], depth: int = 1) -> Iterator[Record]:
    """Yield the buckets with these receipts, for an actor that has none yet."""
    for path, some in _by_path(receipts, depth).items():
        kept: dict[str, Receipt] = {}
        rest = _add(kept, 0, some)
        yield Record(_bucket(actor, path), 0, 0, _data(kept))
        yield from new_buckets(actor, rest, depth + 1)


async def remove_expired(store: StateStore, record: Record, now: int) -> None:
    """Remove a bucket's expired receipts. Raises :class:`Mismatch`, and the errors of the store."""
    stored = read_bucket(record)
    if (kept := _unexpired(stored, now)) != stored:
        await store.commit([Write(record.actor, record.version, 0, _data(kept))])
