"""The state store in etcd, or in the key space, which has the same API.

The store uses these keys::

    <prefix>/<namespace>:state/format            the version of the store's format, in decimal
    <prefix>/<namespace>:state/written           the random ID of the last batch of commits (see below)
    <prefix>/<namespace>:state/actors/<ID>       {"fence":"<token>","due":<number or null>,"record":<data>}
    <prefix>/<namespace>:state/due/<time>/<ID>   empty: an entry of the reminder index

``<ID>`` identifies an actor, and ``<token>`` is the fencing token of its last save. ``<time>`` is when the actor's
earliest reminder is due, in milliseconds since the epoch. ``<token>`` and ``<time>`` are padded with zeros to 19
digits.

These keys are outside the prefix of the actor directory, because every node watches that prefix and would be notified
of every save.

A record's version is the ``mod_revision`` of its key. The fencing token comes first in the value and has a fixed width,
so that etcd can compare tokens by comparing values as bytes.

Commits are sent in *batches*: one etcd transaction, with a nested transaction for each commit. Each batch that saves a
record also puts the batch's random ID into the key ``written``, for two reasons:

- The history of that key shows the ID of the batch that created each revision. So after a lost response, a node can
  determine from the ID whether a write was its own.
- etcd does not check its storage quota for puts in nested transactions, so saves alone would bypass the quota. The put
  to ``written`` is not nested, and so makes etcd check the quota for the batch.

The store uses the directory's endpoints and credentials. Do not edit its values, whose form is fixed.

Every save adds a revision to the history of the keys. The built-in key space compacts that history by itself. With
``[security]``, the key space protects the store's keys. ``snapshot save``, and any request whose range includes those
keys, must present a node's certificate or secret, or come from the node's own machine.
"""

from __future__ import annotations

import re
from contextlib import contextmanager, suppress
from functools import partial
from secrets import token_hex
from typing import TYPE_CHECKING, Final
from urllib.parse import quote, unquote

import anyio

from orbit_net._actors.state.store import CommitFailed, CommitUnknown, Conflict, Due, Record
from orbit_net._base.lru import BoundedDict
from orbit_net._orbit_node.etcd.client import end_of, revision_of
from orbit_net._orbit_node.stores import etcd_wire as wire
from orbit_net._orbit_node.stores.backend import FORMAT, PAGE, Rejected, check_format, rejection
from orbit_net.errors import ConnectError, OrbitError, RpcError, StorageError
from orbit_net.proto.etcdserverpb import RangeRequest, RequestOp, TxnRequest
from orbit_net.proto.etcdserverpb.services import KvStub
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable, Iterator, Mapping, Sequence

    from orbit_net._actors.state.store import Write
    from orbit_net._orbit_node.etcd.client import EtcdClient
    from orbit_net._orbit_node.stores.backend import Commit, Outcome
    from orbit_net.client import CallOptions, Channel
    from orbit_net.proto.etcdserverpb import RangeResponse
    from orbit_net.proto.mvccpb import KeyValue

ANY_RECORD: Final = re.compile(rb"/[^/:]+:state/actors/(?!#)")
"""Part of the key of an actor's record, with any prefix and namespace."""
_RECORD_KEY: Final = re.compile(r"(.*?)/([^/:]+):state/actors/")
_FENCE: Final = b'{"fence":"%019d"'
_VALUE: Final = re.compile(rb'\{"fence":"(\d{19})","due":(null|\d{1,19}),"record":(.*)\}', re.DOTALL)
_ENTRY: Final = re.compile(rb"(\d{19})/([!-~]+)")
_REJECTED: Final = (Status.INVALID_ARGUMENT, Status.PERMISSION_DENIED, Status.UNAUTHENTICATED, Status.UNIMPLEMENTED)
_NOT_PROPOSED: Final = re.compile("etcdserver: (no leader|leader changed|too many requests|the member is not started)")
_OVER_LIMIT: Final = re.compile("etcdserver: (request is too large|too many operations)|grpc: received message larger")
_NO_SPACE: Final = "database space exceeded"
_LISTED: Final = 20_000
"""Keys per response. Of the greatest length, they still fit 64 MiB."""
_SPAN: Final = 4_000
"""Keys in the range that a long scan reads its pages from."""
_SCANS: Final = 64
"""Concurrent scans whose ranges are cached."""


