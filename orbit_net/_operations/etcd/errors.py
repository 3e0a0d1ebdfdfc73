"""etcd's errors, with the exact statuses and messages by which its clients recognise them."""

from __future__ import annotations

from typing import Final

from orbit_net.status import Status

Refusal = tuple[Status, str]
"""The arguments of a :class:`grpclib.GRPCError`."""

EMPTY_KEY: Final[Refusal] = Status.INVALID_ARGUMENT, "etcdserver: key is not provided"
KEY_NOT_FOUND: Final[Refusal] = Status.INVALID_ARGUMENT, "etcdserver: key not found"
VALUE_PROVIDED: Final[Refusal] = Status.INVALID_ARGUMENT, "etcdserver: value is provided"
LEASE_PROVIDED: Final[Refusal] = Status.INVALID_ARGUMENT, "etcdserver: lease is provided"
TOO_MANY_OPERATIONS: Final[Refusal] = Status.INVALID_ARGUMENT, "etcdserver: too many operations in txn request"
DUPLICATE_KEY: Final[Refusal] = Status.INVALID_ARGUMENT, "etcdserver: duplicate key given in txn request"
TOO_LARGE: Final[Refusal] = Status.INVALID_ARGUMENT, "etcdserver: request is too large"
COMPACTED: Final[Refusal] = Status.OUT_OF_RANGE, "etcdserver: mvcc: required revision has been compacted"
FUTURE_REVISION: Final[Refusal] = Status.OUT_OF_RANGE, "etcdserver: mvcc: required revision is a future revision"
NO_SPACE: Final[Refusal] = Status.RESOURCE_EXHAUSTED, "etcdserver: mvcc: database space exceeded"

LEASE_NOT_FOUND: Final[Refusal] = Status.NOT_FOUND, "etcdserver: requested lease not found"
LEASE_EXISTS: Final[Refusal] = Status.FAILED_PRECONDITION, "etcdserver: lease already exists"
LEASE_TOO_LONG: Final[Refusal] = Status.OUT_OF_RANGE, "etcdserver: too large lease TTL"

MEMBER_NOT_FOUND: Final[Refusal] = Status.NOT_FOUND, "etcdserver: member not found"
BAD_URLS: Final[Refusal] = Status.INVALID_ARGUMENT, "etcdserver: given member URLs are invalid"
NOT_LEARNER: Final[Refusal] = Status.FAILED_PRECONDITION, "etcdserver: can only promote a learner member"
BAD_TRANSFEREE: Final[Refusal] = Status.FAILED_PRECONDITION, "etcdserver: bad leader transferee"

NO_LEADER: Final[Refusal] = Status.UNAVAILABLE, "etcdserver: no leader"
LEADER_CHANGED: Final[Refusal] = Status.UNAVAILABLE, "etcdserver: leader changed"
TIMED_OUT: Final[Refusal] = Status.UNAVAILABLE, "etcdserver: request timed out"
NOT_STARTED: Final[Refusal] = Status.UNAVAILABLE, "etcdserver: the member is not started yet"
STOPPED: Final[Refusal] = Status.UNAVAILABLE, "etcdserver: server stopped"
