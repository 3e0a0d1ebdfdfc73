"""Moves stored states between the folders of stopped nodes, to where a resolver places them.

The move locks all logs and checks everything before it changes a state. Each step then finishes on all folders before
the next begins, and is atomic on each folder:

1. Mark the vote logs, so that no node opens them.
2. Of a state that several nodes have written, discard the copies that the caller has not chosen.
3. Import each state, with its history, on its new node.
4. Discard it on its old node.
5. Record which nodes and vote logs now have the states.
6. Remove the marks.

So every state is always in some folder, and a log that opens has either all of its old states or all of its new ones.
No plan is stored: a second run plans again from the folders, where equal copies in marked logs count as one. The marks
name all logs, so that a repetition cannot omit one that has the only copy of a state.

A finished move replaces each folder's list of hosts, to which a running node adds the claims of its peers. A later move
is refused without the folder of a listed host of a type that the given folders store or host. If only the new resolver
has the host's type, it is refused if that host had states after the last move, and otherwise logs a warning.

The states that a program has placed with ``node=`` are recognised only with a ``StaticNodeResolver``.
"""

from __future__ import annotations

import logging
import os
from collections import defaultdict
from collections.abc import Mapping
from contextlib import ExitStack
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, TypeAlias

import anyio.lowlevel

from orbit_net._base.aio.threads import run_cleanup, run_to_completion
from orbit_net._base.log.escape import quoted
from orbit_net._base.strict_json import read_json
from orbit_net._base.validation import instance
from orbit_net._transports.common.directory.lookup import Lookup, check_resolver
from orbit_net._transports.common.wal.folders import HOSTS, TRANSACTIONS, check_folder
from orbit_net._transports.transactions.placement.custody import OfflineVoteLog
from orbit_net._transports.transactions.placement.hosts_resolver import arguments_for_hosts
from orbit_net._transports.transactions.placement.owners import LOOKUPS_PER_TURN, forms, owner_of
from orbit_net._transports.transactions.storage.disk import DiskLog
from orbit_net._transports.transactions.storage.hosts import GROUP, Host, read_hosts, write_hosts
from orbit_net._transports.transactions.storage.marks import MOVING, PINNED, read_mark, write_mark
from orbit_net._transports.transactions.storage.starts import add_start, missing_mark, read_starts, read_steps
from orbit_net.errors import ConfigurationError, StorageError
from orbit_net.model import AddressableReference, NodeId

if TYPE_CHECKING:
    from collections.abc import Callable, Collection

    from orbit_net._transports.common.directory.resolver import NodeResolver
    from orbit_net.model import Key

    KeyOf: TypeAlias = Callable[[AddressableReference], Key]
    Choose: TypeAlias = Callable[[AddressableReference, dict[NodeId, Any]], NodeId]
    Listing: TypeAlias = Mapping[NodeId, frozenset[str]]


_log: Final = logging.getLogger("orbit_net.transactions")


async def move_states(
    folders: Mapping[NodeId, Path | str] | Mapping[str, Path | str],
    resolver: NodeResolver | Mapping[str, str | Collection[str]],
    *,
    new: Collection[NodeId] | Collection[str] = (),
    key_of: Callable[[AddressableReference], Key] | None = None,
    choose: Callable[[AddressableReference, dict[NodeId, Any]], NodeId] | None = None,
) -> int:
    """Move the states of stopped nodes to where ``resolver`` places them.

    Returns the number of states that it has moved. If it is cancelled or interrupted, call it again: until then,
    nodes whose folders are incomplete refuse to open. All states are held in memory.

    For ``EmbeddedNode`` instances, pass their names, their ``data`` and the new ``hosts``. Only the old and the new
    hosts of built-in participants need a folder::

        await move_states({"a": "data/a", "b": "data/b"}, {"Account": ["a", "b"]}, new=["b"])

    Args:
        folders: The ``directory`` of every node of the old and the new list.
        resolver: The resolver with the new list of nodes.
        new: The nodes whose folders may be missing or empty.
        key_of: Returns the key that the program uses for an actor, whose stored key is text. It is needed and called
            only if the node depends on the type of the key, as it can for ``Int64Key(7)`` and ``StringKey("7")``.
        choose: Gets an actor that has a state on several nodes, and those states. Returns the node whose state is kept.

    Raises:
        ConfigurationError: The arguments do not determine one state and one folder for each actor, or leave out a
            folder that may have states.
        StorageError: A folder is missing, in use or another node's, has unfinished transactions, or cannot be written.
        ClusterError: The resolver is unavailable.
    """
    arguments: tuple[Any, Any, Any] = folders, resolver, new
    if isinstance(resolver, Mapping) and not hasattr(resolver, "resolve_addressable"):
        arguments = await run_to_completion(arguments_for_hosts, *arguments)
    return await _move(*arguments, key_of, choose)


