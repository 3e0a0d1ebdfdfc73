"""The key layout of the actor directory in etcd, and the etcd transactions that update it. No I/O.

The directory has a key for each node, a key for each placed actor, and one key for fencing::

    <prefix>/<namespace>/nodes/<node>               a NodeInfoProto, under the node's lease
    <prefix>/<namespace>/actors/<type>/<kind><key>  the owner's ID as text, under the owner's lease
    <prefix>/<namespace>/fence                      the offset of fencing tokens, in decimal

``<node>`` is the node's ID without its namespace. ``<type>`` and ``<key>`` are the actor's type and key. ``<kind>`` is
one letter for the data type of the actor's key: ``s`` (string), ``i`` (int32), ``l`` (int64) or ``n`` (no key).
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, NamedTuple
from urllib.parse import quote, unquote

from orbit_net._orbit_node.etcd.node_record import decode_node, encode_node
from orbit_net.errors import OrbitError
from orbit_net.model import (
    AddressableReference,
    Int32Key,
    Int64Key,
    NodeId,
    NodeInfo,
    NoKey,
    StringKey,
)
from orbit_net.proto.etcdserverpb import (
    Compare,
    CompareCompareResult,
    CompareCompareTarget,
    DeleteRangeRequest,
    PutRequest,
    RangeRequest,
    RequestOp,
    TxnRequest,
)

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from orbit_net._orbit_node.etcd.fencing import OffsetUpdate
    from orbit_net.model import Key
    from orbit_net.proto.etcdserverpb import TxnResponse
    from orbit_net.proto.mvccpb import KeyValue


_LONGEST_OWNER: Final = 4_096
"""Maximum size of an owner's node ID in bytes."""
_EQUAL: Final = CompareCompareResult.EQUAL


@dataclass(frozen=True, slots=True)
class Member:
    """A registered node: its description, its lease, and the revision of its last update."""

    info: NodeInfo
    lease: int
    revision: int


class Keys:
    """The keys of one namespace."""

    def __init__(self, prefix: str, namespace: str) -> None:
        self._namespace = namespace
        self.root = f"{prefix}/{quote(namespace, safe='')}/".encode()
        self.nodes = self.root + b"nodes/"
        self.actors = self.root + b"actors/"
        self.fence = self.root + b"fence"

    def node(self, node_id: NodeId) -> bytes:
        """Return the key of a node."""
        # Escape slashes, so that one node's key cannot be a path prefix of another's.
        return self.nodes + quote(node_id.key, safe="", errors="surrogatepass").encode()

    def node_id(self, key: bytes) -> NodeId | None:
        """Return the node of a key, or None for a key of another form."""
        try:
            return NodeId(unquote(key[len(self.nodes) :].decode(), errors="surrogatepass"), self._namespace)
        except (OrbitError, ValueError):
            return None

    def actor(self, reference: AddressableReference) -> bytes:
        """Return the key of an actor."""
        name = quote(reference.addressable_type, safe="", errors="surrogatepass")
        return self.actors + f"{name}/{_key_text(reference.key)}".encode()

    def reference(self, key: bytes) -> AddressableReference | None:
        """Return the actor of a key, or None for a key of another form."""
        name, slash, text = key[len(self.actors) :].decode(errors="replace").partition("/")
        kind = _KINDS.get(text[:1])
        if not slash or kind is None:
            return None
        try:
            found = kind(unquote(text[1:], errors="surrogatepass"))
            return AddressableReference(unquote(name, errors="surrogatepass"), found)
        # Any client can write under the prefix, and an invalid key must not end the watch.
        except (OrbitError, ValueError):
            return None


_KINDS: Final[dict[str, Callable[[str], Key]]] = {
    "s": StringKey,
    "i": lambda text: Int32Key(int(text)),
    "l": lambda text: Int64Key(int(text)),
    "n": lambda text: NoKey(),
}


def _key_text(key: Key) -> str:
    # Include the key's type: the string "7" and the integer 7 are different actors.
    match key:
        case StringKey(value):
            return "s" + quote(value, safe="", errors="surrogatepass")
        case Int32Key(value):
            return f"i{value}"
        case Int64Key(value):
            return f"l{value}"
        case NoKey():
            return "n"


