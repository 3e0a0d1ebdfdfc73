"""Estimates what a request would read, so that one that would stop the node is rejected before it runs.

A small request can block a node for a long time: a range of keys is read without yielding to the event loop, and a
nested transaction of 60 kB can repeat such a read 3,600 times. If the transaction also writes, it enters the Raft log,
so it blocks every node, and does so again after each restart.

The cost is checked only before a request is proposed to Raft. A request that is already in the Raft log is never
rejected for its cost, so the check cannot change the result of applying a log.

The default limits are:

==============================================================================================  ==========
Limit                                                                                           Default
==============================================================================================  ==========
keys that one transaction visits, not counting its largest range                                50,000,000
bytes that one transaction returns, not counting its largest range                              2 GiB
operations and comparisons in one transaction, including nested ones                            1,000,000
with ``directory.protected``: keys that a client's range request or whole transaction visits    500,000
with ``directory.protected``: bytes that a client's range request or whole transaction returns  64 MiB
with ``directory.protected``: operations and comparisons in a client's transaction              10,000
==============================================================================================  ==========

The history's limit of 64 MiB counts only the bytes of keys and values. In memory, a full history takes about four times
as much, or 256 MiB.

A low ``limit`` does not always make a range request cheap. The request still visits all keys of its range if it has a
sort order, a filter on revisions or a ``revision``.

A large deletion is applied 1,000 keys at a time. The whole deletion still forms one revision, so other requests wait
until it has finished.
"""

from __future__ import annotations

from heapq import nlargest
from typing import TYPE_CHECKING, Final, NamedTuple

from grpclib.exceptions import GRPCError

from orbit_net._operations.etcd.key_range import bounds
from orbit_net._orbit_node.keyspace.core.range_query import keys_to_read
from orbit_net._orbit_node.keyspace.core.request_checks import operations_of
from orbit_net.proto.etcdserverpb import RangeRequest, TxnRequest
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from orbit_net._orbit_node.keyspace.core.mvcc import MvccStore


class CostLimits(NamedTuple):
    """The limits of one request.

    Attributes:
        parts: The operations and comparisons of a transaction, with the nested ones.
        keys: The keys that it may visit.
        size: The bytes that it may return.
        spares_largest: Whether its most expensive operation does not count, so that only repetition is limited.
        unseen_keys: The keys that are added to each range of a write. Earlier writes may not be applied yet.
    """

    parts: int
    keys: int
    size: int
    spares_largest: bool
    unseen_keys: int


OF_ANYONE: Final = CostLimits(parts=1_000_000, keys=50_000_000, size=2 * 2**30, spares_largest=True, unseen_keys=0)
"""More would hold a node for about 20 s, which costs it its lease. Anything less may have worked for a program."""
OF_CLIENTS: Final = CostLimits(parts=10_000, keys=500_000, size=64 * 2**20, spares_largest=False, unseen_keys=3_000)
"""With ``directory.protected``: about a quarter of a second. A write may still compare 128 short ranges."""

_COUNTED_TOGETHER: Final = 1_000
"""Keys that are counted in the time of visiting one."""
_WHOLE_RANGE: Final = "with a sort order, a filter or a revision, a range visits all its keys despite its limit"
_PER_KEY: Final = 200
"""Bytes that take as long to encode as the other fields of a returned key."""


def check_parts(request: TxnRequest, limits: CostLimits) -> None:
    """Raise RESOURCE_EXHAUSTED if even checking a transaction would take too long."""
    pending, parts = [request], 0
    while pending:
        one = pending.pop()
        parts += len(one.compare) + len(one.success) + len(one.failure)
        if parts > limits.parts:
            raise _too_costly(f"have more than {limits.parts} operations and comparisons")
        pending += [each.request_txn for each in (*one.success, *one.failure) if each.request_txn is not None]


def check_cost(versions: MvccStore, request: RangeRequest | TxnRequest, limits: CostLimits) -> None:
    """Raise RESOURCE_EXHAUSTED if a request exceeds the limits. Both branches of a transaction count."""
    if isinstance(request, TxnRequest):
        ranges = list(_reads_of(request))
        operations = list(operations_of(request))
        puts = sum(operation.request_put is not None for operation in operations)
        if any(operation.request_range is None for operation in operations):
            puts += limits.unseen_keys
    else:
        ranges = [request]
        puts = 0
    if limits.spares_largest and len(ranges) < 2:
        return
    if _exceeds((_visits(versions, read, puts) for read in ranges), limits.keys, limits):
        raise _too_costly(f"visit more than {limits.keys} keys")
    if _exceeds((_response_size(versions, read) for read in ranges), limits.size, limits):
        raise _too_costly(f"return more than {limits.size} bytes")


def _reads_of(request: TxnRequest) -> Iterator[RangeRequest]:
    """Yield what a transaction reads, each as a range request of the same cost."""
    for compare in request.compare:
        if compare.range_end:  # it visits every key, as a filter does, and returns none
            yield RangeRequest(key=compare.key, range_end=compare.range_end, count_only=True, min_mod_revision=1)
    for operation in (*request.success, *request.failure):
        if operation.request_txn is not None:
            yield from _reads_of(operation.request_txn)
        elif operation.request_range is not None:
            yield operation.request_range


def _exceeds(costs: Iterable[int], limit: int, limits: CostLimits) -> bool:
    """Stop at the limit, since estimating takes time too."""
    total = largest = 0
    for cost in costs:
        total += cost
        if limits.spares_largest:
            largest = max(largest, cost)
        if total - largest > limit:
            return True
    return False


def _visits(versions: MvccStore, read: RangeRequest, puts: int) -> int:
    if not read.range_end:
        return 1
    start, end = bounds(read.key, read.range_end)
    if read.revision > 0:
        return versions.count_with_deleted(start, end) + puts
    keys = versions.count(start, end) + puts
    if read.count_only and not read.min_mod_revision:
        return keys // _COUNTED_TOGETHER
    return min(keys, keys_to_read(read) or keys) + keys // _COUNTED_TOGETHER


def _response_size(versions: MvccStore, read: RangeRequest) -> int:
    if read.count_only:
        return 0
    if not read.range_end and read.revision <= 0:  # the common case needs no search
        pair = versions.get(read.key)
        return 0 if pair is None else _PER_KEY + len(pair.key) + len(pair.value)
    revision = read.revision if read.revision > 0 else None
    pairs = versions.range(*bounds(read.key, read.range_end), revision, keys_to_read(read))
    sizes = [_PER_KEY + len(pair.key) + (0 if read.keys_only else len(pair.value)) for pair in pairs]
    return sum(nlargest(read.limit, sizes) if 0 < read.limit < len(sizes) else sizes)


def _too_costly(excess: str) -> GRPCError:
    text = f"etcdserver: the request would {excess}; use narrower ranges or several requests ({_WHOLE_RANGE})"
    return GRPCError(Status.RESOURCE_EXHAUSTED, text)