async def _move(
    folders: Mapping[NodeId, Path | str],
    resolver: NodeResolver,
    new: Collection[NodeId],
    key_of: KeyOf | None,
    choose: Choose | None,
) -> int:
    check_resolver("resolver", resolver)
    for node in (*folders, *new):
        instance("a node in folders or new", node, NodeId, optional=False)
    # Empty if the resolver cannot list its nodes.
    listed = {info.id: frozenset(info.capabilities.addressable_types) for info in Lookup(resolver).nodes()}
    for node in (*new, *listed):
        if node not in folders:
            raise ConfigurationError(f"cannot move states: folders has no entry for the node {node}")
    for node in new:
        if listed and node not in listed:
            raise ConfigurationError(
                f"cannot move states: the resolver lacks the new node {node}. Give it the new list"
            )
    logs = ExitStack()
    try:
        opened = await run_to_completion(_open_all, folders, new, logs)
        _check_none_left_out(opened, listed)
        await run_to_completion(_check_none_replaced, opened, new)
        await _plan(opened, resolver, key_of, choose)
        await _carry_out(opened, listed)
    finally:
        await run_cleanup(logs.close)
    return sum(len(actors) for folder in opened.values() for actors in folder.leaving.values())


class Folder:
    """The locked logs of one node, which ``logs`` closes, and its part of the plan. The constructor blocks."""

    def __init__(self, node: NodeId, path: Path, logs: ExitStack) -> None:
        self.node = node
        self.path = path
        self.votes_path = path / "votes"
        self.votes = OfflineVoteLog(self.votes_path)
        decisions = DiskLog(path / "decisions")
        logs.callback(self.votes.close)
        logs.callback(decisions.close)
        self.votes.belong_to(node)
        decisions.belong_to(node)
        try:
            stored, decided = self.votes.load(), decisions.load()
        except ConfigurationError as error:
            raise StorageError(
                f"cannot move states: {error}. To rename a node and move its states, list its folder under the old "
                "name, and a new folder under the new name"
            ) from error
        unfinished = [vote.transaction_id for vote in stored.votes]
        unfinished += [record.transaction_id for record in decided.decisions]
        if unfinished:
            raise StorageError(
                f"cannot move states: {node} has unfinished transactions, such as {unfinished[0]}. Run the nodes as "
                "before until participants.in_doubt and coordinator.under_way are 0 on each, and stop them gracefully. "
                "End those of a lost coordinator with resolve_lost(), and those in coordinator.refused_commits "
                "with coordinator.forget()"
            )
        self.states = stored.states
        self.mark: dict[str, int] = read_mark(self.votes_path / MOVING, dict) or {}
        self.pinned: list[str] = read_mark(self.votes_path / PINNED, list) or []
        self.hosts = read_hosts(self.votes_path)
        self.starts = read_starts(self.votes_path, self.votes.log_id)
        self.steps = read_steps(self.votes_path, self.votes.log_id)
        self.rejected: set[AddressableReference] = set()
        self.leaving: defaultdict[NodeId, set[AddressableReference]] = defaultdict(set)


def _open_all(folders: Mapping[NodeId, Path | str], new: Collection[NodeId], logs: ExitStack) -> dict[NodeId, Folder]:
    paths = {node: Path(folder).resolve() for node, folder in folders.items()}
    if len(set(paths.values())) < len(paths):
        raise ConfigurationError("cannot move states: two nodes have the same folder. A renamed node needs a new one")
    for node, path in paths.items():
        check_path(node, path, is_new=node in new)
    opened = {node: Folder(node, path, logs) for node, path in paths.items()}
    log_ids = _log_ids(opened)
    for folder in opened.values():
        for name, log_id in folder.mark.items():
            if log_ids.get(name) != log_id:
                raise StorageError(f"cannot resume the move of states without the folder that it has used for {name}")
    return opened


