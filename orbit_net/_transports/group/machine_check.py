"""Holds back a group's first command for a state machine while a member has none, because it would stop that member.

A member reports that in the metadata of its streams. Orbit-RS reports nothing. Once the leader has applied such a
command, it refuses none: a member without a state machine stops at the earlier one in any case.
"""

from __future__ import annotations

import logging
from math import inf
from typing import TYPE_CHECKING, Final

import anyio

from orbit_net._base.log.rate_limit import OUTAGE, LogRateLimiter
from orbit_net._transports.group.entries import MARK, is_keyed_command
from orbit_net._transports.raft.commands import UserCommand, decode_command
from orbit_net.errors import DecodeError, ProposalDropped

if TYPE_CHECKING:
    from collections.abc import Set

_log: Final = logging.getLogger("orbit_net.raft")

_DOWN: Final = 3.0
"""Seconds without a connection after which a member counts as down, and no longer holds the group back."""


class MachineCheck:
    """The members that have reported that they have no state machine, including ``node`` unless it ``has_machine``."""

    def __init__(self, node: str, *, has_machine: bool) -> None:
        self._node = node
        self.has_machine = has_machine
        self._lacking: dict[str, float] = {} if has_machine else {node: inf}
        """The time until which each report counts."""
        self._refusal_log = LogRateLimiter(OUTAGE)

    def report(self, member: str, *, has_machine: bool) -> None:
        """Record the report of a member that has connected."""
        if has_machine:
            self._lacking.pop(member, None)
        else:
            self._lacking[member] = inf

    def report_unreachable(self, member: str) -> None:
        """Record that the connection to a member has failed."""
        if self._lacking.get(member) == inf:
            self._lacking[member] = anyio.current_time() + _DOWN

    def check(self, command: bytes, members: Set[str]) -> None:
        """Raise :class:`ProposalDropped` if an encoded command or system request would stop one of ``members``."""
        if not self._lacking or not _needs_machine(command):
            return
        now = anyio.current_time()
        names = ", ".join(sorted(name for name, until in self._lacking.items() if name in members and now < until))
        if not names:
            return
        reason = (
            f"the Raft group takes its first command or lock only when every member has a state machine, and there is "
            f"none on {names}: restart each with state_machine=, or remove it"
        )
        _log.log(self._refusal_log.level(now), "%s refuses a command: %s", self._node, reason)
        raise ProposalDropped(reason)


def _needs_machine(command: bytes) -> bool:
    if command.startswith(MARK):
        return is_keyed_command(command)
    try:
        return isinstance(decode_command(command), UserCommand)
    except DecodeError:  # no state machine gets it
        return False
