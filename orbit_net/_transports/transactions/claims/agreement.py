"""Keeps a node from using its built-in participants until its peers agree that their states are here.

A claim takes two rounds. The first is not binding, so that a wrong claim is recorded nowhere. A new log, or a new actor
type, needs a response from every peer. The node records its claim last, so later starts wait for no peer. They still
make the claim, with a new start ID, and repeat it for peers that were down, are new or have lost their own folder.

A program may fill its resolver after it has opened the node. Unless the list is fixed, a first claim therefore becomes
binding only before the first vote, with the peers that then respond. Hosts are bound only by a vote for a coordinator,
because a program that sends Prepare itself may choose the nodes, and can then add hosts freely.

A peer without a claim service has no objection.
"""

from __future__ import annotations

import logging
from contextlib import suppress
from dataclasses import replace
from functools import partial
from itertools import chain
from typing import TYPE_CHECKING, Final

import anyio

from orbit_net._base.aio.backend import loop_caller
from orbit_net._base.aio.gather import gather
from orbit_net._base.aio.tasks import Signal, start_shared
from orbit_net._base.aio.threads import run_to_completion
from orbit_net._base.aio.user_errors import reraise_fatal
from orbit_net._base.log.escape import printable
from orbit_net._transports.transactions.claims.claim import Claim
from orbit_net._transports.transactions.claims.client import LONG_TIMEOUT, TIMEOUT, ClaimClient
from orbit_net._transports.transactions.claims.peers import hosts_by_name
from orbit_net._transports.transactions.claims.plan import Plan, plan_claim
from orbit_net._transports.transactions.claims.rules import Judge, obsolete_replaces
from orbit_net._transports.transactions.storage.disk import DiskVoteLog
from orbit_net._transports.transactions.storage.marks import REPLICATING, read_mark
from orbit_net._transports.transactions.storage.starts import add_start, add_step, read_steps
from orbit_net.errors import ConfigurationError, OrbitError, StorageError, TransactionRefused

if TYPE_CHECKING:
    from collections.abc import Callable, Collection
    from pathlib import Path

    from orbit_net._transports.transactions.claims.peers import ListedPeers
    from orbit_net._transports.transactions.claims.service import ClaimService
    from orbit_net._transports.transactions.participating.host import ParticipantHost
    from orbit_net._transports.transactions.placement.check import PlacementCheck
    from orbit_net._transports.transactions.placement.pause import Pause
    from orbit_net._transports.transactions.sending.messenger import Messenger
    from orbit_net._transports.transactions.transaction_id import TransactionId
    from orbit_net.model import AddressableReference, NodeId, NodeStatus

_FIRST_PAUSE: Final = 0.05
"""Seconds before a round is repeated for a peer that has not responded. A starting peer listens that soon."""
_WAITING_PAUSE: Final = 1.0
"""The longest pause before the agreement, while transactions are refused."""
_REPEAT: Final = 30.0
"""Seconds between the rounds after the agreement. They carry a new step, and reach a peer whose start was missed."""

_log: Final = logging.getLogger("orbit_net.node")


