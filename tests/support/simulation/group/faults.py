"""The faults of a simulated group: the generic ones, lost disks, new code, and those that aim at a leader or commit."""

from __future__ import annotations

from functools import partial

from support.simulation.faults import Faults

__all__ = ["GroupFaults"]

_STRANDED = 9.0
"""Seconds after which a participant has queried its coordinator in vain, and then another member."""
_THEMED = 4.0
"""Mean seconds between two faults of a variant's theme."""


class GroupFaults(Faults):
    """The faults of ``cluster``."""

    def __init__(self, cluster):
        super().__init__(cluster.world, cluster.variant.every, lambda host: cluster.members[host.name].boot())
        self._cluster = cluster
        self.lost_disks = 0
        self.quiet_until = 0.0
        """Until then the clients start no request."""
        themed = {"clocks": self.step_wall, "members": cluster.replacements.start, "editions": self.deploy}
        # The generic fault would step the clocks of several machines.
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
        for theme in cluster.variant.themes:
            self._repeat(themed[theme])

    def _repeat(self, kind):
        """Inject a fault now and then, beside the others."""

        def strike():
            if not self._over:
                kind()
                self._repeat(kind)

        self.world.after(self._random.expovariate(1 / _THEMED), strike)

    def _leaders(self):
        return [each for each in self._cluster.voters if each.is_open and each.node.raft.is_leader()]

    def lose_disk(self, member=None, *, is_final=False):
        """Destroy the disk of a voter that hosts nothing, unless a majority might then lack an entry."""
        voters = self._cluster.voters
        member = member or self._random.choice([each for each in voters if not each.keeps_disk])
        if sum(each is member or not each.is_whole for each in voters) > len(voters) // 2:
            return
        if self._cluster.replacements.steps:  # the majority is changing
            return
        self.world.say(f"{member.name} loses its disk{' for good' * is_final}")
        self.crash(member.host)
        member.wipe()
        member.is_gone = is_final
        self.lost_disks += 1

    def step_wall(self):
        """Step the wall clock of the run's one wrong machine, and perhaps make that the leader or restart it."""
        clock = self._cluster.wrong_clock
        clock.step([*self._leaders(), self._random.choice(self._cluster.voters)])
        member = clock.member
        if self._random.random() < 0.3:
            self.kill(member.host)
        if self._random.random() < 0.5:
            self.world.after(self._random.uniform(0, 3), self.strike, partial(self.hand_over, member.name))

    def deploy(self):
        """Restart a voter with a new edition of the program, and perhaps on a new disk."""
        member = self._random.choice(self._cluster.voters)
        self._cluster.edition += 1
        member.edition = self._cluster.edition
        self.world.say(f"{member.name} gets edition {member.edition}")
        if self._random.random() < 0.3 and not member.keeps_disk:
            self.lose_disk(member)
        else:
            self.kill(member.host)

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

    def hide_outcome(self, host):
        """Now and then, cut a caller off just after it has sent its request, so that it cannot learn the outcome."""
        if self._random.random() < 0.2:
            self.world.after(self._random.uniform(0, 0.004), self.strike, partial(self.isolate, host, 1.5))

    def ambush(self, host):
        """Now and then, strike ``host`` or another one within the next steps of the commit that it works on."""
        if self._random.random() < self._cluster.variant.ambush:
            kind = self._random.choice([self.crash, self.kill, self.pause, self.isolate, self.isolate])
            victim = self._random.choice([host, self._host()])
            self.world.after(self._random.uniform(0, 0.008), self.strike, lambda: kind(victim))
