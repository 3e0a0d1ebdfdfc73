"""The rules for a node's claim to the states of its built-in participants. Sans-IO.

An empty vote log does not show whether its node is new or has lost its volume, and no node can see the ``hosts`` of
another. Either mistake would restart actors from their initial state. So each node *claims* its vote log, and the hosts
of the actor types that it stores. Its peers record that claim, and object to a later one that differs.

- **Another log** is accepted only if the claim ``replaces`` the recorded one.
- **Other hosts** need a move of states, which rewrites the records of the old and the new hosts. A peer that is neither
  may have missed the move. It follows the claimant's own record, unless its own ``hosts`` disagree.
- **A type without a record** must have the hosts of the peer's arguments, until the claim is binding. After that, a
  peer with a wrong argument must not stop a node that is serving.
- **A type that the claimant does not store** is only compared at its start, and only by a node that stores the type.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import TYPE_CHECKING

from orbit_net._transports.transactions.storage.hosts import Host

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from orbit_net._transports.transactions.claims.claim import Claim


@dataclass(frozen=True, slots=True)
class Judge:
    """The node ``name`` that checks claims, with the ``hosts`` of its arguments and its stored ``record``."""

    name: str
    hosts: Mapping[str, tuple[str, ...]]
    record: Mapping[str, Host]

    def recorded_hosts(self, actor_type: str) -> tuple[str, ...]:
        """Return the hosts that the record has for a type, sorted."""
        return tuple(sorted(name for name, host in self.record.items() if actor_type in host.types))

    def objection(self, claim: Claim) -> str | None:
        """Return why the claimant must not run, with the remedy."""
        known = self.record.get(claim.node, Host())
        if claim.stored_types and known.log_id not in (0, claim.log_id, *claim.replaces):
            return (
                f"the folder {claim.folder} of {claim.node} is new or obsolete: {self.name} knows that its states are "
                f"in another folder, which was at {known.folder}. Check data= and its volume. If that folder is lost, "
                f"pass replaces='{known.log_id:x}': its built-in participants then start from their initial state. "
                "Never start it on the lost folder again"
            )
        for actor_type, hosts in claim.hosts.items():
            expected = self._expected_hosts(claim, actor_type)
            if expected and expected != hosts:
                source = "its folder was last used with" if claim.node == self.name else f"{self.name} has"
                return (
                    f"{claim.node} places {actor_type!r} on {_listed(hosts)}, but {source} it on "
                    f"{_listed(expected)}. Pass the same hosts to all nodes. To change the hosts of stored states, "
                    "stop all nodes and run orbit_net.transactions.move_states()"
                )
        return None

    def _expected_hosts(self, claim: Claim, actor_type: str) -> tuple[str, ...]:
        """Return the hosts that a claim must have for a type, or none if any will do."""
        recorded, given = self.recorded_hosts(actor_type), self.hosts.get(actor_type, ())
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
            for name in set(self.recorded_hosts(actor_type)).difference(hosts):
                former = record.pop(name)
                if former.types != {actor_type}:
                    record[name] = replace(former, types=former.types - {actor_type})
            for name in hosts:
                host = record.get(name, Host())
                record[name] = replace(host, types=host.types | {actor_type})
        if claim.stored_types and record[claim.node].log_id != claim.log_id:
            record[claim.node] = Host(record[claim.node].types, claim.log_id, claim.folder)
        return record


def _listed(names: Iterable[str]) -> str:
    return ", ".join(names)
