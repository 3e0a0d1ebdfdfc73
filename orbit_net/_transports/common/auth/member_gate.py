"""The membership check that all cluster services share.

A peer is a member if it is authenticated as a node *and* that node belongs to the cluster. Both conditions are needed.
Without authentication, any peer could put a node's name in a header or message. And authentication alone would admit
clients and removed nodes, which have valid credentials too.

There is one exception: in a cluster without ``ClusterSecurity``, the name that a peer gives is accepted without
authentication.

To use the check, a service only has to give :class:`MemberGate` a function that returns whether a node belongs to the
cluster.

A peer that is not a member is treated as a client: the application's hook ``ClusterSecurity.authorize`` allows or
denies its calls.
"""

from __future__ import annotations

import logging
import re
from ipaddress import ip_address
from typing import TYPE_CHECKING, Any, Final

from grpclib.const import Status
from grpclib.exceptions import GRPCError

from orbit_net._base.aio.user_errors import reraise_fatal
from orbit_net._base.contracts import approves, discard
from orbit_net._base.public import set_module
from orbit_net._base.validation import shown
from orbit_net._transports.common.auth.cluster_security import presented, trusts_loopback
from orbit_net._transports.common.auth.refusal_log import RefusalLog

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit_net._transports.common.auth.cluster_security import ClusterSecurity
    from orbit_net.model import Invocation, NodeId
    from orbit_net.net import Peer
    from orbit_net.server import ServerStream


RECHECK_AFTER: Final = 60.0
"""Seconds for which a service may cache a peer's membership on an open connection.

A node that shuts down leaves the directory before it has finished its calls and transactions.
"""

_log = logging.getLogger("orbit_net.security")


@set_module("orbit_net.security")
class MemberGate:
    """Rejects gRPC callers that are not authenticated as the cluster member that they claim to be.

    ``own`` is this node's ID, which callers may not claim; None turns that check off. ``knows`` is a function that
    returns whether a node ID is a member; ``security.allow``, if set, is used instead. Without ``security``, a caller's
    claimed node ID is not authenticated. ``refused`` counts the rejections.
    """

    def __init__(
        self,
        own: NodeId | None,
        knows: Callable[[NodeId], bool] | None = None,
        security: ClusterSecurity | None = None,
    ) -> None:
        self._own = own
        self._knows = knows
        self._security = security
        self._refusals = RefusalLog()

    @property
    def refused(self) -> int:
        """The number of requests that failed the membership or authorization check."""
        return self._refusals.count

    def objection(self, peer: Peer, node_id: NodeId, *, known: bool | None = None) -> str | None:
        """Return the reason why ``peer`` may not act as the cluster member ``node_id``, or None if it may.

        A rejection is counted and logged. ``known``, if given, states whether ``node_id`` is a member, and replaces the
        gate's own lookup (``knows``).
        """
        reason = self._objection(peer, node_id, known)
        if reason is not None:
            self._refusals.note(peer, reason)
        return reason

    def _objection(self, peer: Peer, node_id: NodeId, known: bool | None = None) -> str | None:
        # A remote message in this node's own name must be forged.
        if node_id == self._own:
            return f"the peer claims to be this node, {node_id}"
        if not self._authenticates(peer, node_id):
            return f"the peer is not authenticated as {node_id}{presented(self._security, peer)}"
        return None if self.includes(node_id, known=known) else not_a_member(node_id)

    def _authenticates(self, peer: Peer, node_id: NodeId) -> bool:
        return self._security is None or self._security.proves(peer, node_id)

    def includes(self, node_id: NodeId, *, known: bool | None = None) -> bool:
        """Return whether ``node_id`` is a cluster member.

        ``known``, if given, is used instead of calling the gate's membership function ``knows``.
        """
        if node_id == self._own:
            return True
        security = self._security
        if security is not None and security.allow is not None:
            return not _is_client(node_id) and _allows(security.allow, node_id)
        if known is not None:
            return known
        return self._knows is not None and approves("knows", self._knows(node_id))

    def check(self, call: ServerStream[Any, Any], node_id: NodeId) -> None:
        """Raise :class:`GRPCError` with PERMISSION_DENIED unless the caller may act as ``node_id``."""
        reason = self._objection(call.peer, node_id)
        if reason is not None:
            raise self.refusal(call.peer, reason)

    def refusal(self, peer: Peer, reason: str) -> GRPCError:
        """Count and log a rejection of ``peer``, and return the PERMISSION_DENIED error for it."""
        self._refusals.note(peer, reason)
        return GRPCError(Status.PERMISSION_DENIED, reason)

    @property
    def authorizes(self) -> bool:
        """Whether the application has set the hook ``ClusterSecurity.authorize``, which allows or denies requests."""
        return self._security is not None and self._security.authorize is not None

    def authorize(self, what: Invocation | ServerStream[Any, Any], peer: Peer) -> str | None:
        """Pass a request to the application's hook ``ClusterSecurity.authorize``.

        Returns the reason if the hook denies it, and otherwise None. A rejection is counted and logged.
        """
        security = self._security
        if security is None or security.authorize is None:
            return None
        try:
            reason = security.authorize(what)
        except BaseException as error:  # noqa: BLE001 - a user's hook may raise anything
            reraise_fatal(error)
            _log.error("the ClusterSecurity.authorize hook failed on %s", shown(what), exc_info=True)
            reason = f"authorize failed with {type(error).__name__}"
        if reason is not None:
            reason = _as_reason(reason)
            self._refusals.note(peer, reason)
        return reason

    def __repr__(self) -> str:
        return f"<MemberGate of {self._own}, {self.refused} refused>"


