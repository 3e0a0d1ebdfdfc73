"""The callers of the simulated nodes. They use only public methods."""

from __future__ import annotations

from functools import partial
from itertools import count

import anyio

from orbit_net.errors import (
    NotLeader,
    OrbitError,
    OutcomeUnknown,
    ProposalDropped,
    TransactionAborted,
    TransactionInDoubt,
    TransactionRefused,
)
from orbit_net.model import AddressableReference
from orbit_net.raft import UserCommand
from support.simulation.group.history import Call, Change, Request
from support.simulation.group.program import JOURNAL, REFUSAL
from support.simulation.group.tallies import Tallies
from support.simulation.violation import InvariantViolation

__all__ = ["Clients", "reference"]

_NEVER = "did not return its state"
"""An error that no fault excuses."""
_REUSED = "already used for another request"
_TALLIES = 0.2
"""The share of the requests that count on a tally."""


class _Declined(Exception):
    """What a function raises, with the states that it has read."""


def reference(name):
    """Return the actor of a name such as ``Account/0``."""
    return AddressableReference.of(*name.split("/"))


def _outcome_of(error):
    if getattr(error, "refusal", None) == REFUSAL:
        return "refused"
    return "reused" if _REUSED in str(error) else "aborted"


class Clients:
    """Starts requests on random members, and repeats those with a key, also concurrently."""

    def __init__(self, cluster):
        self._cluster = cluster
        self._world = cluster.world
        self._random = cluster.world.random
        self._history = cluster.history
        self._numbers = count()
        self.started = 0
        self._keyed = []
        self._running = {}
        self.tallies = Tallies(cluster, self)
        functions = (self._function, self._function, self._close, self._decline)
        self._kinds = (*[self._transfer] * 4, *functions, self._read, self._propose)

    @property
    def unfinished(self):
        """The calls whose process still runs."""
        return [call for call, (host, life) in self._running.items() if host.up and host.lives == life]

    def start_request(self):
        """Start a new request."""
        self.started += 1
        name, kind = f"r{next(self._numbers)}", self._random.choice(self._kinds)
        if self._random.random() < _TALLIES:
            self.tallies.start_request(name)
            return
        has_key = kind != self._read and self._random.random() < 0.5
        request = Request(name, name if has_key else None)
        member = self._random.choice(self._cluster.voters)
        names = self._cluster.accounts
        if self._random.random() < 0.4:
            names = self._cluster.replicated
        names = self._random.sample(names, 3)
        if not (has_key or member.keeps_disk or set(names[:2]) & set(self._cluster.replicated)):
            # Only the coordinator's own log would have the decision.
            names[0] = next(name for name in self._cluster.replicated if name not in names)
        work = kind(request, names)
        self._history.requests.append(request)
        self.start_call(request, work, member)
        if has_key:
            self._keyed.append((request, work))
            for _ in range(self._random.randrange(3)):
                self._world.after(self._random.choice([0, 0.005, 0.3, 3.0]), self.start_call, request, work)
            if kind in (self._transfer, self._function) and self._random.random() < 0.1:
                self._start_rival(request, names)

    def start_burst(self):
        """Start transfers on one member at the same time, some of them twice under one key."""
        member = self._random.choice(self._cluster.voters)
        for _ in range(self._random.randrange(3, 7)):
            name = f"r{next(self._numbers)}"
            request = Request(name, self._random.choice([name, None]))
            work = self._transfer(request, self._random.sample(self._cluster.replicated, 3))
            self._history.requests.append(request)
            for _ in range(1 if request.key is None else 2):
                self.start_call(request, work, member)
            if request.key is not None:
                self._keyed.append((request, work))

    def _start_rival(self, first, names):
        """Use the key of a request for another one, at the same time or later."""
        request = first.rival = Request(f"r{next(self._numbers)}", first.key, rival=first)
        self._history.requests.append(request)
        self._world.after(self._random.choice([0, 1.0]), self.start_call, request, self._function(request, names))

    def start_hosted_request(self, host, names):
        """Start a transfer between two accounts on their own host, or a read of them on a voter."""
        request = Request(f"r{next(self._numbers)}", None)
        self._history.requests.append(request)
        if self._random.random() < 0.3:
            readers = [each for each in self._cluster.voters if each.keeps_disk]  # it may need their own log
            self.start_call(request, self._read(request, names), self._random.choice(readers))
        else:
            self.start_call(request, self._transfer(request, [*self._random.sample(names, 2), None]), host)

    def start_hasty_transfer(self, member):
        """Start a transfer of one entry, whose caller is cancelled before another leader could get it."""
        request = Request(f"r{next(self._numbers)}", None)
        self._history.requests.append(request)
        self.start_call(request, self._transfer(request, self._random.sample(self._cluster.replicated, 3)), member, 0.2)

    def repeat_keys(self):
        """Repeat each request that has a key."""
        for number, (request, work) in enumerate(self._keyed):
            self._world.after(0.01 * number, self.start_call, request, work)

    def start_call(self, request, work, member=None, patience=None):
        """Run ``work(node, call)`` on a voter, unless that is down."""
        member = member or self._random.choice(self._cluster.voters)
        if member.is_open and not self._cluster.is_closed:
            call = Call(f"{request.name}.{len(request.calls)} on {member.name}", self._world.now)
            request.calls.append(call)
            self._running[call] = member.host, member.host.lives
            member.host.spawn(self._call, call, work, member, patience)

    async def _call(self, call, work, member, patience):
        node, why = member.node, ""
        try:
            with anyio.move_on_after(patience or self._random.choice([0.004, 0.5, *[None] * 18])):
                call.result = await work(node, call)
                call.outcome = "done"
        except (TransactionInDoubt, OutcomeUnknown) as error:
            why = error
        except (TransactionAborted, TransactionRefused, NotLeader, ProposalDropped) as error:
            call.outcome, why = _outcome_of(error), error
            if _NEVER in str(error):
                raise InvariantViolation(f"{call} has failed with {error!r}") from error
        except OrbitError as error:
            if member.node is node and not member.host.disk.failures:
                raise InvariantViolation(f"{call} has failed with {error!r}") from error
        call.end = self._world.now
        del self._running[call]
        self._world.say(f"{call} {why}")

    def _options(self, request):
        return {
            "idempotency_key": request.key,
            "within": self._random.choice([0.5, 5.0]),
            "vote_timeout": self._limit(),
        }

    def _function_options(self, request):
        return self._options(request) | ({} if request.key is None else {"request": request.name})

    def _limit(self):
        return self._random.choice([0.3, 2.0, None])

    # --- the kinds of requests -------------------------------------------------------------------

    def _transfer(self, request, names):
        (source, target, _), amount = names, self._random.choice([5, 40, 70, 100])
        self._history.changes[request.name] = Change(request, {source: -amount, target: amount}, result={})

        async def work(node, call):
            call.withdrawal = source, amount
            operations = [
                (reference(name), "add", [by, request.name]) for name, by in [(source, -amount), (target, amount)]
            ]
            return await node.transactions.coordinator.transact(operations, **self._options(request))

        return work

    def _function(self, request, names):
        """Move an amount that depends on a third account, and perhaps on the source."""
        source, target, third = names
        wanted = self._random.choice([[third], [third, source]])
        return self._deciding(request, wanted, lambda total: {source: -(total % 90), target: total % 90})

    def _close(self, request, names):
        """Remove a replicated account, and move its money to another."""
        source, target = self._random.sample(self._cluster.replicated, 2)
        return self._deciding(request, [source], lambda total: {source: None, target: total // 2})

    def _deciding(self, request, wanted, decide):
        """Return the work of a function that reads accounts, and makes amounts of the sum of their balances."""

        async def attempt(call, transaction):
            reads = {name: await transaction.read(reference(name)) for name in wanted}
            amounts = decide(sum(balance for balance, _ in reads.values()))
            token = f"{request.name}/{next(self._numbers)}"
            self._history.changes[token] = Change(request, amounts, reads, token)
            for name, amount in amounts.items():
                await transaction.add_operation(reference(name), "close" if amount is None else "add", [amount, token])
                if amount is not None and amount < 0:
                    call.withdrawal = name, -amount
            return token

        return lambda node, call: node.transactions.coordinator.transact(
            partial(attempt, call), **self._function_options(request)
        )

    def _decline(self, request, names):
        """Read accounts one after the other, and raise. The caller acts on what the last attempt has read."""

        async def attempt(transaction):
            reads = {}
            for name in names:
                reads[name] = await transaction.read(reference(name))
                await anyio.sleep(self._random.choice([0, 0.05]))
            raise _Declined(reads)

        async def work(node, call):
            try:
                await node.transactions.coordinator.transact(attempt, **self._function_options(request))
            except _Declined as declined:
                [call.reads] = declined.args

        return work

    def _read(self, request, names):
        async def work(node, call):
            states = await node.transactions.coordinator.snapshot(map(reference, names), within=5)
            call.reads = dict(zip(names, states.values(), strict=True))

        return work

    def _propose(self, request, names):
        self._history.changes[request.name] = Change(request, {JOURNAL: 0})

        async def work(node, call):
            command = UserCommand(request.name)
            return (await node.raft.propose(command, timeout=self._limit(), idempotency_key=request.key)).result

        return work
