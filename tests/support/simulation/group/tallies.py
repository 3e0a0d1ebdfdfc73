"""Requests that each count on a tally of their own, and the check of how often each has counted.

They cover what the history of the accounts cannot express: keys that expire, and states that depend on the edition of
the program.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass
from functools import partial

import anyio

from orbit_net.errors import ConfigurationError
from orbit_net.model import AddressableReference
from orbit_net.raft import UserCommand
from support.simulation.group.history import Request
from support.simulation.group.program import CommandFailed
from support.simulation.violation import InvariantViolation

__all__ = ["Tallies", "count_if_first", "tally"]

_BRIEF = 0.05
"""The seconds of a key that expires before any attempt times out."""
_DRIFT = 0.98
"""The part of a key's time that has passed at least when a fast clock lets it expire."""


def tally(name):
    """Return the actor of a tally."""
    return AddressableReference.of("Tally", name)


async def count_if_first(name, transaction):
    """Count unless the tally has a count, and return the state that was read."""
    state = await transaction.read(tally(name))
    if not state["count"]:
        await transaction.add_operation(tally(name), "count", None)
    return state


@dataclass(eq=False)
class _Expectation:
    """``least`` is the count after a call that is done, and ``most`` the limit for all calls together."""

    request: Request
    least: int = 1
    most: int = 2
    ttl: float = 0.0


class Tallies:
    """Starts the requests through ``clients``."""

    def __init__(self, cluster, clients):
        self._cluster = cluster
        self._clients = clients
        self._random = cluster.world.random
        self._expected = []
        self._first_writes = []
        self._kinds = (*[self._expiring] * 6, self._first_write, self._first_write, self._nested, self._failing)

    @property
    def names(self):
        """The tallies that may have a count."""
        return [each.request.name for each in self._expected]

    def start_request(self, name):
        """Start a request of a random kind."""
        self._random.choice(self._kinds)(Request(name, None))

    # --- the kinds of requests -------------------------------------------------------------------

    def _expiring(self, request):
        """Count with a key that expires within the run, and perhaps repeat that once."""
        name, ttl = request.name, self._random.choice([_BRIEF, _BRIEF, 0.5, 2.0, 8.0])
        key = {"idempotency_key": name, "idempotency_ttl": ttl}
        limit = self._random.choice([0.3, 2.0])

        async def function(transaction):
            await transaction.add_operation(tally(name), "count", None)

        async def transact(work, options, node, call):
            await node.transactions.coordinator.transact(work, within=5, vote_timeout=limit, **key, **options)

        async def propose(node, call):
            await node.raft.propose(UserCommand({"count": name}), timeout=5, **key)

        operations = [(tally(name), "count", None)]
        work = self._random.choice(
            [partial(transact, operations, {}), partial(transact, function, {"request": name}), propose]
        )
        self._expected.append(_Expectation(request, ttl=ttl))
        member = self._random.choice(self._cluster.voters)
        self._clients.start_call(request, work, member)
        self._cluster.faults.hide_outcome(member.host)
        if self._random.random() < 0.5:
            self._cluster.world.after(self._random.uniform(0, 1.5 * ttl), self._clients.start_call, request, work)

    def _first_write(self, request):
        """Let two members race for the first write of an actor, whose initial state may differ between them."""

        async def work(node, call):
            return await node.transactions.coordinator.transact(partial(count_if_first, request.name), within=5)

        self._expected.append(_Expectation(request, most=1))
        self._first_writes.append(request)
        for _ in range(2):
            self._clients.start_call(request, work)

    def _nested(self, request):
        """Count without a key inside a function that reads the busy accounts, and so often runs again."""

        async def function(node, transaction):
            for account in self._cluster.replicated:
                await transaction.read(AddressableReference.of(*account.split("/")))
            with suppress(ConfigurationError):
                await node.raft.propose(UserCommand({"count": request.name}), timeout=2)
            await anyio.sleep(0.2)

        async def work(node, call):
            await node.transactions.coordinator.transact(partial(function, node), within=1)

        self._expected.append(_Expectation(request, least=0, most=1))
        self._clients.start_call(request, work)

    def _failing(self, request):
        """Propose a command that raises on every replica, and would count if a replica applied it again."""

        async def work(node, call):
            with suppress(CommandFailed):
                await node.raft.propose(UserCommand({"count": request.name, "fails": True}), timeout=2)

        self._expected.append(_Expectation(request, least=0, most=0))
        self._clients.start_call(request, work)

    # --- the check -------------------------------------------------------------------------------

    def check(self, final):
        """Check the last state of each tally, which is missing if it has never counted."""
        for expected in self._expected:
            count = final.get(expected.request.name, {"count": 0})["count"]
            least, most = _bounds(expected)
            if not least <= count <= most:
                raise InvariantViolation(f"{expected} has counted {count} times, and not {least} to {most}")
        for request in self._first_writes:
            for call in request.calls:
                if call.outcome == "done" and call.result["edition"] != final[request.name]["edition"]:
                    raise InvariantViolation(f"{call} has read {call.result}, but has left {final[request.name]}")


def _bounds(expected):
    """Return the lowest and the highest count that explain the calls of a request."""
    calls = expected.request.calls
    least = expected.least if any(call.outcome == "done" for call in calls) else 0
    if not expected.ttl:
        return least, expected.most
    effective = [call for call in calls if call.outcome != "aborted"]
    if all(call.outcome == "done" and call.end < calls[0].start + _DRIFT * expected.ttl for call in effective):
        return least, min(1, len(effective))
    return least, len(effective)