def _is_client(node_id: NodeId) -> bool:
    """Return whether an ID is one of the random ones that ``connect`` gives its clients."""
    return node_id.namespace == "client" and re.fullmatch("[0-9a-f]{16}", node_id.key) is not None


def _allows(allow: Callable[[NodeId], bool], node_id: NodeId) -> bool:
    try:
        return approves("ClusterSecurity.allow", allow(node_id))
    except GRPCError:
        raise
    except Exception:  # noqa: BLE001 - any failure denies access
        _log.error("the ClusterSecurity.allow hook failed on %s", node_id, exc_info=True)
        return False


def is_local(peer: Peer) -> bool:
    """Return whether a peer connects over loopback or a Unix socket."""
    if not isinstance(peer.address, tuple):
        return True
    host: Any = ip_address(peer.address[0].partition("%")[0])
    return bool((getattr(host, "ipv4_mapped", None) or host).is_loopback)


def operator_requirement(security: ClusterSecurity | None, peer: Peer) -> str:
    """Return what an operator's call requires, and what ``peer`` has instead, for the message of a rejection."""
    if trusts_loopback(security):
        needed = "a node's certificate, or a call from this node's own machine"
    else:
        needed = "a node's certificate (--cert) or the cluster's secret (--as-node)"
        needed += ", unless security.trust_loopback is true"
    if credentials := presented(security, peer):
        return f"{needed}. The caller is not a member of the cluster{credentials}"
    return needed


def _as_reason(result: object) -> str:
    """Return the text of a denial. Only None allows, so True denies too, which the text then explains."""
    if isinstance(result, str):
        return result or "authorize returned an empty reason; it must return None to allow"
    discard(result)
    return f"authorize returned a {type(result).__name__}; it must return None to allow, or a reason (str) to deny"


def is_member(gate: MemberGate, peer: Peer, node_id: NodeId) -> bool:
    """Return whether ``peer`` is the member ``node_id``, for a service that also serves clients.

    Nothing is counted or logged. ``node_id`` may be the gate's own node, whose credentials operators use too.
    """
    return gate._authenticates(peer, node_id) and gate.includes(node_id)  # noqa: SLF001 - not public


def check_claim(gate: MemberGate, call: ServerStream[Any, Any], node_id: NodeId | None) -> bool:
    """Return whether a call that names ``node_id`` as its sender comes from a member, and not from a client.

    Raises :class:`GRPCError` with PERMISSION_DENIED if it names a member that the caller is not.
    """
    if node_id is None or not gate.includes(node_id):
        return False
    gate.check(call, node_id)
    return True


def check_authorized(gate: MemberGate, call: ServerStream[Any, Any]) -> None:
    """Raise :class:`GRPCError` with PERMISSION_DENIED if the ``authorize`` hook denies a call."""
    reason = gate.authorize(call, call.peer)
    if reason is not None:
        raise GRPCError(Status.PERMISSION_DENIED, reason)


def not_a_member(node_id: NodeId) -> str:
    """Return the reason for rejecting a node that does not belong to the cluster."""
    return f"{node_id} is not a member of this cluster"
