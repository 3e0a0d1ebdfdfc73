"""Random etcd requests and normalized responses, for differential tests."""

from dataclasses import fields, is_dataclass

from orbit_net.errors import RpcError
from orbit_net.proto.etcdserverpb import (
    CompactionRequest,
    Compare,
    CompareCompareResult,
    CompareCompareTarget,
    DeleteRangeRequest,
    LeaseGrantRequest,
    LeaseLeasesRequest,
    LeaseRevokeRequest,
    LeaseTimeToLiveRequest,
    PutRequest,
    RangeRequest,
    RangeRequestSortOrder,
    RangeRequestSortTarget,
    RequestOp,
    ResponseHeader,
    TxnRequest,
    WatchCreateRequest,
    WatchProgressRequest,
    WatchRequest,
)
from orbit_net.proto.etcdserverpb.services import KvStub, LeaseStub, WatchStub

KEYS = [b"a", b"ab", b"b", b"b\0", b"ba", b"c", b"\xff", b"\xff\xff"]
"""Fewer than twelve: etcd's sorting keeps the order of equals up to there."""
ENDS = [*KEYS, b"", b"", b"", b"\0", b"\0", b"d"]
VALUES = [b"", b"1", b"2", b"\0\xff"]
LEASES = [0, 0, 0, 7, 8, 9]
TARGETS = {
    "version": CompareCompareTarget.VERSION,
    "create_revision": CompareCompareTarget.CREATE,
    "mod_revision": CompareCompareTarget.MOD,
    "value": CompareCompareTarget.VALUE,
    "lease": CompareCompareTarget.LEASE,
}


def normalized(message):
    """Return a response as plain data, without member-specific IDs and the Raft term."""
    if isinstance(message, ResponseHeader):
        return message.revision
    if isinstance(message, list):
        return [normalized(one) for one in message]
    if is_dataclass(message):
        values = {field.name: getattr(message, field.name) for field in fields(message)}
        return {name: normalized(value) for name, value in values.items() if value not in (None, 0, b"", "", False, [])}
    return message


class Requests:
    """Generates requests from ``random``. ``revision`` approximates the store's revision."""

    def __init__(self, random):
        self._random = random
        self._choose = random.choice
        self.revision = 1

    def _rarely(self, value, otherwise=0, odds=0.15):
        return value if self._random.random() < odds else otherwise

    def _past(self):
        return max(0, self.revision + self._random.randint(-12, 1))

    def put(self):
        """Return a put request, possibly with an unknown lease or without a value."""
        keep_value, keep_lease = self._rarely(True, False), self._rarely(True, False)
        return PutRequest(
            key=self._rarely(b"", self._choose(KEYS), 0.02),
            value=b"" if keep_value and self._random.random() < 0.9 else self._choose(VALUES),
            lease=0 if keep_lease and self._random.random() < 0.9 else self._choose(LEASES),
            prev_kv=self._rarely(True, False, 0.5),
            ignore_value=keep_value,
            ignore_lease=keep_lease,
        )

    def range(self):
        """Return a range request with random options."""
        return RangeRequest(
            key=self._rarely(b"", self._choose([*KEYS, b"\0"]), 0.02),
            range_end=self._choose(ENDS),
            limit=self._rarely(self._random.randint(1, 4), odds=0.4),
            revision=self._rarely(self._past(), odds=0.4),
            sort_order=self._rarely(self._choose(list(RangeRequestSortOrder)), RangeRequestSortOrder.NONE, 0.4),
            sort_target=self._rarely(self._choose(list(RangeRequestSortTarget)), RangeRequestSortTarget.KEY, 0.4),
            serializable=self._rarely(True, False),
            keys_only=self._rarely(True, False),
            count_only=self._rarely(True, False),
            min_mod_revision=self._rarely(self._past()),
            max_mod_revision=self._rarely(self._past()),
            min_create_revision=self._rarely(self._past()),
            max_create_revision=self._rarely(self._past()),
        )

    def delete(self):
        """Return a delete request, usually for one key."""
        end = self._rarely(self._choose(ENDS), b"", 0.3)
        return DeleteRangeRequest(key=self._choose(KEYS), range_end=end, prev_kv=self._rarely(True, False, 0.5))

    def _compare(self):
        name = self._choose(list(TARGETS))
        wanted = self._choose(VALUES if name == "value" else LEASES if name == "lease" else [0, 1, 2, self._past()])
        return Compare(
            result=self._choose(list(CompareCompareResult)),
            target=TARGETS[name],
            key=self._choose(KEYS),
            range_end=self._rarely(self._choose(ENDS), b""),
            **{name: wanted},
        )

    def _operation(self, depth):
        kind = self._random.random()
        if kind < 0.4:
            return RequestOp(request_put=self.put())
        if kind < 0.65:
            return RequestOp(request_range=self.range())
        if kind < 0.85 or depth > 2:
            return RequestOp(request_delete_range=self.delete())
        return RequestOp() if kind > 0.99 else RequestOp(request_txn=self.txn(depth + 1))

    def txn(self, depth=0):
        """Return a transaction request, possibly nested."""
        count = self._random.randint
        return TxnRequest(
            compare=[self._compare() for _ in range(count(0, 2))],
            success=[self._operation(depth) for _ in range(count(0, 3))],
            failure=[self._operation(depth) for _ in range(count(0, 3))],
        )

    def any(self):
        """Return the name of a stub's method, and a request for it."""
        kind, choose = self._random.random(), self._choose
        if kind < 0.3:
            return "put", self.put()
        if kind < 0.55:
            return "range", self.range()
        if kind < 0.65:
            return "delete_range", self.delete()
        if kind < 0.88:
            return "txn", self.txn()
        if kind < 0.90:
            return "compact", CompactionRequest(revision=self._past(), physical=True)
        if kind < 0.94:
            return "lease_grant", LeaseGrantRequest(id=choose([7, 8, 9]), ttl=choose([100, 1_000, 10_000_000_000]))
        if kind < 0.96:
            return "lease_revoke", LeaseRevokeRequest(id=choose([7, 8, 9]))
        if kind < 0.98:
            return "lease_time_to_live", LeaseTimeToLiveRequest(id=choose([7, 8, 9]), keys=True)
        return "lease_leases", LeaseLeasesRequest()


class Client:
    """Sends requests to one etcd."""

    def __init__(self, channel):
        self._stubs = KvStub(channel), LeaseStub(channel)
        self._watches = WatchStub(channel)

    async def ask(self, method, request):
        """Return the response or the error status."""
        [stub] = [stub for stub in self._stubs if hasattr(stub, method)]
        try:
            answer = normalized(await getattr(stub, method)(request))
        except RpcError as error:
            return error.status, error.message
        if method == "lease_time_to_live" and answer.get("ttl", -1) > 0:
            answer["ttl"], answer["keys"] = "some", sorted(answer.get("keys", []))
        if method == "lease_leases":
            answer["leases"] = sorted(lease["id"] for lease in answer.get("leases", []))
        return answer

    async def history(self, revision, until, **options):
        """Return the watch events of all keys between two revisions, or why the watch failed."""
        events = []
        async with self._watches.watch() as stream:
            create = WatchCreateRequest(key=b"\0", range_end=b"\0", start_revision=revision, **options)
            await stream.send_message(WatchRequest(create_request=create))
            assert (await stream.recv_message()).created
            await stream.send_message(WatchRequest(progress_request=WatchProgressRequest()))
            while True:
                news = await stream.recv_message()
                if news.canceled:
                    return news.compact_revision
                events += normalized(news.events)
                if events and events[-1]["kv"]["mod_revision"] == until:
                    return events
