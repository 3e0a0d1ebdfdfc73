"""Who takes part in a cluster, and how that may change (Raft §6; Ongaro's thesis, chapter 4)."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Self

from orbit_net._base.public import set_module
from orbit_net.errors import ConfigurationError, ProposalDropped

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping


@set_module("orbit_net.raft")
@dataclass(frozen=True, slots=True)
class Membership:
    """The members of a cluster at one place of its log.

    ``voters`` elect and commit. While ``outgoing`` is not empty the change is *joint*: a majority of ``voters`` and a
    majority of ``outgoing`` have to agree. ``learners`` receive the log and count for nothing;
    ``next_learners`` are voters still, and learners after the joint change. ``addresses`` are pairs
    of a member and where it is reached, for the transport; the core does not look at them. ``cluster`` is the number
    of the cluster, see :class:`~orbit_net._cluster.raft.core.cluster_id.ClusterId`; leaders put it in.
    """

    voters: frozenset[str] = frozenset()
    learners: frozenset[str] = frozenset()
    outgoing: frozenset[str] = frozenset()
    next_learners: frozenset[str] = frozenset()
    addresses: tuple[tuple[str, str], ...] = ()
    cluster: int = field(default=0, repr=False, compare=False)
    members: frozenset[str] = field(init=False, repr=False, compare=False)
    """All of them."""

    def __post_init__(self) -> None:
        if self.learners & (self.voters | self.outgoing):
            both = sorted(self.learners & (self.voters | self.outgoing))
            raise ConfigurationError(f"{', '.join(both)} cannot be learner and voter at once")
        object.__setattr__(self, "members", self.voters | self.outgoing | self.learners)

    @classmethod
    def of(
        cls, voters: Iterable[str], learners: Iterable[str] = (), addresses: Mapping[str, str] | None = None
    ) -> Self:
        """Return a membership that is not joint."""
        return cls(frozenset(voters), frozenset(learners), addresses=tuple(sorted((addresses or {}).items())))

    @property
    def joint(self) -> bool:
        """Whether two majorities are needed."""
        return bool(self.outgoing)

    def is_voter(self, node: str) -> bool:
        """Whether ``node`` has a vote in either half."""
        return node in self.voters or node in self.outgoing

    def towards(self, target: Membership) -> Membership:
        """Return the next step from here to ``target``: itself when one voter at the most differs, else joint.

        Any majority before and any majority after such a step share a member, so two leaders cannot be elected in one
        term (thesis §4.1 for one voter, Raft §6 for the joint step). One more than an even number is joint as well.
        """
        # Two at once: {A, B, C} become {C, D, E}. A and B, who have not heard of it, are a majority of the old three, D
        # and E one of the new: two leaders in one term. While it is joint, both majorities are needed.
        # C joins A and B. Then B and C could commit without A, B lose its disk, and A, which has not heard of C, be
        # elected by all that it knows (see Promises). So a majority of the old members, which is both, has to know it.
        one_more_than_even = self.voters < target.voters and len(self.voters) % 2 == 0
        if len(self.voters ^ target.voters) <= 1 and not one_more_than_even:
            return target
        return Membership(
            target.voters,
            target.learners - self.voters,
            self.voters,
            target.learners & self.voters,
            target.addresses,
        )

    def with_learner(self, node: str, address: str) -> Membership:
        """Return a membership with one more learner."""
        return Membership.of(self.voters, self.learners | {node}, {**dict(self.addresses), node: address})

    def with_voter(self, node: str, address: str) -> Membership:
        """Return a membership with one more voter."""
        return Membership.of(self.voters | {node}, self.learners - {node}, {**dict(self.addresses), node: address})

    def moved(self, node: str, address: str) -> Membership:
        """Return a membership with a member elsewhere. Raises :class:`ProposalDropped` for one that is none."""
        if node not in self.members:
            raise ProposalDropped(f"{node} is not a member")
        return Membership.of(self.voters, self.learners, {**dict(self.addresses), node: address})

    def without(self, node: str) -> Membership:
        """Return a membership with one member less."""
        addresses = {name: address for name, address in self.addresses if name != node}
        return Membership.of(self.voters - {node}, self.learners - {node}, addresses)

    def leave_joint(self) -> Membership:
        """Return the membership at the end of a joint change."""
        return Membership(self.voters, self.learners | self.next_learners, addresses=self.addresses)
