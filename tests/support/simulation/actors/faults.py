"""Faults aimed at leases: partitions from etcd, long pauses and shutdowns."""

from __future__ import annotations

from support.simulation.actors.variant import DRIFT
from support.simulation.faults import Faults

__all__ = ["ActorFaults"]


class ActorFaults(Faults):
    """Fault injector. ``spans`` are fault durations in lease TTLs: shorter, slightly longer and much longer."""

    spans = (0.3, 0.8, 1.0, 1.3, 2.5)

    def __init__(self, cluster):
        variant = cluster.variant
        super().__init__(cluster.world, variant.trouble * variant.etcd.lease, cluster.boot)
        self._cluster = cluster
        self._stopped = {}  # after how many turns, and for how long
        self.kinds = (
            self.crash,
            self.kill,
            self.stop,
            self.pause,
            *[self.stand_still] * 4,
            *[self.lose_etcd] * 2,
            *[self.cut_from_etcd] * 3,
            *[self.fade_from_etcd] * 2,
            *[self.cut_from_others] * 2,
            self.reset,
            self.deactivate,
            *([self.churn] * 2 if cluster.provokes_stale_claims else ()),
            self.compact,
            self.drift,
            self.step_wall,
        )
        if variant.static:
            # A list presumes a peer dead after three connect timeouts of silence, so no fault lasts that long.
            self.spans = (0.1, 0.3, 0.8)
            others = (self.crash, self.kill, self.pause, self.stand_still, self.cut_from_others, self.reset)
            self.kinds = (*[self.stop] * 6, *others, self.deactivate)

    def _span(self):
        return self._random.choice(self.spans) * self._random.uniform(0.9, 1.1) * self._cluster.variant.etcd.lease

    def _member(self):
        return self._random.choice(list(self._cluster.members.values()))

    def _owner(self):
        """Return a node with actors, if there is one."""
        members = self._cluster.members.values()
        return self._random.choice([one for one in members if one.runs and one.node.actors.active] or [*members])

    # --- machines --------------------------------------------------------------------------------

    def stop(self):
        """Shut a node down gracefully; it restarts later."""
        member = self._member()
        if member.runs:
            self.world.say(f"{member.host.name} leaves")
            member.host.call(member.stop.set)

    def stand_still(self):
        """Pause a process, possibly beyond its lease and possibly during an operation."""
        member = self._owner()
        self._stopped[member.host] = self._random.choice([1, 2, 3, 5, 8, 13]), self._span()
        self._crowd(member)

    def look(self, host):
        """Handle the end of an event loop iteration on a host."""
        if host not in self._stopped:
            return
        turns, seconds = self._stopped[host]
        if turns > 1:
            self._stopped[host] = turns - 1, seconds
            return
        del self._stopped[host]
        self.world.say(f"{host.name} is paused for {seconds:.3f} s")
        host.pause(seconds)

    def lose_etcd(self):
        """Make etcd temporarily unavailable. Its leases survive."""
        host, seconds = self._cluster.etcd.host, self._span()
        if host.up:
            self.world.say(f"etcd is down for {seconds:.3f} s")
            self._random.choice([host.kill, host.crash])()
            self.world.after(seconds, self.revive, host)

    def drift(self):
        """Change the rate of a monotonic clock slightly."""
        self._host().clock.drift(self.world.now, self._random.choice([1 - DRIFT, 1 + DRIFT]))

    # --- ways ------------------------------------------------------------------------------------

    def cut_from_etcd(self):
        """Partition a node from etcd only, in one or both directions."""
        member = self._owner()
        name = member.host.name
        self._cut(self._random.choice([{(name, "etcd"), ("etcd", name)}, {(name, "etcd")}, {("etcd", name)}]))
        self._crowd(member)

    def fade_from_etcd(self):
        """Delay etcd's responses to a node, then drop them."""
        member, seconds = self._owner(), self._random.choice([0.35, 1.0])
        name, lease = member.host.name, self._cluster.variant.etcd.lease
        self._cut({("etcd", name)}, seconds)
        # Delayed data is retransmitted before the link is cut completely.
        self.world.after(1.25 * seconds, self._cut, {(name, "etcd"), ("etcd", name)}, 2 * lease)
        self._crowd(member)

    def cut_from_others(self):
        """Partition a node from its peers but not from etcd, in one or both directions."""
        name = self._member().host.name
        there = {(name, other) for other in self._cluster.members if other != name}
        back = {(other, name) for name, other in there}
        self._cut(self._random.choice([there | back, there, back]))

    def _cut(self, ways, seconds=None):
        seconds = self._span() if seconds is None else seconds
        self.world.say(f"links {sorted(ways)} are cut for {seconds:.3f} s")
        self.world.network.cut |= ways
        self.world.after(seconds, self._mend, ways)

    def _mend(self, ways):
        self.world.network.cut -= ways

    def reset(self):
        """Reset connections."""
        streams = self.world.network.streams
        for stream in self._random.sample(streams, len(streams) // 3):
            stream.reset()

    # --- actors ----------------------------------------------------------------------------------

    def _crowd(self, member):
        """Invoke one of a node's actors from all nodes around lease expiry, to provoke a takeover."""
        active = member.node.actors.active if member.runs else ()
        if active:
            key, lease = str(self._random.choice(active).key), self._cluster.variant.etcd.lease
            for number in range(40):
                self.world.after((0.6 + 0.02 * number) * lease, self._cluster.clients.ask_somewhere, "write", key, 0.05)

    def deactivate(self):
        """Deactivate some actors."""
        member = self._member()
        if member.runs:
            for reference in member.node.actors.active[::2]:
                member.host.call(member.node.actors.deactivate, reference)

    def churn(self):
        """Deactivate an actor again and again while it is called, so that claims closely follow releases."""
        key = f"{self._cluster.clients.key()}.churn"
        self.world.say(f"{key} is deactivated repeatedly")
        for number in range(20):
            self.world.after(0.04 * number, self._write_through_any_node, key)
            self.world.after(0.04 * number + 0.005, self._deactivate_everywhere, key)

    def _write_through_any_node(self, key):
        member = self._member()
        if member.runs:
            self._cluster.clients.ask(member, "write", key=key)

    def _deactivate_everywhere(self, key):
        for member in self._cluster.members.values():
            for reference in member.node.actors.active if member.runs else ():
                if str(reference.key) == key:
                    member.host.call(member.node.actors.deactivate, reference)

    def compact(self):
        """Compact etcd's history."""
        store = self._cluster.etcd.store
        store.compact(store.revision)
