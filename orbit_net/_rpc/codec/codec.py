"""The codec of a channel or a server: what it must be, the compiled one, and the one that asks the messages."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING, Any, Final, Protocol

from orbit_net._base.public import set_module
from orbit_net.errors import ConfigurationError, DecodeError, EncodeError, MessageTypeError
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import Callable
    from types import ModuleType


_ELEMENTS: Final = 100_000
"""Elements of one message at most, where nobody has said otherwise."""
_USUAL_SIZE: Final = 4_194_304
"""The size limit in bytes that ``_ELEMENTS`` goes with."""


@set_module("orbit_net.codec")
class AnyCodec(Protocol):
    """What a channel or a server needs to know about messages; grpclib's codecs fit as well.

    A codec may have ``__content_subtype__``: it is written after ``application/grpc+``; without it, or when it is
    ``proto``, the content type is plain ``application/grpc``, which every peer reads as protobuf.
    """

    def encode(self, message: Any, message_type: Any) -> bytes:
        """Return the bytes of ``message``."""
        ...

    def decode(self, data: bytes, message_type: Any) -> Any:
        """Return the message of ``message_type`` that ``data`` holds."""
        ...


@set_module("orbit_net.codec")
class MessageCodec:
    """Protobuf messages by their own methods: betterproto2, betterproto and google.protobuf classes alike.

    All three write by ``SerializeToString`` and read by ``FromString``. Raises :class:`MessageTypeError`, which is an
    :class:`EncodeError`, for an object that is not of the expected type and :class:`DecodeError` for bytes that do not
    parse.
    """

    __content_subtype__ = "proto"

    def encode(self, message: Any, message_type: Any) -> bytes:
        """Return the bytes of ``message``, which must be an instance of ``message_type``."""
        _check_type(message, message_type)
        try:
            data: bytes = message.SerializeToString()
        except Exception as error:
            raise EncodeError(f"{type(message).__name__} cannot be encoded: {error}") from error
        return data

    def decode(self, data: bytes, message_type: Any) -> Any:
        """Return a new ``message_type`` read from ``data``."""
        try:
            return message_type.FromString(data)
        except Exception as error:
            raise DecodeError(f"{len(data)} bytes are not a valid {message_type.__name__}: {error}") from error


@set_module("orbit_net.codec")
class Codec:
    """Protobuf for betterproto2's classes by functions compiled for each; other classes by their own methods.

    The first message of a class costs some milliseconds; the class keeps what was compiled for it. Messages from
    ``orbit-net gen`` use the same functions for ``bytes(message)`` and ``parse``. Where betterproto2's own methods
    depart from the specification of protobuf, the codec follows the specification.

    A Python value that does not fit its field, a missing required field or a second member of a oneof raises
    :class:`EncodeError` with the path of the field, a message of another class :class:`MessageTypeError`, and invalid
    input :class:`DecodeError` with the offset in bytes and the path. A hundred messages may be nested, groups and map
    entries included, as in google's parsers. Timestamps and Durations keep their nanoseconds; one that is out of range
    can be forwarded, and raises :class:`DecodeError` where it is used.

    ``max_elements`` bounds what one message may cost, since time goes by elements and not by bytes: 4 MiB, the default
    limit of a received message, hold 2 million empty messages, or 5 seconds. An element is a field, wherever it is
    nested, also in an unknown group; one more for each sixteen fields of the class of a message, since each must be
    set; a packed enum value; four packed numbers, where one of the field takes two bytes or more. Packed numbers of
    one byte or of fixed width, strings and bytes cost nothing beside: Python copies them at once, 4 MiB in 70 ms or
    less. Measured at the default of 100,000 with 4 MiB of the worst of each kind, until all is read or refused: empty
    messages 30 ms (of a class with 27 fields 110 ms), unknown fields 45 ms, map entries 94 ms, one-byte packed
    fields 17 ms, packed numbers of two bytes 50 ms (400,000 of them), unknown enum numbers 85 ms, timestamps 135 ms;
    damage at the end, which is looked for a second time, 170 ms. Messages of up to 32 KiB are not counted.

    A channel or a server that is given no codec allows 100,000 elements for each 4 MiB of its ``max_receive_message``,
    and never fewer. A message with more ends its call with RESOURCE_EXHAUSTED.
    """

    __content_subtype__ = "proto"

    def __init__(self, *, max_elements: int = _ELEMENTS) -> None:
        if max_elements < 1:
            raise ConfigurationError(f"max_elements is {max_elements!r}; it must be at least 1")
        self.max_elements = max_elements
        self._usual_elements = _ELEMENTS
        self._encoders: dict[Any, Callable[[Any], bytes]] = {}
        self._decoders: dict[Any, Callable[..., Any]] = {}
        self._others = MessageCodec()
        _functions()  # loaded now, if there will be messages for it, and not in the first call

    @property
    def is_usual(self) -> bool:
        """Whether it is the one of everybody who names none: then another one like it does the same."""
        return type(self) is Codec and self.max_elements == self._usual_elements

    def encode(self, message: Any, message_type: Any) -> bytes:
        """Return the bytes of ``message``, which must be an instance of ``message_type``."""
        if message.__class__ is not message_type:
            _check_type(message, message_type)
        encode = self._encoders.get(message_type)
        if encode is None:
            encode = self._encoders[message_type] = self._encoder(message_type)
        try:
            return encode(message)
        except EncodeError:
            raise
        except Exception as error:
            from orbit_net._rpc.codec.functions import encode_error  # noqa: PLC0415 - as below; here it is loaded

            raise encode_error(message, error) from error

    def decode(self, data: bytes, message_type: Any) -> Any:
        """Return a new ``message_type`` read from ``data``."""
        decode = self._decoders.get(message_type)
        if decode is None:
            decode = self._decoders[message_type] = self._decoder(message_type)
        return decode(data)

    def _encoder(self, cls: Any) -> Callable[[Any], bytes]:
        functions = _functions()
        encode: Callable[[Any], bytes] | None = None if functions is None else functions.compiled_encoder(cls)
        return encode or (lambda message: self._others.encode(message, cls))

    def _decoder(self, cls: Any) -> Callable[[bytes], Any]:
        functions = _functions()
        decode = None if functions is None else functions.compiled_decoder(cls, self.max_elements)
        return decode or (lambda data: self._others.decode(data, cls))


def default_codec(max_message: int) -> Codec:
    """Return the codec for received messages of up to ``max_message`` bytes: its element limit grows with that size."""
    codec = Codec(max_elements=max(_ELEMENTS, _ELEMENTS * max_message // _USUAL_SIZE))
    codec._usual_elements = codec.max_elements  # noqa: SLF001 - a constructor in all but name
    return codec


def decode_failure(what: str, error: Exception) -> tuple[Status, str]:
    """Return the status and the text of a call whose message, ``what``, a codec has rejected with ``error``."""
    from orbit_net._rpc.codec.failures import ElementLimitError  # noqa: PLC0415 - it loads json

    if isinstance(error, ElementLimitError):
        remedy = "raise max_receive_message, or pass Codec(max_elements=...)"
        return Status.RESOURCE_EXHAUSTED, f"{what} is too large: {error}; {remedy}"
    return Status.INTERNAL, f"{what} is broken: {error}"


def _functions() -> ModuleType | None:
    """Return the module that compiles message classes of betterproto2; None while nobody can have any."""
    if "betterproto2" not in sys.modules:
        return None
    from orbit_net._rpc.codec import functions  # noqa: PLC0415 - betterproto2 is slow to load, and not everybody's

    return functions


def _check_type(message: Any, message_type: Any) -> None:
    if isinstance(message, message_type):
        return
    expected, given = message_type.__name__, type(message).__name__
    if expected == given:
        expected, given = (f"{cls.__module__}.{cls.__qualname__}" for cls in (message_type, type(message)))
    raise MessageTypeError(expected, given)


def content_type_of(codec: AnyCodec) -> bytes:
    """Return the content type that a codec's messages travel under."""
    subtype = getattr(codec, "__content_subtype__", "proto")
    return b"application/grpc" if subtype == "proto" else f"application/grpc+{subtype}".encode()
