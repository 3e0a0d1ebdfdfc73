"""The ProtoJSON codec of web calls."""

from __future__ import annotations

import json
from functools import lru_cache
from typing import TYPE_CHECKING, Any, Final

from grpclib.exceptions import GRPCError

from orbit_net._rpc.codec.failures import ElementLimitError
from orbit_net._rpc.codec.fields import is_compilable
from orbit_net._rpc.codec.foreign import foreign_from_dict, foreign_name, foreign_to_dict
from orbit_net._rpc.codec.functions import DEPTH
from orbit_net._rpc.codec.json_reader import from_loaded, load_json
from orbit_net._rpc.codec.json_writer import dict_writer
from orbit_net.errors import DecodeError, MessageTypeError
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import Callable


_SHOWN: Final = 512
"""Characters of a parser's error that go into a status. It may quote the input."""
_is_compilable: Final = lru_cache(maxsize=4_096)(is_compilable)

dump_json: Final = json.JSONEncoder(separators=(",", ":"), check_circular=False).encode
"""Return compact JSON, in ASCII."""


def has_json(message_type: Any) -> bool:
    """Return whether a class has a JSON form: it is a message of betterproto2, google.protobuf or protobuf-py."""
    return _is_compilable(message_type) or foreign_name(message_type) is not None


class JsonCodec:
    """Reads and writes ProtoJSON. Unknown fields are ignored, as in the binary format, so that schemas can evolve.

    ``max_elements`` bounds the values of one message, and with that the CPU time of decoding it.
    """

    __content_subtype__ = "json"

    def __init__(self, max_elements: int) -> None:
        self._max_elements = max_elements
        self._writers: dict[Any, Callable[[Any], Any]] = {}

    def encode(self, message: Any, message_type: Any) -> bytes:
        """Return the JSON of ``message``. Raises :class:`EncodeError`."""
        return dump_json(self.to_value(message, message_type)).encode()

    def to_value(self, message: Any, message_type: Any) -> Any:
        """Return the JSON of ``message`` as Python values. Raises :class:`EncodeError`."""
        if not isinstance(message, message_type):
            raise MessageTypeError(message_type.__name__, type(message).__name__)
        cls = type(message)
        write = self._writers.get(cls)
        if write is None:
            write = self._writers[cls] = dict_writer(cls) if _is_compilable(message_type) else foreign_to_dict
        return write(message)

    def decode(self, data: bytes, message_type: Any, amend: Callable[[Any], Any] | None = None) -> Any:
        """Return the message in ``data``, or in what ``amend`` returns for its parsed JSON.

        Raises :class:`ElementLimitError`, or for invalid input a GRPCError with INVALID_ARGUMENT: people write JSON by
        hand, and their errors must not look like failures of the server.
        """
        if len(data) > self._max_elements and _exceeds(data, self._max_elements):
            raise ElementLimitError(f"the JSON has more than {self._max_elements} elements")
        try:
            value = load_json(message_type, data.decode())
            if amend is not None:
                value = amend(value)
            if _is_compilable(message_type):
                return from_loaded(message_type, value)
            return foreign_from_dict(message_type, value, DEPTH, ignore_unknown=True)
        except (DecodeError, UnicodeDecodeError) as error:
            raise GRPCError(Status.INVALID_ARGUMENT, f"invalid request message: {str(error)[:_SHOWN]}") from error


def _exceeds(data: bytes, limit: int) -> bool:
    """Return whether a JSON text has more than ``limit`` values, without parsing it."""
    if _count(data) <= limit:
        return False
    # Punctuation inside strings does not count.
    bare = data.replace(b"\\\\", b"").replace(b'\\"', b"")
    # A value has at most four quotes, with its key.
    return bare.count(b'"') > 4 * limit or _count(b"".join(bare.split(b'"')[::2])) > limit


def _count(data: bytes) -> int:
    """Count the characters that precede an element of an array or an object."""
    return data.count(b",") + data.count(b"[") + data.count(b"{")
