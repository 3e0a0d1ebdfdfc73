"""Faults aimed at Raft's leadership, membership and storage."""

from __future__ import annotations

from pathlib import Path

from orbit_net._transports.raft.consensus import node_of
from orbit_net.errors import OrbitError, ProposalDropped
from orbit_net.raft import HeartBeat, Membership, encode_command
from support.simulation.violation import InvariantViolation

__all__ = ["RaftFaults"]

_HANG = 20
"""Seconds for which a disk hangs. It ends early enough in the calm after the last fault."""
_TAKEOVER = 14
"""Seconds after which the others must serve: 5 until the leader steps down, and time for several elections."""
_CATCH_UP = 4
"""Seconds between the end of a hang and the next one."""
_POWER_CUT = 8.0
"""Most seconds from a restart after a failed sync to a power cut. Within them the node acknowledges more writes."""


class RaftFaults:
    """Raft-specific fault kinds for :class:`~support.simulation.faults.Faults`."""

    def __init__(self, cluster):
        self._cluster = cluster
        self._random = cluster.world.random
        self._hung_until = 0.0
        self._keeps_cache = set()  # hosts whose next exit is followed by no reboot

    def _member(self):
        return self._random.choice(list(self._cluster.members.values()))

    def twice(self):
        """Inject two faults in quick succession."""
        for _ in range(2):
            self._cluster.world.after(self._random.random() * 0.2, self._cluster.faults.strike)

    # --- leaders ---------------------------------------------------------------------------------

    def cut_leader(self):
        """Partition a leader into a minority or drop its inbound traffic, forcing an election. Return it."""
        leader, world = self._cluster.leader(), self._cluster.world
        if leader is None:
            return None
        if self._random.random() < 0.3:
            world.say(f"the leader's inbound traffic is dropped: {leader.host.name}")
            world.network.deafen(leader.host.name)
            return leader
        others = [name for name in self._cluster.members if name != leader.host.name]
        company = [leader.host.name, *self._random.sample(others, self._random.randrange(2))]
        world.say(f"the leader is cut off: {' '.join(company)}")
        world.network.split(company)
        return leader

    def pause_leader(self):
        leader = self._cluster.leader()
        if leader is not None:
            self._cluster.faults.pause(leader.host)

    def freeze_leader(self):
        """Pause a leader and drop its inbound traffic, so that it resumes as a stale leader."""
        leader = self.cut_leader()
        if leader is not None:
            self._cluster.faults.pause(leader.host)

    def stop(self):
        """Shut a node down gracefully."""
        member = self._member()
        if member.core is not None:
            self._cluster.world.say(f"{member.host.name} stops")
            member.host.call(member.stop.set)

    def lose_packets(self):
        """Report a peer to the leader as unreachable, possibly falsely."""
        leader, member = self._cluster.leader(), self._member()
        if leader is not None:
            leader.host.call(leader.consensus.unreachable, member.name)

    def notify_commit(self):
        """Report a leader's last applied entry to all nodes, late and across partitions, as a response may."""
        leader = self._cluster.leader()
        entry = None if leader is None else node_of(leader.consensus).last_applied()

        def deliver(member):
            if member.core is not None:
                member.host.call(node_of(member.consensus).started().learn_commit, entry)

        for member in self._cluster.members.values() if entry else ():
            self._cluster.world.after(self._random.choice([0.0, 0.05, 2.0]) * self._random.random(), deliver, member)

    # --- disks -----------------------------------------------------------------------------------

    def fail_sync(self):
        """Fail a node's next sync, which leaves clean pages. Its process restarts, and later the power fails."""
        host = self._member().host
        self._cluster.world.say(f"the next sync of {host.name} fails")
        host.disk.fails_next_sync = True
        self._keeps_cache.add(host)

    def restart(self, host):
        """Restart a node that has exited: with a reboot, unless that is left for later by :meth:`fail_sync`."""
        faults, world = self._cluster.faults, self._cluster.world
        if host not in self._keeps_cache:
            faults.crash(host)
            return
        self._keeps_cache.remove(host)
        faults.kill(host)
        world.after(self._random.random() * _POWER_CUT, faults.strike, lambda: faults.crash(host))

    def hang_disk(self):
        """Stall one disk at a time, mostly the leader's. Without other faults, the others must keep committing."""
        cluster, world = self._cluster, self._cluster.world
        leader = cluster.leader()
        if leader is None or world.now < self._hung_until:
            return
        host = (leader if self._random.random() < 0.7 else self._member()).host
        world.say(f"the disk of {host.name} hangs")
        host.disk.hung_until = world.now + _HANG
        self._hung_until = host.disk.hung_until + _CATCH_UP
        if set(cluster.variant.troubles) == {"hang_disk"}:
            self._expect_progress(host)

    def _expect_progress(self, host):
        cluster, world = self._cluster, self._cluster.world
        started, writes = world.now, []

        def write():
            if (leader := cluster.leader()) is not None:
                writes.append(cluster.clients.ask(leader, "write"))

        def check():
            if not any((each.returned or 0) > started + _TAKEOVER for each in writes):
                raise InvariantViolation(f"no write succeeds while the disk of {host.name} hangs")

        for second in range(_HANG - 1):
            world.after(second, write)
        world.after(_HANG - 1, check)

    def lose_disk(self, member=None):
        """Crash a node and destroy its disk, a file or a bit, if the cluster can tolerate that.

        One voter must recover before the next loses data. A majority of the initial members must not have empty logs,
        because that is indistinguishable from a new cluster.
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
        """Run an operation on the leader and ignore its outcome."""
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
        """Change several members through joint consensus."""
        members = self._cluster.members.values()
        voters = {member.name for member in members if self._random.random() < 0.6}
        learners = {member.name for member in members if self._random.random() < 0.3} - voters
        if not voters:
            return
        if self._random.random() < 0.5:  # in the middle of it
            self._cluster.world.after(self._random.random() * 0.3, self._cluster.faults.strike, self.cut_leader)
        self._change(voters, learners)

    def estrange(self):
        """Partition a node and replace all other members, so that it rejoins under an unknown leader."""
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
        members = self._cluster.members.values()
        target = Membership.of(voters, learners, {member.name: member.host.name for member in members})

        def change(now):
            if now.voters == target.voters:
                raise ProposalDropped("nothing changes")
            return target

        async def ask(leader):
            driver = leader.consensus._node.driver
            await leader.consensus._node._settle(
                driver, 5.0, driver.change_membership(change, encode_command(HeartBeat()))
            )

        self._ask(f"changed to {sorted(voters)}, learners {sorted(learners)}", ask)

    def transfer(self):
        """Transfer leadership to a random node."""
        member = self._member()

        async def transfer(leader):
            await leader.consensus.transfer_leadership(member.id)

        self._ask(f"leadership transferred to {member.host.name}", transfer)

    def depose(self):
        """Transfer leadership and drop the old leader's inbound traffic, which may leave it stale."""
        leader, world = self._cluster.leader(), self._cluster.world
        if leader is not None:
            self.transfer()
            world.after(self._random.random() * 0.2, world.network.deafen, leader.host.name)
