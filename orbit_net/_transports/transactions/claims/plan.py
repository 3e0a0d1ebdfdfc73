"""Derives a node's claim from its log, its list of nodes and its own record. Sans-IO."""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING

from orbit_net._transports.transactions.claims.rules import other_hosts

if TYPE_CHECKING:
    from collections.abc import Collection, Mapping

    from orbit_net._transports.transactions.claims.claim import Claim
    from orbit_net._transports.transactions.claims.rules import Judge


@dataclass(frozen=True, slots=True)
class Plan:
    """What a node claims, and what it may do before its peers have responded.

    Args:
        claim: The claim, not binding.
        is_recorded: Whether the node's own record has the claim.
        has_claimed: Whether it has at least the log.
        is_established: Whether the log has states or is in the node's own record, and so waits for no peer.
        new_types: The types that wait for all peers even so, because another host may have their states.
        disputed: For each type that the list places against the record: why it gets no new actors.
        objection: Why the node must not open.
    """

    claim: Claim
    is_recorded: bool = True
    has_claimed: bool = False
    is_established: bool = True
    new_types: frozenset[str] = frozenset()
    disputed: Mapping[str, str] = field(default_factory=dict)
    objection: str | None = None


def plan_claim(
    log: Claim,
    listed: Mapping[str, tuple[str, ...]],
    judge: Judge,
    *,
    registered: Collection[str],
    used: Collection[str],
    is_fixed: bool,
) -> Plan:
    """Return the plan of a node.

    Args:
        log: A claim with the node's name and log, and no types.
        listed: The hosts of each type in the node's list.
        judge: The rules with the node's own record.
        registered: The types of its built-in participants.
        used: The types that have states in its log.
        is_fixed: Whether the list is complete. Another list may be half filled, so the recorded hosts are claimed.
    """
    if not registered:
        return Plan(replace(log, hosts=listed if is_fixed else {}, log_id=0, starts=()))
    hosts = dict(listed) if is_fixed else {}
    disputed: dict[str, str] = {}
    objections = []
    for actor_type in () if is_fixed else sorted(registered):
        given, recorded = listed.get(actor_type, ()), judge.recorded_hosts(actor_type)
        if log.node in (recorded or given):
            hosts[actor_type] = recorded or given
        if recorded and given != recorded and log.node in (*given, *recorded):
            if set(given) < set(recorded):
                disputed[actor_type] = _half_filled(log.node, actor_type, given, recorded)
            else:
                disputed[actor_type] = other_hosts(log.node, actor_type, given, log.node, recorded)
                objections.append(disputed[actor_type])
    stored = frozenset(kind for kind in registered if log.node in hosts.get(kind, ()))
    known = frozenset(kind for kind in stored if judge.recorded_hosts(kind))
    claim = replace(log, hosts=hosts, stored_types=stored, recorded_types=known)
    own = judge.record.get(log.node)
    has_claimed = own is not None and own.log_id == log.log_id
    # The first claim of a log with states, or the first with hosts, only writes down what has long been in use.
    is_first = own is None or not has_claimed or not (own.types or is_fixed)
    new_types = frozenset() if is_first and (used or has_claimed) else stored.difference(known, used)
    return Plan(
        claim,
        is_recorded=has_claimed and stored == known,
        has_claimed=has_claimed,
        is_established=has_claimed or bool(used),
        new_types=new_types,
        disputed=disputed,
        objection=judge.objection(replace(claim, starts=())) or next(iter(objections), None),
    )


def _half_filled(node: str, actor_type: str, given: tuple[str, ...], recorded: tuple[str, ...]) -> str:
    """Return why a type gets no new actors while the list lacks some of its recorded hosts."""
    if given:
        return other_hosts(node, actor_type, given, node, recorded)
    return f"the resolver of {node} lists no host of {actor_type!r}: add {', '.join(recorded)} to it, with that type"
