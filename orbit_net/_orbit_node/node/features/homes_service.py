"""The service ``orbit.node.HomesService``, which locates, moves and backs up shards of transactional actor state."""

from __future__ import annotations

import logging
from contextlib import aclosing, contextmanager
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Final

import anyio
from grpclib.exceptions import GRPCError

from orbit_net._actors.state.store import MAX_COMMIT_BYTES
from orbit_net._base.aio.threads import run_to_completion
from orbit_net._base.log.rate_limit import OUTAGE, LogRateLimiter
from orbit_net._operations.backup.parts import decode_states, encode_states, snapshot_parts
from orbit_net._operations.backup.steps import DRAIN, BackupSteps, drain_votes, paced, until
from orbit_net._orbit_node.homes.core import merge_states, names
from orbit_net._orbit_node.homes.encoding import starts_from_proto, view_from_proto, view_to_proto
from orbit_net._orbit_node.stores.identity import IDENTITY
from orbit_net._transports.common.auth.member_gate import check_authorized, check_claim
from orbit_net._transports.transactions.core.records import Stored
from orbit_net._transports.transactions.core.transaction import Phase
from orbit_net.errors import (
    ClusterError,
    ConfigurationError,
    DecodeError,
    OrbitError,
    RpcError,
    StorageError,
    TransactionRefused,
)
from orbit_net.model import NodeId
from orbit_net.proto.orbit.node import ActorRecord, ActorRecords, GetHomesResponse, StatePart
from orbit_net.proto.orbit.node.services import HomesServiceBase, HomesServiceStub
from orbit_net.security import MemberGate
from orbit_net.server import current_call
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Iterable, Iterator

    from orbit_net._actors.state.store import Record
    from orbit_net._orbit_node.homes.core import View
    from orbit_net._orbit_node.homes.directory import HomeDirectory
    from orbit_net._orbit_node.node.operator_service import OperatorService
    from orbit_net._orbit_node.node.parts import NodeParts
    from orbit_net.proto.orbit.node import AcceptLossRequest, BackupRequest, GetHomesRequest, HandOverRequest, HomesView
    from orbit_net.server import ServerStream
    from orbit_net.transactions import TransactionNode


_log: Final = logging.getLogger("orbit_net.node")

_EXPOSED: Final = "they may read, move and discard all transactional state"
_MOVE: Final = 600.0
"""Seconds for one attempt to send the state to another node."""
_RETRY: Final = 1.0


