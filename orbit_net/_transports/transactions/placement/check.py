"""Detects stored states that the resolver places on another node, where they would start from their initial state.

A state is *misplaced* if some form of its key leads to another node, and none leads to this one. The check asks only
``cached_owner``, because any other lookup may assign a node. Two kinds of correct program have misplaced states:

- One that fills its resolver after opening the node. So nothing is checked while a resolver lists only other nodes.
- One that sends Prepare itself with ``node=``. The message does not show that, so the node looks up each state that a
  manual transaction creates. If the state does not belong here even then, its type is *pinned*, which is stored. States
  of a pinned type are exempt, unless the history shows that a coordinator has written them. A log without that file
  gets it from the states that it has.

Any other misplaced state keeps the node from opening. Afterwards, a static resolver is checked again whenever it gains
a host, or has not listed this node for a while, and a finding is logged. States without any owner are looked up again,
with backoff. The hosts that it lists are recorded, because a later move of the states needs their folders.
"""

from __future__ import annotations

import logging
from contextlib import suppress
from dataclasses import dataclass, field
from math import inf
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
from orbit_net._transports.transactions.placement.owners import LOOKUPS_PER_TURN, forms
from orbit_net._transports.transactions.storage.hosts import add_hosts
from orbit_net._transports.transactions.storage.marks import PINNED, read_mark, write_mark
from orbit_net.errors import ConfigurationError, StorageError
from orbit_net.model import NodeId, NodeStatus

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable
    from pathlib import Path

    from orbit_net._transports.common.directory.resolver import NodeResolver
    from orbit_net._transports.transactions.placement.custody import Inventory
    from orbit_net._transports.transactions.transaction_id import TransactionId
    from orbit_net.model import AddressableReference, NodeInfo


_log: Final = logging.getLogger("orbit_net.transactions")

_FILL_TIME: Final = 10.0
"""Seconds that a program gets to start its server and list its node. Also the first delay of the backoff."""
_MAX_QUEUED: Final = 10_000
"""New states that wait for their lookup. Further ones are dropped: any one of them suffices to pin its type."""


@dataclass(slots=True)
class _Findings:
    """The misplaced states with their owners, and the states without an owner."""

    misplaced: dict[AddressableReference, NodeId] = field(default_factory=dict)
    unplaced: list[AddressableReference] = field(default_factory=list)


