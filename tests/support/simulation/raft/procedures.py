"""The manual's procedures for a running cluster, and faults aimed at the nodes that they make copy the log.

The operator keeps the manual's rules: a removed node is emptied before it returns, and no disk is lost while a node is
copying. Breaking either is a stated limit.
"""

from __future__ import annotations

from support.simulation.raft.faults import RaftFaults

__all__ = ["Procedures"]

_OUTAGE = 3.0, 6.0
"""Seconds for which a link is cut or slow: several election timeouts."""
_LOOK = 0.02
"""Seconds between two looks at a node that is copying: less than a round trip."""
_PATIENCE = 20.0
"""Seconds after which the operator, or a fault that lies in wait, gives up."""


class Procedures(RaftFaults):
    """Fault kinds for a cluster that an operator grows, shrinks and repairs."""

    def _settled_leader(self):
        """Return the leader of the highest term, if it has committed its last change of members."""
        leader = self._cluster.leader()
        if leader is None or leader.core.tracker.obstacle is not None:
            return None
        highest = max(member.witness.state.term for member in self._cluster.members.values())
        return leader if leader.core.term >= highest else None

    def _members(self, names, *, inside=True):
        return [member for member in self._cluster.members.values() if (member.name in names) is inside]

    def _once(self, condition, action):
        """Call ``action`` as soon as ``condition()`` holds, unless that takes long or a new cluster begins."""
        cluster, world = self._cluster, self._cluster.world
        era, end = cluster.era, world.now + _PATIENCE

        def look():
            if cluster.era != era or world.now > end:
                return
            if condition():
                action()
            else:
                world.after(_LOOK, cluster.faults.strike, look)

        look()

    # --- members ---------------------------------------------------------------------------------

    def _empty_removed(self, leader):
        for member in self._members(leader.core.log.membership.members, inside=False):
            if member.witness.last or member.witness.lost:
                self._cluster.world.say(f"{member.host.name} is no member, and is emptied")
                member.empty()
                member.witness.lost = False
                self._cluster.faults.revive(member.host)

    def _add(self, *members, learner=False):
        async def add(leader):
            for member in members:  # one by one: a leader refuses a change while another is in progress
                await leader.consensus.add_node(member.id, member.host.name, learner=learner, timeout=_PATIENCE)

        self._ask(f"added {' '.join(member.host.name for member in members)}", add)

    def grow(self):
        """Add an empty node, or promote a learner."""
        leader = self._settled_leader()
        if leader is None or not (others := self._members(leader.core.log.membership.voters, inside=False)):
            return
        self._empty_removed(leader)
        member = self._random.choice(others)
        self._add(member)
        if self._random.random() < 0.3:
            self._disturb_copy([member])

    def regrow(self):
        """Shrink to the leader, and add the others again at once, as when a deployment is scaled down and up."""
        leader = self._settled_leader()
        if leader is None or len(others := self._members(leader.core.log.membership.voters - {leader.name})) < 2:
            return
        cluster = self._cluster

        def is_alone():
            now = self._settled_leader()
            return now is leader and not leader.core.progress

        def add_again():
            self._empty_removed(leader)
            self._add(*others, learner=True)
            self._disturb_copy(others)

        async def remove(leader):
            for member in self._members(leader.core.log.membership.members - {leader.name}):
                await leader.consensus.remove_node(member.id)

        cluster.world.say(f"the cluster shrinks to {leader.host.name}")
        self._ask("removed all others", remove)
        self._once(is_alone, add_again)

    # --- disks -----------------------------------------------------------------------------------

    def replace_disk(self):
        """Empty one voter, mostly the founder."""
        if (leader := self._leader_of_complete_logs()) is not None:
            voters = self._members(leader.core.log.membership.voters)
            is_founder = self._cluster.founder in voters and self._random.random() < 0.6
            self._lose(leader, [self._cluster.founder if is_founder else self._random.choice(voters)])

    def replace_most_disks(self):
        """Empty all voters but a leader whose disk has every entry."""
        leader = self._leader_of_complete_logs()
        if leader is not None and leader.witness.last == leader.core.log.last_index:
            self._lose(leader, self._members(leader.core.log.membership.voters - {leader.name}))

    def lose_disks_beside_absent_leader(self):
        """Empty all voters but a leader whose disk has every entry, and cut it off until they could have elected."""
        leader = self._leader_of_complete_logs()
        if leader is not None and leader.witness.last == leader.core.log.last_index:
            self._cluster.world.network.split([leader.host.name])
            self._heal_later()
            self._lose(leader, self._members(leader.core.log.membership.voters - {leader.name}))

    def _leader_of_complete_logs(self):
        """Return the leader, if there are several voters and no member is copying."""
        leader = self._settled_leader()
        if leader is None or len(leader.core.log.membership.voters) < 2:
            return None
        witnesses = [member.witness for member in self._members(leader.core.log.membership.members)]
        is_copying = any(not each.last or each.lost or each.state.newcomer for each in witnesses)
        return None if is_copying else leader

    def _lose(self, leader, members):
        self._empty_removed(leader)
        for member in members:
            self._cluster.world.say(f"the disk of {member.host.name} is lost")
            member.empty()
            member.witness.lost = True
            self._cluster.faults.revive(member.host)
        self._disturb_copy(members)

    # --- faults ----------------------------------------------------------------------------------

    def _disturb_copy(self, members):
        """Take the leader from nodes that copy the log, once they have reached an earlier membership."""
        cluster, world = self._cluster, self._cluster.world
        place = self._random.choice([1, *(index for index, _ in cluster.ledger.changes)])
        if self._random.random() < 0.5:
            for member in members:
                world.network.slow_down(member.host.name, 0.05)

        def strike():
            names = [member.host.name for member in members]
            world.say(f"{' '.join(names)} cut off while copying")
            world.network.split(names)
            self._heal_later()
            for member in members if self._random.random() < 0.4 else ():
                cluster.faults.kill(member.host)

        self._once(lambda: any(member.witness.last >= place for member in members), strike)

    def _heal_later(self):
        self._cluster.world.after(self._random.uniform(*_OUTAGE), self._cluster.faults.heal)

    def slow_link(self):
        """Slow down the link to a node for some seconds."""
        name = self._member().host.name
        self._cluster.world.say(f"the link to {name} is slow")
        self._cluster.world.network.slow_down(name, self._random.choice([0.02, 0.1]))
        self._heal_later()

    def brief_cut(self):
        """Cut off the leader for some seconds."""
        if self._random.random() < 0.3 and self.cut_leader() is not None:
            self._heal_later()
