"""The queue of the nodes that wait for a lock, as a row of the group's table. Sans-IO.

It only orders the attempts to take a lock. No queue, or an outdated one, can let two holders overlap.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit_net._base.strict_json import read_own_json, write_json

if TYPE_CHECKING:
    from collections.abc import Collection, Mapping

    from orbit_net._transports.common.replication import Read


def queue_row(lock: str) -> str:
    """Return the row of a lock's queue, in format 1: a JSON array of the names of nodes. An empty queue has none."""
    return f"lock-queue/1/{lock}"


def queue_of(read: Read, lock: str) -> list[str]:
    """Return the nodes that wait for a lock, the next one first."""
    text = read(queue_row(lock))
    return [] if text is None else list(read_own_json(text))


def joining(read: Read, lock: str, node: str) -> Mapping[str, str | None]:
    """Return the writes that add a node to the end of a queue."""
    queue = queue_of(read, lock)
    return {} if node in queue else {queue_row(lock): write_json([*queue, node])}


def leaving(read: Read, lock: str, nodes: Collection[str]) -> Mapping[str, str | None]:
    """Return the writes that remove nodes from a queue."""
    queue = queue_of(read, lock)
    rest = [node for node in queue if node not in nodes]
    if rest == queue:
        return {}
    return {queue_row(lock): write_json(rest) if rest else None}