class StateKeys:
    """The keys and values of one namespace. No I/O."""

    def __init__(self, prefix: str, namespace: str) -> None:
        self.root = f"{prefix}/{quote(namespace, safe='')}:state/".encode()
        self.format = self.root + b"format"
        self.written = self.root + b"written"
        self.actors = self.root + b"actors/"
        self.index = self.root + b"due/"

    @classmethod
    def of_record(cls, key: bytes) -> StateKeys | None:
        """Return the keys of the namespace in which ``key`` is that of a record, or None."""
        found = _RECORD_KEY.match(key.decode(errors="replace"))
        return None if found is None else cls(found[1], unquote(found[2]))

    def entry(self, due: int, actor: str) -> bytes:
        """Return a key of the reminder index."""
        return b"%s%019d/%s" % (self.index, due, actor.encode())

    def record(self, pair: KeyValue) -> Record:
        """Decode a record. A value of another form becomes data that its actor cannot read, and fails no other."""
        actor = pair.key[len(self.actors) :].decode(errors="replace")
        found = _VALUE.fullmatch(pair.value)
        if found is None:
            return Record(actor, pair.mod_revision, 0, b"invalid value: " + pair.value)
        return Record(actor, pair.mod_revision, int(found[1]), found[3], None if found[2] == b"null" else int(found[2]))

    def mark(self) -> TxnRequest:
        """Build the transaction that records the format, unless one is recorded."""
        return TxnRequest.parse(wire.if_version(self.format, 0) + wire.put(self.format, b"%d" % FORMAT))

    def transaction(self, commit: Commit) -> TxnRequest:
        """Build the transaction of one commit."""
        return TxnRequest.parse(self._encode(commit))

    def encode_batch(self, commits: Sequence[Commit], batch: bytes) -> bytes:
        """Encode a transaction that nests one for each commit. ``batch`` is its random ID."""
        operations = [wire.nested(self._encode(commit)) for commit in commits]
        if any(write.data is not None for commit in commits for write in commit):
            operations.append(wire.put(self.written, batch))
        return b"".join(operations)

    def _encode(self, commit: Commit) -> bytes:
        compare: list[bytes] = []
        success: list[bytes] = []
        for write in commit:
            key = self.actors + write.actor.encode()
            compare.append(wire.if_version(key, write.version))
            if write.version:
                compare.append(wire.if_below(key, _FENCE % (write.fence + 1)))
            if write.data is not None:
                success += self._operations(key, write)
        return b"".join(compare + success)

    def _operations(self, key: bytes, write: Write) -> Iterator[bytes]:
        due = b"null" if write.due is None else b"%d" % write.due
        yield wire.put(key, b'%s,"due":%s,"record":%s}' % (_FENCE % write.fence, due, write.data))
        if write.previous_due not in (None, write.due):
            yield wire.delete(self.entry(write.previous_due, write.actor))
        if write.due not in (None, write.previous_due):
            yield wire.put(self.entry(write.due, write.actor))


def _versions(commit: Commit, revision: int) -> list[int]:
    return [write.version if write.data is None else revision for write in commit]


def _was_not_applied(error: OrbitError) -> bool:
    """Return whether a write that failed with ``error`` certainly never reached the Raft log, or had no effect."""
    if isinstance(error, ConnectError) or isinstance(error.__cause__, ConnectError):
        return True
    return _is_rejection(error) or (isinstance(error, RpcError) and bool(_NOT_PROPOSED.match(error.message or "")))


def _is_rejection(error: OrbitError) -> bool:
    """Return whether a request was rejected for its size, its keys or its credentials."""
    if isinstance(error.__cause__, UnicodeEncodeError):  # it was never sent
        return True
    return isinstance(error, RpcError) and (error.status in _REJECTED or bool(_OVER_LIMIT.match(error.message or "")))


def _is_of_content(error: OrbitError) -> bool:
    """Return whether a part of a rejected request might be accepted."""
    return _is_rejection(error) and not (isinstance(error, RpcError) and error.status is Status.UNAUTHENTICATED)


