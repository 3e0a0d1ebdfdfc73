"""The direct encoding of a batch of commits, against the general codec."""

from random import Random

import pytest

from orbit_net._actors.state.store import CommitUnknown, Write
from orbit_net._orbit_node.stores.etcd import StateKeys
from orbit_net._orbit_node.stores.etcd_wire import BatchResponse
from orbit_net._rpc.codec.parser_steps import parser_steps
from orbit_net._rpc.codec.steps import drain
from orbit_net.errors import DecodeError
from orbit_net.proto import etcdserverpb as pb
from support.keyspace_cluster import keyspace_cluster
from support.state_stores import keyspace_store, outcomes

KEYS = StateKeys("/orbit", "default")
Result, Target = pb.CompareCompareResult, pb.CompareCompareTarget


def put(key, value=b""):
    return pb.RequestOp(request_put=pb.PutRequest(key=key, value=value))


def plain_transaction(commit):
    compare, success = [], []
    for actor, version, fence, data, due, previous_due in commit:
        key = KEYS.actors + actor.encode()
        compare.append(pb.Compare(result=Result.EQUAL, target=Target.MOD, key=key, mod_revision=version))
        if version:
            above = b'{"fence":"%019d"' % (fence + 1)
            compare.append(pb.Compare(result=Result.LESS, target=Target.VALUE, key=key, value=above))
        if data is None:
            continue
        time = b"null" if due is None else b"%d" % due
        success.append(put(key, b'{"fence":"%019d","due":%s,"record":%s}' % (fence, time, data)))
        if previous_due not in (None, due):
            deletion = pb.DeleteRangeRequest(key=KEYS.entry(previous_due, actor))
            success.append(pb.RequestOp(request_delete_range=deletion))
        if due not in (None, previous_due):
            success.append(put(KEYS.entry(due, actor)))
    return pb.TxnRequest(compare=compare, success=success)


def random_write(random):
    version = random.choice([-1, 0, 1, 127, 128, 2**31, 2**63 - 1])
    data = random.choice([None, b"", b"1" * random.randrange(200), b"1" * 20_000])
    actor, fence = "A/" + "a" * random.randrange(200), random.choice([0, 7, 2**63 - 1])
    return Write(actor, version, fence, data, *random.choices([None, 0, 12], k=2))


def test_batch_has_the_bytes_of_the_general_codec():
    random = Random(1)
    for _ in range(100):
        commits = [[random_write(random) for _ in range(random.randrange(3))] for _ in range(random.randint(1, 3))]
        success = [pb.RequestOp(request_txn=plain_transaction(commit)) for commit in commits]
        if any(write.data is not None for commit in commits for write in commit):
            success.append(put(KEYS.written, b"id"))
        assert KEYS.encode_batch(commits, b"id") == bytes(pb.TxnRequest(success=success))
        assert KEYS.transaction(commits[0]) == plain_transaction(commits[0])


@pytest.mark.parametrize("revision", [0, 2**40])
def test_response_keeps_the_order_of_repeated_outcomes(revision):
    header = pb.ResponseHeader(revision=revision) if revision else None
    stored = pb.ResponseOp(response_put=pb.PutResponse(header=header))
    saved = pb.ResponseOp(response_txn=pb.TxnResponse(succeeded=True, responses=[stored]))
    checked, rejected = (pb.ResponseOp(response_txn=pb.TxnResponse(succeeded=one)) for one in (True, False))
    responses = [saved, rejected, pb.ResponseOp(), checked, saved, rejected, stored]
    data = bytes(pb.TxnResponse(header=header, succeeded=True, responses=responses))
    assert BatchResponse.FromString(data) == BatchResponse(revision, [True, False, False, True, True, False, False])
    assert drain(parser_steps(BatchResponse.FromString, data, accelerated=True)) == BatchResponse.FromString(data)


@pytest.mark.parametrize("data", [b"\x1a\x05", b"\x1a\x02\x22\x05"])
def test_truncated_response_or_operation_is_rejected(data):
    with pytest.raises(DecodeError):
        BatchResponse.FromString(data)


@pytest.mark.anyio
async def test_version_beyond_64_bits_fails_its_commit_and_not_the_store():
    async with keyspace_cluster() as cluster, keyspace_store(cluster, "a") as store:
        assert await outcomes((store, [Write("A/a", 2**64, 0, b"1")])) == [CommitUnknown]
        assert await store.load("A/a") is None
