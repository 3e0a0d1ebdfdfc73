"""Entries, memberships and snapshots as bytes: for storage, and for what the wire has no words for."""

from __future__ import annotations

import json
import struct
from typing import TYPE_CHECKING, Any, Final

from orbit_net._base.strict_json import read_json
from orbit_net._base.validation import invalid_argument
from orbit_net._cluster.raft.core.membership import Membership
from orbit_net._cluster.raft.core.messages import Entry
from orbit_net.errors import ConfigurationError, DecodeError
from orbit_net.model import NodeId

if TYPE_CHECKING:
    from collections.abc import Iterable


_HEAD: Final = struct.Struct("<QQqII")
"""Index, term, timestamp, bytes of the command, bytes of the membership."""
_MOST_MEMBERS: Final = 1_000
"""More are no cluster of Raft: the leader sends everything to each of them."""
_LONGEST: Final = 1_000
"""Characters of a name or an address, as long as a host name with a path may be; they stand in logs and errors."""
_MOST_BYTES: Final = 1_048_576
"""Of a membership: a thousand members with names and addresses of 500 bytes. Longer JSON is not even read."""


def encode_membership(membership: Membership | None) -> bytes:
    """Return JSON, or nothing for None, and for a membership of nobody."""
    if membership is None or not membership.members:
        return b""
    fields = {
        "voters": sorted(membership.voters),
        "learners": sorted(membership.learners),
        "outgoing": sorted(membership.outgoing),
        "next_learners": sorted(membership.next_learners),
        "addresses": dict(membership.addresses),
        "cluster": membership.cluster,
    }
    return json.dumps({name: value for name, value in fields.items() if value}).encode()


def decode_membership(data: bytes) -> Membership | None:
    """Read what :func:`encode_membership` wrote; raises :class:`DecodeError` for what no cluster can go by."""
    if data in (b"", b"{}"):  # the second is how nobody was written once
        return None
    try:
        if len(data) > _MOST_BYTES:
            raise ValueError(f"it has {len(data)} bytes")
        return _membership(read_json(data))
    except (ValueError, TypeError, AttributeError) as error:
        raise DecodeError(f"{data[:100]!r} is not a membership: {str(error)[:200]}") from error


def _membership(fields: dict[str, Any]) -> Membership:
    # Each may be missing, and there may be others: a log outlives the version that has written it.
    addresses = {check_name(name): _address(value) for name, value in fields.get("addresses", {}).items()}
    cluster = fields.get("cluster", 0)
    if type(cluster) is not int or not 0 <= cluster < 1 << 64:
        raise ValueError("the number of the cluster is none")
    membership = Membership(
        _names(fields.get("voters", [])),
        _names(fields.get("learners", [])),
        _names(fields.get("outgoing", [])),
        _names(fields.get("next_learners", [])),
        tuple(sorted(addresses.items())),
        cluster,
    )
    if not membership.voters:
        raise ValueError("there is no voter")
    if len(membership.members | addresses.keys()) > _MOST_MEMBERS:
        raise ValueError(f"there are more than {_MOST_MEMBERS} members")
    return membership


def _names(names: Any) -> frozenset[str]:
    if not isinstance(names, list):
        raise TypeError(f"the members are a {type(names).__name__}")
    return frozenset(map(check_name, names))


def check_name(name: Any) -> str:
    """Return the name if a node can have it; raises :class:`ConfigurationError`."""
    if not isinstance(name, str) or len(name) > _LONGEST or not name.isprintable():
        raise invalid_argument("the name of a node", name, f"printable text of {_LONGEST} characters at most")
    NodeId.parse(name)
    return name


def _address(address: Any) -> str:
    # What it means is the transport's business. Text with blanks in it means nothing to any.
    if not isinstance(address, str) or len(address) > _LONGEST or not address.isprintable() or " " in address:
        raise invalid_argument(
            "the address of a node", address, f"printable text of {_LONGEST} characters at most, without blanks"
        )
    return address


def readable(membership: Membership) -> Membership:
    """Return the membership if the other nodes can read it. Raises :class:`ConfigurationError`.

    One that they cannot must not get into the log: they would refuse it, and all that comes after it, for ever.
    """
    try:
        decode_membership(encode_membership(membership))
    except DecodeError as error:
        raise ConfigurationError(f"these cannot be the members of a cluster: {error.__cause__}") from error
    return membership


def encode_entries(entries: Iterable[Entry]) -> bytes:
    """Return the bytes of entries, one after the other."""
    parts: list[bytes] = []
    for entry in entries:
        membership = b"" if entry.membership is None else encode_membership(entry.membership)
        parts += (
            _HEAD.pack(entry.index, entry.term, entry.timestamp, len(entry.command), len(membership)),
            entry.command,
            membership,
        )
    return b"".join(parts)


def decode_entries(data: bytes) -> list[Entry]:
    """Read what :func:`encode_entries` wrote; raises :class:`DecodeError`."""
    entries = []
    at = 0
    while at < len(data):
        if len(data) - at < _HEAD.size:
            raise DecodeError(f"an entry is cut at byte {at} of {len(data)}")
        index, term, timestamp, commands, memberships = _HEAD.unpack_from(data, at)
        middle = at + _HEAD.size + commands
        at = middle + memberships
        if at > len(data):
            raise DecodeError(f"the entry {index} is cut at byte {len(data)}")
        command = bytes(data[middle - commands : middle])
        membership = decode_membership(data[middle:at]) if memberships else None
        entries.append(Entry(term, index, command, membership, timestamp))
    return entries
