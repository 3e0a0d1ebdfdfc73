"""Opens each replicated actor type once the group has all its states, so that none restarts from its initial state.

A type that is new to the group needs a response from every peer. None may host it, and each former host in any peer's
record must have moved its states. A host does that at its start, after :func:`replicate_states` has marked its folder.
Each member then records the group as the type's host, and so objects to any node that claims the type later. The
listed voters must be members by then, or a node that has run alone would go on acknowledging on its one disk.

A new type may also be an old one under another name. So it stays closed while the group has states of a type that the
program lists neither with a participant nor as retired. Nothing is stored about a retirement, so a rollback ends it.
"""

from __future__ import annotations

import logging
from functools import partial
from itertools import chain
from typing import TYPE_CHECKING, Final

import anyio

from orbit_net._base.aio.gather import gather
from orbit_net._base.aio.tasks import Signal
from orbit_net._base.aio.threads import run_to_completion
from orbit_net._base.log.escape import printable
from orbit_net._base.log.rate_limit import LogRateLimiter
from orbit_net._base.strict_json import write_json
from orbit_net._transports.common.wal.folders import HOSTS
from orbit_net._transports.transactions.core.records import REMOVED, Stored
from orbit_net._transports.transactions.placement.retired import remedy_for_unlisted
from orbit_net._transports.transactions.replicated.requests import MoveRequest, OpenRequest
from orbit_net._transports.transactions.replicated.rows import moved_row, type_row
from orbit_net._transports.transactions.replicated.unlisted import UnlistedTypes
from orbit_net._transports.transactions.storage.disk import local_directory
from orbit_net._transports.transactions.storage.hosts import GROUP
from orbit_net._transports.transactions.storage.marks import REPLICATING, read_mark, write_mark
from orbit_net.errors import ConfigurationError, OrbitError, RaftError

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator, Mapping
    from pathlib import Path

    from orbit_net._transports.transactions.claims.client import ClaimClient
    from orbit_net._transports.transactions.claims.peers import Peers
    from orbit_net._transports.transactions.claims.record import ClaimRecord
    from orbit_net._transports.transactions.participating.host import ParticipantHost
    from orbit_net._transports.transactions.replicated.actors import ReplicatedActors
    from orbit_net.model import AddressableReference, NodeId
    from orbit_net.proto.orbit.embedded import NodeDescription

_TIMEOUT: Final = 5.0
"""Seconds for one request to the group: more than an election."""
_FIRST_PAUSE: Final = 0.05
_MAX_PAUSE: Final = 1.0
"""Seconds between two rounds. They double from the first to this."""
_BATCH: Final = 131_072
"""Characters of states in one request of a move."""
_REMOVALS: Final = 1_000
"""Moved states that one write removes from the vote log."""

_log: Final = logging.getLogger("orbit_net.node")


