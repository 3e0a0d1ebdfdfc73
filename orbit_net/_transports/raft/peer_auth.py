"""Authentication of Raft peers, by cluster ID and, if configured, by certificate or shared secret.

With or without security, a node rejects messages with a contradictory log, an invalid membership, or a term that is
over 2³² ahead of its own. ``consensus.recognition.refused`` counts both the invalid and the unauthenticated messages.

If a member's own term is that far ahead, the others ignore it. Treat that member as a lost disk.
"""

from __future__ import annotations

import logging
from dataclasses import replace
from enum import Enum
from typing import TYPE_CHECKING, Any, Final

import anyio
from grpclib.const import Status
from grpclib.exceptions import GRPCError

from orbit_net._base.log.rate_limit import OUTAGE, LogRateLimiter
from orbit_net._base.validation import instance
from orbit_net._transports.common.auth.member_gate import not_a_member
from orbit_net._transports.raft.core import quorum
from orbit_net._transports.raft.core.messages import AppendEntriesRequest, Role, VoteRequest
from orbit_net.errors import RaftError, RpcError
from orbit_net.model import NodeId
from orbit_net.security import ClusterSecurity, MemberGate

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit_net._transports.raft.core.messages import Message
    from orbit_net._transports.raft.core.outcomes import OutcomeQuery
    from orbit_net._transports.raft.forwarding.messages import ForwardRequest
    from orbit_net._transports.raft.running.driver import Driver
    from orbit_net.server import ServerStream


_log: Final = logging.getLogger("orbit_net.security")

_REASON: Final = "orbit-raft-reason"
"""The trailer that has the code of a rejection."""
_OTHER_CLUSTER_CODE: Final = "other-cluster"

_AHEAD: Final = 1_000
"""How far an unverified candidate may raise the term. A higher term is learned only from a response to this node's own
request, so that no client can exhaust the terms.
"""
_BEFORE_ALL: Final = -1
"""A term that is stale on every node: a request with it is rejected and changes nothing."""
_SMALL: Final = 65_536
"""Maximum message size for a peer without the cluster ID, enough for an Orbit-RS vote request or heartbeat. Its other
messages are rejected anyway, so they need not be decompressed and parsed.
"""
_CLUSTER: Final = "orbit-raft-cluster"
"""The metadata key that carries the cluster ID in calls between nodes."""


class Relation(Enum):
    """How far a peer is verified without certificates or a shared secret."""

    VERIFIED = "verified"
    """It presented the cluster ID, or this node has none to compare with yet."""
    NAME_ONLY = "name-only"
    """It has a member's name but no cluster ID: a node that lost its disk, an Orbit-RS node, or an impostor."""
    UNKNOWN = "unknown"


