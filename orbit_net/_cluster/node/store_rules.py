"""Decides whether a node may use the state store that it has found, by its own record and by its peers'. No I/O."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from orbit_net._cluster.state.backend import Unusable

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from orbit_net._cluster.state.identity import Identity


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
        f"{store} has no identity (it is new, was emptied, or was last used by 0.2.0)"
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
