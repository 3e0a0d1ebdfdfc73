"""The rules by which nodes agree which node (the *home*) stores each shard of transactional actor state. No I/O.

Each node stores a *record*: the map from each shard to its home.

*Creating the first record.* A node that has no record yet queries the other nodes for theirs. If it finds a record, it
adopts that record. Until then, it proposes a record of its own. The proposal has one shard for each node that is listed
under ``[peers]`` in the proposing node's configuration.

The proposal becomes the record once all peers have made the same proposal. A majority is not enough: a node that is
down may already have a record, and the majority would then create a second, conflicting record.

*Moving a shard.* Only the node that takes a shard over changes the shard's entry in the record. That node first
receives the shard's state. It then enters itself as the home, and gives the entry a higher version. Nodes merge their
records by keeping the highest version of each entry, so the change spreads to all nodes.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Final

from orbit_net._orbit_node.homes.record import Home, Record
from orbit_net._orbit_node.homes.starts import KnownStarts, Starts
from orbit_net._transports.common.directory.placement import choose
from orbit_net._transports.common.model.key import forms_of
from orbit_net.errors import TransactionRefused
from orbit_net.model import AddressableReference, NodeId

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Mapping, Set


UNKNOWN: Final = 0
"""The log ID of a node that may have had state, but has not reported a log."""
MEMORY: Final = 1
"""The log ID of every log in memory. Such a node has opted out of durability, so a restart is no loss."""


@dataclass(frozen=True, slots=True)
class View:
    """The homes that a node reports; see ``HomesView`` in homes.proto."""

    node: NodeId
    homes: Mapping[NodeId, Home]
    origin: str = ""
    recorded: bool = True
    fresh: bool = False
    used: bool = False

    def shards_on(self, node: NodeId) -> frozenset[NodeId]:
        """Return the shards whose home is ``node``."""
        return frozenset(shard for shard, home in self.homes.items() if home.node == node)


class HomesCore:
    """One node's record, and the latest view of each other node. The caller stores a record before it sets it.

    Args:
        node: This node.
        peers: The names in its ``[peers]``, its own included.
        log_id: The ID of its vote log.
        record: What it has stored.
        joins: Whether it is configured to join an existing cluster.
        starts: The starts of its vote log, if that is on disk.
    """

    def __init__(
        self,
        node: NodeId,
        peers: Set[NodeId],
        log_id: int,
        record: Record,
        *,
        joins: bool = False,
        starts: Starts | None = None,
    ) -> None:
        self.node = node
        self.peers = peers
        self.log_id = log_id
        self.record = record
        self.used = False
        """Whether the vote log is on disk and has states."""
        self.views: dict[NodeId, View | None] = {}
        """None for a node that keeps no record: Orbit-RS."""
        self.starts = starts or Starts(log_id, (), KnownStarts())
        self._joins = joins

    @property
    def view(self) -> View:
        """The record, or else this node's proposal."""
        record = self.record
        if record.homes:
            return View(self.node, record.homes, record.origin)
        homes = {peer: Home(peer, UNKNOWN, 0) for peer in self.peers} | {self.node: Home(self.node, self.log_id, 1)}
        return View(self.node, homes, recorded=False, fresh=record.fresh, used=self.used)

    @property
    def owned(self) -> frozenset[NodeId]:
        """The shards whose home is this node."""
        return self.view.shards_on(self.node)

    @property
    def lost(self) -> frozenset[NodeId]:
        """The shards whose home is this node, and whose state is not in its log, or is outdated there."""
        if self.starts.missed():
            return self.owned
        record = self.record
        return frozenset(
            shard
            for shard, home in record.homes.items()
            if home.node == self.node and (home.log_id != self.log_id or shard not in record.held)
        )

    @property
    def retired(self) -> bool:
        """Whether the log has outdated states of shards that are stored elsewhere now."""
        return bool(self.record.held - self.owned)

    # --- agreement -------------------------------------------------------------------------------

    def advance(self, known: Set[NodeId]) -> Record:
        """Return the record that follows from the views. ``known`` are the nodes of the cluster."""
        record = self.record if self.record.homes else self._adopt() or self._found()
        if record is None:
            return self.record
        homes = dict(record.homes)
        matching = [view for view in self.views.values() if view is not None and _same_cluster(view, record)]
        for view in matching:
            homes |= {shard: home for shard, home in view.homes.items() if home.version > homes[shard].version}
        record = replace(record, homes=homes)
        record = self.claim(record, [shard for shard, home in homes.items() if self._continues(home, known)])
        own = {shard: home for shard, home in record.homes.items() if home.node == self.node}
        confirmed = any(own.items() <= view.homes.items() for view in matching)
        alone = all(node in self.views and self.views[node] is None for node in known - {self.node})
        return replace(
            record, unconfirmed=record.unconfirmed and not (confirmed or alone), target=record.target if own else None
        )

    def _continues(self, home: Home, known: Set[NodeId]) -> bool:
        """Return whether this node is the same home with a folder in place of memory, or under a new name."""
        if self.log_id == MEMORY:
            return False
        return (
            home.log_id == MEMORY if home.node == self.node else home.log_id == self.log_id and home.node not in known
        )

    def claim(self, record: Record, shards: Collection[NodeId]) -> Record:
        """Return ``record`` with this node's log as the home of ``shards``."""
        claimed = {shard: Home(self.node, self.log_id, record.homes[shard].version + 1) for shard in shards}
        return replace(record, homes={**record.homes, **claimed}, held=record.held.union(shards))

    def _adopt(self) -> Record | None:
        """Return another node's record, unless the states here were placed by different ``[peers]``."""
        for view in self.views.values():
            if view is None or not view.recorded:
                continue
            recognised = any(home.log_id == self.log_id for home in view.homes.values())
            if recognised or not self.used or (view.homes.keys() == self.peers and not view.origin):
                record = self._first_record(view.homes, view.origin)
                if self.record.fresh or view.origin:
                    return record
                # A folder of an earlier release: the others could not know its log.
                unknown = [shard for shard in view.shards_on(self.node) if view.homes[shard].log_id == UNKNOWN]
                return self.claim(record, unknown)
        return None

    def _found(self) -> Record | None:
        """Return the first record, if all peers have made the same proposal."""
        if self._unheard():
            return None
        others = [self.views[peer] for peer in self.peers - {self.node}]
        views = [self.view, *(view for view in others if view is not None)]
        if any(view.recorded or view.homes.keys() != self.peers for view in views):
            return None
        if self._joins and self.record.fresh and None in others:
            return None  # the shards are those of the others' [peers], which Orbit-RS does not report
        # Beside a node that has states, an empty one may have lost its own.
        used = any(view.used for view in views)
        reported = {view.node: view.homes[view.node] for view in views if not (used and view.fresh)}
        return self._first_record({**{peer: Home(peer, UNKNOWN, 0) for peer in self.peers}, **reported}, "")

    def _first_record(self, homes: Mapping[NodeId, Home], origin: str) -> Record:
        held = frozenset(shard for shard, home in homes.items() if home[:2] == (self.node, self.log_id))
        return Record(homes, origin, held, unconfirmed=self.record.fresh)

    def _unheard(self) -> Set[NodeId]:
        return self.peers - {self.node} - self.views.keys()

    # --- diagnostics -----------------------------------------------------------------------------

    def difference(self, other: NodeId) -> str | None:
        """Return how the view of another node contradicts this node's, if it does."""
        own, view = self.view, self.views.get(other)
        # A proposal has no weight against a record, and concerns only the nodes that it lists.
        if view is None or not (view.recorded or (not own.recorded and other in self.peers)):
            return None
        here, there = self.node.key, other.key
        if view.origin != own.origin:
            return (
                f"{here} and {there} do not come from the same restore: stop the node that does not belong to the "
                "cluster, or run 'orbit-net snapshot restore' with the same file and [peers] on every node"
            )
        if view.homes.keys() != own.homes.keys():
            return (
                f"{here} places transactional state on {names(own.homes)}, but {there} on {names(view.homes)}: "
                "start each node with the [peers] with which its data was written"
            )
        for shard, home in own.homes.items():
            theirs = view.homes[shard]
            if own.recorded and theirs.version == home.version and theirs != home:
                return (
                    f"{here} has shard {shard.key} in log {home.log_id:x} of {home.node.key}, but {there} in log "
                    f"{theirs.log_id:x} of {theirs.node.key}: stop the node whose data folder was replaced"
                )
        return None

    def disagreement(self) -> str | None:
        """Return the first difference to another node."""
        return next(filter(None, map(self.difference, self.views)), None)

    def failure(self) -> str | None:
        """Return why the log must not be used until an operator acts."""
        lost, disagreement = self.lost, self.disagreement()
        if disagreement or not lost:
            return disagreement
        if witnesses := self.starts.missed():
            return (
                f"the node.data folder of {self.node.key} is an older copy: it lacks the commits of shard "
                f"{names(lost)} since it was copied, which are known to {names(witnesses)}. Put the current folder "
                "back, stop all nodes and restore them from one backup, or run 'orbit-net members accept-loss'"
            )
        return (
            f"{self.node.key} has lost the transaction log of shard {names(lost)}: put its node.data folder back, "
            "restore the cluster with 'orbit-net snapshot restore', or run 'orbit-net members accept-loss'"
        )

    def pending(self) -> str | None:
        """Return what the node waits for before it can use its log."""
        if self.record.fresh:
            awaited = f"an answer from {names(self._unheard())}" if self._unheard() else "a record from its peers"
            return f"{self.node.key} started with an empty node.data folder and waits for {awaited}"
        if self.record.unconfirmed:
            return f"{self.node.key} waits for another node to record its transaction log"
        return None