class EtcdBackend:
    """A :class:`.backend.StoreBackend` that sends each batch as one nested transaction.

    ``new_client`` is awaited on first use, and returns a client that is not open yet.
    """

    writers = 2

    def __init__(self, name: str, keys: StateKeys, new_client: Callable[[], Awaitable[EtcdClient]]) -> None:
        self.name = name
        self._keys = keys
        self._new_client = new_client
        self._opening = anyio.Lock()
        self._opened: EtcdClient | None = None
        self._scans: BoundedDict[str, bytes] = BoundedDict(_SCANS)
        """By the last ID that a long scan has read, the end of its range; empty if it needs a new one."""

    @property
    def _client(self) -> EtcdClient:
        assert self._opened is not None
        return self._opened

    @contextmanager
    def _translated(self) -> Iterator[None]:
        try:
            yield
        except OrbitError as error:
            kind = Rejected if _is_of_content(error) else StorageError
            raise kind(f"cannot read from {self.name}: {error}") from error

    async def _open(self) -> None:
        async with self._opening:
            self._opened = self._opened or await (await self._new_client()).open()

    async def exists(self) -> bool:
        """Return whether a format is recorded. Unlike :meth:`prepare`, this writes nothing."""
        with self._translated():
            await self._open()
            return bool((await self._client.range(self._keys.format)).kvs)

    async def prepare(self) -> None:
        """Record the format, or check it."""
        with self._translated():
            await self._open()
            # Read first: a store that is full rejects any transaction with a put.
            pairs = (await self._client.range(self._keys.format)).kvs
            if not pairs:
                await self._client.transact(self._keys.mark())
                pairs = (await self._client.range(self._keys.format)).kvs
        check_format(self.name, pairs[0].value.decode(errors="replace") if pairs else None)

    async def aclose(self) -> None:
        """Close the connections."""
        if self._opened is not None:
            await self._opened.aclose()

    async def read(self, actors: Sequence[str]) -> Mapping[str, Record]:
        """Return the records that exist."""
        return {one.actor: one for one in await self._get(self._keys.actors + actor.encode() for actor in actors)}

    read_confirmed = read  # a linearizable read shows only entries that a quorum has stored

    async def _get(self, keys: Iterable[bytes], revision: int = 0) -> list[Record]:
        ranges = [RequestOp(request_range=RangeRequest(key=key, revision=revision)) for key in keys]
        with self._translated():
            answer = await self._client.transact(TxnRequest(success=ranges))
        pairs = (pair for one in answer.responses if one.response_range for pair in one.response_range.kvs)
        return [self._keys.record(pair) for pair in pairs]

    async def write(self, commits: Sequence[Commit]) -> Sequence[Outcome]:
        """Apply the commits. A lost request is resent: its conditions keep it from being applied twice."""
        batch = token_hex(16).encode()
        request = wire.BatchRequest(partial(self._keys.encode_batch, commits, batch))
        in_doubt = 0

        async def send(channel: Channel, options: CallOptions) -> wire.BatchResponse:
            nonlocal in_doubt
            try:
                return await wire.BatchStub(channel).txn(request, **options)
            except OrbitError as error:
                in_doubt += not _was_not_applied(error)
                raise

        try:
            answer = await self._client.ask(send)
        except OrbitError as error:
            text = f"cannot write to {self.name}: {error}"
            # etcd applies the request that fills it, and still reports this error.
            if in_doubt == 1 and isinstance(error, RpcError) and _NO_SPACE in text:
                return [CommitUnknown(text) if one else CommitFailed(text) for one in await self._changes(commits)]
            raise (CommitUnknown if in_doubt else Rejected if _is_of_content(error) else CommitFailed)(text) from error
        outcomes, rejected, doubtful = dict[int, "Outcome"](), list[int](), list[int]()
        for index, (commit, succeeded) in enumerate(zip(commits, answer.succeeded[: len(commits)], strict=True)):
            if succeeded:
                outcomes[index] = _versions(commit, answer.revision)
            else:
                (doubtful if in_doubt and any(write.data is not None for write in commit) else rejected).append(index)
        if doubtful:
            written = await self._written_by(batch, [commits[index] for index in doubtful])
            lost = f"the response of {self.name} to a commit was lost"
            for index in doubtful:
                revisions = [written[w.actor] for w in commits[index] if w.data is not None and w.actor in written]
                outcomes[index] = _versions(commits[index], revisions[0]) if revisions else CommitUnknown(lost)
        if rejected:
            for index, change in zip(rejected, await self._changes([commits[one] for one in rejected]), strict=True):
                outcomes[index] = change or Conflict(f"{commits[index][0].actor} was changed concurrently")
        return [outcomes[index] for index in range(len(commits))]

    async def _written_by(self, batch: bytes, commits: Sequence[Commit]) -> dict[str, int]:
        """Return the versions of those records that an earlier attempt of ``batch`` certainly wrote.

        This happens to the batches in flight whenever the leader dies. Equal data would be no proof, since another
        writer may have made the same change.
        """
        found: dict[str, int] = {}
        with suppress(StorageError):
            versions = {actor: version for actor, (version, _) in (await self._stored(commits)).items()}
            before = {write.version for commit in commits for write in commit}
            for revision in sorted(set(versions.values()) - before):
                pairs = (await self._range(RangeRequest(key=self._keys.written, revision=revision))).kvs
                if pairs and (pairs[0].value, pairs[0].mod_revision) == (batch, revision):
                    found |= {actor: revision for actor, version in versions.items() if version == revision}
        return found

    async def _stored(self, commits: Sequence[Commit]) -> dict[str, tuple[int, int]]:
        """Return the current version and fencing token of the commits' records."""
        actors = [write.actor for commit in commits for write in commit]
        stored: dict[str, tuple[int, int]] = {}
        for start in range(0, len(actors), PAGE):
            found = await self.read(actors[start : start + PAGE])
            stored |= {actor: (record.version, record.fence) for actor, record in found.items()}
        return stored

    async def _changes(self, commits: Sequence[Commit]) -> list[CommitFailed | None]:
        """Return, for each commit, why its conditions do not hold now. Unread records count as changed."""
        with suppress(StorageError):
            stored = await self._stored(commits)
            return [rejection(commit, stored) for commit in commits]
        return [Conflict(f"{commit[0].actor} was changed concurrently") for commit in commits]

    async def _range(self, request: RangeRequest) -> RangeResponse:
        with self._translated():
            return await self._client.ask(lambda channel, options: KvStub(channel).range(request, **options))

    async def due(self, until: int, after: Due | None, limit: int) -> Sequence[Due]:
        """Read the reminder index."""
        keys = self._keys
        start = keys.index if after is None else keys.entry(*after) + b"\0"
        entries = []
        for pair in (await self._range(RangeRequest(key=start, range_end=keys.entry(until + 1, ""), limit=limit))).kvs:
            found = _ENTRY.fullmatch(pair.key, len(keys.index))
            if found is None:
                raise StorageError(f"{self.name} has the invalid key {pair.key!r} in its reminder index: delete it")
            entries.append(Due(int(found[1]), found[2].decode()))
        return entries

    async def scan(self, after: str, limit: int) -> Sequence[Record]:
        """Return the next records in the order of their IDs.

        etcd takes time for all keys of a range, whatever its limit. So that a long scan is not quadratic, it reads from
        a range that ends some thousand keys ahead.
        """
        start, last = self._keys.actors + after.encode() + b"\0", end_of(self._keys.actors)
        end = self._scans.pop(after, last)
        if not end:
            ahead = await self._range(RangeRequest(key=start, range_end=last, limit=_SPAN, keys_only=True))
            end = ahead.kvs[-1].key + b"\0" if ahead.more else last
        answer = await self._range(RangeRequest(key=start, range_end=end, limit=limit))
        if not answer.kvs and end != last:  # its keys were removed meanwhile
            return await self.scan(after, limit)
        records = [self._keys.record(pair) for pair in answer.kvs]
        if end != last:
            self._scans[records[-1].actor] = end if answer.more else b""
        elif answer.count > 2 * _SPAN and limit > 1:  # a skip scan reads one record at a time
            self._scans[records[-1].actor] = b""
        return records

    async def snapshot(self, after: str = "") -> AsyncGenerator[Sequence[Record]]:
        """Yield the records that follow ``after`` at one revision. It fails if that revision is compacted meanwhile."""
        # The keys are listed in large pages, because a range at a revision takes time for all its keys, not its limit.
        first = self._keys.actors + after.encode() + b"\0" if after else self._keys.actors
        request = RangeRequest(key=first, range_end=end_of(self._keys.actors), limit=_LISTED, keys_only=True)
        while (listed := await self._range(request)).kvs:
            request.key, request.revision = listed.kvs[-1].key + b"\0", request.revision or revision_of(listed)
            for start in range(0, len(listed.kvs), PAGE):
                yield await self._get((pair.key for pair in listed.kvs[start : start + PAGE]), request.revision)
