"""A simulated group of embedded nodes: its variant, its run under faults, and the checks at its end."""

from __future__ import annotations

from contextlib import ExitStack
from dataclasses import dataclass
from random import Random
from unittest import mock

from orbit_net._transports.group.client import SystemClient
from orbit_net._transports.group.shared_entry import SharedEntry
from orbit_net._transports.group.state import SystemState
from orbit_net.errors import OrbitError
from orbit_net.raft import HeartBeat
from support.simulation.group import probes
from support.simulation.group.clients import Clients, reference
from support.simulation.group.faults import GroupFaults
from support.simulation.group.history import History
from support.simulation.group.machines import on_simulated_machines
from support.simulation.group.member import Member
from support.simulation.group.program import INITIAL, JOURNAL
from support.simulation.group.replacement import Replacements
from support.simulation.group.tallies import tally
from support.simulation.group.wrong_clock import WrongClock
from support.simulation.network import Conditions
from support.simulation.violation import InvariantViolation
from support.simulation.world import World

__all__ = ["Cluster", "Variant"]

_RECOVERY = 120.0
"""Seconds without faults for each step of the end. A participant in doubt queries at least every 30 s."""
_RECORDED = 1.5
"""Seconds within which a node without faults has stored how far it has applied its log."""
_BURSTS = 0.15
"""The share of the steps that also start transfers which share an entry."""
_ROOM = 0.7
"""The probability that a shared entry takes a further request."""
_THEMES = ((), ("clocks",), ("members",), ("editions",), ("clocks", "members", "editions"))
"""The seeds take these in turn, so that any five in a row have all."""


@dataclass(frozen=True)
class Variant:
    """The shape of a run. ``every`` is the mean time between faults, and ``pace`` that between bursts of requests.

    ``ambush`` is the probability of a fault just after an ``apply``. ``themes`` adds steps of a wall clock, changes of
    members, or restarts with new editions of the program.
    """

    voters: str
    hosts: dict
    snapshot_threshold: int
    every: float
    pace: float
    ambush: float
    network: Conditions
    themes: tuple

    @classmethod
    def of(cls, seed):
        """Draw the variant of a seed."""
        choose, themes = Random(seed).choice, _THEMES[seed % len(_THEMES)]
        # Only a log that is not compacted is replayed, and sent to an empty node.
        thresholds = [20, 10_000, 10_000] if "editions" in themes else [6, 20, 10_000]
        return cls(
            voters=choose(["abc", "abc", "abc", "abcde"]),
            hosts=choose([{}, {"Till": "a"}, {"Till": "h"}, {"Till": "a", "Safe": "h"}]),
            snapshot_threshold=choose(thresholds),
            every=choose([1.0, 2.0, 4.0]),
            pace=choose([0.1, 0.25]),
            ambush=choose([0.0, 0.01, 0.03]),
            network=choose([Conditions(spread=0.002), Conditions(spread=0.02), Conditions(loss=0.005, spread=0.005)]),
            themes=themes,
        )

    @property
    def names(self):
        return sorted({*self.voters, *self.hosts.values()})


