"""Prints etcd responses in etcdctl's text or JSON format."""

from __future__ import annotations

import json
import sys
from base64 import b64encode
from dataclasses import fields, is_dataclass
from enum import Enum
from typing import TYPE_CHECKING, Any, Final

from orbit_net._base.log.escape import printable

if TYPE_CHECKING:
    from collections.abc import Iterable

    from orbit_net.proto.mvccpb import KeyValue


_NAMES: Final = {
    "id": "ID",
    "ttl": "TTL",
    "peer_ur_ls": "peerURLs",
    "client_ur_ls": "clientURLs",
    "is_learner": "isLearner",
}
"""The protocol's names of the fields that have another name in Python."""


def print_json(message: Any) -> None:
    """Print a message as one line, in which bytes are base64 and what is not set is left out."""
    print(json.dumps(_plain(message), separators=(",", ":")), flush=True)


def _plain(value: Any) -> Any:
    if isinstance(value, bytes):
        return b64encode(value).decode()
    if isinstance(value, Enum):
        return value.name
    if isinstance(value, list):
        return [_plain(one) for one in value]
    if not is_dataclass(value):
        return value
    plain: dict[str, Any] = {}
    for field in fields(value):
        one = getattr(value, field.name)
        if field.name.startswith("response_") and one is not None:  # etcdctl wraps the oneof's member
            return {"Response": {field.name: _plain(one)}}
        if one not in (None, 0, b"", "", []):
            plain[_NAMES.get(field.name, field.name)] = _plain(one)
    return plain


def print_pairs(pairs: Iterable[KeyValue]) -> None:
    """Print keys and values, each on a line of its own."""
    for pair in pairs:
        print_pair(pair)


def print_pair(pair: KeyValue, *, key: bool = True) -> None:
    """Print a key and its value on separate lines. With ``--keys-only`` the value line is empty."""
    if key:
        _print_bytes(pair.key)
    _print_bytes(pair.value)


def _print_bytes(data: bytes) -> None:
    if sys.stdout.isatty():  # escape control characters, which could act on the terminal
        print(printable(data.decode("utf-8", "backslashreplace"), "\n\t"))
        return
    sys.stdout.flush()
    sys.stdout.buffer.write(data + b"\n")
    sys.stdout.buffer.flush()
