"""Keeps a node from using its built-in participants until its peers agree that their states are here.

A claim that the node's own record lacks takes two rounds with all peers. The first is not binding, so that a wrong
claim is recorded nowhere. The node records the claim last, so later starts wait for no peer. It then repeats the claim
in the background, for peers that are new or have lost their own folder.

A peer that was assembled from parts has no claim service. If it hosts one of the types, it gets the query by which
such nodes check their logs after a move of states.
"""

from __future__ import annotations

import logging
from dataclasses import replace
from itertools import chain
from typing import TYPE_CHECKING, Final

import anyio
import anyio.lowlevel

from orbit_net._base.aio.gather import gather
from orbit_net._base.aio.tasks import Signal
from orbit_net._base.log.escape import printable
from orbit_net._transports.transactions.claims.claim import Claim
from orbit_net._transports.transactions.claims.client import TIMEOUT
from orbit_net._transports.transactions.participating.log_check import has_other_log
from orbit_net._transports.transactions.participating.participants import host_of
from orbit_net._transports.transactions.placement.custody import Custody
from orbit_net._transports.transactions.placement.owners import forms
from orbit_net._transports.transactions.sending.grpc_transport import messenger_of
from orbit_net._transports.transactions.storage.marks import HOSTS
from orbit_net.errors import ConfigurationError, OrbitError, RpcError, TransactionRefused
from orbit_net.status import Status

if TYPE_CHECKING:
    from orbit_net._node.topology import Topology
    from orbit_net._transports.common.directory.static import StaticNodeResolver
    from orbit_net._transports.transactions.claims.client import ClaimClient
    from orbit_net._transports.transactions.claims.service import ClaimService
    from orbit_net._transports.transactions.transaction_id import TransactionId
    from orbit_net.model import AddressableReference, NodeId
    from orbit_net.transactions import TransactionNode

_FIRST_PAUSE: Final = 0.05
"""Seconds before a round is repeated for a peer that has not responded. A starting peer listens that soon."""
_WAITING_PAUSE: Final = 1.0
"""The longest pause before the agreement, while transactions are refused."""
_REPEAT: Final = 30.0
"""Seconds between the rounds after the agreement. They only reach the peers whose start was missed."""

_log: Final = logging.getLogger("orbit_net.node")


