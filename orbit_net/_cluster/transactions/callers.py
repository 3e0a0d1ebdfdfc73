"""Which node speaks, and over which connection."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Final

from grpclib.const import Status
from grpclib.exceptions import GRPCError

from orbit_net._base.lru import Recent
from orbit_net._cluster.directory.lookup import Lookup
from orbit_net.errors import ClusterError, LocalProtocolError, OrbitError
from orbit_net.net import Peer
from orbit_net.server import current_call

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit_net.directory import NodeResolver
    from orbit_net.model import NodeId
    from orbit_net.security import ClusterSecurity, MemberGate


_BELIEVED: Final = 60.0
"""Seconds after which a node is looked at again on the same connection: it may belong to the cluster no more."""
_REMEMBERED: Final = 4_096
"""Nodes times connections that are known; who is forgotten is looked at again."""
_AT_A_TIME: Final = 256
"""Nodes that are looked up in the directory at a time: strangers make up as many as they like."""

_NOBODY: Final = Peer(None)
"""The other end where the program calls the service itself."""


class Caller:
    """A node as it speaks over one connection.

    ``listed``: it belongs to the cluster. ``log_id`` is that of the last transaction of which the node itself has not
    denied that it is its own, None before it was asked.
    """

    __slots__ = ("listed", "log_id", "node_id", "peer", "until")

    def __init__(self, peer: Peer, node_id: NodeId, *, listed: bool, until: float) -> None:
        self.peer = peer
        self.node_id = node_id
        self.listed = listed
        self.log_id: int | None = None
        self.until = until


class Callers:
    """Finds out whether the other end may speak for the node that it names: once a minute and connection.

    ``gate`` says whether it is certain who that is, and ``resolver`` whether it belongs to the cluster, unless the
    user's ``security`` does; without either everybody does. ``own`` is this node, whose participants and coordinator
    speak to each other as to others. ``clock`` gives seconds.
    """

    def __init__(
        self,
        own: NodeId,
        gate: MemberGate,
        resolver: NodeResolver | None,
        security: ClusterSecurity | None,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._own = own
        self._gate = gate
        allowed = security is not None and security.allow is not None
        self._lookup = None if resolver is None or allowed else Lookup(resolver)
        self._clock = clock
        self._known: Recent[tuple[int, str], Caller] = Recent(_REMEMBERED)
        self._looking = 0

    async def find(self, name: str, parse: Callable[[str], NodeId]) -> Caller:
        """Return who speaks now, and says that it is the node ``name``.

        Raises :class:`GRPCError` with PERMISSION_DENIED where it is not certain, and UNAVAILABLE while the directory
        does not answer.
        """
        peer, now = _peer(), self._clock()
        key = (id(peer), name)  # nobody else's while the entry holds the peer
        known = self._known.get(key)
        if known is not None and now < known.until:
            return known
        node_id = parse(name)
        reason = self._gate.objection(peer, node_id, known=True)  # the directory is asked for that below
        if reason is not None:
            raise GRPCError(Status.PERMISSION_DENIED, reason)
        try:
            listed = await self._lists(node_id)
        except GRPCError:
            if known is None:
                raise
            listed = True  # it was a minute ago, and nobody says that it is not any more
        caller = Caller(peer, node_id, listed=listed, until=now + _BELIEVED)
        if listed:
            if known is not None:
                caller.log_id = known.log_id or None  # who names no log is asked again
            self._known[key] = caller
        return caller

    async def _lists(self, node_id: NodeId) -> bool:
        """Whether the directory has a node."""
        if self._lookup is None or node_id == self._own:
            return True
        if self._looking >= _AT_A_TIME:
            raise GRPCError(Status.RESOURCE_EXHAUSTED, "too many nodes are being looked up")
        self._looking += 1
        try:
            await self._lookup.resolve_node(node_id)
        except ClusterError:
            return False
        except OrbitError as error:
            # What is wrong with the directory is nothing for strangers.
            raise GRPCError(Status.UNAVAILABLE, f"it cannot be said now whether {node_id} is a node") from error
        finally:
            self._looking -= 1
        return True

    def known(self, name: str) -> Caller | None:
        """Return the same if nobody has to be asked for it."""
        known = self._known.get((id(_peer()), name))
        return known if known is not None and self._clock() < known.until else None

    def __repr__(self) -> str:
        return f"<Callers of {self._own}, {len(self._known)} known>"


def _peer() -> Peer:
    try:
        return current_call().peer
    except LocalProtocolError:
        return _NOBODY
