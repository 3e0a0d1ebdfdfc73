"""Transactions that are invalid whatever the store holds."""

import pytest
from grpclib.exceptions import GRPCError

from orbit_net._cluster.keyspace.core.request_checks import check_txn
from orbit_net.proto.etcdserverpb import Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest


def put(key, **options):
    return RequestOp(request_put=PutRequest(key=key, **options))


def delete(key, end=b""):
    return RequestOp(request_delete_range=DeleteRangeRequest(key=key, range_end=end))


def nested(success=(), failure=(), compare=()):
    return RequestOp(request_txn=TxnRequest(list(compare), list(success), list(failure)))


@pytest.mark.parametrize(
    ("operations", "reason"),
    [
        ([put(b"")], "key is not provided"),
        ([RequestOp(request_range=RangeRequest())], "key is not provided"),
        ([nested(compare=[Compare()])], "key is not provided"),
        ([put(b"a", value=b"1", ignore_value=True)], "value is provided"),
        ([put(b"a", lease=1, ignore_lease=True)], "lease is provided"),
        ([RequestOp()], "key not found"),
        ([nested([put(b"%d" % number) for number in range(128)])], "too many operations"),
        ([put(b"a"), put(b"a")], "duplicate key"),
        ([delete(b"a", b"c"), delete(b"b", b"e"), put(b"d")], "duplicate key"),
        ([nested(failure=[put(b"a")]), put(b"a")], "duplicate key"),
        ([nested([delete(b"a")]), put(b"a")], "duplicate key"),
    ],
)
def test_invalid_transaction_is_rejected_in_either_branch(operations, reason):
    for request in (TxnRequest(success=operations), TxnRequest(failure=operations)):
        with pytest.raises(GRPCError, match=reason):
            check_txn(request)


def test_both_branches_of_a_nested_transaction_may_write_one_key():
    assert check_txn(TxnRequest(success=[nested([put(b"a")], [put(b"a")]), delete(b"c", b"b"), put(b"c")])) is None