class GroupPlacement:
    """Opens the replicated types of one member.

    Args:
        actors: The member's replicated actors.
        peers: Its peers, of which ``voters`` must replicate the same types.
        client: Calls the peers.
        record: Its record of each type's hosts.
        host: Its hosted participants, whose vote log may have states of those types.
        retired: The types whose states stay in the group, although the program no longer has their participant.
    """

    def __init__(
        self,
        actors: ReplicatedActors,
        peers: Peers,
        voters: Collection[NodeId],
        client: ClaimClient,
        record: ClaimRecord,
        host: ParticipantHost,
        *,
        retired: Collection[str],
    ) -> None:
        self._actors = actors
        self._group = actors.group
        self._peers = peers
        self._own = str(peers.own)
        self._voters = voters
        self._client = client
        self._record = record
        self._host = host
        self._unlisted = UnlistedTypes(actors.group, [*actors.types, *retired])
        self.moving = actors.moving
        self._round = anyio.Lock()
        self._round_ended = Signal()
        self._absent: dict[str, str] = {}
        """For each type that waits only for nodes that are down or no members, the reason."""
        self._has_served = False
        self._warnings = LogRateLimiter.for_connections()

    @property
    def _mark(self) -> Path:
        directory = local_directory(self._host.log)
        assert directory is not None
        return directory / REPLICATING

    async def check(self) -> None:
        """Raise :class:`ConfigurationError` if the open vote log has had a replicated type, and may not move it."""
        if not self._actors.types:
            return
        self.moving.update(await run_to_completion(read_mark, self._mark, list) or ())
        judge, core = await self._record.read(), self._host.core
        stored = {actor.addressable_type for actor in chain(core.states, self._host.voting_actors())}
        for actor_type in sorted(set(self._actors.types) - self.moving):
            if actor_type in stored or self._own in judge.recorded_hosts(actor_type):
                raise ConfigurationError(
                    f"{self._own} has hosted {actor_type!r}, which now has no host, and would start empty in the Raft "
                    "group. Pass the former hosts. Or stop all nodes, and move the states into the group with "
                    "orbit_net.transactions.replicate_states()"
                )

    async def run(self) -> None:
        """Repeat rounds until all types are open. Raises :class:`ConfigurationError` and :class:`StorageError`."""
        pause = _FIRST_PAUSE
        while True:
            await self.advance()
            if not self._actors.closed:
                break
            if self._group.is_usable and self._warnings.count(anyio.current_time()):  # Raft reports a missing leader
                for actor_type, reason in self._actors.closed.items():
                    _log.warning("%s refuses transactions on %r: %s", self._own, actor_type, reason)
            await anyio.sleep(pause)
            pause = min(2 * pause, _MAX_PAUSE)
        if self._actors.types:  # otherwise no round has brought the replica up to date
            await self._unlisted.search()
            for warning in self.warnings():
                _log.warning("%s %s", self._own, warning)

    @property
    def why_not_serving(self) -> str | None:
        """Why a node that has just started can serve no type, if that is for want of a peer.

        A voter that lacks a type does not count: it gets it later in a rolling deployment, once this node is ready.
        """
        closed = self._actors.closed
        if self._has_served or len(closed) < len(self._actors.types):
            return None
        reasons = [f"it serves no replicated type yet: {why}" for name, why in self._absent.items() if name in closed]
        return reasons[0] if reasons else None

    async def wait_serving(self) -> None:
        """Wait until :attr:`why_not_serving` is None, beside :meth:`run`. Raises like that."""
        await self.advance()
        while self.why_not_serving is not None:
            await self._round_ended.wait()
        self._has_served = True

    def warnings(self) -> list[str]:
        """Return what an operator must know about the closed types, and about states that no participant serves."""
        texts = [f"refuses transactions on {name!r}: {reason}" for name, reason in self._actors.closed.items()]
        if not texts and (unlisted := self._unlisted.found):
            texts.append(f"does not serve all stored states: {_describe_unlisted(unlisted)}")
        return texts

    async def advance(self) -> None:
        """Open the types for which no peer has to change anything. Raises like :meth:`run`."""
        async with self._round:
            closed = self._actors.closed
            if not closed:
                return
            try:
                await self._group.wait_usable(_TIMEOUT)
                await self._group.read_index(_TIMEOUT)
                for actor_type in sorted(self.moving.intersection(closed)):
                    await self._move(actor_type)
                if new := [actor_type for actor_type in closed if not self._is_open(actor_type)]:
                    await self._request_opening(new)
            except RaftError as error:
                closed.update(dict.fromkeys(closed, str(error)))
            for actor_type in [actor_type for actor_type in closed if self._is_open(actor_type)]:
                await self._open(actor_type)
            self._round_ended.set()

    def _is_open(self, actor_type: str) -> bool:
        return type_row(actor_type) in self._group.table

    def _has_moved(self, actor_type: str, host: str) -> bool:
        return moved_row(actor_type, host) in self._group.table

    # --- the peers -------------------------------------------------------------------------------

    async def _request_opening(self, types: list[str]) -> None:
        descriptions: dict[NodeId, NodeDescription | OrbitError | None] = {}

        async def describe(peer: NodeId) -> None:
            try:
                descriptions[peer] = await self._client.describe(peer, types)
            except OrbitError as error:
                descriptions[peer] = error

        if self._peers.others:
            await gather(describe, [(peer,) for peer in self._peers.others])
        judge = await self._record.read()
        for actor_type in types:
            obstacles = [self._former_host_obstacle(actor_type, self._own, judge.recorded_hosts(actor_type))]
            obstacles += [self._obstacle(actor_type, *each) for each in sorted(descriptions.items())]
            obstacle = next(filter(None, obstacles), None)
            self._absent.pop(actor_type, None)
            if obstacle is None and (obstacle := self._absence(descriptions)) is not None:
                self._absent[actor_type] = printable(obstacle)
            obstacle = obstacle or await self._unlisted_obstacle(actor_type)
            if obstacle is not None:
                self._actors.closed[actor_type] = printable(obstacle)
            elif not self._is_open(actor_type):
                await self._group.submit(OpenRequest("open", actor_type), None, _TIMEOUT)

    async def _unlisted_obstacle(self, actor_type: str) -> str | None:
        """Return why a type that all voters replicate may be a renamed one."""
        if any(self._has_moved(actor_type, str(peer)) for peer in self._peers.addresses):
            return None  # it has the states of its former hosts
        if not self._unlisted.found:
            await self._group.read_index(_TIMEOUT)  # a voter may have run the old program since the round has started
            await self._unlisted.search()
        unlisted = self._unlisted.found
        return f"it is new, and {_describe_unlisted(unlisted)}" if unlisted else None

    def _absence(self, descriptions: Mapping[NodeId, NodeDescription | OrbitError | None]) -> str | None:
        for peer, description in sorted(descriptions.items()):
            if isinstance(description, OrbitError):
                return (
                    f"a new actor type needs a response from every peer. Start {peer}, and see its log: {description}"
                )
        if missing := [voter.key for voter in self._voters if str(voter) not in self._group.voters]:
            return (
                f"its Raft group lacks the listed voters {', '.join(missing)}. Add each with `orbit-net members add` "
                "or raft.add_node(), or drop it from voters"
            )
        return None

    def _obstacle(self, actor_type: str, peer: NodeId, description: NodeDescription | OrbitError | None) -> str | None:
        if description is None or isinstance(description, OrbitError):
            return None
        if actor_type in description.actor_types:
            return f"{peer} hosts it. Pass the same hosts to all nodes"
        if peer in self._voters and actor_type not in description.replicated_types:
            return f"{peer} does not replicate it. Pass the same participants and hosts to all voters"
        hosts = [host for each in description.stored if each.actor_type == actor_type for host in each.hosts]
        return self._former_host_obstacle(actor_type, str(peer), hosts)

    def _former_host_obstacle(self, actor_type: str, witness: str, hosts: Collection[str]) -> str | None:
        accept = f"To accept their loss, stop all nodes, and delete transactions/votes/{HOSTS} in each folder"
        if GROUP in hosts:
            return f"{witness} knows that an earlier Raft group had its states. Restore a backup. {accept}"
        for host in hosts:
            if not self._has_moved(actor_type, host):
                return (
                    f"{witness} knows that {host} has its states. Pass the former hosts, or move the states with "
                    f"orbit_net.transactions.replicate_states(), and start {host} as a voter. {accept}"
                )
        return None

    # --- this node's states ----------------------------------------------------------------------

    def _stored(self, actor_type: str) -> list[AddressableReference]:
        return [actor for actor in self._host.core.states if actor.addressable_type == actor_type]

    async def _move(self, actor_type: str) -> None:
        if not self._has_moved(actor_type, self._own) and not self._is_open(actor_type):
            for states in self._batches(actor_type):
                await self._group.submit(MoveRequest("move", actor_type, states, None), None, _TIMEOUT)
            await self._group.submit(MoveRequest("move", actor_type, {}, self._own), None, _TIMEOUT)

    def _batches(self, actor_type: str) -> Iterator[dict[str, str]]:
        states: dict[str, str] = {}
        total = 0
        for actor in self._stored(actor_type):
            key, text = str(actor.key), self._host.core.states[actor]
            size = len(write_json((actor_type, key, text)))
            if states and total + size > _BATCH:
                yield states
                states, total = {}, 0
            states[key] = text
            total += size
        if states:
            yield states

    async def _open(self, actor_type: str) -> None:
        """Record the group as a type's host, and discard the copies that this node has moved."""
        moved = self._stored(actor_type) if actor_type in self.moving else []
        if moved and not self._has_moved(actor_type, self._own):
            raise ConfigurationError(
                f"{self._own} cannot move its states of {actor_type!r}: the Raft group already serves that type. "
                "Start the node with an empty folder, and keep this one to reconcile the states by hand"
            )
        await self._record.record_group(actor_type)
        for start in range(0, len(moved), _REMOVALS):
            await self._host.merge(Stored(dict.fromkeys(moved[start : start + _REMOVALS], REMOVED)))
        if actor_type in self.moving:
            await run_to_completion(partial(write_mark, self._mark, sorted(self.moving - {actor_type}) or None))
            self.moving.discard(actor_type)
        self._actors.open(actor_type)


def _describe_unlisted(actor_types: Collection[str]) -> str:
    names = ", ".join(map(repr, actor_types))
    return (
        f"the Raft group has states of {names}, for which there is no participant. {remedy_for_unlisted(actor_types)}"
    )
