"""The faults of a simulated group: the generic ones, lost disks, and faults that aim at a leader or a commit."""

from __future__ import annotations

from support.simulation.faults import Faults

__all__ = ["GroupFaults"]

_STRANDED = 9.0
"""Seconds after which a participant has queried its coordinator in vain, and then another member."""


class GroupFaults(Faults):
    """The faults of ``cluster``."""

    def __init__(self, cluster):
        super().__init__(cluster.world, cluster.variant.every, lambda host: cluster.members[host.name].boot())
        self._cluster = cluster
        self.lost_disks = 0
        self.quiet_until = 0.0
        """Until then the clients start no request."""
        # A step of a year would end the time for which a key holds.
        generic = [kind for kind in self.kinds if kind != self.step_wall]
        self.kinds = (
            *generic,
            self.heal,
            self.lose_disk,
            self.lose_disk,
            self.reset,
            self.depose,
            self.hand_over,
            self.reinstate,
        )

    def _leaders(self):
        return [each for each in self._cluster.voters if each.is_open and each.node.raft.is_leader()]

    def lose_disk(self, *, is_final=False):
        """Destroy the disk of a voter that hosts nothing, unless a majority might then lack an entry."""
        voters = self._cluster.voters
        member = self._random.choice([each for each in voters if not each.keeps_disk])
        if sum(each is member or not each.is_whole for each in voters) > len(voters) // 2:
            return
        self.world.say(f"{member.name} loses its disk{' for good' * is_final}")
        self.crash(member.host)
        member.host.disk.wipe()
        member.is_whole, member.is_gone = False, is_final
        self.lost_disks += 1

    def reset(self, host=None):
        """Reset the connections of a host."""
        host = host or self._host()
        self.world.say(f"the connections of {host.name} are reset")
        for stream in self.world.network.streams:
            if stream.host is host:
                stream.reset()

    def isolate(self, host, seconds=None):
        """Cut a host off for longer than an election."""
        self.world.say(f"{host.name} cut off")
        self.world.network.split([host.name])
        self.world.after(seconds or self._random.uniform(1.0, 4.0), self.heal)

    def depose(self):
        """Cut the leader off."""
        for member in self._leaders():
            self.isolate(member.host)

    def hand_over(self, target=None):
        """Transfer the leadership."""
        for member in self._leaders():
            member.host.spawn(member.hand_over, target)

    def reinstate(self):
        """Let the leader append entries that it will lose, and reelect it before the log has grown as far again."""
        for member in self._leaders():
            self.isolate(member.host, 1.5)
            for number in range(20):
                self.world.after(0.005 * number, self._cluster.clients.start_hasty_transfer, member)
            self.world.after(1.5, self.reset, member.host)  # sooner than a retransmission
            self.world.after(2.5, self.hand_over, member.name)
            self.quiet_until = self.world.now + 2.7

    def strand(self, host):
        """Now and then, pause a coordinator just before its decision, until its participants turn to the group."""
        if not self._over and self._random.random() < 3 * self._cluster.variant.ambush:
            self.world.say(f"{host.name} is paused before its decision")
            host.pause(_STRANDED)
            self.quiet_until = self.world.now + _STRANDED - 2

    def ambush(self, host):
        """Now and then, strike ``host`` or another one within the next steps of the commit that it works on."""
        if self._random.random() < self._cluster.variant.ambush:
            kind = self._random.choice([self.crash, self.kill, self.pause, self.isolate, self.isolate])
            victim = self._random.choice([host, self._host()])
            self.world.after(self._random.uniform(0, 0.008), self.strike, lambda: kind(victim))
