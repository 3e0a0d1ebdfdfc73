"""The format of system requests and system entries.

Each is a JSON array of a format mark, a random ID, a kind and its fields. It starts with a space, which no encoded
``RaftCommand`` does. A member proposes a request, and the leader appends an entry with the same ID in its place.

======== ============= ==========================================================================================
request  fields        entry
======== ============= ==========================================================================================
enable                 ``enable``
request  key, value    ``writes``: whether it has succeeded, the result, the writes and a *stamp*
many     parts         ``writes`` of the first parts (see :mod:`.shared_entry`), and their receipts if any
command  key, command  ``command``: a stamp, whether an earlier entry may have used the key, and the command
token    lock, nodes   ``writes`` of the row ``token`` and of the lock's queue, with that token as the result
queue    lock, node    ``writes`` of the lock's queue
keyed                  ``repeat``: the index and the result of the first entry; or ``refusal``: a verdict, a reason
======== ============= ==========================================================================================

A stamp has a key's name and fingerprint, the key time and the key's expiry, both in milliseconds. Before an entry with
a stamp, the leader may append ``writes`` of its own, for the row of :mod:`.clock`.

A *part* is a key and a value. The receipts of a shared entry are a sixth field: a format mark, the key time, and
the name, the fingerprint, the expiry and the result of each key.

If a key has further digests, they follow the JSON on a line of their own: that of its request, of an entry with its
stamp, and of the result in its receipt. A request then has a line for each part. 0.14.0 reads only the JSON, so it
compares the fingerprints alone, and works with all three.
"""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Any, Final

from orbit_net._base.strict_json import read_own_json, write_unicode_json

if TYPE_CHECKING:
    from orbit_net._transports.common.idempotency import IdempotencyKey

MARK: Final = b' ["orbit '
"""The start of a request or an entry of any format."""
_HEAD: Final = ' ["orbit 1","'
_ID_BYTES: Final = 12
_ID_END: Final = len(_HEAD) + 2 * _ID_BYTES
ENVELOPE: Final = _ID_END + 64
"""The most bytes that a request adds to its parts, or a shared entry to its outcomes, writes and receipts."""
RECEIPTS: Final = "receipts 2"
DIGESTS: Final = "\ndigests 1 "
"""Precedes a key's further digests, and has their format."""
_DIGESTS: Final = DIGESTS.encode()
_UNKEYED: Final = ord("+")
_KEYED: Final = ord("*")
"""The first bytes of a part. It never leaves its member in this form."""


def new_id() -> str:
    """Return the ID for a request."""
    return os.urandom(_ID_BYTES).hex()


def encode(identity: str, *fields: Any) -> bytes:
    """Return the request or the entry with an ID, a kind and its fields."""
    return f'{_HEAD}{identity}",{write_unicode_json(fields, may_be_deep=False)[1:]}'.encode()


def digests_line(key: IdempotencyKey) -> str:
    """Return the line with a key's further digests, or nothing if it has none."""
    return DIGESTS + key.digests if key.digests else ""


def digests_in(data: bytes) -> list[str]:
    """Return the further digests of each part of a request, or nothing if no part has any."""
    _, *lines = data.split(_DIGESTS)
    return [line.decode() for line in lines]


def encode_part(key: IdempotencyKey | None, value: Any) -> bytes:
    """Return the part for a request that the leader is to evaluate."""
    if key is None:
        return f"+{write_unicode_json((None, value), may_be_deep=False)}".encode()
    text = write_unicode_json(((key.name, key.fingerprint, key.ttl), value), may_be_deep=False)
    return f"*{text}{digests_line(key)}".encode()


def may_share(command: bytes, *, shares_keys: bool) -> bool | None:
    """Return whether a part may share an entry, or None for a command that is no part."""
    if command[0] == _UNKEYED:
        return True
    return shares_keys if command[0] == _KEYED else None


def request_of(parts: list[bytes]) -> bytes:
    """Return the request for one or more parts."""
    head = f'{_HEAD}{new_id()}",'.encode()
    if len(parts) == 1:
        return b'%b"request",%b' % (head, parts[0][2:])
    values = b",".join([part[1:] for part in parts])
    if _DIGESTS not in values:
        return b'%b"many",null,[%b]]' % (head, values)
    split = [part[1:].partition(_DIGESTS) for part in parts]
    values = b",".join([value for value, _, _ in split])
    lines = b"".join([_DIGESTS + digests for _, _, digests in split])
    return b'%b"many",null,[%b]]%b' % (head, values, lines)


def decode(data: bytes) -> list[Any]:
    """Return the ID, the kind and the fields. Raises :class:`ValueError`, also for another format."""
    text = data.decode()
    if not text.startswith(_HEAD):
        raise ValueError("it has an unknown format")
    try:
        fields: list[Any] = read_own_json(text[1:])
    except (StopIteration, RecursionError):
        raise ValueError("it is not JSON") from None
    return fields[1:]


def is_keyed_command(request: bytes) -> bool:
    """Return whether a system request carries a command for the state machine."""
    return request.startswith(b'","command"', _ID_END)


def identity_of(command: bytes) -> bytes:
    """Return what a proposed command has in common with its entry: the ID of a system request, or else all of it."""
    return command[:_ID_END] if command.startswith(MARK) else command


ENABLE: Final = encode("00" * _ID_BYTES, "enable")
"""The first system entry of a log. It shows that every member has reported that it can apply such entries."""
LEADERS_ID: Final = "ff" * _ID_BYTES
"""The ID of an entry that no request has asked for."""
ENABLE_MARK: Final = b"1"
"""Stands in the place of that entry's membership, on disk and on the wire. 0.12.0 cannot decode it, and so refuses a
log in which it would take system entries for the program's commands. It also precedes the membership of a snapshot
that has a system section, which a state machine of 0.12.0 could take for its own data."""
