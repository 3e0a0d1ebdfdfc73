"""Routes two-phase commit messages to the node that stores an actor's state, and detects a lost participant log."""

from __future__ import annotations

import logging
from contextlib import suppress
from functools import partial
from math import inf
from pathlib import Path
from typing import TYPE_CHECKING, Final, TypeVar

import anyio
import anyio.lowlevel

from orbit_net._base.aio.gather import gather
from orbit_net._base.aio.tasks import Signal
from orbit_net._base.aio.threads import run_cleanup, run_to_completion
from orbit_net._base.lru import BoundedDict
from orbit_net._orbit_node.homes.core import MEMORY, HomesCore, names, shards_of
from orbit_net._orbit_node.homes.encoding import starts_from_proto, view_from_proto, view_to_proto
from orbit_net._orbit_node.homes.record import Record
from orbit_net._orbit_node.homes.store import RecordStore
from orbit_net._rpc.client.channel_factory import ChannelFactory
from orbit_net._transports.common.auth.cluster_security import tls_of
from orbit_net._transports.common.directory.placement import choose
from orbit_net._transports.common.silence import PeerKind, noticing_silence
from orbit_net._transports.common.wal.stuck_writes import run_watched
from orbit_net._transports.transactions.placement.custody import Custody
from orbit_net._transports.transactions.placement.pause import Pause
from orbit_net.client import ChannelSettings
from orbit_net.errors import (
    AddressableNotFound,
    ClusterError,
    NodeNotFound,
    OrbitError,
    RpcError,
    StorageError,
    TransactionRefused,
)
from orbit_net.proto.orbit.node.services import HomesServiceStub
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping
    from os import PathLike

    from orbit_net._orbit_node.homes.core import View
    from orbit_net._orbit_node.homes.starts import KnownStarts, StartsReport
    from orbit_net._rpc.transport.security.credentials import Credentials
    from orbit_net.client import Channel, TransportConfig
    from orbit_net.model import AddressableReference, NodeId
    from orbit_net.security import ClusterSecurity
    from orbit_net.transactions import TransactionId, TransactionNode


_log: Final = logging.getLogger("orbit_net.node")

_Stored = TypeVar("_Stored")

_TIMEOUT: Final = 2.0
"""Seconds for one exchange of views."""
_RETRY: Final = 1.0
"""Seconds until a node that did not answer, or disagrees, is contacted again."""
_REFRESH: Final = 60.0
"""Seconds between exchanges while nothing changes."""
_WAIT: Final = 3.0
"""Seconds that a request waits for the verification of the log."""
_CACHED: Final = 16_384
_SHORT_NAME: Final = 128
"""Characters up to which an actor's shard is cached: callers choose the names."""


