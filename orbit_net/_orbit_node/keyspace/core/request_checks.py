"""Stateless validation of etcd requests, done before they are proposed to Raft."""

from __future__ import annotations

from bisect import bisect_right
from operator import itemgetter
from typing import TYPE_CHECKING, Final

from grpclib.exceptions import GRPCError

from orbit_net._operations.etcd.errors import (
    DUPLICATE_KEY,
    EMPTY_KEY,
    KEY_NOT_FOUND,
    LEASE_PROVIDED,
    TOO_MANY_OPERATIONS,
    VALUE_PROVIDED,
)

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from orbit_net.proto.etcdserverpb import DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest


_OPERATIONS: Final = 128
"""Maximum operations or comparisons per transaction (etcd's default). A nested one gets what its parent leaves."""


def check_key(request: RangeRequest | DeleteRangeRequest) -> None:
    """Raise :class:`GRPCError` if the request has no key."""
    if not request.key:
        raise GRPCError(*EMPTY_KEY)


def check_put(request: PutRequest) -> None:
    """Raise :class:`GRPCError` for a put without a key, or with both a value or lease and its ``ignore_*`` flag."""
    if not request.key:
        raise GRPCError(*EMPTY_KEY)
    if request.ignore_value and request.value:
        raise GRPCError(*VALUE_PROVIDED)
    if request.ignore_lease and request.lease:
        raise GRPCError(*LEASE_PROVIDED)


def check_txn(request: TxnRequest) -> None:
    """Raise :class:`GRPCError` for a transaction that is too large, malformed, or changes a key twice."""
    _check_parts(request, _OPERATIONS)
    _written(request.success)
    _written(request.failure)


def _check_parts(request: TxnRequest, limit: int) -> None:
    size = max(len(request.compare), len(request.success), len(request.failure))
    if size > limit:
        raise GRPCError(*TOO_MANY_OPERATIONS)
    if not all(compare.key for compare in request.compare):
        raise GRPCError(*EMPTY_KEY)
    for operation in (*request.success, *request.failure):
        if operation.request_range is not None:
            check_key(operation.request_range)
        elif operation.request_put is not None:
            check_put(operation.request_put)
        elif operation.request_delete_range is not None:
            check_key(operation.request_delete_range)
        elif operation.request_txn is not None:
            _check_parts(operation.request_txn, limit - size)
        else:
            raise GRPCError(*KEY_NOT_FOUND)


class _Deleted:
    """A sorted set of merged key ranges that a transaction deletes, with fast membership tests."""

    def __init__(self) -> None:
        self.ranges: list[tuple[bytes, bytes]] = []

    def add(self, ranges: Iterable[tuple[bytes, bytes]]) -> None:
        joined: list[tuple[bytes, bytes]] = []
        for start, end in sorted((*self.ranges, *ranges)):
            if joined and start <= joined[-1][1]:
                joined[-1] = joined[-1][0], max(joined[-1][1], end)
            elif start < end:
                joined.append((start, end))
        self.ranges = joined

    def __contains__(self, key: bytes) -> bool:
        place = bisect_right(self.ranges, key, key=itemgetter(0))
        return bool(place) and key < self.ranges[place - 1][1]


def _written(operations: list[RequestOp]) -> tuple[set[bytes], _Deleted]:
    """Return the keys that the operations put and delete. Raises for a key that is in both, or is put twice.

    The two branches of a nested transaction may put the same key. As in etcd, two conflicts are allowed and run in
    order: deleting what an earlier nested transaction put, and a deletion without an upper bound.
    """
    deleted = _Deleted()
    written: set[bytes] = set()
    if not operations:
        return written, deleted
    deletions = [one.request_delete_range for one in operations if one.request_delete_range is not None]
    if deletions:
        deleted.add((one.key, one.range_end or one.key + b"\0") for one in deletions)
    for inner in [one.request_txn for one in operations if one.request_txn is not None]:
        halves = [_written(inner.success), _written(inner.failure)]
        either = halves[0][0] | halves[1][0]
        _check_new(either, written, deleted)
        written |= either
        for _, gone in halves:
            if gone.ranges:
                deleted.add(gone.ranges)
    for put in [one.request_put for one in operations if one.request_put is not None]:
        _check_new((put.key,), written, deleted)
        written.add(put.key)
    return written, deleted


def _check_new(keys: Iterable[bytes], written: set[bytes], deleted: _Deleted) -> None:
    for key in keys:
        if key in written or (deleted.ranges and key in deleted):
            raise GRPCError(*DUPLICATE_KEY)


def operations_of(request: TxnRequest) -> Iterator[RequestOp]:
    """Yield the operations of both branches of a transaction, including nested ones."""
    for operation in (*request.success, *request.failure):
        if operation.request_txn is None:
            yield operation
        else:
            yield from operations_of(operation.request_txn)
