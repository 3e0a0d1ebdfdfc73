"""Who may speak to a node of Raft, and how it shows the others that it may speak to them."""

from __future__ import annotations

from dataclasses import replace
from enum import Enum
from typing import TYPE_CHECKING, Any, Final

from grpclib.const import Status
from grpclib.exceptions import GRPCError

from orbit_net._base.validation import instance
from orbit_net._cluster.raft.core import quorum
from orbit_net._cluster.raft.core.messages import AppendEntriesRequest, Role, VoteRequest
from orbit_net.errors import RaftError
from orbit_net.model import NodeId
from orbit_net.security import ClusterSecurity, MemberGate

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit_net._cluster.raft.core.messages import Message
    from orbit_net._cluster.raft.driver import Driver
    from orbit_net.server import ServerStream


OTHER_CLUSTER: Final = "the two nodes have different cluster IDs"
"""The message of the PERMISSION_DENIED for a member of another cluster. The caller recognises it by this text."""

_AHEAD: Final = 1_000
"""How far such a candidate may raise the term. Of one that is further ahead this node hears when it answers the leader:
on a way that is certain, where nobody can use up the terms."""
_BEFORE_ALL: Final = -1
"""A term that is over everywhere: a request of it is refused and changes nothing."""
_SMALL: Final = 65_536
"""Bytes that somebody may say at once who has not shown that he has the log: a node of Orbit-RS asks for a vote, or
sends a heartbeat. Whatever else he says is refused, and must not be inflated and read for that."""
_CLUSTER: Final = "orbit-raft-cluster"
"""The metadata of each call between nodes: the number of the cluster, by which they know each other."""


class Relation(Enum):
    """What a node is to this one, as far as that can be told without a proof of who it is."""

    KIN = "kin"
    """It has the log of this cluster; or this node has none yet, and cannot tell."""
    NAMESAKE = "namesake"
    """It has the name of a member, and no more: one that has lost its disk, one of Orbit-RS, or anybody."""
    STRANGER = "stranger"