class HomeDirectory:
    """The resolver and the ``Admission`` of a node's transactions.

    ``addresses`` returns the nodes of the cluster. A node that registers no actor type for transactions only answers
    the others, until it has a record.
    """

    custody: Custody

    def __init__(
        self,
        node: NodeId,
        peers: Mapping[NodeId, str],
        addresses: Callable[[], dict[NodeId, str]],
        *,
        joins: bool,
        folder: str | PathLike[str] | None,
        security: ClusterSecurity | None,
        transport: TransportConfig | None = None,
        tls: Credentials | None = None,
    ) -> None:
        self.node_id = node
        self._new_core = partial(HomesCore, node, {node, *peers}, joins=joins)
        self.core = self._new_core(MEMORY, Record())
        """Replaced by :meth:`open` with what the folder has."""
        self.failure: StorageError | None = None
        """The error that has ended the record's log."""
        self.verified = False
        self._addresses = addresses
        self._store = None if folder is None else RecordStore(Path(folder))
        settings = noticing_silence(ChannelSettings(), PeerKind.NODE, transport)
        if security is not None:
            settings = security.introduced(node, settings)
        self.channels = ChannelFactory(settings=settings, tls=tls_of(security, tls))
        self._types: set[str] = set()
        self._writing = anyio.Lock()
        self._changed = Signal()
        self._checked = False  # whether each node was contacted once
        self._stepped_writes = 0
        self._step_due = -inf
        self._has_reports = False  # whether each node was asked for the start that it has recorded
        self._sent: dict[NodeId, tuple[tuple[View, bool], float]] = {}
        self.pause = Pause(node)
        # Derived from the core by _refresh, for the checks that run for each vote.
        self._view = self.core.view
        self._owned = self.core.owned
        self._is_moving = self.core.record.target is not None
        """Changes in one step with ``_owned``. The record ends a move earlier, while its shards still seem owned."""
        self._failure: str | None = None
        self._disagreement: str | None = None
        self._pending: str | None = f"{node.key} is starting"
        self._routes: BoundedDict[AddressableReference, NodeId] = BoundedDict(_CACHED)
        self._local: BoundedDict[AddressableReference, bool] = BoundedDict(_CACHED)

    def guard(self, transactions: TransactionNode) -> None:
        """Take control of the state of this node's transactions."""
        self.custody = Custody(transactions, self, self.pause)

    def host(self, actor_type: str) -> None:
        """Route actors of one more type."""
        self._types.add(actor_type)
        self._changed.set()

    @property
    def transactional(self) -> bool:
        """Whether the program registers any actor type for transactions."""
        return bool(self._types)

    # --- lifecycle -------------------------------------------------------------------------------

    async def open(self, transactions: TransactionNode) -> None:
        """Open the record and ``transactions``, and compare them. Raises :class:`StorageError`."""
        # A new folder is marked as fresh before it gets a vote log. An existing log comes first, so that nothing is
        # written into a folder that it refuses.
        has_log = self._store is not None and await run_to_completion(self._store.has_vote_log)
        if has_log:
            await transactions.open()
        record = Record() if self._store is None else await run_watched(self._store, self._store.load)
        if record.restoring:
            raise StorageError(
                "node.data holds an unfinished restore: empty the folder and run 'orbit-net snapshot restore' again"
            )
        if not has_log:
            await transactions.open()
        log_id = self.custody.log_id or MEMORY
        starts = None if self._store is None else await run_watched(self._store, self._store.begin_start, log_id)
        self.core = self._new_core(log_id, record, starts=starts)
        self._checked = len(self.addresses) == 1
        self._refresh()
        if self.transactional:
            await self.update()

    async def aclose(self) -> None:
        """Close the record's log."""
        if self._store is not None:
            await run_cleanup(self._store.close)

    async def run(self) -> None:
        """Send the view to each node that may lack it, until cancelled."""
        while not (self.transactional or self.core.record.homes):
            await self._changed.wait()
        while self.failure is None:
            view = self._view
            try:
                await self._add_step()
                await self.publish()
            except StorageError:
                return
            if self._view == view:
                with anyio.move_on_after(_RETRY):
                    await self._changed.wait()

    async def _add_step(self) -> None:
        """Make a copy of the folder from before the latest commits an older one. The next exchange announces that."""
        now, writes = anyio.current_time(), self.custody.writes
        if self._store is None or len(self.addresses) == 1 or writes == self._stepped_writes or now < self._step_due:
            return
        self._stepped_writes, self._step_due = writes, now + _REFRESH
        with suppress(StorageError):  # transactions report a failure of the disk
            self.core.starts.steps = await run_watched(self._store, self._store.add_step, self.core.log_id)
            self._sent = {node: (sent, now) for node, (sent, _) in self._sent.items()}

    async def wait_checked(self) -> None:
        """Wait until each other node has answered or failed once."""
        while self.transactional and not self._checked and self.failure is None:
            await self._changed.wait()

    # --- the record ------------------------------------------------------------------------------

    async def update(self, change: Callable[[Record], Record] | None = None) -> None:
        """Store what follows from ``change``, or else from the views of the others. Raises :class:`StorageError`."""
        async with self._writing:
            core = self.core
            core.used = core.log_id != MEMORY and self.custody.used
            record = core.advance(self.addresses.keys()) if change is None else change(core.record)
            if record != core.record and self._store is not None:
                await self._save(self._store.save, record)
            core.record = record
            await self._set_starts(core.starts.advance())
            self._refresh()

    async def accept_older_copy(self) -> None:
        """Make this log the current one, if it is an older copy. Raises :class:`StorageError`."""
        async with self._writing:
            await self._set_starts(self.core.starts.accept_loss())
            self._refresh()

    async def _set_starts(self, known: KnownStarts) -> None:
        if known != self.core.starts.known and self._store is not None:
            await self._save(self._store.save_starts, known)
        self.core.starts.known = known

    async def _save(self, save: Callable[[_Stored], None], value: _Stored) -> None:
        try:
            await run_watched(self._store, save, value)
        except StorageError as error:
            self.failure = error
            self._refresh()
            raise

    def _refresh(self) -> None:
        core = self.core
        view, failure = core.view, core.failure() if self.failure is None else str(self.failure)
        pending = core.pending() or (None if self._checked else f"{self.node_id.key} is starting")
        if failure is not None and failure != self._failure and self.transactional:
            _log.error("%s rejects transactions: %s", self.node_id, failure)
        changed = (view, failure, pending) != (self._view, self._failure, self._pending)
        if view != self._view:
            self._routes.clear()
            self._local.clear()
        self._view, self._owned, self._failure, self._pending = view, core.owned, failure, pending
        self._is_moving = core.record.target is not None
        self._disagreement = core.disagreement()
        self.verified = failure is None and pending is None
        if changed:
            self._changed.set()

    async def receive(self, view: View, starts: StartsReport | None = None) -> View:
        """Take in another node's view, and return the own one. That of an unknown node is ignored."""
        if view.node != self.node_id and view.node in self.addresses:
            self.core.views[view.node] = view
            if starts is not None:
                self.core.starts.reports[view.node] = starts
        await self.update()
        return self._view

    @property
    def _announces(self) -> bool:
        """Whether the others are to record this start. An older copy of a node without shards lacks no state."""
        return self._has_reports and self._view.recorded and bool(self._owned) and not self.core.lost

    def starts_for(self, node: NodeId) -> StartsReport:
        """Return the report of starts that goes to another node with the view."""
        return self.core.starts.report_for(node, announces=self._announces)

    async def publish(self) -> None:
        """Exchange views with each node that may lack this one's."""
        now, due = anyio.current_time(), []
        current = self._view, self._announces
        for node in self.addresses.keys() - {self.node_id}:
            sent, until = self._sent.get(node, (None, -inf))
            if sent != current or now >= until or not self.verified or self.core.difference(node):
                due.append((node,))
        if due:
            await gather(self.exchange, due)
        if not self._has_reports:
            self._has_reports = True
            if self._announces and self._sent:  # before the first vote, to the nodes that have just answered
                await gather(self.exchange, [(node,) for node in self._sent])
        was_checked, self._checked = self._checked, True
        await self.update()
        if not was_checked:
            self._changed.set()  # also if the node still waits for its peers, which does not delay its readiness

    async def exchange(self, node: NodeId) -> bool:
        """Exchange views with one node; return whether it answered."""
        sent, views = (self._view, self._announces), self.core.views
        request = view_to_proto(self._view, self.starts_for(node))
        try:
            async with self.connect(node) as channel:
                answer = await HomesServiceStub(channel).exchange_views(request, timeout=_TIMEOUT)
            view: View | None = view_from_proto(answer)
            if view is not None and view.node != node:
                raise NodeNotFound(f"expected the node {node}, but {view.node} answers at its address")
            self.core.starts.reports[node] = starts_from_proto(answer)
        except OrbitError as error:
            if not (isinstance(error, RpcError) and error.status is Status.UNIMPLEMENTED):
                _log.debug(
                    "%s failed to exchange the locations of transactional state with %s: %s", self.node_id, node, error
                )
                if self.core.difference(node):  # stopping a node that disagrees ends the disagreement
                    del views[node]
                return False
            view = None
        views[node] = view
        self._sent[node] = sent, anyio.current_time() + _REFRESH
        await self.update()
        return True

    def connect(self, node: NodeId) -> Channel:
        """Return a new channel to a node. Raises :class:`NodeNotFound`."""
        return self.channels.make(self._address_of(node))

    # --- reports ---------------------------------------------------------------------------------

    @property
    def problem(self) -> str | None:
        """Why this node rejects all votes, if it does."""
        return self._failure or self._pending

    def degraded(self) -> list[str]:
        """Return why some transactional state is unavailable, a reason each."""
        if not self.transactional:
            return []
        reasons = [self.problem, self.moving]
        absent = {home.node for home in self._view.homes.values()} - self.addresses.keys()
        return [reason for reason in (*reasons, *map(self._absent, sorted(absent))) if reason]

    @property
    def moving(self) -> str | None:
        """Describes the move of this node's shards, while one is in progress."""
        target = self.core.record.target
        return None if target is None else f"{self.node_id.key} is moving its transactional state to {target.key}"

    def _absent(self, node: NodeId) -> str:
        return (
            f"{node.key} stores shard {names(self._view.shards_on(node))}, but is missing from [peers] of "
            f"{self.node_id.key}: list it, or run 'orbit-net members remove --accept-loss' if it is gone for good"
        )

    def removal_objection(self, node: NodeId) -> str | None:
        """Return why a member must not be removed from Raft, if it must not."""
        if self.transactional and self._view.shards_on(node):
            return f"{node.key} stores transactional state: use 'orbit-net members remove', which moves it first"
        return None

    # --- routing ---------------------------------------------------------------------------------

    @property
    def addresses(self) -> dict[NodeId, str]:
        """The nodes of the cluster, this one included, and their addresses."""
        return self._addresses()

    def _address_of(self, node: NodeId) -> str:
        address = self.addresses.get(node)
        if not address:
            homeless = self._view.shards_on(node)
            raise NodeNotFound(self._absent(node) if homeless else f"the node {node} is missing from [peers]")
        return address

    async def resolve_node(self, node_id: NodeId) -> str:
        """Return the address of a node. Raises :class:`NodeNotFound`."""
        return self._address_of(node_id)

    def cached_owner(self, reference: AddressableReference) -> NodeId | None:
        """Return the home of an actor, or None while this node cannot tell."""
        if not self._checked or self._view.fresh or self._disagreement:
            return None
        owner = self._routes.get(reference)
        if owner is None and reference.addressable_type in self._types:
            homes = self._view.homes
            shard = choose(reference, homes)
            assert shard is not None
            owner = homes[shard].node
            if len(str(reference)) <= _SHORT_NAME:
                self._routes[reference] = owner
        return owner

    async def resolve_addressable(self, reference: AddressableReference) -> NodeId:
        """Return the home of an actor. Raises :class:`ClusterError`."""
        if reference.addressable_type not in self._types:
            raise AddressableNotFound(f"no active node hosts the actor type of {reference}")
        if self.cached_owner(reference) is None:
            await self.wait_verified()
        owner = self.cached_owner(reference)
        if owner is None:
            error = ClusterError(self.problem)
            error.retryable = self._failure is None
            raise error
        return owner

    # --- admission -------------------------------------------------------------------------------

    async def wait_verified(self) -> None:
        """Wait a limited time for a verification that is in progress."""
        with anyio.move_on_after(_WAIT):
            while self._pending is not None and self._failure is None:
                await self._changed.wait()

    def must_wait(self, actor: AddressableReference, transaction_id: TransactionId | None) -> bool:
        """Return whether the log has yet to be verified."""
        return not self.verified

    async def wait_for(self, actor: AddressableReference, transaction_id: TransactionId | None) -> None:
        """Wait as :meth:`wait_verified` does."""
        await self.wait_verified()

    def check_state(self, actor: AddressableReference) -> None:
        """Raise like :meth:`check_log`, and for an actor that is neither stored nor at home here."""
        self.check_log()
        shards = shards_of(actor, self._view.homes)
        if shards and self._owned.isdisjoint(shards) and not self.custody.has_state(actor):
            raise TransactionRefused(
                f"{actor} does not belong on {self.node_id}: read it with coordinator.snapshot(), which works on any "
                "node"
            )

    def check_log(self) -> None:
        """Raise :class:`TransactionRefused` unless a state that the log lacks is an initial state."""
        if self._failure is not None:
            raise TransactionRefused(self._failure)
        if self._view.fresh and self.transactional:
            raise _retryable(self._pending)

    def check_read(self, actor: AddressableReference) -> None:
        """Raise :class:`TransactionRefused` unless the actor's state may be read here."""
        self._check_home(actor, hashed=True)

    def check_vote(self, actor: AddressableReference, transaction_id: TransactionId) -> None:
        """Raise :class:`TransactionRefused` unless the actor may vote here."""
        # Coordinators of Orbit-RS, which have no log ID, place actors by a directory of their own.
        self._check_home(actor, hashed=bool(transaction_id.log_id))
        if self._is_moving or self.core.record.target is not None:
            raise _retryable(self.moving or f"{self.node_id.key} has just moved its transactional state")
        self.pause.check_vote()

    def _check_home(self, actor: AddressableReference, *, hashed: bool) -> None:
        if not self.verified:
            self.check_log()
            raise _retryable(self._pending)
        local = self._local.get(actor) if hashed else bool(self._owned)
        if local is None:
            local = not self._owned.isdisjoint(shards_of(actor, self._view.homes))
            if len(str(actor)) <= _SHORT_NAME:
                self._local[actor] = local
        if not local:
            homes = self._view.homes
            found = names({homes[shard].node for shard in shards_of(actor, homes)})
            raise _retryable(f"the transactional state of {actor} is stored on {found}, not on {self.node_id.key}")

    def __repr__(self) -> str:
        return f"<HomeDirectory of {self.node_id}, {self.problem or 'verified'}>"


def _retryable(reason: str | None) -> TransactionRefused:
    return TransactionRefused(reason, retryable=True)
