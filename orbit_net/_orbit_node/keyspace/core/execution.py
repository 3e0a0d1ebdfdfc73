"""Executes etcd write requests (put, delete and transactions) on the MVCC store."""

from __future__ import annotations

import operator
from dataclasses import dataclass
from itertools import islice
from typing import TYPE_CHECKING, Any, Final, TypeAlias, TypeVar

from grpclib.exceptions import GRPCError

from orbit_net._operations.etcd.errors import KEY_NOT_FOUND
from orbit_net._operations.etcd.key_range import bounds
from orbit_net._orbit_node.keyspace.core.mvcc import STEP
from orbit_net._orbit_node.keyspace.core.range_query import read_range
from orbit_net.proto.etcdserverpb import (
    CompareCompareResult,
    CompareCompareTarget,
    DeleteRangeResponse,
    PutResponse,
    ResponseHeader,
    ResponseOp,
    TxnResponse,
)
from orbit_net.proto.mvccpb import KeyValue

if TYPE_CHECKING:
    from collections.abc import Callable, Generator, Iterable, Iterator

    from orbit_net._orbit_node.keyspace.core.leases import Leases
    from orbit_net._orbit_node.keyspace.core.mvcc import MvccStore
    from orbit_net.proto.etcdserverpb import Compare, DeleteRangeRequest, PutRequest, RequestOp, TxnRequest


Result = TypeVar("Result")
Steps: TypeAlias = "Generator[int, None, Result]"
"""Work that can be suspended: yields the number of keys of each step, and returns the result."""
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


def complete(steps: Steps[Result]) -> Result:
    """Run all steps and return the result."""
    try:
        while True:
            next(steps)
    except StopIteration as end:
        result: Result = end.value
        return result


class Execution:
    """Executes write requests on the store and the leases. A rejected request changes nothing.

    The changes stay uncommitted until :meth:`MvccStore.commit` makes them a revision.
    """

    def __init__(self, versions: MvccStore, leases: Leases) -> None:
        self._versions = versions
        self._leases = leases

    def put(self, request: PutRequest) -> PutResponse:
        """Write one key. Raises :class:`GRPCError` for an unknown lease, or ``ignore_*`` on a missing key."""
        self._leases.check(request.lease)  # etcd checks this first here, but last in a transaction
        self._check_put(request)
        return self._put(request)

    def delete_range(self, request: DeleteRangeRequest) -> Steps[DeleteRangeResponse]:
        """Delete keys."""
        start, end = bounds(request.key, request.range_end)
        answer = DeleteRangeResponse()
        while pairs := self._versions.range(start, end, limit=STEP):
            self._delete(pairs)
            answer.deleted += len(pairs)
            if request.prev_kv:
                answer.prev_kvs += pairs
            yield len(pairs)
        answer.header = self._header()
        return answer

    def delete_leased(self, lease: int) -> Steps[None]:
        """Delete the keys of a lease."""
        keys = yield from self._leases.sort_keys(lease)
        while pairs := [self._versions.keys[key][-1] for key in islice(keys, STEP)]:
            self._delete(pairs)
            yield len(pairs)

    def _delete(self, pairs: list[KeyValue]) -> None:
        self._versions.delete([pair.key for pair in pairs])
        for pair in pairs:
            self._leases.detach(pair)

    def txn(self, request: TxnRequest) -> Steps[TxnResponse]:
        """Evaluate the comparisons and run the success or failure operations. Raises :class:`GRPCError`."""
        branch = yield from self._choose(request)
        # As in etcd, validate everything before changing anything, and writes before reads.
        for operation in branch.operations():
            if operation.request_put is not None:
                self._check_put(operation.request_put)
        for operation in branch.operations():
            reading = operation.request_range
            if reading is not None and reading.revision:
                self._versions.check(reading.revision)
        answer = yield from self._do_all(branch)
        answer.header = self._header()
        return answer

    def _header(self) -> ResponseHeader:
        return ResponseHeader(revision=self._versions.revision + bool(self._versions.open))

    def _check_put(self, request: PutRequest) -> None:
        if (request.ignore_value or request.ignore_lease) and self._versions.get(request.key) is None:
            raise GRPCError(*KEY_NOT_FOUND)
        self._leases.check(request.lease)

    def _put(self, request: PutRequest) -> PutResponse:
        key, revision = request.key, self._versions.revision + 1
        before = self._versions.get(key)
        pair = KeyValue(
            key=key,
            create_revision=revision if before is None else before.create_revision,
            mod_revision=revision,
            version=1 if before is None else before.version + 1,
            value=before.value if request.ignore_value and before is not None else request.value,
            lease=before.lease if request.ignore_lease and before is not None else request.lease,
        )
        self._versions.record(pair)
        self._leases.move(before, pair)
        answer = PutResponse(header=ResponseHeader(revision=revision))
        if request.prev_kv:
            answer.prev_kv = before
        return answer

    # --- transactions ----------------------------------------------------------------------------

    def _choose(self, request: TxnRequest) -> Steps[_Branch]:
        """Select the operations to run, including those of nested transactions."""
        branch = _Branch(succeeded=True, chosen=[])
        for compare in request.compare:
            if compare.range_end:
                yield self._versions.count(*bounds(compare.key, compare.range_end))
            if not holds(self._versions, compare):
                branch.succeeded = False
                break
        for operation in request.success if branch.succeeded else request.failure:
            inner = None if operation.request_txn is None else (yield from self._choose(operation.request_txn))
            branch.chosen.append((operation, inner))
        return branch

    def _do_all(self, branch: _Branch) -> Steps[TxnResponse]:
        answers = []
        for operation, inner in branch.chosen:
            answers.append((yield from self._do(operation, inner)))
        return TxnResponse(header=ResponseHeader(), succeeded=branch.succeeded, responses=answers)

    def _do(self, operation: RequestOp, inner: _Branch | None) -> Steps[ResponseOp]:
        if inner is not None:
            return ResponseOp(response_txn=(yield from self._do_all(inner)))
        if operation.request_put is not None:
            return ResponseOp(response_put=self._put(operation.request_put))
        if operation.request_delete_range is not None:
            return ResponseOp(response_delete_range=(yield from self.delete_range(operation.request_delete_range)))
        assert operation.request_range is not None
        answer = read_range(self._versions, operation.request_range)
        if operation.request_range.range_end:
            yield answer.count
        return ResponseOp(response_range=answer)


@dataclass(slots=True)
class _Branch:
    """The selected branch of a transaction, with that of each nested transaction."""

    succeeded: bool
    chosen: list[tuple[RequestOp, _Branch | None]]

    def operations(self) -> Iterator[RequestOp]:
        """Yield the operations in order, flattening nested transactions."""
        for operation, inner in self.chosen:
            inside: Iterable[RequestOp] = (operation,) if inner is None else inner.operations()
            yield from inside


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
    if len(pairs) == 1:  # each save of an actor has two such comparisons, on each node
        return result(getattr(pairs[0], field), wanted)
    return all(result(getattr(pair, field), wanted) for pair in pairs)
