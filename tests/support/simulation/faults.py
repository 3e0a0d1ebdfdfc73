"""Generic fault injection for hosts, clocks, disks and network links."""

from __future__ import annotations

from support.simulation.disk import Pace
from support.simulation.network import Conditions

__all__ = ["Faults"]

_LAST_RESTART = 2.0
"""Maximum seconds for a restart once the faults have ended. A longer one could outlast the check of convergence."""


class Faults:
    """Injects a fault every ``every`` seconds on average, until :meth:`end`.

    ``boot(host)`` starts a host's process. ``kinds`` lists functions without arguments; repeat one to increase its
    weight.
    """

    def __init__(self, world, every, boot):
        self.world = world
        self._random = world.random
        self._every = every
        self._boot = boot
        self.kinds = (
            self.crash,
            self.crash,
            self.kill,
            self.pause,
            self.pause,
            self.split,
            self.one_way,
            self.heal,
            self.heal,
            self.slow_disk,
            self.fail_disk,
            self.drift,
            self.step_wall,
        )
        self._over = False
        self._next()

    def _next(self):
        self.world.after(self._random.expovariate(1 / self._every), self._go_on)

    def _go_on(self):
        if not self._over:
            self.strike()
            self._next()

    def strike(self, kind=None):
        """Inject the given fault or a random one, unless injection has stopped."""
        if not self._over:
            (kind or self._random.choice(self.kinds))()

    def end(self):
        """Stop injecting faults, and restore all hosts, links and disks."""
        self._over = True
        self.heal()
        self.world.network.conditions = Conditions()
        for host in self.world.hosts.values():
            host.disk.pace, host.disk.errors = Pace(), 0.0
            host.disk.fails_next_sync, host.disk.hung_until = False, 0.0
            self.revive(host)

    def _host(self):
        return self._random.choice(list(self.world.hosts.values()))

    # --- machines --------------------------------------------------------------------------------

    def revive(self, host):
        """Start a host that is down."""
        if not host.up:
            self.world.say(f"{host.name} starts")
            self._boot(host)

    def crash(self, host=None):
        """Power a host off temporarily."""
        self._stop(host or self._host(), "crash")

    def kill(self, host=None):
        """Kill a process; it is started again."""
        self._stop(host or self._host(), "kill")

    def _stop(self, host, how):
        if host.up:
            self.world.say(f"{how} of {host.name}")
            getattr(host, how)()
            delay = self._random.expovariate(1 / self._every)
            self.world.after(min(delay, _LAST_RESTART) if self._over else delay, self.revive, host)

    def pause(self, host=None):
        """Pause a process for a random time."""
        host = host or self._host()
        seconds = self._random.choice([0.2, 1.0, 3.0]) * self._random.uniform(0.5, 1.5)
        self.world.say(f"{host.name} is paused for {seconds:.3f} s")
        host.pause(seconds)

    def drift(self):
        """Change the rate of a monotonic clock slightly."""
        self._host().clock.drift(self.world.now, self._random.uniform(0.99, 1.01))

    def step_wall(self):
        """Step a wall clock by a small or a large amount."""
        self._host().clock.step_wall(self._random.choice([-1, 1]) * self._random.choice([1, 3_600, 31_536_000]))

    def slow_disk(self):
        """Make a disk slow, or restore its speed."""
        self._host().disk.pace = Pace(sync=self._random.choice([0.001, 0.001, 0.02, 0.2]))

    def fail_disk(self):
        """Make an upcoming write or sync fail."""
        host = self._host()
        self.world.say(f"the disk of {host.name} fails")
        host.disk.errors = 0.2

    # --- links -----------------------------------------------------------------------------------

    def split(self):
        """Partition the network in two."""
        names = list(self.world.hosts)
        part = self._random.sample(names, self._random.randrange(1, len(names)))
        self.world.say(f"{' '.join(part)} cut off")
        self.world.network.split(part)

    def one_way(self):
        """Drop all inbound or all outbound traffic of a host."""
        cut = self._random.choice([self.world.network.deafen, self.world.network.mute])
        name = self._host().name
        self.world.say(f"{cut.__name__} {name}")
        cut(name)

    def heal(self):
        """Remove all partitions."""
        self.world.say("links are whole")
        self.world.network.heal()