class PeerAuthenticator:
    """Lets nobody speak to ``node_id`` who is not certain to belong to its cluster.

    With ``security`` it says who somebody is. Without, whoever knows the number of the cluster has its log
    (:class:`ClusterId`). Before there is a number, members are known by their names, and a
    node that knows no members believes everybody: it waits for the one who has added it.
    """

    def __init__(self, node_id: NodeId, security: ClusterSecurity | None) -> None:
        instance("security", security, ClusterSecurity)
        self.security = security
        self.gate = MemberGate(node_id, security=security)
        self._node = node_id
        self._driver: Driver | None = None
        self._reaches: Callable[[str], bool] = lambda name: False
        self._foreign: set[str] = set()

    def begin(self, driver: Driver, reaches: Callable[[str], bool]) -> None:
        """Go by the log that ``driver`` has; ``reaches`` tells whether there is an address for a node."""
        self._driver, self._reaches = driver, reaches

    @property
    def refused(self) -> int:
        """How many messages were refused: of strangers, and such as no node of the cluster sends."""
        return self.gate.refused + (0 if self._driver is None else self._driver.core.refusals.count)

    @property
    def metadata(self) -> dict[str, str]:
        """What this node's own calls say."""
        number = 0 if self._driver is None else self._driver.core.kinship.number
        return {_CLUSTER: str(number)} if number else {}

    def trusts(self, name: str) -> bool:
        """Whether a node is listed in ``RaftConfig.trusted``."""
        return self._driver is not None and name in self._driver.core.config.trusted

    def relation(self, name: str, number: int) -> Relation:
        """Return what a node is that has this name and gives this number; 0 is none."""
        assert self._driver is not None
        core = self._driver.core
        log, kinship = core.log, core.kinship
        if kinship.recognizes(number):
            return Relation.KIN
        known = not log.membership.members or log.names(name) or self._reaches(name)
        if known and (kinship.may_change_to(number) or name in core.config.trusted):
            return Relation.KIN
        return Relation.NAMESAKE if known else Relation.STRANGER

    def limit(self, call: ServerStream[Any, Any]) -> None:
        """Let a client say little at once until it is certain who it is; to be called before anything is received."""
        if self._driver is not None:
            core = self._driver.core
            number = _number(call.metadata.get(_CLUSTER))
            if not (core.kinship.recognizes(number) or core.kinship.may_change_to(number) or core.config.trusted):
                call.limit_messages(_SMALL)

    def check(self, call: ServerStream[Any, Any], message: Message) -> Message | None:
        """Return None if the client may say everything as the sender of ``message``, from now on.

        Raises :class:`GRPCError`: PERMISSION_DENIED for those who may not, which is counted, and UNAVAILABLE while the
        node takes no part. Without ``security`` some are told no in the words of Raft instead: what is returned for
        them is to be heard in the place of the message, and has no other answer.
        """
        if self._driver is None or self._driver.stopped:
            raise GRPCError(Status.UNAVAILABLE, f"{self._node} takes no part now")
        number = _number(call.metadata.get(_CLUSTER))
        relation = self.relation(message.sender, number)
        sender = NodeId.parse(message.sender)
        reason = self.gate.objection(call.peer, sender, known=relation is not Relation.STRANGER)
        if reason is None and relation is Relation.KIN:
            return None
        kinship = self._driver.core.kinship
        if reason is None and number and not kinship.may_change_to(number):
            # Also with security: a node that has proved its name can still have the log of another cluster.
            if not kinship.may_be_superseded(number):
                raise self.gate.refusal(call.peer, OTHER_CLUSTER)
        elif reason is None and self.security is not None:
            return None
        vain = None if self.security is not None else self._vain(message, known=reason is None)
        if vain is not None:
            return vain
        if reason is None:
            raise self.gate.refusal(call.peer, f"{sender} has not shown that it has the log of this cluster")
        raise GRPCError(Status.PERMISSION_DENIED, reason)

    def _vain(self, message: Message, *, known: bool) -> Message | None:
        """Return what a candidate without a log, or a leader whose term is over, may say, and get a no for it."""
        assert self._driver is not None
        core = self._driver.core
        if isinstance(message, VoteRequest) and not message.last_log_index:
            # Those of Orbit-RS stand again and again, and follow nobody whose term is below theirs. So the terms of
            # members count; but not for a leader, nor, which is the core's business, for those who hear one.
            near = core.term < message.term <= core.term + _AHEAD
            heard = known and near and core.role is not Role.LEADER
            return replace(message, last_log_term=0) if heard else replace(message, term=_BEFORE_ALL)
        if isinstance(message, AppendEntriesRequest) and message.term < core.term:
            return replace(message, term=_BEFORE_ALL)
        return None

    def report_cluster(self, peer: str, *, foreign: bool) -> None:
        """Record whether a peer has rejected this node's cluster ID; stop the node if the rest are no majority.

        Only responses to this node's own calls count. Anybody could send a request in the name of a member.
        """
        if not foreign:
            self._foreign.discard(peer)
            return
        self._foreign.add(peer)
        driver = self._driver
        if driver is None or driver.stopped or driver.core.kinship.replaceable:
            return
        membership = driver.core.log.membership
        if not quorum.majority_active(membership, membership.members - self._foreign):
            names = ", ".join(sorted(self._foreign & membership.members))
            driver.halt(
                RaftError(
                    f"cluster ID mismatch: the members {names} belong to another cluster than the log of {self._node}. "
                    "They may have founded it after losing their data. The log of this node is unchanged. To keep it, "
                    "stop those members, delete their Raft logs, and start this node before them. To discard it, "
                    "delete the Raft log of this node"
                )
            )

    def __repr__(self) -> str:
        return f"<Recognition to {self._node}, {self.refused} refused>"


def _number(text: Any) -> int:
    return int(text) if isinstance(text, str) and text.isdecimal() and len(text) <= 20 else 0