class Cluster:
    """The nodes of one seed. As a context manager, it patches their environment, and kills them on exit."""

    def __init__(self, seed, variant=None):
        self.variant = variant or Variant.of(seed)
        self.world = World(seed)
        self.history = History()
        self.members = {
            name: self._new_member(name, is_voter=name in self.variant.voters) for name in self.variant.names
        }
        self.dropped = set()
        """The names of the members that the group has removed for good."""
        self.edition = 0
        """The latest edition of the program."""
        self.rollbacks = 0
        self.shared_parts = 0
        self.wrong_clock = WrongClock(self.world)
        self.replacements = Replacements(self)
        self.voters = [each for each in self.members.values() if each.is_voter]
        self.replicated = [f"Account/{number}" for number in range(4)]
        self.accounts = self.replicated + [f"{each}/{number}" for each in self.variant.hosts for number in range(2)]
        self.clients = self._new_clients()
        self.faults = None
        self.is_closed = False
        """Set once no further call may start."""
        self.is_stopped = False
        """Set while no node may start."""
        self._stack = ExitStack()

    def _new_member(self, name, *, is_voter):
        return Member(self, name, is_voter=is_voter)

    def _new_clients(self):
        return Clients(self)

    def __enter__(self):
        write, submit, add = SystemState._write, SystemClient.submit, SharedEntry.add

        def observed_add(entry, evaluation, key):
            is_added = add(entry, evaluation, key)
            if is_added and evaluation.writes:
                entry.parts = [*getattr(entry, "parts", ()), evaluation.writes]
                self.history.shared(entry.writes, entry.parts)
            return is_added

        def observed_write(state, index, entry, is_success, result, writes, *receipts):
            try:
                self.history.applied(index, writes)
            except InvariantViolation as error:
                self.world.broke(error)
            return write(state, index, entry, is_success, result, writes, *receipts)

        def ambushed_submit(client, request, *arguments, **options):
            if self.faults is not None and request[0] == "commit" and request[2] is not None:
                self.faults.strand(self.world.current)
            return submit(client, request, *arguments, **options)

        def has_room(entry):
            """End an entry early, as large states or a slow ``apply`` would."""
            self.shared_parts += 1
            return self.world.random.random() < _ROOM

        self._stack.enter_context(mock.patch.object(SharedEntry, "has_room", property(has_room)))
        self._stack.enter_context(mock.patch.object(SharedEntry, "add", observed_add))
        self._stack.enter_context(mock.patch.object(SystemState, "_write", observed_write))
        self._stack.enter_context(mock.patch.object(SystemClient, "submit", ambushed_submit))
        self._stack.enter_context(on_simulated_machines(self.world))
        self._stack.enter_context(self.world)
        return self

    def __exit__(self, *_):
        self._stack.close()

    def ambush(self, member):
        """Report that a member runs an ``apply``."""
        if self.faults is not None:
            self.faults.ambush(member.host)

    def add_member(self):
        """Start a node with a new name and an empty disk, which is to become a voter."""
        member = Member(self, f"n{len(self.members)}", is_voter=True)
        member.edition = self.edition
        self.members[member.name] = member
        self.voters.append(member)
        member.boot()
        return member

    def drop_member(self, member):
        """Take a removed voter out of the arguments of later starts."""
        member.is_gone = True
        self.dropped.add(member.name)
        self.voters.remove(member)

    def run(self, requests):
        """Start the nodes, make requests under faults, and check the history and the recovery."""
        world, random = self.world, self.world.random
        world.say(str(self.variant))
        if "clocks" in self.variant.themes and random.random() < 0.5:
            self.wrong_clock.start_behind(self.voters)
        for member in self.members.values():
            member.boot()
        self._wait_for_readiness()
        self._read_all()
        world.network.conditions = self.variant.network
        self.faults = GroupFaults(self)
        if random.random() < 0.5:  # later, the entries of other calls would mostly spoil it
            self.faults.reinstate()
        while self.clients.started < requests:
            world.run(max(world.now, self.faults.quiet_until) + random.expovariate(1 / self.variant.pace))
            for _ in range(random.choice([1, 1, 2, 4])):
                self.clients.start_request()
            if random.random() < _BURSTS:
                self.clients.start_burst()
        if random.random() < 0.5:
            self._lose_coordinator()
        self.faults.end()
        if random.random() < 0.5:
            self.wrong_clock.correct()
        self._settle()
        has_outage = bool({"clocks", "editions"}.intersection(self.variant.themes))
        if has_outage:
            self._stop_all()
        self.clients.repeat_keys()
        world.run(world.now + 0.01 * requests)
        self.is_closed = True
        self._settle()
        accounts, tallies, _ = self._read_all()
        self.history.check(accounts)
        self.clients.tallies.check(tallies)
        self._on_each_voter(probes.first_write)
        self._on_each_voter(probes.expiry)
        if has_outage:
            self._on_each_voter(probes.after_outage, are_clocks_right=not self.wrong_clock.steps)

    def _stop_all(self):
        """Stop all nodes for most of a day. A new edition may then raise on the commands that they have applied."""
        self._wait_for_readiness()
        succeeded = {each: frozenset(each.past.succeeded) for each in self.voters}
        self._on_each_voter(probes.before_outage)
        self.world.run(self.world.now + _RECORDED)
        self.world.say("all nodes stop")
        for member in self._survivors():
            member.host.crash()
        self.is_stopped = True
        self.world.run(self.world.now + probes.OUTAGE)
        self.is_stopped = False
        if self.world.random.random() < 0.5:  # no running node sees this step
            self.wrong_clock.run_ahead()
        for member in self._survivors():
            if "editions" in self.variant.themes and member.is_voter:
                member.past.unreadable = succeeded[member]
            member.boot()
        self._wait_for_readiness()

    def _wait_for_readiness(self):
        self._wait_for("the start", lambda: [each.name for each in self._survivors() if not each.is_ready])

    def _lose_coordinator(self):
        """Let a voter die with its disk for good, in the middle of its commits."""
        for _ in range(8):
            self.clients.start_request()
        self.world.run(self.world.now + self.world.random.uniform(0.003, 0.04))
        self.faults.lose_disk(is_final=True)

    def _survivors(self):
        return [each for each in self.members.values() if not each.is_gone]

    def _settle(self):
        def unfinished():
            on_nodes = [left for each in self._survivors() for left in each.unfinished()]
            return [*self.clients.unfinished, *self.replacements.steps, *on_nodes]

        self._wait_for("the recovery", unfinished)

    def _wait_for(self, step, unfinished):
        deadline = self.world.now + _RECOVERY
        while left := unfinished():
            if self.world.now > deadline:
                raise InvariantViolation(f"{step} is unfinished after {_RECOVERY:g} s without faults: {left}")
            self.world.run(self.world.now + 0.1)

    def _on_each_voter(self, task, **options):
        """Run ``task(member, **options)`` in each voter's process, and return the results by name."""
        results, voters = {}, [each for each in self._survivors() if each.is_voter]

        async def run(member):
            try:
                results[member.name] = await task(member, **options)
            except OrbitError as error:
                raise InvariantViolation(f"{task.__name__} has failed on {member.name}: {error!r}") from error

        for member in voters:
            member.host.spawn(run, member)
        self._wait_for(f"the {task.__name__}", lambda: [each.name for each in voters if each.name not in results])
        return results

    def _read_all(self):
        """Return the accounts with the journal, the tallies and the origin. All voters must agree on them."""

        async def flush(member):  # no request of a cancelled caller commits after a later one of its node
            await member.node.wait_ready()
            await member.node.raft.propose(HeartBeat(), timeout=_RECOVERY, idempotency_key=f"{member.name} {now}")

        async def read(member):
            coordinator = member.node.transactions.coordinator
            states = {}
            for name in self.accounts:  # singly, so that a replicated one is read from this member's replica
                [states[name]] = (await coordinator.snapshot([reference(name)], within=_RECOVERY)).values()
            actors = [tally(name) for name in self.clients.tallies.names]
            counted = await coordinator.snapshot(actors, within=_RECOVERY) if actors else {}
            await member.node.raft.read_index()
            journal = member.journal
            tallies = {str(actor.key): state for actor, state in counted.items() if state["count"]}
            tallies |= {name: {"count": count} for name, count in journal.counts.items()}
            return states | {JOURNAL: [INITIAL[0], list(journal.tokens)]}, tallies, journal.origin

        now = self.world.now
        self._on_each_voter(flush)
        views = self._on_each_voter(read)
        first, *others = views.values()
        if any(view != first for view in others):
            raise InvariantViolation(f"the voters disagree: {views}")
        return first
