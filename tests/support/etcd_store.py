"""The sans-IO state of the fake etcd: keys with revisions, leases and watch history.

Responses and error messages match etcd 3.4; ``tests/orbit_node/etcd/test_etcd_double.py`` compares the two. Features
that the directory does not use are omitted: users, sorting and limits.
"""

import operator
from dataclasses import replace
from itertools import count

from grpclib.const import Status
from grpclib.exceptions import GRPCError

from orbit_net.proto.etcdserverpb import (
    CompareCompareResult,
    CompareCompareTarget,
    DeleteRangeResponse,
    PutResponse,
    RangeResponse,
    ResponseHeader,
    ResponseOp,
    TxnResponse,
)
from orbit_net.proto.mvccpb import Event, EventEventType, KeyValue

LEAST_LEASE = 2
"""Seconds: etcd makes a shorter lease so long, which comes from the usual time of its elections."""

_HOLDS = {
    CompareCompareResult.EQUAL: operator.eq,
    CompareCompareResult.GREATER: operator.gt,
    CompareCompareResult.LESS: operator.lt,
    CompareCompareResult.NOT_EQUAL: operator.ne,
}
_COMPARED = {
    CompareCompareTarget.VERSION: "version",
    CompareCompareTarget.CREATE: "create_revision",
    CompareCompareTarget.MOD: "mod_revision",
    CompareCompareTarget.VALUE: "value",
    CompareCompareTarget.LEASE: "lease",
}


def covers(start, end, key):
    """Whether a range has a key; no ``end`` means one key, a zero byte all from ``start`` on."""
    if not end:
        return key == start
    return start <= key and (end == b"\0" or key < end)


def is_serializable(request):
    """Whether a member serves a transaction from its own keys, without Raft."""
    reads = [one.request_range for one in (*request.success, *request.failure)]
    return bool(reads) and all(one is not None and one.serializable for one in reads)


class Lease:
    """A lease's TTL, expiry time and attached keys."""

    def __init__(self, ttl, ends):
        self.ttl = ttl
        self.ends = ends
        self.keys = set()


