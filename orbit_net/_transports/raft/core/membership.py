"""Cluster membership and its changes, including joint consensus (Raft §6; Ongaro's thesis, chapter 4)."""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Self

from orbit_net._base.public import set_module
from orbit_net.errors import ConfigurationError, ProposalDropped

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping


class _Hinted:
    """The slot for a membership's address hints. It is not a field, because programs serialise the fields."""

    __slots__ = ("_hints",)

    if TYPE_CHECKING:  # serialisers also read the annotations
        _hints: tuple[tuple[str, str], ...]


@set_module("orbit_net.raft")
@dataclass(frozen=True, slots=True)
class Membership(_Hinted):
    """An immutable cluster configuration, as stored in a log entry or snapshot.

    Args:
        voters: Members that vote and count towards commits.
        learners: Members that receive the log but do not vote.
        outgoing: The old voters during joint consensus, when decisions need a majority of both sets.
        next_learners: Outgoing voters that become learners when joint consensus ends.
        addresses: Pairs of member and address. Only the transport uses them.
        cluster: The cluster ID. The leader sets it.
    """

    voters: frozenset[str] = frozenset()
    learners: frozenset[str] = frozenset()
    outgoing: frozenset[str] = frozenset()
    next_learners: frozenset[str] = frozenset()
    addresses: tuple[tuple[str, str], ...] = ()
    cluster: int = field(default=0, repr=False, compare=False)
    members: frozenset[str] = field(init=False, repr=False, compare=False)
    """All voters, outgoing voters and learners."""

    def __post_init__(self) -> None:
        if self.learners & (self.voters | self.outgoing):
            both = sorted(self.learners & (self.voters | self.outgoing))
            raise ConfigurationError(f"{', '.join(both)} cannot be both learner and voter")
        object.__setattr__(self, "members", self.voters | self.outgoing | self.learners)

    @classmethod
    def of(
        cls, voters: Iterable[str], learners: Iterable[str] = (), addresses: Mapping[str, str] | None = None
    ) -> Self:
        """Return a Raft membership with the given voters and learners, outside joint consensus."""
        return cls(frozenset(voters), frozenset(learners), addresses=tuple(sorted((addresses or {}).items())))

    @property
    def joint(self) -> bool:
        """Whether this is a joint configuration, which needs two majorities."""
        return bool(self.outgoing)

    def is_voter(self, node: str) -> bool:
        """Return whether ``node`` is a current or an outgoing voter."""
        return node in self.voters or node in self.outgoing

    def towards(self, target: Membership) -> Membership:
        """Return the next configuration on the way to ``target``: ``target`` itself, or a joint configuration.

        Majorities before and after the step overlap, so no term can have two leaders (thesis §4.1 for one voter, Raft
        §6 for joint consensus). Joint consensus is used if more than one voter changes, or if one is added to an even
        number.
        """
        # Several voters: if {A, B, C} became {C, D, E} directly, A and B could form an old majority, and D and E a new
        # one. One added to an even number: if C joined A and B directly, B and C could commit without A. If B then lost
        # its disk, A would win a unanimous vote of the members it knows (see QuorumEligibility) without that entry.
        one_more_than_even = self.voters < target.voters and len(self.voters) % 2 == 0
        if len(self.voters ^ target.voters) <= 1 and not one_more_than_even:
            return target
        joint = Membership(
            target.voters,
            target.learners - self.voters,
            self.voters,
            target.learners & self.voters,
            target.addresses,
        )
        return hinted(joint, hints_of(target))

    def with_learner(self, node: str, address: str) -> Membership:
        """Return a membership with one more learner."""
        return Membership.of(self.voters, self.learners | {node}, {**dict(self.addresses), node: address})

    def with_voter(self, node: str, address: str) -> Membership:
        """Return a membership with one more voter."""
        return Membership.of(self.voters | {node}, self.learners - {node}, {**dict(self.addresses), node: address})

    def moved(self, node: str, address: str) -> Membership:
        """Return a membership with a new address for ``node``. Raises :class:`ProposalDropped` for a non-member."""
        if node not in self.members:
            raise ProposalDropped(f"cannot change the address of {node}: it is not a member of the Raft cluster")
        return Membership.of(self.voters, self.learners, {**dict(self.addresses), node: address})

    def without(self, node: str) -> Membership:
        """Return a membership without ``node``."""
        addresses = {name: address for name, address in self.addresses if name != node}
        return Membership.of(self.voters - {node}, self.learners - {node}, addresses)

    def leave_joint(self) -> Membership:
        """Return the configuration that follows this joint one."""
        final = Membership(self.voters, self.learners | self.next_learners, addresses=self.addresses)
        return hinted(final, hints_of(self))


def hints_of(membership: Membership) -> tuple[tuple[str, str], ...]:
    """Return the addresses for a node that has none of its own; see ``address_hints``. A plain copy has none."""
    return getattr(membership, "_hints", ())


def hinted(membership: Membership, hints: Iterable[tuple[str, str]]) -> Membership:
    """Return a copy of ``membership`` with these address hints."""
    copy = replace(membership)
    object.__setattr__(copy, "_hints", tuple(sorted(hints)))
    return copy