def check_path(node: NodeId, path: Path, *, is_new: bool) -> None:
    """Raise :class:`StorageError` unless ``path`` has the logs of a node whose states can be moved. Blocks."""
    check_folder(path, TRANSACTIONS)
    if path.name == "transactions" and (path.parent / "homes" / "manifest").exists():
        raise StorageError(f"cannot move states: {path} belongs to an OrbitNode. Use 'orbit-net members' instead")
    if not is_new and not all((path / log / "manifest").exists() for log in ("votes", "decisions")):
        raise StorageError(
            f"cannot move states: {path} lacks the transaction logs of {node}. Check the path and its volume; if the "
            "node has never had a folder, list it in new="
        )


def _check_none_left_out(folders: Mapping[NodeId, Folder], listed: Listing) -> None:
    """Raise :class:`ConfigurationError` if the folders record another node that may have states."""
    # The hosts of other types may be a program's own participants, which have no folder.
    stored_types: set[str] = set()
    for folder in folders.values():
        stored_types.update(actor.addressable_type for actor in folder.states)
        stored_types.update(folder.hosts.get(str(folder.node), Host()).types)
    listed_types = set[str]().union(*listed.values())
    names = set(map(str, folders))
    doubtful = set()
    for folder in folders.values():
        for name, host in folder.hosts.items():
            if name in names:
                continue
            if name == GROUP and (replicated := sorted(host.types & listed_types)):
                raise ConfigurationError(f"cannot move states: {replicated[0]!r} is replicated, and can have no host")
            is_other_service = host.types and not host.types & listed_types
            if host.types & stored_types or (host.log_id and not is_other_service):
                raise ConfigurationError(
                    f"cannot move states: folders has no entry for {quoted(name)}, which has been listed with "
                    f"{folder.node}. Add its folder, even if the node is being removed. If it has none, delete "
                    f"votes/{HOSTS} in all folders"
                )
            if host.types & listed_types:
                doubtful.add(name)
    for name in sorted(doubtful):
        _log.warning(
            "moving states without a folder of the former node %s. If it has one, repeat the move with it", quoted(name)
        )


def _check_none_replaced(folders: Mapping[NodeId, Folder], new: Collection[NodeId]) -> None:
    """Raise :class:`ConfigurationError` if a node's states are in another folder, or a newer copy. Blocks."""
    for node, folder in folders.items():
        for host in {other.hosts.get(str(node), Host()) for other in folders.values()}:
            missing = missing_mark(folder.starts, folder.steps, host.start, host.step)
            if host.log_id == folder.votes.log_id and missing is not None:
                raise ConfigurationError(
                    f"cannot move states: {folder.path} is an older copy of the folder of {node}. Pass the current "
                    f"one. If that is lost, first run all nodes, and this one with replaces='{missing:x}'"
                )
            if host.log_id in (0, folder.votes.log_id):
                continue
            # A node that keeps its logs in memory has another temporary folder in each move.
            is_gone = Path(host.folder) == folder.path or not os.path.exists(Path(host.folder, "votes"))
            if not (node in new and is_gone):
                raise ConfigurationError(
                    f"cannot move states: the other nodes know of states of {node} in {host.folder}, and "
                    f"{folder.path} has another vote log. Pass that folder, or put it in this one's place. If it is "
                    "lost or obsolete, remove it and list the node in new="
                )
            _log.warning("moving states without those that the last move has left for %s in %s", node, host.folder)


def _log_ids(folders: Mapping[NodeId, Folder]) -> dict[str, int]:
    return {str(node): folder.votes.log_id for node, folder in folders.items()}


async def _plan(
    folders: Mapping[NodeId, Folder], resolver: NodeResolver, key_of: KeyOf | None, choose: Choose | None
) -> None:
    """Fill in ``rejected`` and ``leaving`` of each folder."""
    copies: defaultdict[AddressableReference, list[Folder]] = defaultdict(list)
    for folder in folders.values():
        for actor in folder.states:
            copies[actor].append(folder)
    for number, (actor, holders) in enumerate(copies.items(), 1):
        owner = await _destination(actor, resolver, key_of)
        if owner not in folders:
            raise ConfigurationError(f"cannot move {actor}: folders has no entry for its node {owner}")
        kept = _copies_to_keep(actor, holders, choose)
        for holder in holders:
            if holder not in kept:
                holder.rejected.add(actor)
            elif holder.node != owner:
                _check_not_pinned(actor, holder)
                holder.leaving[owner].add(actor)
        if number % LOOKUPS_PER_TURN == 0:
            await anyio.lowlevel.checkpoint()


