"""Evaluation of the comparisons in an etcd transaction."""

from __future__ import annotations

import operator
from typing import TYPE_CHECKING, Any, Final

from orbit_net._cluster.keyspace.core.key_range import bounds
from orbit_net.proto.etcdserverpb import CompareCompareResult, CompareCompareTarget
from orbit_net.proto.mvccpb import KeyValue

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit_net._cluster.keyspace.core.mvcc import MvccStore
    from orbit_net.proto.etcdserverpb import Compare


_RESULTS: Final[dict[CompareCompareResult, Callable[[Any, Any], bool]]] = {
    CompareCompareResult.EQUAL: operator.eq,
    CompareCompareResult.GREATER: operator.gt,
    CompareCompareResult.LESS: operator.lt,
    CompareCompareResult.NOT_EQUAL: operator.ne,
}
_FIELDS: Final = {
    CompareCompareTarget.VERSION: "version",
    CompareCompareTarget.CREATE: "create_revision",
    CompareCompareTarget.MOD: "mod_revision",
    CompareCompareTarget.VALUE: "value",
    CompareCompareTarget.LEASE: "lease",
}
_ABSENT: Final = KeyValue()


def holds(versions: MvccStore, compare: Compare) -> bool:
    """Return whether a comparison holds for every key in its range.

    A missing key has version, revisions and lease 0, and fails every comparison of its value.
    """
    if compare.range_end:
        pairs = versions.range(*bounds(compare.key, compare.range_end))
    else:
        pair = versions.get(compare.key)
        pairs = [] if pair is None else [pair]
    field, result = _FIELDS.get(compare.target), _RESULTS.get(compare.result)
    if not pairs:
        if field == "value":
            return False
        pairs = [_ABSENT]
    if field is None or result is None:  # from a later protocol version; etcd treats both as true
        return True
    wanted = getattr(compare, field)
    if wanted is None:  # an omitted zero value
        wanted = b"" if field == "value" else 0
    return all(result(getattr(pair, field), wanted) for pair in pairs)
