"""Errors of protobuf encoding and decoding that also derive from the exceptions that betterproto2 would raise."""

from __future__ import annotations

from json import JSONDecodeError

from orbit_net._base.log.escape import printable
from orbit_net.errors import DecodeError, EncodeError


class ElementLimitError(DecodeError):
    """A received message has more elements than ``Codec.max_elements``. It may well be valid."""


class SerializeError(EncodeError, ValueError, TypeError):
    """A message has a value that does not fit its field."""


class ParseError(DecodeError, ValueError):
    """The input is not a valid message."""


class JsonSyntaxError(ParseError, JSONDecodeError):
    """The input is not JSON."""


class UnknownFieldError(ParseError, KeyError):
    """A JSON object has a key that is not a field of the message."""

    def __str__(self) -> str:
        return printable(self.args[0])  # KeyError would quote it


class UnknownTypeError(ParseError, TypeError):
    """An ``Any`` holds a message whose class is not in the message pool."""