class EtcdStore:
    """``history`` has ``(revision, events)`` of each change since ``compacted``; ``changed()`` is called after each.

    ``lag()`` returns by how many revisions the member that serves a transaction of serializable reads is behind.
    """

    def __init__(self):
        self.revision = 1
        self.keys = {}
        self.leases = {}
        self.history = []
        self.compacted = 0
        self.changed = lambda: None
        self.lag = lambda: 0
        self._numbers = count(0x1000)

    @property
    def header(self):
        """Return the response header."""
        return self._header(())

    def _header(self, events):
        """Return the response header within a change that has produced ``events`` so far."""
        return ResponseHeader(cluster_id=1, member_id=1, revision=self.revision + bool(events), raft_term=2)

    # --- keys ------------------------------------------------------------------------------------

    def range(self, request, events=()):
        """Read a range at the current revision."""
        if request.revision > self.revision:
            raise GRPCError(Status.OUT_OF_RANGE, "etcdserver: mvcc: required revision is a future revision")
        if 0 < request.revision < self.revision:
            raise NotImplementedError("the double has no past to read")
        if not request.key:
            raise GRPCError(Status.INVALID_ARGUMENT, "etcdserver: key is not provided")
        found = self._found(request)
        return RangeResponse(header=self._header(events), kvs=found, count=len(found))

    def _found(self, request):
        if not request.range_end:
            pair = self.keys.get(request.key)
            return [] if pair is None else [pair]
        return [self.keys[key] for key in sorted(self.keys) if covers(request.key, request.range_end, key)]

    def put(self, request):
        self._check_put(request)
        return self._commit(lambda events: self._put(request, events))

    def delete_range(self, request):
        return self._commit(lambda events: self._delete(request, events))

    def txn(self, request):
        """Execute a transaction in one revision."""
        store = self._as_it_was(self.lag()) if is_serializable(request) else self
        act = store._plan(request)
        return store._commit(act)

    def _as_it_was(self, lag):
        """Return a copy of the keys without the last ``lag`` revisions, as far as the history reaches."""
        past = EtcdStore()
        past.revision, past.keys = self.revision, dict(self.keys)
        for revision, events in reversed(self.history[max(0, len(self.history) - lag) :]):
            past.revision = revision - 1
            for event in reversed(events):
                if event.prev_kv is None:
                    del past.keys[event.kv.key]
                else:
                    past.keys[event.kv.key] = event.prev_kv
        return past

    def _plan(self, request):
        """Evaluate the comparisons, also those of nested transactions, and return a function that does the rest."""
        succeeded = all(map(self._holds, request.compare))
        operations = request.success if succeeded else request.failure
        _check_keys([one.request_put.key for one in operations if one.request_put is not None])
        for one in operations:
            if one.request_put is not None:
                self._check_put(one.request_put)
        plans = [None if one.request_txn is None else self._plan(one.request_txn) for one in operations]

        def act(events):
            responses = [self._do(one, plan, events) for one, plan in zip(operations, plans, strict=True)]
            return TxnResponse(header=ResponseHeader(), succeeded=succeeded, responses=responses)

        return act

    def _do(self, operation, plan, events):
        if operation.request_range is not None:
            return ResponseOp(response_range=self.range(operation.request_range, events))
        if operation.request_put is not None:
            return ResponseOp(response_put=self._put(operation.request_put, events))
        if operation.request_delete_range is not None:
            return ResponseOp(response_delete_range=self._delete(operation.request_delete_range, events))
        return ResponseOp(response_txn=plan(events))

    def _holds(self, compare):
        pair = self.keys.get(compare.key)
        if compare.range_end:
            raise NotImplementedError("the double compares single keys")
        if pair is None:
            if compare.target is CompareCompareTarget.VALUE:
                return False
            pair = KeyValue()
        name = _COMPARED[compare.target]
        # Of the numbers that were not set, none is sent: they are 0.
        wanted = getattr(compare, name)
        return _HOLDS[compare.result](
            getattr(pair, name), (b"" if name == "value" else 0) if wanted is None else wanted
        )

    def _check_put(self, request):
        if not request.key:
            raise GRPCError(Status.INVALID_ARGUMENT, "etcdserver: key is not provided")
        if request.lease and request.lease not in self.leases:
            raise GRPCError(Status.NOT_FOUND, "etcdserver: requested lease not found")

    def _commit(self, act):
        """Do what changes keys; all changes of one action have one revision."""
        events = []
        answer = act(events)
        if events:
            self.revision += 1
            self.history.append((self.revision, events))
        answer.header = self.header
        if events:
            self.changed()
        return answer

    def _put(self, request, events):
        before, revision = self.keys.get(request.key), self.revision + 1
        pair = KeyValue(
            key=request.key,
            value=request.value,
            lease=request.lease,
            mod_revision=revision,
            create_revision=revision if before is None else before.create_revision,
            version=1 if before is None else before.version + 1,
        )
        self._detach(before)
        if request.lease:
            self.leases[request.lease].keys.add(request.key)
        self.keys[request.key] = pair
        events.append(Event(type=EventEventType.PUT, kv=pair, prev_kv=before))
        return PutResponse(header=self._header(events), prev_kv=before if request.prev_kv else None)

    def _delete(self, request, events):
        gone = self._found(request)
        for before in gone:
            self._detach(before)
            del self.keys[before.key]
            name = KeyValue(key=before.key, mod_revision=self.revision + 1)
            events.append(Event(type=EventEventType.DELETE, kv=name, prev_kv=before))
        told = gone if request.prev_kv else []
        return DeleteRangeResponse(header=self._header(events), deleted=len(gone), prev_kvs=told)

    def _detach(self, pair):
        if pair is not None and pair.lease:
            self.leases[pair.lease].keys.discard(pair.key)

    def compact(self, revision):
        """Discard the history before a revision."""
        self.compacted = revision
        self.history = [entry for entry in self.history if entry[0] >= revision]

    def since(self, revision, start, end, *, before):
        """Yield the events of a range from a revision on, in one list for each revision."""
        for when, events in self.history:
            seen = [event for event in events if covers(start, end, event.kv.key)] if when >= revision else []
            if seen:
                yield [event if before else replace(event, prev_kv=None) for event in seen]

    # --- leases ----------------------------------------------------------------------------------

    def grant(self, seconds, number, now):
        """Make a lease and return its number."""
        if number in self.leases:
            raise GRPCError(Status.FAILED_PRECONDITION, "etcdserver: lease already exists")
        number = number or next(self._numbers)
        ttl = max(seconds, LEAST_LEASE)
        self.leases[number] = Lease(ttl, now + ttl)
        return number

    def keep_alive(self, number, now):
        """Renew a lease and return its TTL, or 0 if it does not exist."""
        lease = self.leases.get(number)
        if lease is None or lease.ends <= now:
            return 0
        lease.ends = now + lease.ttl
        return lease.ttl

    def revoke(self, number):
        """End a lease; all its keys go in one revision."""
        lease = self.leases.get(number)
        if lease is None:
            raise GRPCError(Status.NOT_FOUND, "etcdserver: requested lease not found")

        def act(events):
            for key in sorted(lease.keys):
                before = self.keys.pop(key)
                name = KeyValue(key=key, mod_revision=self.revision + 1)
                events.append(Event(type=EventEventType.DELETE, kv=name, prev_kv=before))
            return DeleteRangeResponse()

        del self.leases[number]
        self._commit(act)

    def next_end(self):
        """Return when the next lease runs out, or None."""
        return min((lease.ends for lease in self.leases.values()), default=None)

    def expire(self, now):
        """Expire leases at the earliest permitted time, which is the worst case for clients."""
        for number in [number for number, lease in self.leases.items() if lease.ends <= now]:
            self.revoke(number)

    def renew(self, now):
        """Reset every lease to its full TTL, as a new etcd leader does."""
        for lease in self.leases.values():
            lease.ends = now + lease.ttl


def _check_keys(written):
    if len(set(written)) != len(written):
        raise GRPCError(Status.INVALID_ARGUMENT, "etcdserver: duplicate key given in txn request")
