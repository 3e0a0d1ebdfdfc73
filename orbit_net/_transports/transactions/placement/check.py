"""Detects stored states that the resolver places on another node, where they would start from their initial state.

A state is *misplaced* if some form of its key leads to another node, and none leads to this one. The check asks only
``cached_owner``, because any other lookup may assign a node. Two kinds of correct program have misplaced states:

- One that fills its resolver after opening the node. So nothing is checked while a resolver lists only other nodes.
- One that sends Prepare itself with ``node=``, or whose Orbit-RS coordinators choose the nodes. The message does not
  show that, so the program registers such a type as *pinned*, which is stored. States of a pinned type are exempt,
  unless the history shows that a coordinator has written them. A log from before that file gets it from its states.

Any other misplaced state keeps the node from opening. If the resolver did not place all states then, or a static one
changes later, the check is repeated before the next vote, and the node refuses votes while it fails.

An actor without a state is served only where a static resolver places it, except in a manual transaction on a
pinned type.
"""

from __future__ import annotations

import logging
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

import anyio
import anyio.lowlevel

from orbit_net._base.aio.backend import loop_caller
from orbit_net._base.aio.tasks import Signal
from orbit_net._base.aio.threads import run_to_completion
from orbit_net._base.aio.user_errors import reraise_fatal
from orbit_net._base.log.escape import quoted
from orbit_net._transports.common.directory.lookup import Lookup
from orbit_net._transports.common.directory.static import StaticNodeResolver
from orbit_net._transports.transactions.placement.hosts_resolver import FixedResolver
from orbit_net._transports.transactions.placement.owners import LOOKUPS_PER_TURN, forms
from orbit_net._transports.transactions.storage.marks import PINNED, read_mark, write_mark
from orbit_net.errors import ConfigurationError, StorageError, TransactionRefused
from orbit_net.model import NodeId, NodeStatus

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from orbit_net._transports.common.directory.resolver import NodeResolver
    from orbit_net._transports.transactions.placement.custody import Inventory
    from orbit_net._transports.transactions.transaction_id import TransactionId
    from orbit_net.model import AddressableReference, NodeInfo


_log: Final = logging.getLogger("orbit_net.transactions")

_WAIT: Final = 2.0
"""Seconds that a vote waits for a check: enough for 50,000 states. After that it proceeds."""
_DECLARE: Final = "If the program chooses the nodes of this type itself, register it with pinned=True"
_RETRY: Final = 10.0
"""Seconds before pins are written again after a failure."""


@dataclass(slots=True)
class _Findings:
    """The misplaced states with their owners, and the states without an owner."""

    misplaced: dict[AddressableReference, NodeId] = field(default_factory=dict)
    unplaced: list[AddressableReference] = field(default_factory=list)


