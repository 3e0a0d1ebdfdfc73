"""Tracks which members can apply system entries. One that cannot would pass them to its state machine.

Over gRPC, both ends of an ``Exchange`` stream report that in their metadata, together with their wall clock and
whether they lack a state machine.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Any, Final

from orbit_net._transports.raft.system.clock import wall_time
from orbit_net._transports.raft.system.entries import Sharing

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from orbit_net._transports.raft.system.clock import KeyClock
    from orbit_net._transports.raft.system.machine_check import MachineCheck

_FORMAT: Final = "orbit-raft-system-format"
_SHARED: Final = "orbit-raft-shared-receipts"
_CLOCK: Final = "orbit-raft-clock"
_NO_MACHINE: Final = "orbit-raft-no-state-machine"
_TIME: Final = re.compile(r"[0-9]{1,15}")


def own_report(support: MemberSupport | None = None) -> dict[str, str]:
    """Return the metadata for a stream that the node with ``support`` is opening."""
    report = {_FORMAT: "1", _SHARED: "1", _CLOCK: str(wall_time())}
    if support is not None and not support.machines.has_machine:
        report[_NO_MACHINE] = "1"
    return report


class MemberSupport:
    """The latest reports of the peers of ``node``. Without ``is_reported``, all are taken as current."""

    def __init__(self, node: str, clock: KeyClock, machines: MachineCheck) -> None:
        self.machines = machines
        self._clock = clock
        self.is_reported = False
        self._supports = {node: True}
        self._sharing = {node: True}

    def report(self, member: str, metadata: Mapping[str, Any]) -> None:
        """Record the metadata of a member's stream."""
        self._supports[member] = _FORMAT in metadata
        self._sharing[member] = _SHARED in metadata
        self.machines.report(member, has_machine=_NO_MACHINE not in metadata)
        if _TIME.fullmatch(wall := metadata.get(_CLOCK, "")):
            self._clock.report(member, int(wall))

    def sharing(self, members: Iterable[str]) -> Sharing:
        """Return which parts may share an entry among ``members``. 0.13.0 stores one receipt for an entry."""
        return Sharing.ALL if not self.is_reported or all(map(self._sharing.get, members)) else Sharing.UNKEYED

    def objection(self, members: Iterable[str]) -> str | None:
        """Return why system entries cannot be enabled in a group of ``members``."""
        lacking = sorted(member for member in members if not self._supports.get(member))
        if not (lacking and self.is_reported):
            return None
        is_old = lacking[0] in self._supports
        cause = "runs an older release or Orbit-RS: upgrade it" if is_old else "has not reported its release: start it"
        return (
            "the first use of idempotency keys, locks or replicated participants needs orbit_net 0.13 or newer on "
            f"every member of the Raft group. {lacking[0]} {cause}, or remove it"
        )
