"""Bad luck that knows what a cluster is: who leads it, and who belongs to it."""

from __future__ import annotations

from pathlib import Path

from orbit_net.errors import OrbitError, ProposalDropped
from orbit_net.raft import HeartBeat, Membership, encode_command

__all__ = ["Troubles"]


class Troubles:
    """Its methods are kinds of trouble for :class:`~support.simulation.faults.Faults`."""

    def __init__(self, cluster):
        self._cluster = cluster
        self._random = cluster.world.random

    def _member(self):
        return self._random.choice(list(self._cluster.members.values()))

    def twice(self):
        """Let two things happen at nearly the same time."""
        for _ in range(2):
            self._cluster.world.after(self._random.random() * 0.2, self._cluster.faults.strike)

    # --- leaders ---------------------------------------------------------------------------------

    def cut_leader(self):
        """Leave a leader with less than a majority, or let it hear nobody, and the others elect another; return it."""
        leader, world = self._cluster.leader(), self._cluster.world
        if leader is None:
            return None
        if self._random.random() < 0.3:
            world.say(f"the leader hears nobody: {leader.host.name}")
            world.network.deafen(leader.host.name)
            return leader
        others = [name for name in self._cluster.members if name != leader.host.name]
        company = [leader.host.name, *self._random.sample(others, self._random.randrange(2))]
        world.say(f"the leader is cut off: {' '.join(company)}")
        world.network.split(company)
        return leader

    def pause_leader(self):
        """Let a leader stand still."""
        leader = self._cluster.leader()
        if leader is not None:
            self._cluster.faults.pause(leader.host)

    def freeze_leader(self):
        """Let a leader stand still and hear nothing, so that it wakes up in the belief that it leads."""
        leader = self.cut_leader()
        if leader is not None:
            self._cluster.faults.pause(leader.host)

    def stop(self):
        """Let a node end in good order."""
        member = self._member()
        if member.core is not None:
            self._cluster.world.say(f"{member.host.name} stops")
            member.host.call(member.stop.set)

    def lose_packets(self):
        """Tell the leader that somebody is not to be reached, which may be wrong."""
        leader, member = self._cluster.leader(), self._member()
        if leader is not None:
            leader.host.call(leader.consensus.unreachable, member.name)

    # --- disks -----------------------------------------------------------------------------------

    def lose_disk(self, member=None):
        """Crash a node, and lose its disk, a file, or a bit, if that can be spared.

        What one voter has lost is made good before the next one loses it. And a cluster is new while a majority of its
        first members may have an empty log: nobody can tell then.
        """
        members, ledger = self._cluster.members.values(), self._cluster.ledger
        membership = ledger.force(ledger.highest, ledger.committed[-1])
        used = all(member.witness.last for member in members if member.name in self._cluster.addresses)
        if not used or len(membership.voters) < 2 or any(member.witness.lost for member in members):
            return
        member = member or self._member()
        host, witness = member.host, member.witness
        self._cluster.faults.crash(host)
        witness.lost = True
        ledger.forget_votes(member.name)
        files = host.disk.files(Path("/raft"))
        path = self._random.choice(files)
        match self._random.choice(["disk", "file", "bit", "bit"]):
            case "disk":
                self._cluster.world.say(f"the disk of {host.name} is lost")
                host.disk.wipe()
                witness.forget()
            case "file":
                self._cluster.world.say(f"{path} of {host.name} is lost")
                host.disk.remove(path)
                host.disk.sync_directory(path.parent)
            case "bit":
                self._cluster.world.say(f"a bit of {path} of {host.name} flips")
                host.disk.flip(path, self._random.randrange(8 * max(1, host.disk.size(path))))

    # --- members ---------------------------------------------------------------------------------

    def _ask(self, say, method, *arguments):
        """Have the leader do something, whatever comes of it."""
        leader = self._cluster.leader()
        if leader is None:
            return

        async def ask():
            try:
                await method(leader, *arguments)
            except OrbitError:
                return
            self._cluster.world.say(f"{leader.host.name} has {say}")

        leader.host.spawn(ask)

    def add(self):
        """Add a node, as a voter or as a learner."""
        member, learner = self._member(), self._random.random() < 0.3

        async def add(leader):
            await leader.consensus.add_node(member.id, member.host.name, learner=learner)

        self._ask(f"added {member.host.name}{' as a learner' if learner else ''}", add)

    def remove(self):
        """Remove a node, if a voter is left."""
        member = self._member()

        async def remove(leader):
            if len(leader.core.log.membership.voters - {member.name}) >= 1:
                await leader.consensus.remove_node(member.id)

        self._ask(f"removed {member.host.name}", remove)

    def many(self):
        """Change several at once, which takes a joint change."""
        members = self._cluster.members.values()
        voters = {member.name for member in members if self._random.random() < 0.6}
        learners = {member.name for member in members if self._random.random() < 0.3} - voters
        if not voters:
            return
        if self._random.random() < 0.5:  # in the middle of it
            self._cluster.world.after(self._random.random() * 0.3, self._cluster.faults.strike, self.cut_leader)
        self._change(voters, learners)

    def estrange(self):
        """Cut a node off, and replace the others meanwhile: it knows nobody of those who lead it when it is back."""
        leader, member = self._cluster.leader(), self._member()
        if leader is None or leader is member:
            return
        self._cluster.world.say(f"{member.host.name} is cut off, and the others are replaced")
        if self._random.random() < 0.3:
            self.lose_disk(member)
        self._cluster.world.network.split([member.host.name])
        known = leader.core.log.membership.members
        others = [other.name for other in self._cluster.members.values() if other.name not in known]
        if len(others) > 1:
            self._change({member.name, *self._random.sample(others, 2)}, set())

    def _change(self, voters, learners):
        """Have the leader change the members."""
        members = self._cluster.members.values()
        target = Membership.of(voters, learners, {member.name: member.host.name for member in members})

        def change(now):
            if now.voters == target.voters:
                raise ProposalDropped("nothing changes")
            return target

        async def ask(leader):
            driver = leader.consensus._driver
            await leader.consensus._settle(driver, 5.0, driver.change_membership(change, encode_command(HeartBeat())))

        self._ask(f"changed to {sorted(voters)}, learners {sorted(learners)}", ask)

    def transfer(self):
        """Hand leadership over, to whoever it is."""
        member = self._member()

        async def transfer(leader):
            await leader.consensus.transfer_leadership(member.id)

        self._ask(f"handed over to {member.host.name}", transfer)

    def depose(self):
        """Hand leadership over, and let the one that had it hear nobody from about then on: it may believe it leads."""
        leader, world = self._cluster.leader(), self._cluster.world
        if leader is not None:
            self.transfer()
            world.after(self._random.random() * 0.2, world.network.deafen, leader.host.name)
