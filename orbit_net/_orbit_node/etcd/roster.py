"""The local cache of the nodes registered in etcd."""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit_net._orbit_node.etcd.keys import read_member
from orbit_net.errors import DecodeError
from orbit_net.model import NodeStatus

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterator

    from orbit_net._orbit_node.etcd.invalid_values import InvalidValueLog
    from orbit_net._orbit_node.etcd.keys import Keys, Member
    from orbit_net.model import NodeId
    from orbit_net.proto.mvccpb import KeyValue


class Roster:
    """Caches the members from watch events and responses, and calls ``changed`` for each status change.

    Updates can arrive out of order, so their revisions decide which is newer.
    """

    def __init__(self, keys: Keys, complaints: InvalidValueLog, changed: Callable[[Member, NodeStatus], None]) -> None:
        self.types: set[str] = set()
        """The actor types that any member has hosted so far."""
        self._keys = keys
        self._changed = changed
        self._known: dict[NodeId, Member] = {}
        self._complaints = complaints

    def __len__(self) -> int:
        return len(self._known)

    def __iter__(self) -> Iterator[Member]:
        return iter(self._known.values())

    def get(self, node_id: NodeId) -> Member | None:
        """Return a node, if it is registered."""
        return self._known.get(node_id)

    def note(self, member: Member) -> None:
        """Store this node's own registration without reporting a change."""
        self._known[member.info.id] = member

    def drop(self, node_id: NodeId) -> None:
        """Remove a node without reporting a change."""
        self._known.pop(node_id, None)

    def read_member(self, pair: KeyValue) -> Member | None:
        """Decode a node's registration. An invalid one is logged once and gives None."""
        # Any client can write under the prefix, and one invalid value must not hide the others.
        try:
            member = read_member(pair)
            if member.info.id == self._keys.node_id(pair.key):
                return member
            reason = f"it is {member.info.id!r}"
        except DecodeError as error:
            reason = str(error)
        self._complaints.tell(pair, "node", reason)
        return None

    def see(self, pair: KeyValue, outdated: Member | None = None) -> None:
        """Apply a registration if it is newer than the cached one, or if the cached one is ``outdated``."""
        member = self.read_member(pair)
        if member is None:
            return
        before = self._known.get(member.info.id)
        if before is not None and (before == member or (before is not outdated and before.revision >= member.revision)):
            return
        self._known[member.info.id] = member
        self.types.update(member.info.capabilities.addressable_types)
        if before is not None and before.lease != member.lease:
            # The node has restarted between two updates, possibly at another address.
            self._changed(before, NodeStatus.STOPPED)
            before = None
        if before is None or before.info.status is not member.info.status:
            self._changed(member, member.info.status)

    def miss(self, key: bytes, revision: int) -> None:
        """Record that a key is absent as of ``revision``."""
        node_id = self._keys.node_id(key)
        member = None if node_id is None else self._known.get(node_id)
        if member is not None and member.revision <= revision:
            self.gone(member)

    def gone(self, member: Member) -> None:
        """Remove a member and report it as STOPPED, unless it has been updated since."""
        if self._known.get(member.info.id) is member:
            del self._known[member.info.id]
            self._changed(member, NodeStatus.STOPPED)

    def read(self, pairs: Collection[KeyValue], revision: int, earlier: Collection[Member]) -> None:
        """Replace the cache with a full read at ``revision``.

        ``earlier`` are the members that were known before the read was sent. The read replaces them whatever their
        revisions, which are higher than its own if the directory was restored from a backup.
        """
        outdated = {self._keys.node(member.info.id): member for member in earlier}
        for pair in pairs:
            self.see(pair, outdated.get(pair.key))
        there = {pair.key for pair in pairs}
        for member in list(self):
            key = self._keys.node(member.info.id)
            if key not in there and (member.revision <= revision or member is outdated.get(key)):
                self.gone(member)
