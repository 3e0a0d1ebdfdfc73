"""A small request cannot make a node read the same keys thousands of times."""

from functools import cache

import pytest
from grpclib.exceptions import GRPCError

from orbit_net._orbit_node.keyspace.core.commands import encode_request
from orbit_net._orbit_node.keyspace.core.execution import complete
from orbit_net._orbit_node.keyspace.core.request_cost import OF_ANYONE, OF_CLIENTS, check_cost, check_parts
from orbit_net.keyspace import Keyspace
from orbit_net.proto.etcdserverpb import (
    Compare,
    CompareCompareResult,
    PutRequest,
    RangeRequest,
    RangeRequestSortOrder,
    RequestOp,
    TxnRequest,
)
from orbit_net.proto.mvccpb import KeyValue

KEYS = {"key": b"k", "range_end": b"l"}
SORTED = RangeRequest(**KEYS, limit=1, sort_order=RangeRequestSortOrder.DESCEND)
EXISTS = Compare(**KEYS, result=CompareCompareResult.GREATER, version=0)
PUT = RequestOp(request_put=PutRequest(key=b"z"))


def filled():
    keyspace = Keyspace()
    for key, value in [(b"big", bytes(700_000)), *((b"k%05d" % number, b"") for number in range(15_000))]:
        keyspace.versions.record(KeyValue(key=key, value=value, create_revision=2, mod_revision=2, version=1))
    keyspace.versions.commit()
    return keyspace


shared = cache(filled)


def nested(inner, times=60):
    return TxnRequest(success=[RequestOp(request_txn=inner)] * times)


def reading(read, times=60):
    return TxnRequest(success=[RequestOp(request_range=read)] * times)


@pytest.mark.parametrize("limits", [OF_ANYONE, OF_CLIENTS], ids=["anyone", "clients"])
@pytest.mark.parametrize(
    ("request_", "excess"),
    [
        (nested(reading(SORTED)), "visit"),
        (nested(reading(RangeRequest(**KEYS, count_only=True, revision=2))), "visit"),
        (nested(TxnRequest(compare=[EXISTS] * 60)), "visit"),
        (nested(reading(RangeRequest(key=b"big"))), "return"),
    ],
    ids=["sorted", "history", "comparisons", "values"],
)
def test_repeated_reads_are_rejected(request_, excess, limits):
    with pytest.raises(GRPCError, match=f"the request would {excess} more than"):
        check_cost(shared().versions, request_, limits)


@pytest.mark.parametrize(
    "request_",
    [
        RangeRequest(**KEYS),
        reading(RangeRequest(key=b"big"), 64),
        reading(RangeRequest(**KEYS, limit=100), 128),
        nested(reading(RangeRequest(key=b"k00001"))),
        TxnRequest(compare=[EXISTS] * 10, success=[PUT, RequestOp(request_range=SORTED)]),
    ],
    ids=["range", "values", "pages", "nested", "lock"],
)
def test_ordinary_requests_pass(request_):
    assert check_cost(shared().versions, request_, OF_CLIENTS) is None


def test_without_protection_a_single_range_has_no_limit():
    limits = OF_ANYONE._replace(keys=10, size=1_000)
    request = TxnRequest(
        success=[RequestOp(request_range=RangeRequest(**KEYS)), *reading(RangeRequest(b"z"), 2).success]
    )
    assert check_cost(shared().versions, request, limits) is None


def test_transaction_of_too_many_parts_is_rejected_before_it_is_checked():
    check_parts(nested(reading(SORTED)), OF_CLIENTS)
    with pytest.raises(GRPCError, match="more than 10000 operations"):
        check_parts(nested(nested(reading(SORTED, 40), 40), 40), OF_CLIENTS)


@pytest.mark.slow
def test_transaction_yields_between_its_ranges_with_the_same_result():
    command = encode_request(TxnRequest(compare=[EXISTS] * 3, success=[*reading(SORTED, 4).success, PUT]))
    assert list(filled()._apply_steps(1, command)).count(15_000) == 7
    answer = complete(filled()._apply_steps(1, command))
    assert answer.succeeded
    assert [each.response_range.kvs[0].key for each in answer.responses[:4]] == [b"k14999"] * 4
