"""Decides whether a node may use the state store that it has found, and what the node does in an outage. No I/O.

If the store keeps failing on one node while it works on a peer, the affected node hands its durable actors to its
peers.

A node hands over nothing if only its writes fail. It cannot know whether its peers can still write: an idle peer makes
no test writes, and so reports a healthy store either way. Moving the actors to that peer might not help.

Short outages add up towards the time after which a node withdraws its types, unless the store works for 30 s in
between. So if a connection keeps failing and recovering, the actors move once, and do not move back and forth.

Once the store has worked for 30 s without a failure, the node logs that it ``accepts actors of … again``. The actors
that have moved return only by rebalancing.

- Actors without durable state are not withdrawn.
- A node withdraws a type only if a peer that can use the store hosts that type.
- If the peers lose the store too, the node's types stay withdrawn. In that situation, the node takes a type back as
  soon as either of these holds:
  - The node can use the store again. It does not wait the usual 30 s.
  - No peer hosts the type any more.
- With the static directory, a node cannot remove a withdrawn type from the directory. So its peers keep sending calls
  of that type to it. The node forwards each actor's next call to a peer, which then hosts the actor.
- The static directory has no rebalancing. So a moved actor normally stays on the peer until its original node restarts,
  even if the store works again.
- With the static directory, once an actor has moved to a peer, only the version check of the actor's record protects
  against a late save from the old host.
"""

from __future__ import annotations

from math import inf
from typing import TYPE_CHECKING, Final, NamedTuple

from orbit_net._orbit_node.stores.backend import Unusable

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from orbit_net._orbit_node.stores.identity import Identity

RECOVERY: Final = 30.0
"""Seconds for which the store must work without a failure to end an outage."""
_MAX_STEP: Final = 3.0
"""Seconds that one observation counts at most, since the process may have been paused before it."""


class WrongStore(Unusable):
    """The configured store is not the one that holds the cluster's state."""


class StoreClaim(NamedTuple):
    """A node's report of its store. The fields are those of ``StoreReport``."""

    id: str
    store: str
    is_recorded: bool
    is_serving: bool


def _describe(store: str, found: Identity | None) -> str:
    return (
        f"{store} has no identity (it is new, was emptied, has another node.namespace, or was last used by 0.2.0)"
        if found is None
        else f"{store} is {found.id}"
    )


def remedy(expected: str) -> str:
    """Return what an operator can do about a store that is not ``expected``."""
    return (
        "Correct the configuration, copy the state with 'orbit-net state copy OLD.toml NEW.toml', or use this store "
        f"as it is with 'orbit-net state accept {expected} --config NEW.toml'"
    )


def check_record(store: str, found: Identity | None, recorded: Identity | None, *, has_saved: bool) -> None:
    """Raise :class:`WrongStore` unless ``found`` is the recorded store or its successor, or none is recorded.

    ``has_saved`` is whether the node has saved to the recorded store since its start, and so after any valid copy.
    """
    if found is not None and found.incomplete:
        raise WrongStore(
            f"{_describe(store, found)}, and holds an unfinished copy or restore: "
            "repeat 'orbit-net state copy' or 'orbit-net snapshot restore'"
        )
    _check_succeeds(store, found, recorded, has_saved=has_saved)
    if found is not None and found.moved_to:
        raise WrongStore(
            f"{_describe(store, found)}, whose actors were copied to the state store {found.moved_to}. Configure that "
            f"one. To go back, and lose what was saved there, run 'orbit-net state accept {found.id} --config OLD.toml'"
        )


def _check_succeeds(store: str, found: Identity | None, recorded: Identity | None, *, has_saved: bool) -> None:
    if recorded is None or (found is not None and found.id == recorded.id):
        return
    text = f"this node's actors are in the state store {recorded.id}, but {_describe(store, found)}"
    if found is not None and recorded.id in found.replaces:
        copied = found.replaces[recorded.id]
        if copied is None or (copied >= recorded.generation and not has_saved):
            return
        text += ", a copy that was made before this node last used the original"
    raise WrongStore(f"{text}. {remedy(recorded.id)}")


def _weight(claims: Iterable[StoreClaim]) -> tuple[int, int, int]:
    group = list(claims)
    return sum(one.is_recorded for one in group), sum(one.is_serving for one in group), len(group)


def check_peers(own: StoreClaim, found: Identity | None, peers: Mapping[str, StoreClaim]) -> None:
    """Raise :class:`WrongStore` unless the store that this node has found outweighs every other store of its peers.

    The store that most nodes have recorded wins, then the one that most serve, then the one that most have found. So a
    new or misconfigured node does not stop a working one. In a tie, each side rejects its store.
    """
    groups: dict[str, dict[str, StoreClaim]] = {}
    for name, claim in sorted(peers.items()):
        # A peer that does not serve a replaced store has yet to find its successor.
        if found is None or claim.is_serving or claim.id not in found.replaces:
            groups.setdefault(claim.id, {})[name] = claim
    ours = [] if found is None else [own, *groups.pop(found.id, {}).values()]
    rival = max(groups.values(), key=lambda group: _weight(group.values()), default=None)
    if rival is not None and _weight(rival.values()) >= _weight(ours):
        theirs = next(iter(rival.values()))
        # Accepting this store would not move the nodes that serve the other.
        advice = "Correct this node's configuration" if theirs.is_serving else remedy(theirs.id)
        raise WrongStore(
            f"the state store of {', '.join(rival)} is {theirs.id} ({theirs.store}), but on this node "
            f"{_describe(own.store, found)}. All nodes must use one store. {advice}"
        )


class Outage(NamedTuple):
    """An outage of one node's store. Times are seconds on one monotonic clock. The default is no outage."""

    observed_at: float = inf
    failed_at: float = -inf
    alone: float = 0.0
    """For how long in total the store has failed on this node while it worked on a peer."""
    withdrawn: frozenset[str] = frozenset()
    """The actor types that the node leaves to its peers."""


def outage_grace(timeout: float) -> float:
    """Return for how long a store with this request timeout must fail on one node alone before its actors move.

    Nodes notice the start and the end of a common outage at different times: a check starts every second, may be queued
    for one timeout, and may then take another.
    """
    return 2 * timeout + 2


def next_outage(
    before: Outage, now: float, *, is_failing: bool, served: frozenset[str], hosted: frozenset[str], grace: float
) -> Outage:
    """Return a node's outage after one more observation.

    Failures add up until the store has worked for :data:`RECOVERY`, so a flapping link moves the actors once.

    Args:
        before: The result of the previous observation.
        now: The time of this one.
        is_failing: Whether the node's last check failed to reach the store.
        served: The node's durable types that are hosted by a peer whose store works.
        hosted: The node's durable types that are hosted by any peer.
        grace: The result of :func:`outage_grace`.
    """
    if not is_failing:
        if not served or now - before.failed_at >= RECOVERY:
            return Outage()
        return before._replace(observed_at=now, withdrawn=before.withdrawn & served)
    # If the store fails for all, nothing moves in either direction.
    alone = before.alone + min(max(now - before.observed_at, 0.0), _MAX_STEP) if served else 0.0
    withdrawn = before.withdrawn & hosted
    return Outage(now, now, alone, withdrawn | served if alone >= grace else withdrawn)
