"""Byte encodings of Raft entries and memberships, used on disk and in our extensions of the wire protocol."""

from __future__ import annotations

import json
import struct
from typing import TYPE_CHECKING, Any, Final

from orbit_net._base.strict_json import read_json
from orbit_net._base.validation import invalid_argument
from orbit_net._transports.common.feature_settings import MAX_RAFT_MEMBERS
from orbit_net._transports.common.model.frozen import builder
from orbit_net._transports.group.entries import ENABLE, ENABLE_MARK
from orbit_net._transports.group.section import has_section
from orbit_net._transports.raft.core.membership import Membership, hinted, hints_of
from orbit_net._transports.raft.core.messages import Entry
from orbit_net.errors import ConfigurationError, DecodeError
from orbit_net.model import NodeId

if TYPE_CHECKING:
    from collections.abc import Iterable


_new_entry: Final = builder(Entry)

_HEAD: Final = struct.Struct("<QQqII")
"""Entry header: index, term, timestamp, command length, membership length."""
_MAX_LENGTH: Final = 1_000
"""Maximum length of a node name or address. They appear in logs and errors."""
_MAX_BYTES: Final = 1_048_576
"""Maximum size of an encoded membership: enough for 1,000 members with 500-byte names and addresses."""


def encode_membership(membership: Membership | None) -> bytes:
    """Encode a membership as JSON. None and an empty membership give empty bytes."""
    if membership is None or not membership.members:
        return b""
    fields = {
        "voters": sorted(membership.voters),
        "learners": sorted(membership.learners),
        "outgoing": sorted(membership.outgoing),
        "next_learners": sorted(membership.next_learners),
        "addresses": dict(membership.addresses),
        "cluster": membership.cluster,
        "hints": dict(hints_of(membership)),
    }
    return json.dumps({name: value for name, value in fields.items() if value}).encode()


def decode_membership(data: bytes) -> Membership | None:
    """Decode the output of :func:`encode_membership`. Raises :class:`DecodeError` for an invalid membership."""
    if data in (b"", b"{}", ENABLE_MARK):  # earlier releases wrote the second form
        return None
    try:
        if len(data) > _MAX_BYTES:
            raise ValueError(f"the encoded membership has {len(data)} bytes; the limit is {_MAX_BYTES}")
        return _membership(read_json(data.removeprefix(ENABLE_MARK)))
    except (ValueError, TypeError, AttributeError) as error:
        raise DecodeError(f"invalid membership {data[:100]!r}: {str(error)[:200]}") from error


def _membership(fields: dict[str, Any]) -> Membership:
    # Missing and unknown fields are allowed, because other versions may have written the log.
    addresses = {check_name(name): check_address(value) for name, value in fields.get("addresses", {}).items()}
    hints = {check_name(name): check_address(value) for name, value in fields.get("hints", {}).items()}
    cluster = fields.get("cluster", 0)
    if type(cluster) is not int or not 0 <= cluster < 1 << 64:
        raise ValueError("the cluster ID is not a 64-bit unsigned integer")
    membership = Membership(
        _names(fields.get("voters", [])),
        _names(fields.get("learners", [])),
        _names(fields.get("outgoing", [])),
        _names(fields.get("next_learners", [])),
        tuple(sorted(addresses.items())),
        cluster,
    )
    if not membership.voters:
        raise ValueError("the membership has no voter")
    if len(membership.members | addresses.keys() | hints.keys()) > MAX_RAFT_MEMBERS:
        raise ValueError(f"there are more than {MAX_RAFT_MEMBERS} members")
    return hinted(membership, hints.items())


def _names(names: Any) -> frozenset[str]:
    if not isinstance(names, list):
        raise TypeError(f"expected a list of members, got {type(names).__name__}")
    return frozenset(map(check_name, names))


def check_name(name: Any) -> str:
    """Return ``name`` if it is a valid node name. Raises :class:`ConfigurationError`."""
    if not isinstance(name, str) or len(name) > _MAX_LENGTH or not name.isprintable():
        raise invalid_argument("the name of a node", name, f"printable text of {_MAX_LENGTH} characters at most")
    NodeId.parse(name)
    return name


def check_address(address: Any) -> str:
    """Return ``address`` if the log can store it. Raises :class:`ConfigurationError`."""
    # The transport interprets the address, but none accepts spaces.
    if not isinstance(address, str) or len(address) > _MAX_LENGTH or not address.isprintable() or " " in address:
        raise invalid_argument(
            "the address of a node", address, f"printable text of {_MAX_LENGTH} characters at most, without blanks"
        )
    return address


def readable(membership: Membership) -> Membership:
    """Return ``membership`` if other nodes can decode it. Raises :class:`ConfigurationError`.

    An undecodable entry must not enter the log: followers would reject it, and so all later entries, for ever.
    """
    try:
        decode_membership(encode_membership(membership))
    except DecodeError as error:
        raise ConfigurationError(f"invalid cluster membership: {error.__cause__}") from error
    return membership


def membership_field(entry: Entry) -> bytes:
    """Return what an encoded entry has in the place of its membership."""
    return ENABLE_MARK if entry.command == ENABLE else encode_membership(entry.membership)


def snapshot_membership_field(membership: Membership, start: bytes) -> bytes:
    """Return what a snapshot whose data begins with the piece ``start`` has in the place of its membership."""
    encoded = encode_membership(membership)
    return ENABLE_MARK + encoded if has_section(start) else encoded


def encode_entries(entries: Iterable[Entry]) -> bytes:
    """Encode a sequence of entries."""
    parts: list[bytes] = []
    for entry in entries:
        membership = b"" if entry.membership is None and entry.command != ENABLE else membership_field(entry)
        parts += (
            _HEAD.pack(entry.index, entry.term, entry.timestamp, len(entry.command), len(membership)),
            entry.command,
            membership,
        )
    return b"".join(parts)


def decode_entries(data: bytes) -> list[Entry]:
    """Decode the output of :func:`encode_entries`. Raises :class:`DecodeError`."""
    entries = []
    at = 0
    while at < len(data):
        if len(data) - at < _HEAD.size:
            raise DecodeError(f"truncated Raft log entry header at byte {at} of {len(data)}")
        index, term, timestamp, commands, memberships = _HEAD.unpack_from(data, at)
        middle = at + _HEAD.size + commands
        at = middle + memberships
        if at > len(data):
            raise DecodeError(f"Raft log entry {index} is truncated at byte {len(data)}")
        command = bytes(data[middle - commands : middle])
        membership = decode_membership(data[middle:at]) if memberships else None
        entries.append(_new_entry(term, index, command, membership, timestamp, ()))
    return entries