class PeerAuthenticator:
    """Rejects Raft messages to ``node_id`` from peers that do not belong to its cluster.

    With ``security``, peers prove their identity, and must be members while this node has a leader. Without it,
    presenting the cluster ID counts as proof of having the log. Until there is a cluster ID, members are recognised by
    name, and a node that knows no members accepts any peer, because it is waiting to be added.
    """

    def __init__(self, node_id: NodeId, security: ClusterSecurity | None) -> None:
        instance("security", security, ClusterSecurity)
        self.security = security
        self.gate = MemberGate(node_id, security=security)
        self._node = node_id
        self._driver: Driver | None = None
        self._reaches: Callable[[str], bool] = lambda name: False
        self._foreign: set[str] = set()
        self._unlisted = LogRateLimiter(OUTAGE)

    def begin(self, driver: Driver, reaches: Callable[[str], bool]) -> None:
        """Attach to the running ``driver``. ``reaches`` returns whether the transport has an address for a node."""
        self._driver, self._reaches = driver, reaches

    @property
    def refused(self) -> int:
        """The number of rejected messages, whether unauthenticated or invalid."""
        return self.gate.refused + (0 if self._driver is None else self._driver.core.rejected_messages.count)

    @property
    def metadata(self) -> dict[str, str]:
        """The metadata for this node's own calls to its peers."""
        number = 0 if self._driver is None else self._driver.core.cluster_id.number
        return {_CLUSTER: str(number)} if number else {}

    def trusts(self, name: str) -> bool:
        """Whether a node is listed in ``RaftConfig.trusted``."""
        return self._driver is not None and name in self._driver.core.config.trusted

    @property
    def members(self) -> frozenset[str]:
        """The names of the voters and learners in the latest membership. Empty before Raft has started."""
        return frozenset() if self._driver is None else self._driver.core.log.membership.members

    def lists(self, node_id: NodeId) -> bool:
        """Return whether a node is among :attr:`members`."""
        return str(node_id) in self.members

    def _may_be_member(self, name: str) -> bool:
        """Return whether a node is a member, or may have become one without this node's knowledge.

        If D is added and elected while C is down, C must follow a node that its log does not list. So the log excludes
        a node only while there is a live leader, which keeps it up to date.
        """
        assert self._driver is not None
        core = self._driver.core
        if self.security is None or name == core.leader or name in self.members:
            return True
        return not (core.role is Role.LEADER or (core.leader is not None and core.timer.recent))

    def relation(self, name: str, number: int) -> Relation:
        """Classify a peer by its name and the cluster ID that it presents (0 for none)."""
        assert self._driver is not None
        core = self._driver.core
        log, cluster_id = core.log, core.cluster_id
        if cluster_id.recognizes(number):
            return Relation.VERIFIED
        known = not log.membership.members or log.names(name) or self._reaches(name)
        if known and (cluster_id.may_change_to(number) or name in core.config.trusted):
            return Relation.VERIFIED
        return Relation.NAME_ONLY if known else Relation.UNKNOWN

    def limit(self, call: ServerStream[Any, Any]) -> None:
        """Limit the message size of a call from an unverified peer. Call this before receiving."""
        if self._driver is not None:
            core = self._driver.core
            number = _number(call.metadata.get(_CLUSTER))
            if not (core.cluster_id.recognizes(number) or core.cluster_id.may_change_to(number) or core.config.trusted):
                call.limit_messages(_SMALL)

    def check(self, call: ServerStream[Any, Any], message: Message | ForwardRequest | OutcomeQuery) -> Message | None:
        """Authenticate the call as the sender of ``message``, and return None if that succeeds.

        Without ``security``, some unverified peers get a normal Raft rejection: for them this returns a harmless
        substitute to process instead of ``message``. Otherwise it raises :class:`GRPCError` with PERMISSION_DENIED, or
        with UNAVAILABLE if the node is not running.
        """
        if self._driver is None or self._driver.stopped:
            raise GRPCError(Status.UNAVAILABLE, f"Raft node {self._node} is not running")
        number = _number(call.metadata.get(_CLUSTER))
        relation = self.relation(message.sender, number)
        sender = NodeId.parse(message.sender)
        known = relation is not Relation.UNKNOWN and self._may_be_member(message.sender)
        reason = self.gate.objection(call.peer, sender, known=known)
        if reason is None and self.security is not None and self.security.allow is None:
            self._warn_if_unlisted(message.sender)
        if reason is None and relation is Relation.VERIFIED:
            return None
        cluster_id = self._driver.core.cluster_id
        if reason is None and number and not cluster_id.may_change_to(number):
            # Also with security: a node that has proved its name can still have the log of another cluster.
            if not cluster_id.may_be_superseded(number):
                call.trailing_metadata = {**call.trailing_metadata, _REASON: _OTHER_CLUSTER_CODE}
                raise self.gate.refusal(call.peer, "the two nodes have different cluster IDs")
        elif reason is None and self.security is not None:
            return None
        substitute = None if self.security is not None else self._substitute(message, known=reason is None)
        if substitute is not None:
            return substitute
        if reason is None:
            raise self.gate.refusal(call.peer, f"{sender} did not present this cluster's ID")
        raise GRPCError(Status.PERMISSION_DENIED, reason)

    def _warn_if_unlisted(self, name: str) -> None:
        """Log the acceptance of a node that may have been removed. Rejecting it could shut out the real leader."""
        assert self._driver is not None
        core = self._driver.core
        if self.members and name not in self.members and name != core.leader and name not in core.log.voters:
            _log.log(
                self._unlisted.level(anyio.current_time()),
                "%s has no leader, and accepts Raft messages from %s, which its log does not list as a member. "
                "This is expected if it was added while this node was unreachable. "
                "If that node was removed, stop it, or reject it with ClusterSecurity.allow",
                self._node,
                name,
            )

    def recheck(self, call: ServerStream[Any, Any], name: str) -> None:
        """Raise PERMISSION_DENIED if the sender of a stream, which has passed :meth:`check`, is no longer a member."""
        if self.security is not None:
            sender = NodeId.parse(name)
            if not self.gate.includes(sender, known=self._may_be_member(name)):
                raise self.gate.refusal(call.peer, not_a_member(sender))
            if self.security.allow is None and name not in self.members:
                self._warn_if_unlisted(name)

    def _substitute(self, message: Message | ForwardRequest | OutcomeQuery, *, known: bool) -> Message | None:
        """Return a substitute, certain to be rejected, for a candidate with an empty log or a stale leader."""
        assert self._driver is not None
        core = self._driver.core
        if isinstance(message, VoteRequest) and not message.last_log_index:
            # Orbit-RS nodes campaign repeatedly and follow no leader with a lower term. So adopt a member's term,
            # unless this node is the leader or (checked by the core) has a live one.
            near = core.term < message.term <= core.term + _AHEAD
            heard = known and near and core.role is not Role.LEADER
            return replace(message, last_log_term=0) if heard else replace(message, term=_BEFORE_ALL)
        if isinstance(message, AppendEntriesRequest) and message.term < core.term:
            return replace(message, term=_BEFORE_ALL)
        return None

    def report_cluster(self, peer: str, *, foreign: bool) -> None:
        """Record whether a peer has rejected this node's cluster ID, and stop the node if the rest are no majority.

        Only responses to this node's own calls count, because a request can be forged in a member's name.
        """
        if not foreign:
            self._foreign.discard(peer)
            return
        self._foreign.add(peer)
        driver = self._driver
        if driver is None or driver.stopped or driver.core.cluster_id.replaceable:
            return
        membership = driver.core.log.membership
        if not quorum.majority_active(membership, membership.members - self._foreign):
            names = ", ".join(sorted(self._foreign & membership.members))
            driver.halt(
                RaftError(
                    f"cluster ID mismatch: the members {names} belong to another cluster than the log of {self._node}. "
                    "The log of this node is unchanged. If they have the right data, as after a restore of only this "
                    "node, delete its Raft log: it then copies theirs. If they have just been restored from a backup, "
                    "restore this node from it too. If they have lost their data and founded a new cluster, stop them, "
                    "delete their Raft logs, and start this node before them"
                )
            )

    def __repr__(self) -> str:
        return f"<PeerAuthenticator of {self._node}, {self.refused} rejected>"


def is_from_other_cluster(error: BaseException) -> bool:
    """Return whether a call has failed because the peer rejects this node's cluster ID."""
    return isinstance(error, RpcError) and error.trailing_metadata.get(_REASON) == _OTHER_CLUSTER_CODE


def _number(text: Any) -> int:
    return int(text) if isinstance(text, str) and text.isdecimal() and len(text) <= 20 else 0
