"""Execution of an etcd range request: filtering, sorting and limiting."""

from __future__ import annotations

from operator import attrgetter
from typing import TYPE_CHECKING, Final

from orbit_net._operations.etcd.key_range import bounds
from orbit_net.proto.etcdserverpb import (
    RangeRequestSortOrder,
    RangeRequestSortTarget,
    RangeResponse,
    ResponseHeader,
)
from orbit_net.proto.mvccpb import KeyValue

if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any

    from orbit_net._orbit_node.keyspace.core.mvcc import MvccStore
    from orbit_net.proto.etcdserverpb import RangeRequest


_SORTED_BY: Final[dict[RangeRequestSortTarget, Callable[[KeyValue], Any]]] = {
    RangeRequestSortTarget.KEY: attrgetter("key"),
    RangeRequestSortTarget.VERSION: attrgetter("version"),
    RangeRequestSortTarget.CREATE: attrgetter("create_revision"),
    RangeRequestSortTarget.MOD: attrgetter("mod_revision"),
    RangeRequestSortTarget.VALUE: attrgetter("value"),
}


def read_range(versions: MvccStore, request: RangeRequest) -> RangeResponse:
    """Execute a range request. Raises :class:`GRPCError` for a compacted or future revision.

    The result includes the current command's uncommitted changes, unless the request names a revision.
    """
    now = versions.revision + bool(versions.open)
    answer = RangeResponse(header=ResponseHeader(revision=now))
    revision = request.revision if request.revision > 0 else None
    if revision is not None:
        versions.check(revision)
        if revision == now:
            revision = None
    if not request.range_end and revision is None:  # the common case: a single key
        pair = versions.get(request.key)
        pairs = [] if pair is None else [pair]
        answer.count = len(pairs)
    else:
        start, end = bounds(request.key, request.range_end)
        answer.count = versions.count(start, end, revision)
        pairs = [] if request.count_only else versions.range(start, end, revision, keys_to_read(request))
    if request.count_only:
        return answer
    pairs = _chosen(request, pairs)
    if 0 < request.limit < len(pairs):
        pairs, answer.more = pairs[: request.limit], True
    answer.kvs = [_without_value(pair) for pair in pairs] if request.keys_only else pairs
    return answer


def keys_to_read(request: RangeRequest) -> int | None:
    """Return how many keys to read, or None for all. One extra key shows whether there are more."""
    chosen = request.min_mod_revision or request.max_mod_revision
    chosen = chosen or request.min_create_revision or request.max_create_revision
    if request.limit <= 0 or chosen or request.sort_order != RangeRequestSortOrder.NONE:
        return None
    return request.limit + 1


def _chosen(request: RangeRequest, pairs: list[KeyValue]) -> list[KeyValue]:
    if request.max_mod_revision:
        pairs = [pair for pair in pairs if pair.mod_revision <= request.max_mod_revision]
    if request.min_mod_revision:
        pairs = [pair for pair in pairs if pair.mod_revision >= request.min_mod_revision]
    if request.max_create_revision:
        pairs = [pair for pair in pairs if pair.create_revision <= request.max_create_revision]
    if request.min_create_revision:
        pairs = [pair for pair in pairs if pair.create_revision >= request.min_create_revision]
    # The keys are already in ascending key order. As in etcd, a sort target without an order sorts ascending.
    order, target = request.sort_order, request.sort_target
    descending = order == RangeRequestSortOrder.DESCEND
    if (target != RangeRequestSortTarget.KEY or descending) and target in _SORTED_BY:
        return sorted(pairs, key=_SORTED_BY[target], reverse=descending)
    return pairs


def _without_value(pair: KeyValue) -> KeyValue:
    return KeyValue(
        key=pair.key,
        create_revision=pair.create_revision,
        mod_revision=pair.mod_revision,
        version=pair.version,
        lease=pair.lease,
    )
