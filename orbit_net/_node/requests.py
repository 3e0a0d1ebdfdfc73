"""Passes each request of the group to the part of the leader that evaluates it."""

from __future__ import annotations

from functools import cached_property, partial
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from collections.abc import Mapping

    from orbit_net._node.topology import Topology
    from orbit_net._transports.common.replication import Evaluation, Execute, Read
    from orbit_net.transactions import Behaviour, PostgresParticipant

_OF_ACTORS: Final = ("call", "remind", "swap")


class Requests:
    """The requests that one node evaluates. A leader also gets those of parts that only its peers run.

    ``calls`` evaluates the calls and the reminders of actors, if the node has ``actors``.
    """

    def __init__(
        self,
        topology: Topology,
        participants: Mapping[str, Behaviour | PostgresParticipant],
        calls: Execute | None,
    ) -> None:
        self._topology = topology
        self._participants = participants
        self._calls = calls

    @cached_property
    def _transactions(self) -> Execute:
        from orbit_net._node.replication import executor_of  # noqa: PLC0415 - only if used

        return executor_of(self._topology, self._participants)

    @cached_property
    def _actors(self) -> Execute:
        from orbit_net._actors.replicated.requests import evaluate  # noqa: PLC0415 - only if used

        return partial(evaluate, self._calls)

    def execute(self, request: Any, read: Read) -> Evaluation:
        """Return the result and the writes of a request. Raises :class:`ValueError` for an unknown one."""
        return (self._actors if request[0] in _OF_ACTORS else self._transactions)(request, read)
