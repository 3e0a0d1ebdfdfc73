"""A simulated network with packet loss, delay, duplication, reordering, and one-way or two-way partitions."""

from __future__ import annotations

from dataclasses import dataclass

import anyio

from orbit_net.errors import ConnectError
from support.simulation.stream import VirtualStream

__all__ = ["Conditions", "Network"]

_BUFFER = 2.0
"""Seconds of packets that a slow link queues. It drops the rest."""


@dataclass(frozen=True)
class Conditions:
    """Link quality. ``loss`` and ``repeat`` are probabilities; latency is ``delay`` to ``delay + spread``.

    Times are in seconds. A duplicate takes ``late`` times as long.
    """

    loss: float = 0.0
    repeat: float = 0.0
    delay: float = 0.001
    spread: float = 0.0
    late: float = 8.0


class Network:
    """Carries datagrams and byte streams between hosts.

    ``cut`` holds the partitioned (from, to) pairs; ``conditions`` applies to all others. ``patience`` is a stream's
    retransmission limit: 20 corresponds to three minutes.
    """

    def __init__(self, world):
        self.world = world
        self.conditions = Conditions()
        self.cut = set()
        self.patience = 20
        self.streams = []
        self._receivers = {}
        self._servers = {}
        self._slow = {}  # by host: the seconds for each packet, and when its link is free

    # --- packets ---------------------------------------------------------------------------------

    def listen(self, host, receive):
        """Call ``receive(packet)`` in the process of ``host`` for each packet that arrives there from now on."""
        self._receivers[host.name] = receive

    def send(self, host, target, packet):
        """Send a packet, unless the sending process has terminated."""
        if not host.up or (host.name, target) in self.cut:
            return
        random, conditions = self.world.random, self.conditions
        if random.random() >= conditions.loss:
            when = host.now + conditions.delay + random.random() * conditions.spread
            self._deliver(when, host.name, target, packet)
        if conditions.repeat and random.random() < conditions.repeat:
            when = host.now + (conditions.delay + random.random() * conditions.spread) * conditions.late
            self._deliver(when, host.name, target, packet)

    def slow_down(self, name, seconds):
        """Let each packet to a host occupy its link for ``seconds``, until :meth:`heal`."""
        self._slow[name] = seconds, 0.0

    def _deliver(self, when, source, target, packet):
        if target in self._slow:
            seconds, free = self._slow[target]
            if free > when + _BUFFER:
                return
            when = max(when, free) + seconds
            self._slow[target] = seconds, when
        self.world.at(when, self._arrive, source, target, packet)

    def _arrive(self, source, target, packet):
        host = self.world.hosts.get(target)
        if host is not None and host.up and (source, target) not in self.cut and target in self._receivers:
            host.call(self._receivers[target], packet)

    # --- streams ---------------------------------------------------------------------------------

    def serve(self, host, address, accept):
        """Run ``accept(stream)`` in the process of ``host``, while it lives, for each connection to ``address``."""
        self._servers[str(address)] = host, host.lives, accept

    async def connect(self, host, address):
        """Connect from ``host``. Raises :class:`ConnectError` if there is no listener at ``address``.

        During a partition it waits as long as a stream would retransmit.
        """
        target = self.world.hosts.get(str(address).partition(":")[0])
        for attempt in range(self.patience):
            await anyio.sleep(self.delay())
            if target is not None and self.passes(host, target) and self.passes(target, host):
                break
            await anyio.sleep(min(2.0**attempt, 10.0))
        else:
            raise ConnectError(f"{address} does not answer")
        server, life, accept = self._servers.get(str(address), (None, 0, None))
        if server is None or not server.up or server.lives != life:
            await anyio.sleep(self.delay())
            raise ConnectError(f"no listener at {address}")
        ours, theirs = VirtualStream(self, host), VirtualStream(self, server)
        ours.join(theirs)
        self.streams = [stream for stream in self.streams if stream.alive or stream.peer.alive]
        self.streams += (ours, theirs)
        server.spawn(accept, theirs)
        await anyio.sleep(self.delay())
        ours.is_client = True
        return ours

    def delay(self):
        """Return a delivery latency that includes retransmissions."""
        random, conditions = self.world.random, self.conditions
        delay, again = conditions.delay + random.random() * conditions.spread, 0.2
        while random.random() < conditions.loss:
            delay, again = delay + again, again * 2
        return delay

    def passes(self, host, target):
        """Return whether one host can currently reach another."""
        return target.powered and (host.name, target.name) not in self.cut

    def hang_up(self, host):
        """Close the streams of a host's terminated process."""
        for stream in self.streams:
            if stream.host is host:
                stream.hang_up()

    # --- cuts ------------------------------------------------------------------------------------

    def split(self, names):
        """Partition these hosts from the others."""
        hosts, names = self.world.hosts, set(names)
        self.cut |= {(a, b) for a in hosts for b in hosts if (a in names) != (b in names)}

    def deafen(self, name):
        """Drop a host's inbound traffic."""
        self.cut |= {(other, name) for other in self.world.hosts}

    def mute(self, name):
        """Drop a host's outbound traffic."""
        self.cut |= {(name, other) for other in self.world.hosts}

    def heal(self):
        """Remove all partitions, and restore the speed of all links."""
        self.cut = set()
        self._slow = {}

    def __repr__(self):
        return f"<Network {self.conditions}, {len(self.cut)} cut>"