class HomesService(HomesServiceBase):
    """Serves other nodes and operators. Operators are authorised by ``operators``; a backup counts as a change."""

    def __init__(
        self, parts: NodeParts, operators: OperatorService, homes: HomeDirectory, transactions: TransactionNode
    ) -> None:
        security = parts.config.security
        self.exposed = _EXPOSED if security is None else None
        """The server's warning if unauthenticated peers can reach this service."""
        self._parts = parts
        self._homes = homes
        self._transactions = transactions
        self._operators = operators
        # Without security any name can be claimed, and unknown nodes get a more specific response than a rejection.
        self._gate = MemberGate(None, lambda node: security is None or parts.members.is_member(node), security)
        self._sending = anyio.Lock()
        self._receiving = anyio.Lock()

    async def exchange_views(self, request: HomesView) -> HomesView:
        """Take in a member's view, and return this node's. Others, such as a node that is joining, only read it."""
        with _statuses():
            view, call = view_from_proto(request), current_call()
            if check_claim(self._gate, call, view.node):
                own = await self._homes.receive(view, starts_from_proto(request))
                return view_to_proto(own, self._homes.starts_for(view.node))
            check_authorized(self._gate, call)
            return view_to_proto(self._homes.core.view)

    async def get_homes(self, request: GetHomesRequest) -> GetHomesResponse:
        """Return this node's view."""
        self._operators.check(changes=False)
        homes, has_raft = self._homes, self._parts.config.has_raft
        problem = homes.problem or homes.moving or self._retirement()  # `members remove` then chooses another successor
        return GetHomesResponse(
            view=view_to_proto(homes.core.view),
            addresses={str(node): address for node, address in homes.addresses.items()},
            transactional=homes.transactional,
            raft=has_raft,
            keyspace=has_raft and self._parts.state_machine is None,
            problem=problem if homes.transactional else "",
        )

    def _retirement(self) -> str:
        """Return why this node takes no shard after it has handed its own over; empty if it has not."""
        if not self._homes.core.retired:
            return ""
        return (
            f"node {self._homes.node_id.key} was removed from the cluster earlier: "
            "to reuse it, start it with an empty node.data folder"
        )

    async def _check_verified(self) -> None:
        await self._homes.wait_verified()
        if self._homes.problem is not None:
            raise ClusterError(self._homes.problem)

    # --- moving shards ---------------------------------------------------------------------------
    #
    # 1. The source stops voting, waits for its transactions in doubt, and stores the target's name.
    # 2. The target writes the source's states and history into its log.
    # 3. The target stores the record that names it as the home. This is the commit point.
    # 4. The source and the others learn of it by the exchange of views.
    #
    # After step 1 the source repeats the move, also after a restart, until it succeeds or can never succeed.

    async def hand_over(self, request: HandOverRequest) -> HomesView:
        """Move all shards to another node, and wait until this node's decisions are delivered."""
        self._operators.check(changes=True)
        homes = self._homes
        with _statuses():
            async with self._sending:
                if homes.core.owned:
                    await self._begin_move(NodeId.parse(request.to))
                    await self._move()
            await homes.publish()
            await self._drain_decisions()
        return view_to_proto(homes.core.view)

    async def _begin_move(self, target: NodeId) -> None:
        homes, core = self._homes, self._homes.core
        await self._check_verified()
        if core.record.target in homes.addresses:
            return  # that node may have taken the shards over already
        if target == homes.node_id or not await homes.exchange(target):
            raise ClusterError(
                f"{homes.node_id.key} cannot move its transactional state to {target.key}: no other node answers there"
            )
        if not core.record.homes or core.views.get(target) is None:
            raise ClusterError(
                "cannot move transactional state: the cluster has not recorded yet which node stores each shard; "
                "start all nodes in [peers] first"
            )
        async with self._receiving:  # shards that arrived after the export would move without their states
            with homes.pause.frozen():
                await drain_votes(self._transactions)
                await homes.update(lambda record: replace(record, target=target))

    async def _move(self) -> None:
        homes = self._homes
        target = homes.core.record.target
        if target is None:
            return
        await self._check_verified()
        await drain_votes(self._transactions)  # a restart may have brought back votes whose abort was not written
        stored = await homes.custody.export()
        try:
            async with homes.connect(target) as channel:
                parts = paced(_state_parts(homes.core.view, stored))
                answer = await HomesServiceStub(channel).import_state(parts, timeout=_MOVE)
        except RpcError as error:
            text = f"{homes.node_id.key} failed to move its state to {target.key}"
            if error.status is not Status.ALREADY_EXISTS:
                raise ClusterError(f"{text}, and keeps retrying: {error.message}") from error
            await homes.update(lambda record: replace(record, target=None))
            raise ClusterError(f"{text}: {error.message}") from error
        await homes.receive(view_from_proto(answer))
        _log.info("%s moved the transactional state of %d actors to %s", homes.node_id, len(stored.states), target)

    async def resume_moves(self) -> None:
        """Finish a move that was interrupted, until cancelled."""
        gate = LogRateLimiter(OUTAGE)
        while True:
            await anyio.sleep(_RETRY)
            try:
                async with self._sending:
                    await self._move()
            except OrbitError as error:
                _log.log(gate.level(anyio.current_time()), "moving transactional state failed: %s", error)

    async def _drain_decisions(self) -> None:
        coordinator = self._transactions.coordinator
        decided = [each for each in coordinator.unfinished if each.phase is Phase.COMMITTING]
        if not await until(lambda: not any(each.waiting for each in decided), coordinator.config.resend_max + DRAIN):
            raise ClusterError(
                f"{self._homes.node_id.key} has commit decisions that their participants have not received: "
                "start the nodes "
                "of the actors that 'orbit-net tx list' shows there"
            )

    async def import_state(self, requests: AsyncIterator[StatePart]) -> HomesView:
        """Take over the shards of the calling node. ALREADY_EXISTS if that can never succeed."""
        homes = self._homes
        with _statuses():
            source = view_from_proto((await anext(requests, StatePart())).view)
            self._gate.check(current_call(), source.node)
            if source.node not in homes.addresses:
                raise ClusterError(
                    f"cannot take over transactional state: {source.node.key} is missing from [peers] of "
                    f"{homes.node_id.key}"
                )
            stored = await run_to_completion(decode_states, [part.records async for part in requests])
            async with self._receiving:
                await homes.receive(source)
                if shards := homes.core.view.shards_on(source.node):
                    await self._check_verified()
                    await self._take_over(source.node, shards, stored, unconfirmed=True)
        return view_to_proto(homes.core.view)

    async def _take_over(self, source: NodeId, shards: frozenset[NodeId], stored: Stored, *, unconfirmed: bool) -> None:
        """Write the states of ``shards`` into the log, and become their home."""
        homes, core = self._homes, self._homes.core
        name = homes.node_id.key
        if not core.record.homes:
            raise ClusterError(
                core.pending()
                or "the locations of transactional state are not recorded yet: start all nodes in [peers] first"
            )
        if core.record.target is not None:
            raise ClusterError(
                f"cannot move transactional state to {name}: it is moving its own to {core.record.target.key}"
            )
        if core.retired:
            raise TransactionRefused(self._retirement())
        present = (await homes.custody.export()).states
        # After an interrupted attempt the log has some of these states already, and they passed this check then.
        theirs = frozenset() if core.record.source == source else shards
        merge = partial(merge_states, ours=core.owned - shards, theirs=theirs, shards=core.record.homes)
        states = await run_to_completion(merge, present, stored.states)
        await homes.update(lambda record: replace(record, source=source))
        await homes.custody.add(replace(stored, states=states))
        await homes.update(lambda record: replace(core.claim(record, shards), source=None, unconfirmed=unconfirmed))

    async def accept_loss(self, requests: AsyncIterator[AcceptLossRequest]) -> HomesView:
        """Become the home of shards that were lost on this node or with a node that is gone. NOT_FOUND if none."""
        self._operators.check(changes=True)
        homes, core = self._homes, self._homes.core
        with _statuses():
            parts = [part async for part in requests]
            node = NodeId.parse(parts[0].node if parts else "")
            stored = await run_to_completion(decode_states, [part.records for part in parts])
            async with self._receiving:
                await homes.publish()
                if (disagreement := core.disagreement()) is not None:
                    raise ClusterError(disagreement)
                if node != homes.node_id:
                    if core.lost:
                        await self._check_verified()
                    if await homes.exchange(node):
                        raise ClusterError(
                            f"cannot declare the transactional state of {node.key} lost from another node while it is "
                            "running: run 'orbit-net members accept-loss' against it"
                        )
                shards = core.lost if node == homes.node_id else core.view.shards_on(node)
                if not shards:
                    if (pending := core.pending()) is not None:
                        raise ClusterError(pending)
                    raise GRPCError(Status.NOT_FOUND, f"{node.key} has lost no transactional state")
                await self._take_over(node, shards, stored, unconfirmed=False)
                if node == homes.node_id:
                    await homes.accept_older_copy()
            _log.warning(
                "an operator accepted the loss of transactional state shard %s: "
                "%s serves it with %d actors from a backup",
                names(shards),
                homes.node_id,
                len(stored.states),
            )
            await homes.publish()
        return view_to_proto(core.view)

    # --- backups ---------------------------------------------------------------------------------

    async def backup(self, stream: ServerStream[BackupRequest, StatePart]) -> None:
        """Take this node's part of a backup."""
        self._operators.check(changes=True)
        homes, steps = self._homes, BackupSteps(stream)
        with _statuses():
            request = await steps.begin()
            if homes.transactional:
                await self._check_verified()
            if request.actors and (guard := self._parts.store.guard) is not None:
                await guard.check_for_backup()
            async with steps.paused(homes.pause, self._transactions):
                view, stored = homes.core.view, await homes.custody.export()
                if homes.transactional and (problem := homes.problem or homes.moving):
                    raise ClusterError(problem)
                snapshots = [await feature.snapshot() for feature in self._parts.features]
            if request.actors and (store := self._parts.store.outside_raft) is not None:
                await stream.send_message(StatePart(actors=ActorRecords()))
                async with aclosing(store.snapshot()) as pages:
                    async for page in pages:
                        for part in _actor_parts(record for record in page if record.actor != IDENTITY):
                            await stream.send_message(part)
            replicated = [snapshot_parts(*snapshot) for snapshot in snapshots if snapshot is not None]
            for parts in (_state_parts(view, Stored(stored.states)), *replicated):
                await steps.send(parts)


