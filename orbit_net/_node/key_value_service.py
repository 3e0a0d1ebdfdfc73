"""The part of ``etcdserverpb.KV`` that a ``KeyValueStore`` can serve, for ``orbit-net kv get``, ``put`` and ``del``.

Keys are UTF-8, and values JSON. The store has no revisions and no leases, so requests that need them are refused. It
holds the program's own data, so that reading it also takes an operator, as reading the state of actors does.
"""

from __future__ import annotations

import json
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, Final

from grpclib.exceptions import GRPCError

from orbit_net._base.log.escape import quoted
from orbit_net._base.strict_json import read_json
from orbit_net._operations.etcd.errors import EMPTY_KEY, NO_LEADER
from orbit_net._operations.etcd.guard import GuardedService
from orbit_net._operations.etcd.key_range import bounds
from orbit_net.errors import EncodeError, NotLeader, ProposalDropped
from orbit_net.proto.etcdserverpb import DeleteRangeResponse, PutResponse, RangeRequestSortOrder, RangeResponse
from orbit_net.proto.etcdserverpb.services import KvBase
from orbit_net.proto.mvccpb import KeyValue
from orbit_net.raft import ReplicatedKeyValue
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from orbit_net._operations.etcd.guard import CallGuard
    from orbit_net._operations.etcd.leader_route import LeaderRoute
    from orbit_net.proto.etcdserverpb import DeleteRangeRequest, PutRequest, RangeRequest
    from orbit_net.raft import KeyValueStore, RaftConsensus

_MAX_KEYS: Final = 10_000
"""Maximum keys in one response or deletion. Each is converted to JSON on the event loop."""
_OF_HISTORY: Final = (
    "revision",
    "sort_target",
    "min_mod_revision",
    "max_mod_revision",
    "min_create_revision",
    "max_create_revision",
)


class KeyValueStoreService(GuardedService, KvBase):
    """Reads and writes ``store``, the state machine of ``raft``, for the calls that ``check_operator`` admits."""

    def __init__(
        self,
        guard: CallGuard,
        raft: RaftConsensus,
        store: KeyValueStore,
        route: LeaderRoute,
        check_operator: Callable[[], None],
    ) -> None:
        super().__init__(guard)
        self._raft = raft
        self._store = store
        self._values = ReplicatedKeyValue(raft)
        self._route = route
        self._check_operator = check_operator

    async def range(self, request: RangeRequest) -> RangeResponse:
        """Read keys, in the order of their bytes."""
        self._check(request, *_OF_HISTORY)
        if not request.serializable:
            with _as_status():
                await self._raft.read_index()
        keys = self._keys(request)
        response = RangeResponse(header=self._route.header(), count=len(keys))
        if request.count_only:
            return response
        keys.sort(reverse=request.sort_order == RangeRequestSortOrder.DESCEND)
        if 0 < request.limit < len(keys):
            keys, response.more = keys[: request.limit], True
        _check_count(keys, "set a limit, or select fewer")
        for key in keys:
            value = b"" if request.keys_only else _json_of(key, self._store.values[key])
            response.kvs.append(KeyValue(key=_encoded(key), value=value))
        return response

    async def put(self, request: PutRequest) -> PutResponse:
        """Write a key."""
        self._check(request, "lease", "prev_kv", "ignore_value", "ignore_lease")
        value = _value_of(request.value)
        with _as_status():
            await self._values.put(_decoded(request.key), value)
        return PutResponse(header=self._route.header())

    async def delete_range(self, request: DeleteRangeRequest) -> DeleteRangeResponse:
        """Delete the keys that a range has now, one at a time: the store has no command for several."""
        self._check(request)
        with _as_status():
            await self._raft.read_index()
            keys = sorted(self._keys(request))
            _check_count(keys, "select fewer")
            previous = {key: await self._values.delete(key) for key in keys}
        response = DeleteRangeResponse(header=self._route.header(), deleted=len(keys))
        if request.prev_kv:
            response.prev_kvs = [KeyValue(key=_encoded(key), value=_json_of(key, old)) for key, old in previous.items()]
        return response

    def _check(self, request: RangeRequest | PutRequest | DeleteRangeRequest, *unsupported: str) -> None:
        self._check_operator()
        if not request.key:
            raise GRPCError(*EMPTY_KEY)
        for field in unsupported:
            if getattr(request, field):
                text = f"cannot apply {field}: a KeyValueStore keeps only the current value of each key"
                raise GRPCError(Status.INVALID_ARGUMENT, text)

    def _keys(self, request: RangeRequest | DeleteRangeRequest) -> list[str]:
        """Return the stored keys that a request selects. A range takes a pass over all keys."""
        if not request.range_end:
            key = _decoded(request.key)
            return [key] if key in self._store.values else []
        start, end = bounds(request.key, request.range_end)
        if (start, end) == (b"\0", None):  # etcd's form of all keys, and it has no empty one
            return list(self._store.values)
        if end is None:
            return [key for key in self._store.values if start <= _encoded(key)]
        return [key for key in self._store.values if start <= _encoded(key) < end]


@contextmanager
def _as_status() -> Iterator[None]:
    """Report the errors of a request that had no effect. The guard reports the others."""
    try:
        yield
    except NotLeader as error:
        raise GRPCError(*NO_LEADER) from error
    except ProposalDropped as error:
        raise GRPCError(Status.FAILED_PRECONDITION, str(error)) from error
    except EncodeError as error:
        raise GRPCError(Status.INVALID_ARGUMENT, str(error)) from error


def _check_count(keys: list[str], remedy: str) -> None:
    if len(keys) > _MAX_KEYS:
        text = f"{len(keys)} keys exceed the limit of {_MAX_KEYS} for one request: {remedy}"
        raise GRPCError(Status.RESOURCE_EXHAUSTED, text)


def _encoded(key: str) -> bytes:
    return key.encode("utf-8", "surrogatepass")


def _decoded(key: bytes) -> str:
    try:
        return key.decode("utf-8", "surrogatepass")
    except UnicodeDecodeError:
        raise GRPCError(Status.INVALID_ARGUMENT, "the keys of a KeyValueStore are text, and this is no UTF-8") from None


def _value_of(data: bytes) -> Any:
    try:
        text = data.decode("utf-8-sig")
    except UnicodeDecodeError as error:
        reason = f"a KeyValueStore holds JSON, and the value is not UTF-8 at byte {error.start}: save it as UTF-8"
        raise GRPCError(Status.INVALID_ARGUMENT, reason) from None
    try:
        return read_json(text)
    except ValueError as error:
        reason = f"a KeyValueStore holds JSON, and the value is not JSON: {error}"
        if not text.lstrip().startswith(("{", "[", '"')):
            reason += """. Write a text in double quotes, as '"text"', or pass a file with < FILE"""
        raise GRPCError(Status.INVALID_ARGUMENT, reason) from None


def _json_of(key: str, value: Any) -> bytes:
    try:
        # A lone surrogate becomes its escape, which is JSON too.
        return json.dumps(value, ensure_ascii=False).encode("utf-8", "backslashreplace")
    except (TypeError, ValueError, RecursionError) as error:  # a subclass of the store may keep any object
        text = f"the value of {quoted(key)} cannot be written as JSON: {error}"
        raise GRPCError(Status.FAILED_PRECONDITION, text) from error