def read_member(pair: KeyValue) -> Member:
    """Decode a node's registration. Raises :class:`DecodeError` if it is invalid."""
    return Member(decode_node(pair.value), pair.lease, pair.mod_revision)


def decode_owner(value: bytes) -> NodeId | None:
    """Decode an actor's owner, or return None if the value is invalid."""
    if len(value) > _LONGEST_OWNER:
        return None
    try:
        return NodeId.parse(value.decode())
    except (OrbitError, ValueError):
        return None


def write_member(key: bytes, info: NodeInfo, lease: int, *, held: int) -> TxnRequest:
    """Build a transaction that registers a node if its key has the lease ``held`` (0: absent), or else reads it."""
    compare = Compare(result=_EQUAL, target=CompareCompareTarget.LEASE, key=key, lease=held)
    # A key without a lease also has lease 0, so test for absence by its create revision.
    if not held:
        compare = Compare(result=_EQUAL, target=CompareCompareTarget.CREATE, key=key, create_revision=0)
    put = RequestOp(request_put=PutRequest(key=key, value=encode_node(info), lease=lease))
    return TxnRequest(compare=[compare], success=[put], failure=[_read(key)])


class Assignment(NamedTuple):
    """An actor's key with its new ``owner`` and ``lease``, and that owner's key with its expected ``revision``."""

    actor: bytes
    owner: bytes
    lease: int
    node: bytes
    revision: int


def place(assignments: Sequence[Assignment], update: OffsetUpdate | None = None) -> TxnRequest:
    """Build a transaction that assigns unowned actors to unchanged nodes, all or none. It otherwise reads their keys.

    Only one of any number of concurrent placements of an actor can succeed. ``update`` is a nested transaction, so the
    assignments succeed even if another node has just raised the offset.
    """
    expected = [(one.actor, 0) for one in assignments]
    expected += dict.fromkeys((one.node, one.revision) for one in assignments)
    puts = [RequestOp(request_put=PutRequest(key=one.actor, value=one.owner, lease=one.lease)) for one in assignments]
    if update is not None:
        nested = TxnRequest(compare=_unchanged([(update.key, update.revision)]), success=[_put_offset(update)])
        puts.append(RequestOp(request_txn=nested))
    return TxnRequest(compare=_unchanged(expected), success=puts, failure=[_read(key) for key, _ in expected])


def read_claims(actors: Sequence[bytes], fence: bytes, update: OffsetUpdate | None = None) -> TxnRequest:
    """Build a transaction that reads actors' keys and the offset atomically, after applying ``update``."""
    reads = [*map(_read, actors), _read(fence)]
    if update is None:
        return TxnRequest(success=reads)
    compare = _unchanged([(update.key, update.revision)])
    return TxnRequest(compare=compare, success=[_put_offset(update), *reads], failure=reads)


def read_serializable(keys: Sequence[bytes]) -> TxnRequest:
    """Build a transaction that reads keys atomically from one member's copy, without Raft. The result may be stale."""
    return TxnRequest(success=[RequestOp(request_range=RangeRequest(key=key, serializable=True)) for key in keys])


def release(claims: Sequence[tuple[bytes, int]]) -> TxnRequest:
    """Build a transaction that deletes actors' keys, unless any has changed since the revision given with it."""
    deletions = [RequestOp(request_delete_range=DeleteRangeRequest(key=actor)) for actor, _ in claims]
    return TxnRequest(compare=_unchanged(claims), success=deletions)


def pairs_of(answer: TxnResponse) -> dict[bytes, KeyValue]:
    """Return the keys that a transaction has read and found."""
    ranges = (response.response_range for response in answer.responses)
    return {pair.key: pair for found in ranges if found is not None for pair in found.kvs}


def _put_offset(update: OffsetUpdate) -> RequestOp:
    return RequestOp(request_put=PutRequest(key=update.key, value=b"%d" % update.offset))


def _unchanged(expected: Sequence[tuple[bytes, int]]) -> list[Compare]:
    """Compare keys with their revisions. A missing key has revision 0."""
    return [Compare(result=_EQUAL, target=CompareCompareTarget.MOD, key=key, mod_revision=at) for key, at in expected]


def _read(key: bytes) -> RequestOp:
    return RequestOp(request_range=RangeRequest(key=key))
