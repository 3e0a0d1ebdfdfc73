"""A simulated group with actor classes: its nodes, its run under faults, and the checks at its end."""

import time
from contextlib import ExitStack
from dataclasses import replace
from functools import partial
from unittest import mock
from zlib import crc32

from orbit_net._actors.client import cluster_client
from orbit_net._actors.replicated.indexes import Index
from orbit_net._actors.replicated.rows import DUE
from orbit_net._transports.group.state import unlogged_outcome
from orbit_net._transports.raft.consensus import node_of
from orbit_net._transports.raft.forwarding import core
from orbit_net._transports.streams import session
from orbit_net.node import EmbeddedNode
from support.simulation.calls.clients import KEYS, Clients, query
from support.simulation.calls.history import History
from support.simulation.calls.program import Ledger
from support.simulation.group import cluster as group
from support.simulation.group.faults import GroupFaults
from support.simulation.group.machines import DATA, on_simulated_machines
from support.simulation.group.member import RAFT, Member
from support.simulation.violation import InvariantViolation

__all__ = ["Cluster"]

_OUTRUN = 30
"""Writes after which a leader with a low ``snapshot_threshold`` has compacted its log."""


class ActorMember(Member):
    """A voter that runs the ledgers."""

    def _build(self):
        cluster = self._cluster
        return EmbeddedNode(
            self.name,
            {name: each.address for name, each in cluster.members.items()},
            data=DATA,
            actors={Ledger: lambda reference: Ledger(self._on_turn)},
            insecure=True,
            raft=replace(RAFT, snapshot_threshold=cluster.variant.snapshot_threshold),
        )

    def _on_turn(self, effect):
        self._cluster.ambush(self)
        if effect is not None:
            self._cluster.history.effects.append(effect)

    def unfinished(self):
        """Return the reminders that have yet to fire."""
        if not self.is_ready:
            return [f"{self.name} is not ready"]
        return [row for row in node_of(self.node.raft).system.table if row.startswith(DUE)]


class Faults(GroupFaults):
    """The faults of a group, which spare the machines of the clients."""

    _uninformed = None

    def _host(self):
        return self._random.choice(self._cluster.voters).host

    def follower(self):
        """Return a running voter that is not the leader, if there is one."""
        followers = [each for each in self._cluster.voters if each.is_ready and each not in self._leaders()]
        return self._random.choice(followers) if followers else None

    def delay_attempts(self, client, follower):
        """Hold up what a follower sends, and make a client send its calls again elsewhere."""
        self.world.say(f"{follower.name} delays the calls of {client.name}")
        self.world.network.mute(follower.name)
        self.world.after(0.05, self.strike, partial(self.reset, client))
        self.world.after(1.0, self.heal)

    def lose_responses(self, client):
        """Reset the connections of a client that has just sent calls."""
        self.world.after(self._random.uniform(0.002, 0.03), self.strike, partial(self.reset, client))

    def hide_commit(self):
        """Have a follower forward a call, and cut it off once the leader runs that, until the leader has changed."""
        if (member := self.follower()) is not None:
            self._uninformed = member.host
            self._cluster.clients.start_simple(self._random.choice(KEYS), "append", member)
            self.quiet_until = self.world.now + 1.5

    def has_both_roles(self):
        """Return whether a leader and a follower run."""
        return bool(self._leaders()) and self.follower() is not None

    def outrun(self):
        """Cut a follower off until the leader has compacted the entries that it lacks, and then query it."""
        clients, behind = self._cluster.clients, self.follower()
        for leader in self._leaders()[:1]:
            self.isolate(behind.host, 3.0)
            self.world.after(2.9, self.strike, partial(self.reset, behind.host))  # or the entries would still arrive
            early, *others = KEYS  # no entry after the snapshot tells the follower that the first has changed
            for number in range(_OUTRUN):
                key = self._random.choice(others) if number else early
                self.world.after(2.5 * number / _OUTRUN, clients.start_simple, key, "append", leader)
            for delay in (3.0, 3.5, 4.5):
                self.world.after(delay, clients.start_query, behind)
            self.quiet_until = self.world.now + 4.5

    def ambush(self, host):
        victim, self._uninformed = self._uninformed, None
        if victim is None or self._over:
            super().ambush(host)
            return
        self.isolate(victim, 0.6)
        self.world.after(0.1, self.hand_over)
        self.world.after(0.5, self.reset, victim)  # or the response would still arrive

    def overtake(self):
        """Cut the leader off, write through its successor, and read on the old one: after a pause, or a lost write."""
        clients, key = self._cluster.clients, self._random.choice(KEYS)
        other = self.follower()
        for member in self._leaders() if other is not None else ():
            self.isolate(member.host, 3.5)
            self.world.after(1.0, clients.start_simple, key, "append", other)
            if self._random.random() < 0.5:
                member.host.pause(3.0)
                self.world.after(2.99, clients.start_simple, key, "read", member)
            else:
                clients.start_simple(key, "append", member)
                self.world.after(0.02, clients.start_simple, key, "read", member)
            self.quiet_until = self.world.now + 3.5


