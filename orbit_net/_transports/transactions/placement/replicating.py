"""Marks a stopped host's folder, so that its next start moves states into the Raft group."""

from __future__ import annotations

from collections import Counter
from contextlib import ExitStack
from pathlib import Path
from typing import TYPE_CHECKING, Final

from orbit_net._base.aio.threads import run_to_completion
from orbit_net._base.strict_json import write_json
from orbit_net._base.validation import instance, invalid_argument, several
from orbit_net._transports.common.feature_settings import CoreConfig
from orbit_net._transports.common.wal.folders import transaction_folder
from orbit_net._transports.transactions.placement.move import Folder, check_path
from orbit_net._transports.transactions.storage.hosts import Host
from orbit_net._transports.transactions.storage.marks import REPLICATING, check_not_moving, read_mark, write_mark
from orbit_net.errors import ConfigurationError, StorageError
from orbit_net.model import NodeId

if TYPE_CHECKING:
    from collections.abc import Collection
    from os import PathLike

_MAX_STATE: Final = CoreConfig().max_bytes - 4_096
"""Bytes of an actor's name and state in a log entry, whose other fields need the rest."""


async def replicate_states(name: str, data: str | PathLike[str], actor_types: str | Collection[str]) -> int:
    """Let a stopped ``EmbeddedNode`` move its states of some actor types into the Raft group, and return their number.

    Run it for each host of those types, and then start all nodes without their ``hosts``. The states move at that
    start, and transactions on them wait until all have arrived. There is no way back.

    Args:
        name: The node's name.
        data: Its folder.
        actor_types: The types of built-in participants that it has hosted.

    Raises:
        ConfigurationError: The node has not hosted a type, or a state is too large for the group's log.
        StorageError: The folder is missing, in use or another node's, or has unfinished transactions.
    """
    instance("name", name, str, optional=False)
    types = list(several(actor_types))
    if not types or not all(isinstance(each, str) for each in types):
        raise invalid_argument("actor_types", actor_types, "the names of actor types")
    return await run_to_completion(_mark, NodeId(name), Path(data), types)


def _mark(node: NodeId, data: Path, types: list[str]) -> int:
    path = transaction_folder(data.expanduser()).resolve()
    check_path(node, path, is_new=False)
    check_not_moving(path / "votes")
    with ExitStack() as logs:
        folder = Folder(node, path, logs)
        known = folder.hosts.get(str(node), Host())
        if known.log_id not in (0, folder.votes.log_id):
            raise StorageError(f"cannot replicate states: {data} is not the folder of {node}, which was {known.folder}")
        counts = Counter(actor.addressable_type for actor in folder.states)
        hosted = {*counts, *known.types}
        for actor_type in set(types) - hosted:
            names = ", ".join(map(repr, sorted(hosted))) or "no type"
            raise ConfigurationError(f"cannot replicate {actor_type!r}: {node} hosts {names} in {data}")
        for actor, text in folder.states.items():
            if actor.addressable_type in types and (size := len(write_json((str(actor), text)))) > _MAX_STATE:
                raise ConfigurationError(
                    f"cannot replicate {actor}: its state needs {size:,} bytes, and the limit is {_MAX_STATE:,}. "
                    "Split it among several actors, or keep its host"
                )
        mark = folder.votes_path / REPLICATING
        write_mark(mark, sorted({*types, *(read_mark(mark, list) or ())}))
    return sum(counts[actor_type] for actor_type in set(types))
