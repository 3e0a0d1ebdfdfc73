"""Calls that a voter makes while there are no faults, and that must therefore have one certain result."""

from __future__ import annotations

from functools import partial

import anyio

from orbit_net._transports.raft.consensus import node_of
from orbit_net.errors import TransactionRefused
from support.simulation.group.tallies import count_if_first, tally
from support.simulation.violation import InvariantViolation

__all__ = ["OUTAGE", "after_outage", "before_outage", "expiry", "first_write"]

OUTAGE = 23 * 3_600.0
"""Seconds for which a whole group stops: less than the default time of a key."""
_TTLS = {"short": 3_600.0, "long": OUTAGE + 1_800.0}


async def _count(member, name, ttl):
    """Count under a key of this member, and return the count."""
    name, coordinator = f"{name} of {member.name}", member.node.transactions.coordinator
    await coordinator.transact([(tally(name), "count", None)], idempotency_key=name, idempotency_ttl=ttl)
    [state] = (await coordinator.snapshot([tally(name)])).values()
    return state["count"]


async def expiry(member):
    """A key expires, whatever the wall clocks show."""
    await _count(member, "expiry", 0.2)
    await anyio.sleep(0.3)
    if await _count(member, "expiry", 0.2) != 2:
        raise InvariantViolation(f"a key of {member.name} has not expired")


async def first_write(member):
    """A function reads and changes an unwritten actor, although the leader may have another ``initial()``."""
    await member.node.transactions.coordinator.transact(partial(count_if_first, member.name), within=1)


async def before_outage(member):
    """Use a key that expires during the outage, and one that outlasts it."""
    for name, ttl in _TTLS.items():
        await _count(member, name, ttl)


async def after_outage(member, *, are_clocks_right):
    """A key expires while the group is stopped. One with its own time is not evicted to make room."""
    if are_clocks_right and await _count(member, "short", _TTLS["short"]) != 2:
        raise InvariantViolation(f"a key of {member.name} has not expired during the outage")
    node_of(member.node.raft).system.max_keys = 1
    try:
        await _count(member, "evicting", None)
    except TransactionRefused:  # no key is old enough, or another voter has evicted the last such one
        await anyio.sleep(0.1)
    if await _count(member, "long", _TTLS["long"]) != 1:
        raise InvariantViolation(f"a key of {member.name} was evicted before its idempotency_ttl")