class Agreement:
    """The ``Admission`` of a node that has a static resolver, and a folder or a shared log.

    Args:
        peers: The nodes that its resolver lists.
        host: Its built-in participants.
        messenger: Its sender, whose settings the claims use.
        placement: The check of its actors' places, which also applies.
        service: Its claim service, which has its own record.
        replaces: The IDs of its lost vote logs and starts.
    """

    def __init__(
        self,
        peers: ListedPeers,
        host: ParticipantHost,
        messenger: Messenger,
        placement: PlacementCheck,
        service: ClaimService,
        pause: Pause,
        replaces: tuple[int, ...],
    ) -> None:
        self.service = service
        self.failure: OrbitError | None = None
        """Why the node must stop."""
        self.pause = pause
        self._peers = peers
        self._host = host
        self._placement = placement
        self._client = ClaimClient(peers, messenger.channel_factory)
        self._log = Claim(str(peers.own), {}, replaces=replaces)
        self._judge = Judge(str(peers.own), {}, {})
        self._plan = Plan(self._log)
        self._planned_types = -1
        """The number of registered types in the plan, or -1 if the plan is outdated."""
        self._others: frozenset[NodeId] = frozenset()
        self._due: set[NodeId] = set()
        """The peers that may lack the claim."""
        self._cleared: set[NodeId] = set()
        """The peers that have had no objection since the start."""
        self._witnesses: set[NodeId] = set()
        self._expected: dict[NodeId, float] = {}
        """The peers that are up but not cleared, each with the time until which votes ask it first."""
        self._is_needed = peers.is_fixed
        """Whether a first claim is to become binding."""
        self._binds_hosts = peers.is_fixed
        self._has_tried_to_bind = False
        self._stepped_at = 0
        """The vote log's count of writes at the last step."""
        self._pause = _FIRST_PAUSE
        self._round = anyio.Lock()
        self._asking_expected = anyio.Lock()
        self._wake_up = anyio.Event()
        self._progress = Signal()
        # A cycle: the agreement reads the claims that its service stores, and hears from it when a peer starts.
        service.on_peer_start = self._on_peer_start

    # --- the plan --------------------------------------------------------------------------------

    @property
    def _current(self) -> Plan:
        if self._planned_types != len(self._host.types):
            self._replan()
        return self._plan

    def _replan(self) -> None:
        before, peers = self._plan.claim, self._peers
        self._planned_types = len(self._host.types)
        types = self._host.types
        plan = partial(plan_claim, self._log, hosts_by_name(peers), self._judge, registered=types)
        self._plan = plan(used=(), is_fixed=peers.is_fixed)
        if not self._plan.is_recorded:  # only then is it worth a pass over all states
            used = {actor.addressable_type for actor in chain(self._host.core.states, self._host.voting_actors())}
            self._plan = plan(used=used, is_fixed=peers.is_fixed)
        others = frozenset(peers.others)
        if not self._plan.claim.log_id:  # it only announces its start
            others = others.intersection(chain(*peers.hosts.values()))
        if (self._plan.claim.hosts, self._plan.claim.log_id) != (before.hosts, before.log_id):
            self._cleared.clear()
            self._due = set(others)
            self._has_tried_to_bind = False
        self._due = (self._due & others) | (others - self._others)
        self._others = others

    async def _read_record(self) -> None:
        judge = await self.service.record.read()
        if judge != self._judge:
            self._judge = judge
            self._planned_types = -1

    def _is_confirmed(self, plan: Plan) -> bool:
        """Return whether all peers have accepted the claim. With a fixed list, they have then also stored it."""
        return plan.is_recorded or (not self._peers.is_fixed and self._others <= self._cleared)

    @property
    def verified(self) -> bool:
        """Whether the log is known to be the one that the cluster expects on this node."""
        plan = self._current
        return self.failure is None and (plan.is_established or self._is_confirmed(plan))

    @property
    def pinned_types(self) -> frozenset[str]:
        """The actor types that the program is known to place with ``node=``."""
        return self._placement.pinned_types

    def _is_waiting(self, actor_type: str) -> bool:
        plan = self._current
        is_new = not plan.is_established or actor_type in plan.new_types
        return is_new and not self._is_confirmed(plan)

    @property
    def _has_waiting_types(self) -> bool:
        return any(map(self._is_waiting, self._host.types))

    # --- rounds ----------------------------------------------------------------------------------

    async def start(self) -> None:
        """Store a new start, and run the first round. Raises :class:`ConfigurationError` for an objection."""
        log = self._host.log
        if isinstance(log, DiskVoteLog) and log.directory is not None:
            starts = await run_to_completion(add_start, log.directory, log.log_id)
            steps = await run_to_completion(read_steps, log.directory, log.log_id)
            folder = str(log.directory.parent)
            self._log = replace(self._log, log_id=log.log_id, folder=folder, starts=starts, steps=steps)
            if self._host.types:
                await run_to_completion(_check_not_replicating, log.directory, self._host.types)
                await self._read_record()
        self._planned_types = -1
        if (objection := obsolete_replaces(self._log) or self._current.objection) is not None:
            raise ConfigurationError(objection)
        if self._host.types or self._peers.is_fixed:
            await self._advance(is_opening=True)
        # Subscribe here: the program may change the resolver, and read a state, before the task's first step.
        start_shared(self._host.driver.tasks, self._run, self._subscribe())

    def _subscribe(self) -> Callable[[], None]:
        """Have each change of the resolver outdate the plan. Returns a function that unsubscribes."""
        call_soon = loop_caller()  # nodes on several threads may share the resolver

        def on_change(node: NodeId, status: NodeStatus) -> None:
            self._planned_types = -1
            with suppress(RuntimeError):  # the event loop has closed
                call_soon(self._wake)

        unsubscribe = self._peers.resolver.subscribe(on_change)
        self._planned_types = -1
        return unsubscribe

    async def _run(self, unsubscribe: Callable[[], None]) -> None:
        try:
            while self.failure is None:
                await self._pause_between_rounds()
                await self._advance()
        except (ConfigurationError, StorageError) as error:
            self._fail(error)
        finally:
            unsubscribe()

    async def _pause_between_rounds(self) -> None:
        if not self._current.claim.log_id:
            if not self._due:
                await self._wake_up.wait()
        else:
            with anyio.move_on_after(self._pause if self._targets() else _REPEAT) as wait:
                await self._wake_up.wait()
            if wait.cancelled_caught:
                self._pause = min(2 * self._pause, _WAITING_PAUSE if self._has_waiting_types else _REPEAT)
                if not self._due or self._pause == _REPEAT:
                    await self._add_step()
                    self._due = set(self._others)
        self._wake_up = anyio.Event()

    async def _add_step(self) -> None:
        """Make a copy of the folder from before the latest commits an older one."""
        log, writes = self._host.log, self._host.driver.writes
        if writes == self._stepped_at or not (self._others and isinstance(log, DiskVoteLog) and log.directory):
            return
        self._stepped_at = writes
        # A peer that has recorded the new step would object to a claim that is still on its way.
        async with self._round, self._asking_expected:
            self._log = replace(self._log, steps=await run_to_completion(add_step, log.directory, log.log_id))
            self._planned_types = -1

    def _wake(self) -> None:
        self._pause = _FIRST_PAUSE
        self._wake_up.set()

    def _on_peer_start(self, peer: NodeId) -> None:
        if self._current.claim.log_id and peer in self._others:
            self._due.add(peer)  # it may have lost its record
            if peer not in self._cleared:
                self._expected[peer] = anyio.current_time() + TIMEOUT
            self._wake()

    def _fail(self, error: OrbitError) -> None:
        if self.failure is None:
            self.failure = error
            _log.error("%s refuses transactions: %s", self._peers.own, error)
            self._progress.set()
            self._host.driver.stopped.set()

    async def try_to_agree(self) -> None:
        """Run a round now, if an actor type waits for one. Raises :class:`ConfigurationError` for an objection."""
        if self.failure is not None:
            raise self.failure
        if self._has_waiting_types:
            await self._advance()

    @property
    def _may_bind(self) -> bool:
        plan = self._current
        return bool(plan.claim.log_id) and (plan.has_claimed or (self._is_needed and self._placement.is_passed))

    def _targets(self) -> set[NodeId]:
        may_bind = self._may_bind
        return set(self._due) if may_bind else self._due - self._cleared

    async def _advance(self, *, is_opening: bool = False) -> None:
        async with self._round:
            if self._host.types:
                await self._read_record()
            may_bind, targets = self._may_bind, self._targets()
            plan = self._plan
            silent = targets - await self._ask_all(targets, plan.claim, is_opening=is_opening)
            if not plan.claim.log_id:
                self._due -= targets
            elif self._current.claim.hosts == plan.claim.hosts:  # otherwise the list has changed meanwhile
                self._cleared |= targets - silent
                if may_bind:
                    await self._bind(plan, silent, is_opening=is_opening)
            self._progress.set()

    async def _bind(self, plan: Plan, silent: set[NodeId], *, is_opening: bool) -> None:
        """Have the responding peers store as much of the claim as needs no other peer, and then store it here."""
        is_complete = self._others <= self._cleared
        if not (is_complete or plan.is_established):
            return
        waiting = frozenset() if is_complete else plan.new_types
        binds_hosts = self._binds_hosts
        types = plan.claim.recorded_types
        if binds_hosts and self._placement.is_passed:
            types |= plan.claim.stored_types - waiting - self._placement.pinned_types
        claim = replace(plan.claim, stored_types=types, is_binding=True)
        responding = self._due & self._cleared - silent
        asked = responding & self._witnesses
        missing = asked - await self._ask_all(asked, claim, is_opening=is_opening)
        if binds_hosts != self._binds_hosts:  # the next round binds them
            return
        if not waiting:
            self._due -= responding - missing
        is_new = not plan.is_established or bool(plan.new_types - waiting)
        if is_new and self._peers.is_fixed and self._due:
            return
        if not plan.is_recorded:
            await self._record(claim)
        self._has_tried_to_bind = binds_hosts == self._binds_hosts

    async def _record(self, claim: Claim) -> None:
        if (objection := await self.service.record.check(replace(claim, starts=()))) is not None:
            raise ConfigurationError(objection)
        was_established = self._plan.is_established
        await self._read_record()
        if self._others and not self._witnesses and not was_established:
            _log.warning(
                "no peer of %s records claims, as one with a folder and a static list of nodes does, so a loss of its "
                "folder will go unnoticed",
                self._peers.own,
            )

    async def _ask_all(self, peers: Collection[NodeId], claim: Claim, *, is_opening: bool = False) -> set[NodeId]:
        """Return the peers that have accepted a claim. Raises :class:`ConfigurationError` for an objection."""
        responses: dict[NodeId, str] = {}

        async def ask(peer: NodeId) -> None:
            is_first = is_opening or not (self._peers.is_fixed or peer in self._cleared)
            sent = replace(claim, is_starting=is_first and not claim.is_binding)
            try:
                responses[peer] = await self._ask(peer, sent, TIMEOUT if is_opening else LONG_TIMEOUT)
            except BaseException as error:  # noqa: BLE001 - a user's interceptor may raise anything
                reraise_fatal(error)
                if self._has_waiting_types and isinstance(error, Exception):
                    consequence = "has a new folder or new actor types, and refuses transactions"
                    self._client.report_wait(consequence, peer, error)

        if peers:
            await gather(ask, [(peer,) for peer in sorted(peers)])
        for _, objection in sorted(responses.items()):
            if objection:
                raise ConfigurationError(printable(objection))
        return set(responses)

    async def _ask(self, peer: NodeId, claim: Claim, timeout: float) -> str:
        """Return a peer's objection, which is empty if it has none."""
        objection = await self._client.check_claim(peer, claim, timeout)
        if objection is None:
            return ""
        self._witnesses.add(peer)
        return objection

    # --- admission -------------------------------------------------------------------------------

    def must_wait(self, actor: AddressableReference, transaction_id: TransactionId | None) -> bool:
        """Return whether :meth:`wait_for` must precede a vote or a read."""
        plan = self._current
        if self._placement.must_wait(actor, transaction_id):
            return True
        if not plan.is_recorded and (self._is_binding_pending(actor.addressable_type) or self._binds(transaction_id)):
            return True
        return bool(self._due) and bool(self._peers_to_ask_first(transaction_id))

    def _binds(self, transaction_id: TransactionId | None) -> bool:
        """Return whether a vote is the first that makes the hosts binding."""
        return not self._binds_hosts and transaction_id is not None and bool(transaction_id.log_id)

    def _peers_to_ask_first(self, transaction_id: TransactionId | None) -> list[NodeId]:
        """Return the peers that have just come up. One of them may know that this log is an older copy."""
        now = anyio.current_time()
        if transaction_id is not None and transaction_id.coordinator in self._others:
            self._expected.setdefault(transaction_id.coordinator, now + TIMEOUT)
        return [peer for peer, until in self._expected.items() if now < until and peer not in self._cleared]

    async def wait_for(self, actor: AddressableReference, transaction_id: TransactionId | None) -> None:
        """Wait a limited time for the checks that are due."""
        await self._placement.wait_for(actor, transaction_id)
        with anyio.move_on_after(TIMEOUT) as limit:
            if not self._current.is_recorded and self._placement.is_passed:
                if self._binds(transaction_id):
                    self._binds_hosts, self._has_tried_to_bind = True, False
                    self._due = set(self._others)
                self._is_needed = True
                self._wake()
                while self._is_binding_pending(actor.addressable_type):
                    await self._progress.wait()
            await self._ask_expected(transaction_id)
        if limit.cancelled_caught and not self._is_waiting(actor.addressable_type):
            self._has_tried_to_bind = True  # a silent peer delays no further votes

    def _is_binding_pending(self, actor_type: str) -> bool:
        if self.failure is not None or self._current.is_recorded:
            return False
        return self._is_waiting(actor_type) or not self._has_tried_to_bind

    async def _ask_expected(self, transaction_id: TransactionId | None) -> None:
        if not self._peers_to_ask_first(transaction_id):
            return
        async with self._asking_expected:
            try:
                self._cleared |= await self._ask_all(self._peers_to_ask_first(transaction_id), self._current.claim)
            except ConfigurationError as error:
                self._fail(error)
            self._wake()

    def _check_agreed(self, actor: AddressableReference) -> None:
        if self.failure is not None:
            raise TransactionRefused(str(self.failure))
        plan = self._current
        if not plan.is_recorded and self._is_waiting(actor.addressable_type):
            peers = ", ".join(sorted(map(str, self._others - self._cleared or self._due))) or "its peers"
            raise TransactionRefused(
                f"{self._peers.own} has a new folder or new actor types, and waits until {peers} can confirm that: "
                "start all its peers, and see its log",
                retryable=True,
            )
        if actor.addressable_type in plan.disputed and actor not in self._host.core.states:
            raise TransactionRefused(plan.disputed[actor.addressable_type], retryable=plan.objection is None)

    def check_state(self, actor: AddressableReference) -> None:
        """Raise :class:`TransactionRefused` before the agreement, or for an actor of another host."""
        self._check_agreed(actor)
        self._placement.check_state(actor)

    def check_read(self, actor: AddressableReference) -> None:
        """Raise like :meth:`check_state`."""
        self._check_agreed(actor)
        self._placement.check_read(actor)

    def check_vote(self, actor: AddressableReference, transaction_id: TransactionId) -> None:
        """Raise like :meth:`check_state`, and during a backup."""
        self._check_agreed(actor)
        self.pause.check_vote()
        self._placement.check_vote(actor, transaction_id)


def _check_not_replicating(log: Path, hosted: Collection[str]) -> None:
    """Raise :class:`ConfigurationError` for a hosted type of which the Raft group may have states. Blocks."""
    for actor_type in read_mark(log / REPLICATING, list) or ():
        if actor_type in hosted:
            raise ConfigurationError(
                f"{actor_type!r} cannot have a host: replicate_states() has marked {log.parent} for a move into the "
                "Raft group. Omit that type from hosts; a node without peers then needs hosts={}"
            )
