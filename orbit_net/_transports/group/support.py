"""Tracks which members can apply system entries. One that cannot would pass them to its state machine.

Over gRPC, both ends of an ``Exchange`` stream report that in their metadata, together with their wall clock and
whether they lack a state machine.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Any, Final

from orbit_net._transports.group.clock import CLOCK_KEY, wall_time, wall_time_in

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from orbit_net._transports.group.clock import KeyClock
    from orbit_net._transports.group.machine_check import MachineCheck

_log: Final = logging.getLogger("orbit_net.raft")

_FORMAT: Final = "orbit-raft-system-format"
_SHARED: Final = "orbit-raft-shared-receipts"
_NO_MACHINE: Final = "orbit-raft-no-state-machine"


def own_report(support: MemberSupport | None = None) -> dict[str, str]:
    """Return the metadata for a stream that the node with ``support`` is opening."""
    report = {_FORMAT: "1", _SHARED: "1", CLOCK_KEY: str(wall_time())}
    if support is not None and not support.machines.has_machine:
        report[_NO_MACHINE] = "1"
    return report


class MemberSupport:
    """The latest reports of the peers of ``node``. Before :meth:`expect_reports`, all are taken as current."""

    def __init__(self, node: str, clock: KeyClock, machines: MachineCheck) -> None:
        self.machines = machines
        self._clock = clock
        self._is_reported = False
        self._supports = {node: True}

    def expect_reports(self) -> None:
        """Record that the node's transport carries the reports."""
        self._is_reported = True

    def report(self, member: str, metadata: Mapping[str, Any]) -> None:
        """Record the metadata of a member's stream."""
        is_supported = _SHARED in metadata
        if _FORMAT in metadata and not is_supported and self._supports.get(member, True):
            _log.error("the Raft member %s runs orbit_net 0.13, which cannot share this group: upgrade it", member)
        self._supports[member] = is_supported
        self.machines.report(member, has_machine=_NO_MACHINE not in metadata)
        if (wall := wall_time_in(metadata)) is not None:
            self._clock.report(member, wall)

    def objection(self, members: Iterable[str]) -> str | None:
        """Return why system entries cannot be enabled in a group of ``members``."""
        lacking = sorted(member for member in members if not self._supports.get(member))
        if not (lacking and self._is_reported):
            return None
        is_old = lacking[0] in self._supports
        cause = "runs an older release or Orbit-RS: upgrade it" if is_old else "has not reported its release: start it"
        return (
            "the first use of idempotency keys, locks or replicated participants needs orbit_net 0.14 or newer on "
            f"every member of the Raft group. {lacking[0]} {cause}, or remove it"
        )