class Agreement:
    """The admission of the built-in participants that ``node`` has so far. A node without any only checks its hosts.

    Args:
        topology: The node's peers and hosts.
        node: Its transaction components, which are not yet open.
        resolver: The resolver of ``node``.
        service: Its claim service, which has its own record.
        client: Calls the peers.
        folder: The path of its folder, for error messages. Empty with a shared log.
        replaces: The IDs of its lost vote logs.
    """

    def __init__(
        self,
        topology: Topology,
        node: TransactionNode,
        resolver: StaticNodeResolver,
        *,
        service: ClaimService,
        client: ClaimClient,
        folder: str,
        replaces: tuple[int, ...],
    ) -> None:
        self._topology, self._node, self._resolver = topology, node, resolver
        self._client, self._record = client, service.record
        self._participants = host_of(node.participants)
        types = frozenset(self._participants.types)
        self._claim = Claim(str(node.node_id), self._record.hosts, types, folder=folder, replaces=replaces)
        # Also without types: a bare node would record the hosts of its arguments as if they were claims.
        self._custody = Custody(node, self) if folder else None
        self.verified = not types
        """Whether the node's own record has its claim."""
        self._unconfirmed: set[NodeId] = set()
        self._witnesses: set[NodeId] = set()
        self._pause = _FIRST_PAUSE
        self._round = anyio.Lock()
        self._peer_started = Signal()
        self._agreed = Signal()
        service.on_peer_start = self._on_peer_start

    # --- rounds ----------------------------------------------------------------------------------

    async def start(self) -> None:
        """Run the first round, before the node listens. Raises :class:`ConfigurationError` for an objection."""
        if self._custody is None or not self._claim.stored_types:
            self._unconfirmed = set(chain(*self._topology.hosts.values())) - {self._topology.own}
        else:
            await self._read_own_record(self._custody.log_id or 0)
            self._unconfirmed = set(self._topology.others)
        self._claim = replace(self._claim, is_starting=True)
        await self._advance()
        self._claim = replace(self._claim, is_starting=False)

    async def _read_own_record(self, log_id: int) -> None:
        judge, claim = await self._record.read(), replace(self._claim, log_id=log_id)
        if (objection := judge.objection(claim)) is not None:
            raise ConfigurationError(objection)
        self.verified = judge.record_with(claim) == judge.record
        recorded = frozenset(kind for kind in claim.stored_types if judge.recorded_hosts(kind))
        self._claim = replace(claim, recorded_types=recorded, is_binding=self.verified)

    async def run(self) -> None:
        """Repeat the claim until cancelled. Raises :class:`ConfigurationError` for an objection."""
        while self._claim.stored_types:
            with anyio.move_on_after(self._pause if self._unconfirmed else _REPEAT) as wait:
                await self._peer_started.wait()
            if wait.cancelled_caught:
                self._pause = min(2 * self._pause, _REPEAT if self.verified else _WAITING_PAUSE)
                if self.verified and (not self._unconfirmed or self._pause == _REPEAT):
                    self._unconfirmed = set(self._topology.others)
                await self._advance()

    def _on_peer_start(self, peer: NodeId) -> None:
        self._unconfirmed.add(peer)  # it may have lost its record
        self._pause = _FIRST_PAUSE
        self._peer_started.set()

    async def try_to_agree(self) -> None:
        """Run a round now, unless the node is verified. Raises :class:`ConfigurationError` for an objection."""
        if not self.verified:
            await self._advance()

    async def _advance(self) -> None:
        async with self._round:
            await self._ask_all()
            if not (self._unconfirmed or self.verified or self._claim.is_binding):
                self._claim = replace(self._claim, is_binding=True)
                self._unconfirmed = set(self._witnesses)
                await self._ask_all()
            if not (self._unconfirmed or self.verified):
                await self._conclude()

    async def _conclude(self) -> None:
        if (objection := await self._record.check(self._claim)) is not None:
            raise ConfigurationError(objection)
        self._claim = replace(self._claim, recorded_types=self._claim.stored_types)
        self.verified = True
        self._agreed.set()
        if self._topology.others and not self._witnesses:
            _log.warning(
                "no peer of %s is an EmbeddedNode with data= or shared_log=, so a loss of its folder will go unnoticed",
                self._topology.own,
            )

    async def _ask_all(self) -> None:
        objections: list[str] = []
        if self._unconfirmed:
            await gather(self._ask, [(peer, objections) for peer in sorted(self._unconfirmed)])
        if objections:
            self.verified = False
            raise ConfigurationError(printable(objections[0]))

    async def _ask(self, peer: NodeId, objections: list[str]) -> None:
        try:
            objection = await self._client.check_claim(peer, self._claim)
            if objection is None:
                objection = await self._ask_parts(peer)
            else:
                self._witnesses.add(peer)
        except OrbitError as error:
            if not self.verified:
                self._client.report_wait("has a new folder or new actor types, and refuses transactions", peer, error)
            return
        if objection:
            objections.append(objection)
        else:
            self._unconfirmed.discard(peer)

    async def _ask_parts(self, peer: NodeId) -> str:
        """Return the objection of a peer without a claim service."""
        sender = messenger_of(self._node.sender)
        shared = [kind for kind in sorted(self._claim.stored_types) if peer in self._topology.hosts[kind]]
        if self.verified or sender is None or not shared:
            return ""
        try:
            if not await has_other_log(sender, peer, shared[0], self._claim.log_id, TIMEOUT):
                return ""
        except RpcError as error:
            if error.status is not Status.UNIMPLEMENTED:
                raise
            return ""
        return (
            f"the folder {self._claim.folder} of {self._claim.node} is new or obsolete: move_states() has put its "
            f"states into the folder that votes/{HOSTS} of {peer} names. If that folder is lost, delete this file there"
        )

    # --- admission -------------------------------------------------------------------------------

    async def wait_verified(self) -> None:
        """Wait a limited time for the agreement."""
        if not self.verified:
            with anyio.move_on_after(TIMEOUT):
                await self._agreed.wait()

    async def wait_resumed(self) -> None:
        """Let any transaction begin."""
        await anyio.lowlevel.checkpoint()

    def _check_agreed(self) -> None:
        if not self.verified:
            peers = ", ".join(sorted(map(str, self._unconfirmed))) or "its peers"
            raise TransactionRefused(
                f"{self._topology.own} has a new folder or new actor types, and waits until {peers} can confirm that: "
                "start all its peers once, and see its log",
                retryable=True,
            )

    def check_read(self, actor: AddressableReference) -> None:
        """Raise :class:`TransactionRefused` before the agreement, or for an actor of another host."""
        self._check_hosted(actor, "pass the same hosts and peers to all nodes")

    def check_state(self, actor: AddressableReference) -> None:
        """Raise like :meth:`check_read`."""
        self._check_hosted(actor, "read it with coordinator.snapshot(), which works on any node")

    def _check_hosted(self, actor: AddressableReference, remedy: str) -> None:
        self._check_agreed()
        own, owner_of = self._topology.own, self._resolver.cached_owner
        if actor not in self._participants.core.states and all(owner_of(form) != own for form in forms(actor)):
            raise TransactionRefused(f"{actor} does not belong on {own}: {remedy}")

    def check_vote(self, actor: AddressableReference, transaction_id: TransactionId) -> None:
        """Raise like :meth:`check_read`."""
        self.check_read(actor)