class PlacementCheck:
    """Compares the actors of one node with its resolver. It is the node's ``Admission``, unless claims add to it."""

    verified = True

    def __init__(self, node_id: NodeId, resolver: NodeResolver, inventory: Inventory) -> None:
        self._node_id = node_id
        self._resolver = resolver
        self._inventory = inventory
        self._is_static = isinstance(resolver, StaticNodeResolver)
        self._is_fixed = isinstance(resolver, FixedResolver)
        self._cached_owner: Callable[[AddressableReference], object] | None = getattr(resolver, "cached_owner", None)
        self._pinned: set[str] | None = None
        """None while it is unknown, which exempts all types."""
        self._declared: set[str] = set()
        self._has_manual_vote = anyio.Event()
        self._refusal: str | None = None
        self._is_due = False
        self._changes = 0
        self._wanted = anyio.Event()
        self._checked = Signal()

    # --- stored states ---------------------------------------------------------------------------

    async def verify(self) -> None:
        """Raise :class:`ConfigurationError` for misplaced states."""
        self._pinned = self._stored_pins()
        if self._cached_owner is None:
            return
        is_complete = await self._check()
        if self._refusal is not None:
            raise ConfigurationError(self._refusal)
        self._is_due = not (is_complete or self._is_fixed)  # a fixed resolver never places the rest

    async def _check(self) -> bool:
        """Update the refusal, and return whether the resolver has placed every state."""
        actors = self._inventory.actors()
        listed = Lookup(self._resolver).nodes()
        if listed and not self._is_among(listed):
            return not actors
        findings = await self._survey(actors)
        misplaced = self._without_pinned(findings.misplaced)
        self._refusal = self._describe(misplaced) if misplaced else None
        return not findings.unplaced

    def _stored_pins(self) -> set[str] | None:
        if self._is_fixed:
            return set()
        stored = None
        if (directory := self._inventory.directory) is not None:
            with suppress(StorageError):  # an unreadable file is rebuilt
                stored = read_mark(directory / PINNED, list)  # a few bytes, read once
        return None if stored is None else set(map(str, stored))

    def _is_among(self, nodes: Iterable[NodeInfo]) -> bool:
        return any(info.id == self._node_id and info.status is NodeStatus.ACTIVE for info in nodes)

    def start(self) -> None:
        """Start to record pins, and to repeat the check when it is due."""
        if self._is_fixed or self._cached_owner is None:
            return
        self._inventory.start_task(self._store_pins)
        self._inventory.start_task(self._watch, self._listed_hosts())

    def _listed_hosts(self) -> set[tuple[NodeId, str]]:
        """Return each active node of a static resolver with each actor type that it hosts."""
        listed = self._resolver.nodes if isinstance(self._resolver, StaticNodeResolver) else ()
        active = [info for info in listed if info.status is NodeStatus.ACTIVE]
        return {(info.id, kind) for info in active for kind in info.capabilities.addressable_types}

    async def _watch(self, hosts: set[tuple[NodeId, str]]) -> None:
        call_soon = loop_caller()  # nodes on several threads may share the resolver

        def on_change(*_: object) -> None:
            nonlocal hosts
            before, hosts = hosts, self._listed_hosts()
            if hosts - before or (hosts != before and self._refusal is not None):
                self._changes += 1
                self._is_due = True
                with suppress(RuntimeError):  # the event loop has closed
                    call_soon(self._want_check)

        with ExitStack() as subscription:
            if isinstance(self._resolver, StaticNodeResolver):
                subscription.callback(self._resolver.subscribe(on_change))
                on_change()
            while True:
                await self._wanted.wait()
                self._wanted = anyio.Event()
                await self._repeat_check()

    def _want_check(self) -> None:
        self._wanted.set()

    async def _repeat_check(self) -> None:
        if not self._is_due:
            return
        changes, before = self._changes, self._refusal
        await self._check()
        if self._refusal is not None and before is None:
            _log.error("the placement check of transaction states failed: %s", self._refusal)
        self._is_due = changes != self._changes
        self._checked.set()

    @property
    def is_passed(self) -> bool:
        """Whether no check is due, and the last one has found no misplaced state."""
        return not self._is_due and self._refusal is None

    async def settled_refusal(self) -> str | None:
        """Wait a limited time for a check that is due, and return why the node refuses votes."""
        with anyio.move_on_after(_WAIT):
            while self._is_due:
                self._want_check()
                await self._checked.wait()
        return self._refusal

    # --- admission -------------------------------------------------------------------------------

    def must_wait(self, actor: AddressableReference, transaction_id: TransactionId | None) -> bool:
        """Return whether a check is due."""
        return self._is_due

    async def wait_for(self, actor: AddressableReference, transaction_id: TransactionId | None) -> None:
        """Wait a limited time for a check that is due."""
        await self.settled_refusal()

    def check_state(self, actor: AddressableReference) -> None:
        """Raise :class:`TransactionRefused` for an actor that is neither stored nor placed here."""
        is_stored = self._inventory.has_state(actor) or self._inventory.has_voted(actor)
        if is_stored or self._cached_owner is None or self._is_pinned(actor):
            return
        owner = self._owner(actor)
        is_unfilled = self._is_static and not self._is_among(Lookup(self._resolver).nodes())
        if owner != self._node_id and (owner is not None or self._is_fixed or is_unfilled):
            raise TransactionRefused(
                f"{actor} does not belong on {self._node_id} by its resolver: read it with coordinator.snapshot(), "
                "which works on any node"
            )

    def check_read(self, actor: AddressableReference) -> None:
        """Raise :class:`TransactionRefused` while states are misplaced, or for a new actor of another host."""
        self._check_passed()
        if not self._inventory.has_state(actor) and not self._is_pinned(actor):
            self._check_placed_here(actor)

    def check_vote(self, actor: AddressableReference, transaction_id: TransactionId) -> None:
        """Raise like :meth:`check_read`. Only a manual transaction on a pinned type may choose the node."""
        self._check_passed()
        if self._inventory.has_state(actor):
            return
        if transaction_id.log_id or not self._is_pinned(actor):
            self._check_placed_here(actor, is_manual=not transaction_id.log_id)
        if not transaction_id.log_id:
            self._has_manual_vote.set()

    def _check_passed(self) -> None:
        if self._refusal is not None:
            raise TransactionRefused(self._refusal)

    def _check_placed_here(self, actor: AddressableReference, *, is_manual: bool = False) -> None:
        if not self._is_static:  # another resolver's cache may be outdated
            return
        owner = self._owner(actor)
        if owner != self._node_id and (owner is not None or self._is_fixed):
            remedy = "pass the same hosts and peers to all nodes"
            if is_manual and not self._is_fixed:
                remedy = f"send it to {owner}. {_DECLARE}"
            raise TransactionRefused(
                f"{actor} does not belong on {self._node_id}: {remedy}",
                retryable=not self._is_fixed and not self._is_among(Lookup(self._resolver).nodes()),
            )

    # --- pins ------------------------------------------------------------------------------------

    def pin(self, actor_type: str) -> None:
        """Declare that the program places the actors of a type itself."""
        self._declared.add(actor_type)

    @property
    def pinned_types(self) -> frozenset[str]:
        """The actor types that the program places itself."""
        return frozenset(self._declared.union(self._pinned or ()))

    def _is_pinned(self, actor: AddressableReference) -> bool:
        actor_type = actor.addressable_type
        return actor_type in self._declared or (self._pinned is not None and actor_type in self._pinned)

    def _without_pinned(self, misplaced: dict[AddressableReference, NodeId]) -> dict[AddressableReference, NodeId]:
        for actor in self._inventory.possibly_manual(misplaced):
            if self._pinned is None or self._is_pinned(actor):
                del misplaced[actor]
        return misplaced

    async def _store_pins(self) -> None:
        """Keep the file of the pinned types current, once the log has a manual transaction. A move reads it."""
        pinned = set(self._pinned or ())
        if manual := self._inventory.possibly_manual(self._inventory.actors()):
            self._has_manual_vote.set()
            if self._pinned is None:
                findings = await self._survey(manual)
                pinned = {actor.addressable_type for actor in (*findings.misplaced, *findings.unplaced)}
        stored, self._pinned = self._pinned, pinned
        while (directory := self._inventory.directory) is not None:
            await self._has_manual_vote.wait()
            self._has_manual_vote = anyio.Event()
            while (pinned := set(self.pinned_types)) != stored:
                try:
                    await run_to_completion(write_mark, directory / PINNED, sorted(pinned))
                    stored = pinned
                except StorageError:  # transactions report a failure of the disk
                    await anyio.sleep(_RETRY)

    async def _survey(self, actors: Iterable[AddressableReference]) -> _Findings:
        findings = _Findings()
        for number, actor in enumerate(actors, 1):
            owner = self._owner(actor)
            if owner is None:
                findings.unplaced.append(actor)
            elif owner != self._node_id:
                findings.misplaced[actor] = owner
            if number % LOOKUPS_PER_TURN == 0:
                await anyio.lowlevel.checkpoint()
        return findings

    def _owner(self, actor: AddressableReference) -> NodeId | None:
        """Return this node if any form of the actor's key leads here, and otherwise the first other node, if any."""
        assert self._cached_owner is not None
        other = None
        for form in forms(actor):
            try:
                owner = self._cached_owner(form)
            except BaseException as error:  # noqa: BLE001 - a resolver may support only its program's type of key
                reraise_fatal(error)
                continue
            if owner == self._node_id:
                return self._node_id
            if other is None and isinstance(owner, NodeId):
                other = owner
        return other

    def _describe(self, misplaced: dict[AddressableReference, NodeId]) -> str:
        actor, owner = next(iter(misplaced.items()))
        text = (
            f"{self._node_id} stores {len(misplaced)} states that its resolver places on other nodes, such as "
            f"{quoted(str(actor))} on {owner}, where they would restart from their initial state. Stop all nodes. Then "
            "restore the previous list of nodes, or move the states with orbit_net.transactions.move_states()"
        )
        if not self._is_fixed and self._inventory.possibly_manual(misplaced):
            text += f". {_DECLARE}"
        return text