class PlacementCheck:
    """Compares the states of one open node with its resolver."""

    def __init__(self, node_id: NodeId, resolver: NodeResolver, inventory: Inventory) -> None:
        self._node_id = node_id
        self._resolver = resolver
        self._inventory = inventory
        self._cached_owner: Callable[[AddressableReference], object] | None = getattr(resolver, "cached_owner", None)
        self._pinned: set[str] | None = None
        """None while it is unknown, which exempts all types."""
        self._created: set[AddressableReference] = set()
        self._has_created = anyio.Event()
        self._may_have_changed = anyio.Event()
        self._is_waiting_for_resolver = False

    async def verify(self) -> None:
        """Raise :class:`ConfigurationError` for misplaced states, or if this node's states are in another folder."""
        if self._inventory.is_in_custody and not isinstance(self._resolver, StaticNodeResolver):
            return  # the homes of an OrbitNode follow its states
        self._pinned = self._stored_pins()
        listed = Lookup(self._resolver).nodes()
        if listed and not self._is_among(listed):
            return
        if self._cached_owner is not None:
            findings = await self._survey(self._inventory.actors())
            if misplaced := self._without_pinned(findings.misplaced):
                raise ConfigurationError(self._describe(misplaced))
        await self._inventory.verify_log()

    def _stored_pins(self) -> set[str] | None:
        if self._inventory.is_in_custody:
            return set()  # an EmbeddedNode votes only for the actors that are placed on it
        stored = None
        if (directory := self._inventory.directory) is not None:
            with suppress(StorageError):  # an unreadable file is rebuilt
                stored = read_mark(directory / PINNED, list)  # a few bytes, read once
        return None if stored is None else set(map(str, stored))

    def _is_among(self, nodes: Iterable[NodeInfo]) -> bool:
        return any(info.id == self._node_id and info.status is NodeStatus.ACTIVE for info in nodes)

    def start(self) -> None:
        """Start to record pins, and to check a static resolver, unless the node's owner tracks the states."""
        if self._inventory.is_in_custody or self._cached_owner is None:
            return
        directory = self._inventory.directory
        self._inventory.watch_votes(self._on_vote)
        if directory is not None:
            self._inventory.start_task(self._record_pins, directory / PINNED)
        if isinstance(self._resolver, StaticNodeResolver):
            self._inventory.start_task(self._watch, self._resolver)
            if directory is not None:
                self._inventory.start_task(_record_hosts, self._resolver, directory)

    async def _watch(self, resolver: StaticNodeResolver) -> None:
        unsubscribe = _on_new_host(resolver, self._repeat)
        try:
            misplaced = await self._wait_for_misplaced(resolver)
            _log.error("the placement check of transaction states failed: %s", self._describe(misplaced))
        finally:
            unsubscribe()

    def _repeat(self) -> None:
        self._may_have_changed.set()

    def _on_vote(self, actor: AddressableReference, transaction_id: TransactionId) -> None:
        if self._is_waiting_for_resolver:  # a transaction has found this node, so the resolver is probably filled
            self._is_waiting_for_resolver = False
            self._may_have_changed.set()
        if transaction_id.log_id or self._inventory.has_state(actor) or self._inventory.directory is None:
            return
        if actor.addressable_type not in (self._pinned or ()) and len(self._created) < _MAX_QUEUED:
            self._created.add(actor)
            self._has_created.set()

    async def _wait_for_misplaced(self, resolver: StaticNodeResolver) -> dict[AddressableReference, NodeId]:
        """Check the states whenever the result may differ, until some are misplaced."""
        backoff = _FILL_TIME
        has_waited = False
        self._is_waiting_for_resolver = True
        while True:
            self._may_have_changed = anyio.Event()
            is_complete = False
            actors = self._inventory.actors()
            if not actors or has_waited or self._is_among(resolver.nodes):
                findings = await self._survey(actors)
                if misplaced := self._without_pinned(findings.misplaced):
                    return misplaced
                is_complete = not findings.unplaced
            if is_complete:
                self._is_waiting_for_resolver = False
            with anyio.move_on_after(inf if is_complete else backoff) as wait:
                await self._may_have_changed.wait()
            has_waited = wait.cancelled_caught
            if has_waited:
                backoff *= 2

    def _without_pinned(self, misplaced: dict[AddressableReference, NodeId]) -> dict[AddressableReference, NodeId]:
        for actor in self._inventory.possibly_manual(misplaced):
            if self._pinned is None or actor.addressable_type in self._pinned or actor in self._created:
                del misplaced[actor]
        return misplaced

    async def _record_pins(self, path: Path) -> None:
        """Look up the states that manual transactions create, and store the types that the resolver did not place."""
        if self._pinned is None:
            self._created.update(self._inventory.possibly_manual(self._inventory.actors()))
        while True:
            while not self._created:
                self._has_created = anyio.Event()
                await self._has_created.wait()
            actors = list(self._created)
            try:
                findings = await self._survey(actors)
                pinned = {actor.addressable_type for actor in (*findings.misplaced, *findings.unplaced)}
                pinned.update(self._pinned or ())
                if pinned != self._pinned:
                    await run_to_completion(write_mark, path, sorted(pinned))
            except StorageError:  # transactions report a failure of the disk
                await anyio.sleep(_FILL_TIME)
            else:
                self._pinned = pinned
                self._created.difference_update(actors)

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
        if not self._inventory.is_in_custody and self._inventory.possibly_manual(misplaced):
            text += f". If the program places these actors with node=, delete votes/{PINNED} instead"
        return text


async def _record_hosts(resolver: StaticNodeResolver, log: Path) -> None:
    """Store each host that the resolver lists, now or later, beside the vote log in the directory ``log``."""
    gained = Signal()
    unsubscribe = _on_new_host(resolver, gained.set)
    recorded: set[tuple[NodeId, str]] = set()
    try:
        while True:
            while not (new := _hosts(resolver) - recorded):
                await gained.wait()
            recorded |= new
            try:
                await run_to_completion(add_hosts, log, new)
            except StorageError as error:
                _log.warning("failed to record the listed nodes for a later move_states(): %s", error)
    finally:
        unsubscribe()


def _on_new_host(resolver: StaticNodeResolver, callback: Callable[[], None]) -> Callable[[], None]:
    """Call ``callback`` on this event loop when the resolver gains a host. Returns a function that unsubscribes."""
    call_soon = loop_caller()  # nodes on several threads may share the resolver
    hosts = _hosts(resolver)

    def on_change(node: NodeId, status: NodeStatus) -> None:
        nonlocal hosts
        before, hosts = hosts, _hosts(resolver)
        if hosts - before:
            with suppress(RuntimeError):  # the event loop has closed
                call_soon(callback)

    return resolver.subscribe(on_change)


def _hosts(resolver: StaticNodeResolver) -> set[tuple[NodeId, str]]:
    """Return each active node with each actor type that it hosts."""
    active = [info for info in resolver.nodes if info.status is NodeStatus.ACTIVE]
    return {(info.id, kind) for info in active for kind in info.capabilities.addressable_types}
