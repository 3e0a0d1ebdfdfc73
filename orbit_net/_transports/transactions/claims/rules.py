"""The rules for a node's claim to the states of its built-in participants. Sans-IO.

An empty vote log does not show whether its node is new or has lost its volume, and no node can see the ``hosts`` of
another. Either mistake would restart actors from their initial state. So each node *claims* its vote log, and the hosts
of the actor types that it stores. Its peers record that claim, and object to a later one that differs.

- **Another log** is accepted only if the claim ``replaces`` the recorded one.
- **An older copy** of the log lacks the start, or the step of it, that the peer has recorded. It too needs
  ``replaces``.
- **Other hosts** need a move of states, which rewrites the records of the old and the new hosts. A peer that is neither
  may have missed the move. It follows the claimant's own record, unless its own ``hosts`` disagree.
- **A type without a record** must have the hosts of the peer's arguments, until the claim is binding. After that, a
  peer with a wrong argument must not stop a node that is serving.
- **A type that the claimant does not store** is only compared at its start, and only by a node that stores the type.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import TYPE_CHECKING

from orbit_net._transports.transactions.storage.hosts import GROUP, Host
from orbit_net._transports.transactions.storage.starts import missing_mark

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Mapping

    from orbit_net._transports.transactions.claims.claim import Claim


@dataclass(frozen=True, slots=True)
class Judge:
    """The node ``name`` that checks claims, with the ``hosts`` of its arguments and its stored ``record``."""

    name: str
    hosts: Mapping[str, tuple[str, ...]]
    record: Mapping[str, Host]

    def recorded_hosts(self, actor_type: str) -> tuple[str, ...]:
        """Return the hosts that a claim or a move has recorded for a type, sorted.

        A ``TransactionNode`` of 0.12.0 has recorded every host that it ever listed, but none with a log.
        """
        names = self._named_for(actor_type)
        return names if any(self.record[name].log_id for name in names) else ()

    def _named_for(self, actor_type: str) -> tuple[str, ...]:
        return tuple(sorted(name for name, host in self.record.items() if actor_type in host.types))

    def objection(self, claim: Claim) -> str | None:
        """Return why the claimant must not run, with the remedy."""
        known = self.record.get(claim.node, Host())
        if claim.log_id and known.log_id not in (0, claim.log_id, *claim.replaces):
            return (
                f"the folder {claim.folder} of {claim.node} is new or obsolete: {self.name} knows that its states are "
                f"in another folder, which was at {known.folder}. Check its path and volume. If you are restoring a "
                "backup, restore every node from the same file, under its own name. If that folder is lost, "
                f"pass replaces='{known.log_id:x}': its built-in participants then lose all that only that folder "
                "has. Never start it on the lost folder again"
            )
        missing = missing_mark(claim.starts, claim.steps, known.start, known.step)
        if claim.starts and known.log_id == claim.log_id and missing not in (None, *claim.replaces):
            return (
                f"the folder {claim.folder} of {claim.node} is an older copy: {self.name} knows of later commits, "
                "which it lacks. Use the current folder, with its hidden files, or restore the folders of all "
                "nodes from one backup. "
                f"To accept the loss of those commits on this node alone, pass replaces='{missing:x}'"
            )
        for actor_type, hosts in claim.hosts.items():
            expected = self._expected_hosts(claim, actor_type)
            if expected and expected != hosts:
                return other_hosts(claim.node, actor_type, hosts, self.name, expected)
        return None

    def _expected_hosts(self, claim: Claim, actor_type: str) -> tuple[str, ...]:
        """Return the hosts that a claim must have for a type, or none if any will do."""
        recorded, given = self.recorded_hosts(actor_type), self.hosts.get(actor_type, ())
        if recorded == (GROUP,):
            return recorded
        if actor_type not in claim.stored_types:
            is_stored_here = self.name in recorded and recorded == given and self.record[self.name].log_id != 0
            return recorded if claim.is_starting and is_stored_here else ()
        if not recorded:
            return () if claim.is_binding else given
        claimed = claim.hosts[actor_type]
        has_missed_move = actor_type in claim.recorded_types and self.name not in (*recorded, *claimed)
        return given if has_missed_move and claimed != recorded else recorded

    def record_with(self, claim: Claim) -> dict[str, Host]:
        """Return the record after a claim to which there is no objection."""
        record = dict(self.record)
        for actor_type in claim.stored_types:
            hosts = claim.hosts[actor_type]
            for name in set(self._named_for(actor_type)).difference(hosts):
                former = record.pop(name)
                if former.types != {actor_type}:
                    record[name] = replace(former, types=former.types - {actor_type})
            for name in hosts:
                host = record.get(name, Host())
                record[name] = replace(host, types=host.types | {actor_type})
        if claim.log_id:
            host = record.get(claim.node, Host())
            if host.log_id != claim.log_id:
                host = Host(host.types, claim.log_id, claim.folder)
            if claim.starts:
                host = replace(host, start=claim.starts[-1], step=claim.steps[-1] if claim.steps else 0)
            record[claim.node] = host
        return record


def other_hosts(node: str, actor_type: str, hosts: Iterable[str], judge: str, expected: Collection[str]) -> str:
    """Return the objection of the node ``judge`` to the hosts that ``node`` has for a type."""
    source = "its folder was last used with" if node == judge else f"{judge} has"
    remedy = "To change the hosts of stored states, stop all nodes and run orbit_net.transactions.move_states()"
    if GROUP in expected:
        remedy = "The states of a replicated type stay in the group, so it can have no host"
    return (
        f"{node} places {actor_type!r} on {', '.join(hosts) or 'no node'}, but {source} it on {', '.join(expected)}. "
        f"Pass the same hosts to all nodes. {remedy}"
    )


def obsolete_replaces(claim: Claim) -> str | None:
    """Return the objection to a claim that declares its own log lost. That would also accept a later loss."""
    found = {claim.log_id, *claim.starts}.intersection(claim.replaces) - {0}
    if not found:
        return None
    return (
        f"{claim.node} has replaces='{min(found):x}', which declares its own folder {claim.folder} lost. If all "
        "nodes were restored from one backup, remove that argument. Otherwise use the folder that has replaced this one"
    )
