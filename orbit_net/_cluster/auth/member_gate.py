"""Whether the other end of a call may speak for a node."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Any

from grpclib.const import Status
from grpclib.exceptions import GRPCError

from orbit_net._base.aio.user_errors import reraise_fatal
from orbit_net._base.public import set_module
from orbit_net._base.validation import shown
from orbit_net._cluster.auth.refusal_log import RefusalLog

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit_net._cluster.auth.cluster_security import ClusterSecurity
    from orbit_net.model import Invocation, NodeId
    from orbit_net.net import Peer
    from orbit_net.server import ServerStream


_log = logging.getLogger("orbit_net.security")


@set_module("orbit_net.security")
class MemberGate:
    """Lets nobody speak for a node who is not known to be it, and counts in ``refused`` who has tried.

    ``own`` is this node, for which no other speaks, or None where it speaks to itself as to others; ``knows`` tells
    which nodes belong to the cluster where ``security`` does not say it, None where each question says that. Without
    ``security`` whoever names one of those is believed.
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
        """How often somebody was refused."""
        return self._refusals.count

    def objection(self, peer: Peer, node_id: NodeId, *, known: bool | None = None) -> str | None:
        """Return why ``peer`` may not speak for a node, or None; a refusal is counted and logged.

        ``known`` is what ``knows`` would say, from those who have found it out.
        """
        reason = self._objection(peer, node_id, known)
        if reason is not None:
            self._refusals.note(peer, reason)
        return reason

    def _objection(self, peer: Peer, node_id: NodeId, known: bool | None = None) -> str | None:
        # Whoever says something of this node to this node has made it up: a node knows itself.
        if node_id == self._own:
            return f"{node_id} is this node itself"
        security = self._security
        if security is not None and not security.proves(peer, node_id):
            return f"it is not certain that this is {node_id}"
        return None if self.includes(node_id, known=known) else f"{node_id} is no node of this cluster"

    def includes(self, node_id: NodeId, *, known: bool | None = None) -> bool:
        """Whether a name is that of a node of the cluster, whoever uses it; ``known`` as in :meth:`objection`."""
        if node_id == self._own:
            return True
        security = self._security
        if security is not None and security.allow is not None:
            return security.allow(node_id)
        return bool(self._knows and self._knows(node_id)) if known is None else known

    def check(self, call: ServerStream[Any, Any], node_id: NodeId) -> None:
        """Raise :class:`GRPCError` with PERMISSION_DENIED where the client may not speak for a node."""
        reason = self._objection(call.peer, node_id)
        if reason is not None:
            raise self.refusal(call.peer, reason)

    def refusal(self, peer: Peer, reason: str) -> GRPCError:
        """Return the error for what ``peer`` may not do, for a ``reason`` of the caller's; it is counted and logged."""
        self._refusals.note(peer, reason)
        return GRPCError(Status.PERMISSION_DENIED, reason)

    @property
    def authorizes(self) -> bool:
        """Whether :meth:`authorize` has somebody to ask."""
        return self._security is not None and self._security.authorize is not None

    def authorize(self, what: Invocation | ServerStream[Any, Any], peer: Peer) -> str | None:
        """Return why ``peer`` may not have ``what`` it asks for, or None; a refusal is counted and logged."""
        security = self._security
        if security is None or security.authorize is None:
            return None
        try:
            reason = security.authorize(what)
        except BaseException as error:  # noqa: BLE001 - it is a user's
            reraise_fatal(error)
            _log.error("authorize failed on %s", shown(what), exc_info=True)
            reason = f"authorize failed with {type(error).__name__}"
        if reason is not None:
            self._refusals.note(peer, reason)
        return reason

    def __repr__(self) -> str:
        return f"<MemberGate of {self._own}, {self.refused} refused>"