def _actor_parts(records: Iterable[Record]) -> Iterator[StatePart]:
    """Yield records as parts that stay below any client's limit on messages."""
    page: list[ActorRecord] = []
    size = 0
    for record in records:
        page.append(ActorRecord(actor=record.actor, data=record.data, due=record.due))
        size += len(record.data)
        if size >= MAX_COMMIT_BYTES:
            yield StatePart(actors=ActorRecords(records=page))
            page, size = [], 0
    if page:
        yield StatePart(actors=ActorRecords(records=page))


def _state_parts(view: View, stored: Stored) -> Iterator[StatePart]:
    yield StatePart(view=view_to_proto(view))
    yield from (StatePart(records=chunk) for chunk in encode_states(stored))


@contextmanager
def _statuses() -> Iterator[None]:
    """Turn errors into statuses."""
    try:
        yield
    except (DecodeError, ConfigurationError) as error:
        raise GRPCError(Status.INVALID_ARGUMENT, str(error)) from error
    except TransactionRefused as error:
        raise GRPCError(Status.ALREADY_EXISTS, str(error)) from error
    except ClusterError as error:
        raise GRPCError(Status.FAILED_PRECONDITION, str(error)) from error
    except StorageError as error:
        raise GRPCError(Status.INTERNAL, str(error)) from error