def _same_cluster(view: View, record: Record) -> bool:
    return view.recorded and view.origin == record.origin and view.homes.keys() == record.homes.keys()


def names(nodes: Iterable[NodeId]) -> str:
    """Return the names of nodes or shards for a message."""
    return ", ".join(sorted(node.key for node in nodes))


def shards_of(actor: AddressableReference, shards: Collection[NodeId]) -> frozenset[NodeId]:
    """Return the shards that an actor in text form can belong to.

    Coordinators hash the kind of the key too, but participants see only its text: ``42`` may be text or a number.
    """
    chosen = (choose(AddressableReference(actor.addressable_type, key), shards) for key in forms_of(str(actor.key)))
    return frozenset(shard for shard in chosen if shard is not None)


def merge_states(
    present: Mapping[AddressableReference, str],
    incoming: Mapping[AddressableReference, str],
    *,
    ours: Set[NodeId],
    theirs: Set[NodeId],
    shards: Collection[NodeId],
) -> dict[AddressableReference, str]:
    """Return the ``incoming`` states to write into a log that serves the shards ``ours`` and takes over ``theirs``.

    Of two states of one actor, the one that was being served wins. Raises :class:`TransactionRefused` if both were.
    """
    merged = dict(incoming)
    for actor in present.keys() & incoming.keys():
        possible = shards_of(actor, shards)
        if possible & ours and possible & theirs:
            raise TransactionRefused(
                f"cannot merge transactional state: {actor} has a state in shard {names(possible & ours)} and "
                f"another in shard {names(possible & theirs)}, because its key was used both as a number and as "
                "text: put these shards on different nodes"
            )
        if possible & ours:
            del merged[actor]
    return merged
