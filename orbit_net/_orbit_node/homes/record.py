"""The stored record of homes and its format."""

from __future__ import annotations

from dataclasses import dataclass, field, fields
from typing import TYPE_CHECKING, Final, NamedTuple

from orbit_net._base.strict_json import read_json, write_json
from orbit_net.errors import StorageError
from orbit_net.model import NodeId

if TYPE_CHECKING:
    from collections.abc import Mapping
    from pathlib import Path

_FORMAT: Final = 1


class Home(NamedTuple):
    """The node and the vote log that store a shard."""

    node: NodeId
    log_id: int
    version: int


@dataclass(frozen=True, slots=True)
class Record:
    """The stored record of homes of one node.

    Args:
        homes: The home of each shard; empty until the nodes have agreed.
        origin: The ID of the restore that created the cluster, if one did.
        held: The shards whose state was put into this node's log. An older copy of the folder has the same log ID, and
            is detected by this if it lacks a shard.
        fresh: The node started with an empty folder, and has no record yet.
        unconfirmed: No other node is known to store this node's entries, so the loss of its log would go unnoticed.
        target: The node to which this one is moving its shards. It does not vote meanwhile.
        source: The node whose states are being written into this node's log.
        restoring: A restore has started to write the folder and has not finished.
    """

    homes: Mapping[NodeId, Home] = field(default_factory=dict)
    origin: str = ""
    held: frozenset[NodeId] = frozenset()
    fresh: bool = False
    unconfirmed: bool = False
    target: NodeId | None = None
    source: NodeId | None = None
    restoring: bool = False


def encode_homes(record: Record) -> bytes:
    """Encode a record as JSON with a ``format`` number."""
    data = {one.name: getattr(record, one.name) for one in fields(record)}
    data["homes"] = {str(shard): [str(node), *rest] for shard, (node, *rest) in record.homes.items()}
    data["held"] = sorted(map(str, record.held))
    data |= {name: str(data[name]) for name in ("target", "source") if data[name] is not None}
    return write_json({"format": _FORMAT, **data}).encode()


def decode_homes(stored: bytes, path: Path) -> Record:
    """Decode a record of the log at ``path``."""
    data = read_json(stored)
    if data.pop("format") != _FORMAT:
        raise StorageError(f"{path} has a newer format: use the version of orbit_net that wrote it")
    parse = NodeId.parse
    data["homes"] = {parse(shard): Home(parse(node), *rest) for shard, (node, *rest) in data["homes"].items()}
    data["held"] = frozenset(map(parse, data["held"]))
    data |= {name: parse(data[name]) for name in ("target", "source") if data[name] is not None}
    return Record(**data)