class Cluster(group.Cluster):
    """The nodes and the clients of one seed. Every third has steps of a wall clock."""

    def __init__(self, seed):
        variant = replace(group.Variant.of(seed), hosts={}, themes=("clocks",) * (seed % 3 == 0))
        super().__init__(seed, variant)
        self.history = History()
        self.unlogged = 0
        self.batches = 0
        """The outcomes without an entry, and the messages with several calls, that nodes have received."""
        self.rebuilds = 0
        """The indexes that a snapshot has replaced after they were built."""
        self.epoch = None
        """The right wall clock at the simulation's time 0."""

    def _new_member(self, name, *, is_voter):
        return ActorMember(self, name, is_voter=is_voter)

    def _new_clients(self):
        return Clients(self)

    def __enter__(self):
        self._stack = ExitStack()
        stable = mock.patch.object(cluster_client, "hash", lambda value: crc32(str(value).encode()), create=True)

        def count_unlogged(index, entry):
            self.unlogged += 1
            return unlogged_outcome(index, entry)

        def count_batch(text, source):
            messages = invocations_in(text, source)
            self.batches += len(messages) > 1
            return messages

        def count_rebuild(index):
            self.rebuilds += bool(vars(index).get("_by_row"))
            clear(index)

        clear = Index._clear
        self._stack.enter_context(mock.patch.object(Index, "_clear", count_rebuild))
        invocations_in = session.invocations_in
        self._stack.enter_context(mock.patch.object(core, "unlogged_outcome", count_unlogged))
        self._stack.enter_context(mock.patch.object(session, "invocations_in", count_batch))
        for manager in (stable, on_simulated_machines(self.world), self.world):
            self._stack.enter_context(manager)
        return self

    def run(self, requests):
        """Start the nodes, make calls under faults, and check the history."""
        world, random = self.world, self.world.random
        world.say(str(self.variant))
        for member in self.voters:
            member.boot()
        self.clients.boot()
        self.voters[0].host.call(lambda: setattr(self, "epoch", time.time() - world.now))
        self._wait_for_readiness()
        world.network.conditions = self.variant.network
        self.faults = Faults(self)
        if random.random() < 0.5:
            self.faults.reinstate()
        may_outrun = self.variant.snapshot_threshold < _OUTRUN
        while self.clients.started < requests:
            world.run(max(world.now, self.faults.quiet_until) + random.expovariate(1 / self.variant.pace))
            for _ in range(random.choice([1, 1, 2, 4])):
                self.clients.start_request()
            if random.random() < 0.1:
                self.clients.start_burst()
            if random.random() < 0.1:
                self.clients.start_batch()
            if random.random() < 0.08:
                world.run(world.now + 1)
                random.choice([self.faults.overtake, self.faults.overtake, self.faults.hide_commit])()
            elif may_outrun and self.clients.started > requests // 4 and self.faults.has_both_roles():
                may_outrun = False
                self.faults.outrun()
        self.faults.end()
        self.wrong_clock.correct()
        self.is_closed = True
        self._settle()
        self._on_each_voter(_flush)
        self._settle()
        first, *others = self._on_each_voter(_read_all).values()
        if any(view != first for view in others):
            raise InvariantViolation(f"the voters disagree: {first}, {others}")
        self.history.check(first)


async def _flush(member):
    """No call of a caller that has given up commits after a later one of its node."""
    await member.node.actor(Ledger, "nobody", timeout=100).read()


async def _read_all(member):
    """Return the tokens of each actor, which the member's indexes must have too."""
    stored = {key: book.tokens async for key, book in member.node.scan(Ledger)}
    indexed = await query(False, False, member.node) | await query(True, True, member.node)
    if indexed != stored or await member.node.count(Ledger, order_by="size") != len(stored):
        raise InvariantViolation(f"the indexes of {member.name} have {indexed}, and its table has {stored}")
    return stored
