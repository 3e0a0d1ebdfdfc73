"""Who the other end of an actor stream is, and what it may ask."""

from __future__ import annotations

from ipaddress import IPv6Address, ip_address, ip_network
from typing import TYPE_CHECKING, Any, Final

from orbit_net._cluster.actors.failure import refusal
from orbit_net._cluster.actors.footprint import footprint
from orbit_net.model import Failure, InvocationReason

if TYPE_CHECKING:
    from orbit_net._cluster.actors.budget import Allowance, Budget
    from orbit_net._cluster.actors.question import Received
    from orbit_net.model import Invocation, InvocationFailure, NodeId
    from orbit_net.net import Peer
    from orbit_net.security import MemberGate
    from orbit_net.server import ServerStream


_LONGEST_HOST: Final = 64
"""Characters of the host of a client that are kept."""


class Speaker:
    """A node of the cluster, or a client: one without a name, or with a name that is no node's.

    ``gate`` says whose names are believed. A name is looked into when it is new, and then only compared. What the other
    end asks is charged to its part of the ``budget``. Where this node ``routes`` invocations, one that was sent on says
    which nodes do not have an actor, and is taken from nodes alone.
    """

    __slots__ = (
        "_allowance",
        "_authorizes",
        "_budget",
        "_call",
        "_client",
        "_gate",
        "_held",
        "_host",
        "_node",
        "_routes",
    )

    def __init__(self, call: ServerStream[Any, Any], gate: MemberGate, budget: Budget, *, routes: bool) -> None:
        self._host = host_of(call.peer)
        self._allowance: Allowance = budget.allowance(self._host, client=True)
        self._held = 0
        self._call = call
        self._gate = gate
        self._authorizes = gate.authorizes
        self._budget = budget
        self._routes = routes
        self._node: NodeId | None = None
        self._client: NodeId | None = None

    # --- who it is -------------------------------------------------------------------------------

    def is_node(self, source: NodeId | None) -> bool:
        """Whether a message that names ``source`` comes from a node of the cluster.

        Raises :class:`grpclib.GRPCError` with PERMISSION_DENIED where the name is that of another.
        """
        # ``is`` first: names are the same objects as long as they are in use, and to compare them takes longer.
        if source is None or source is self._client:
            return False
        return source is self._node or source == self._node or self._introduce(source)

    def _introduce(self, source: NodeId) -> bool:
        if not self._gate.includes(source):
            self._client = source
            return False
        self._gate.check(self._call, source)
        self._node = source
        self._allowance = self._budget.allowance(str(source), client=False)
        return True

    def _has_joined(self, source: NodeId | None) -> bool:
        """Whether one who was no node is one by now: what is known of a new node may come after its first message."""
        self._client = None
        return self.is_node(source)

    # --- what it asks ----------------------------------------------------------------------------

    @property
    def is_greedy(self) -> bool:
        """Whether the stream has half of what its peer may have: a further question might have to be refused."""
        return self._held > self._allowance.room

    def admit(self, received: Received, invocation: Invocation, client: str) -> Failure | InvocationFailure | None:
        """Charge an invocation to whoever asks; return why it is refused, or None.

        ``client`` is the host of the client that a node says it sends this on for.
        """
        is_node = self.is_node(received.source)
        sent_on = invocation.reason is InvocationReason.REROUTED or invocation.declined
        if sent_on and self._routes and not is_node:
            is_node = self._has_joined(received.source)
            if not is_node:
                reason = "only nodes of the cluster send on what others ask"
                self._gate.refusal(self._call.peer, reason)
                return Failure(reason)
        if self._authorizes:
            objection = self._gate.authorize(invocation, self._call.peer)
            if objection is not None:
                return refusal(objection)
        allowance, held = self._allowance, self._held
        if not is_node:
            received.client = self._host
        elif client:
            received.client = client[:_LONGEST_HOST]
            allowance, held = self._budget.allowance(received.client, client=True), 0
        size = footprint(invocation, self._call.message_size)
        if not allowance.take(size, held):
            # A long text with commas in it looks like many values: a closer look pays where the text itself has room.
            if self._call.message_size <= allowance.room:
                size = footprint(invocation, self._call.message_size, precise=True)
            if not allowance.take(size, held):
                return _too_much(size, allowance)
        received.allowance, received.size = allowance, size
        self._held += size
        return None

    def keep(self, received: Received, size: int) -> bool:
        """Let an answer of ``size`` bytes take what its question had, and more where there is room."""
        more = size - received.size
        if more <= 0 or received.allowance is None:
            return True
        if not received.allowance.keep(more):
            return False
        received.size += more
        self._held += more
        return True

    def give_back(self, received: Received) -> None:
        """Nothing of a question or its answer is kept any more."""
        if received.allowance is not None and received.size:
            received.allowance.give(received.size)
            self._held -= received.size
            received.size = 0

    def __repr__(self) -> str:
        return f"<Speaker {self._node or self._host}, {self._held} bytes unanswered>"


def _too_much(size: int, allowance: Allowance) -> Failure | InvocationFailure:
    """Return why there is no room for an invocation: now, or ever."""
    if size > allowance.most:
        return refusal(f"the invocation takes up to {size} bytes here, and {allowance.most} are allowed")
    return Failure(f"there is no room for {size} bytes until other invocations have ended", full=True)


def host_of(peer: Peer) -> str:
    """Return what the clients of one place have in common: their address or, with IPv6, the network of 64 bits."""
    if not isinstance(peer.address, tuple):
        return str(peer)
    try:
        address = ip_address(peer.address[0].partition("%")[0])
    except ValueError:
        return peer.address[0]
    if not isinstance(address, IPv6Address):
        return str(address)
    # One host has 2^64 addresses there; and ::ffff:10.1.2.3 is a host of IPv4 (RFC 4291 §2.5.5.2).
    return str(address.ipv4_mapped or ip_network((address, 64), strict=False))
