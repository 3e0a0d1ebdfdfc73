"""The manual's procedures that stop nodes: recovering from a refused commit, and moving the states.

The other two, resolving transactions in doubt and restarting after a failed log, are part of every run. Here the bank
first runs under faults, so that its logs have a history, and does so again after the procedures.
"""

from __future__ import annotations

from contextlib import closing, suppress
from dataclasses import replace
from itertools import count
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from unittest import mock

import anyio

from orbit_net._transports.transactions.placement import move
from orbit_net._transports.transactions.placement.custody import OfflineVoteLog
from orbit_net.errors import OrbitError
from orbit_net.transactions import DiskVoteLog, move_states
from support.mutation import Bug
from support.simulation.runs import annotate_failure
from support.simulation.transactions.bank import Bank, resolver_of
from support.simulation.transactions.variant import Variant
from support.simulation.violation import InvariantViolation

__all__ = ["PROCEDURE_BUGS", "simulate_procedures"]

_TRANSACTIONS = 20
"""Transactions under faults, before the procedures and again after them."""
_STEP = 20.0
"""Seconds after which a step of the operator must have its effect."""
_VOTES = Path("/votes")


PROCEDURE_BUGS = {
    "a move keeps the states on their old node": Bug(OfflineVoteLog, "discard", "if actors:", "if False:"),
    "a move leaves the history behind": Bug(OfflineVoteLog, "copy_to", "(), applied,", "(), [],"),
}
"""Bugs that only the procedures show."""


class _Interrupted(Exception):
    """The script that moves the states is killed."""


def simulate_procedures(seed):
    """Simulate one seed and return the bank."""
    variant = replace(Variant.of(Random(seed)), old=0, exchanges=seed % 2 == 0)  # Orbit-RS has neither procedure
    with Bank(seed, variant) as bank, annotate_failure(bank.world, f"replay: make sim-tx SEED={seed} RUNS=1"):
        bank.run(_TRANSACTIONS)
        _start_without_volume(bank)
        _move_states(bank)
        bank.start_load()
        bank.run(_TRANSACTIONS)
        return bank


def _wait(bank, condition, what):
    bank.world.run(bank.world.now + _STEP, when=condition)
    if not condition():
        raise InvariantViolation(f"after {_STEP:g} s, still waiting until {what}")


def _restart(bank, member):
    bank.faults.crash(member.host)
    bank.faults.revive(member.host)
    _wait(bank, lambda: member.serving, f"{member.host.name} serves")


def _start_without_volume(bank):
    """A participant restarts on an empty volume between its vote and the Commit, and later gets its volume back."""
    world, ledger = bank.world, bank.ledger
    coordinator, participant = world.random.sample(list(bank.members.values()), 2)
    identities = []

    async def transfer():
        with suppress(OrbitError):
            async with coordinator.coordinator.transaction() as transaction:
                identities.append(transaction.id)
                for account in (coordinator.accounts[0], participant.accounts[0]):
                    ledger.operations.setdefault(transaction.id, []).append((account, 0))
                    await transaction.add_operation(account, "add", 0)

    bank.settle()
    coordinator.host.spawn(transfer)
    _wait(bank, lambda: identities and identities[0] in ledger.decisions, "a transfer is decided")
    [identity] = identities
    ledger.refusable.add(identity)
    world.say(f"{participant.host.name} starts without its volume")
    participant.has_volume = False
    _restart(bank, participant)
    _wait(bank, lambda: identity in coordinator.coordinator.refused_commits, "the commit is refused")
    if world.random.random() < 0.5:
        world.run(world.now + _STEP)
        _restart(bank, coordinator)

    world.say(f"{participant.host.name} starts with its volume")
    participant.has_volume = True
    _restart(bank, participant)
    _wait(bank, lambda: not ledger.missing(identity), "the participant has committed")

    async def forget():
        if identity in coordinator.coordinator.refused_commits:
            await coordinator.coordinator.forget(identity)

    world.run(world.now + _STEP)
    coordinator.host.spawn(forget)
    bank.settle()


def _move_states(bank):
    """Stop all nodes, give each the accounts of another with an interrupted ``move_states()``, and start them."""
    world, members = bank.world, list(bank.members.values())
    bank.stopped = set(bank.members)
    for member in members:
        member.host.call(member.stop.set)
    _wait(bank, lambda: not any(member.host.up for member in members), "all nodes have stopped")

    shift = world.random.randrange(1, len(members))
    sources = dict(zip(members, members[shift:] + members[:shift], strict=True))
    resolver = resolver_of({member.host.name: source.hosted for member, source in sources.items()})
    contents = {member: (source.hosted, source.votes.content) for member, source in sources.items()}
    world.say("the states are moved")
    with TemporaryDirectory() as root:
        folders = {member.id: Path(root, member.host.name) for member in members}
        for member in members:
            member.host.disk.copy_out(_VOTES, folders[member.id] / "votes")
            member.host.disk.copy_out(Path(f"/decisions-{member.logs}"), folders[member.id] / "decisions")
        with suppress(_Interrupted), _killed_at(world.random.randrange(7 * len(members))):
            anyio.run(move_states, folders, resolver)
        anyio.run(move_states, folders, resolver)
        expected = {}
        for member, (hosted, source) in contents.items():
            member.hosted = hosted
            expected[member] = _after_move(member, source, folders[member.id] / "votes")
            member.host.disk.copy_in(folders[member.id] / "votes", _VOTES)
    for member in members:
        member.votes.content = expected[member]
    bank.resolver, bank.stopped = resolver, set()
    for member in members:
        bank.faults.revive(member.host)
    bank.settle()


def _killed_at(step):
    """Let ``move_states()`` end before one of its blocking steps."""
    steps, run = count(), move.run_to_completion

    async def run_or_fail(*arguments):
        if next(steps) == step:
            raise _Interrupted
        return await run(*arguments)

    return mock.patch.object(move, "run_to_completion", run_or_fail)


def _after_move(member, source, folder):
    """Return what a vote log must have: the states of ``source``, and its history of them besides the node's own."""
    own, after = member.votes.content, type(source)()
    after.states = source.states
    after.applied = own.applied | {name: each for name, each in source.applied.items() if name[0] in source.states}
    with closing(DiskVoteLog(folder)) as log:
        after.horizons = dict(log.load().horizons)
    return after