async def _destination(actor: AddressableReference, resolver: NodeResolver, key_of: KeyOf | None) -> NodeId:
    owners = {form.key: owner for form in forms(actor) if (owner := await owner_of(resolver, form)) is not None}
    nodes = set(owners.values())
    if not nodes:
        raise ConfigurationError(
            f"cannot move {actor}: the resolver has no node for it. Let a node host its type. With hosts, pass all of "
            "them, and the folder of each host"
        )
    if len(nodes) == 1:
        return nodes.pop()
    key = None if key_of is None else key_of(actor)
    if key is None or key not in owners:
        raise ConfigurationError(
            f"cannot move {actor}: its node depends on the type of its key, which is not stored. Pass key_of=, which "
            f"must return the one of {list(owners)} that the program uses"
        )
    return owners[key]


def _copies_to_keep(actor: AddressableReference, holders: list[Folder], choose: Choose | None) -> list[Folder]:
    if len(holders) == 1 or all(each.mark and each.states[actor] == holders[0].states[actor] for each in holders):
        return holders
    states = {holder.node: read_json(holder.states[actor]) for holder in holders}
    chosen = None if choose is None else choose(actor, states)
    kept = [holder for holder in holders if holder.node == chosen]
    if not kept:
        raise ConfigurationError(
            f"cannot move {actor}: it has a state on each of {', '.join(map(str, states))}. Pass choose=, which must "
            "return the one of these nodes whose state is kept"
        )
    return kept


def _check_not_pinned(actor: AddressableReference, holder: Folder) -> None:
    if actor.addressable_type in holder.pinned:
        raise ConfigurationError(
            f"cannot move {actor}: the program has sent actors of this type to {holder.node} against its resolver, as "
            f"with node=. Pass a resolver that keeps them there, or delete {holder.votes_path / PINNED} to move them"
        )


def _hosts_after(folders: Mapping[NodeId, Folder], listed: Listing) -> dict[str, Host]:
    """Return the nodes that are listed, or have states once the plan is carried out."""
    hosts = {str(node): Host(types) for node, types in listed.items()}
    holders: set[NodeId] = set()
    for folder in folders.values():
        if GROUP in folder.hosts:
            hosts[GROUP] = folder.hosts[GROUP]
        holders.update(folder.leaving)
        if set(folder.states).difference(folder.rejected, *folder.leaving.values()):
            holders.add(folder.node)
    for node in holders:
        folder = folders[node]
        hosts[str(node)] = Host(listed.get(node, frozenset()), folder.votes.log_id, str(folder.path), folder.starts[-1])
    return hosts


async def _carry_out(folders: Mapping[NodeId, Folder], listed: Listing) -> None:
    for folder in folders.values():  # a copy from before the move is then an older one
        folder.starts = await run_to_completion(add_start, folder.votes_path, folder.votes.log_id)
    hosts = _hosts_after(folders, listed)
    receivers = {node for folder in folders.values() for node in folder.leaving}
    # Receivers first: with the new list, they would serve initial states and could not notice it.
    ordered = sorted(folders.values(), key=lambda folder: folder.node not in receivers)
    for folder in ordered:
        await run_to_completion(write_mark, folder.votes_path / MOVING, _log_ids(folders))
    for folder in ordered:
        await run_to_completion(folder.votes.discard, folder.rejected)
    for folder in ordered:
        for node, actors in folder.leaving.items():
            await run_to_completion(folder.votes.copy_to, folders[node].votes, actors)
    for folder in ordered:
        await run_to_completion(folder.votes.discard, set().union(*folder.leaving.values()))
    for folder in ordered:
        # A removed node misses later moves, so its entries would be outdated if it returns.
        await run_to_completion(write_hosts, folder.votes_path, hosts if str(folder.node) in hosts else {})
    for folder in ordered:
        await run_to_completion(write_mark, folder.votes_path / MOVING, None)
