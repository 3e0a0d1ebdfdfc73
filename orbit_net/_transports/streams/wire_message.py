"""Serializes the messages that carry actor invocations between nodes, with a fast path for common ones."""

from __future__ import annotations

from copy import copy, deepcopy
from typing import TYPE_CHECKING, Any, Final, Self

from orbit_net._rpc.codec.codec import decode_steps
from orbit_net._transports.streams.fast_codec import read_batch, read_short, written_batch, written_short
from orbit_net.codec import Codec
from orbit_net.model import Failure, Invocation, Message, MessageConverter
from orbit_net.proto.orbit.shared import MessageProto

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit_net._rpc.codec.steps import Steps
    from orbit_net.client import ClientStream
    from orbit_net.model import Content, NodeId, Target
    from orbit_net.proto.orbit.shared import InvocationRequestProto
    from orbit_net.server import ServerStream


_CODEC: Final = Codec()
_NOTHING: Final = Failure("withdrawn")
_NO_REQUEST: Final = -1
"""The ID of a batch, which a link gives to no request."""


class WireMessage:
    """A :class:`~orbit_net.model.Message` with the additional fields of ``MessageProto``.

    It encodes and decodes itself once :func:`writer_for` has made it a stream's message type.
    """

    __slots__ = (
        "attempts",
        "batch",
        "client",
        "content",
        "lease",
        "message_id",
        "source",
        "target",
        "timeout_ms",
        "withdrawn",
    )

    def __init__(
        self,
        message_id: int,
        content: Content,
        source: NodeId | None,
        target: Target | None,
        attempts: int = 0,
        timeout_ms: int = 0,
        lease: int = 0,
        client: str = "",
        *,
        withdrawn: bool = False,
    ) -> None:
        self.message_id = message_id
        self.content = content
        self.source = source
        self.target = target
        self.attempts = attempts
        self.timeout_ms = timeout_ms
        self.lease = lease
        self.client = client
        self.withdrawn = withdrawn
        self.batch = ""

    @classmethod
    def withdrawal(cls, message_id: int) -> Self:
        """Return the message that cancels a request. Its ``content`` is a placeholder and is not sent."""
        return cls(message_id, _NOTHING, None, None, withdrawn=True)

    @classmethod
    def of_batch(cls, text: str) -> Self:
        """Return the message that has only the text of several invocations or results; see :mod:`.batches`."""
        message = cls(_NO_REQUEST, _NOTHING, None, None)
        message.batch = text
        return message

    @classmethod
    def from_proto(cls, proto: MessageProto) -> Self:
        """Convert a protobuf message. Raises :class:`DecodeError` if it is invalid."""
        if proto.withdrawn:
            return cls.withdrawal(proto.message_id)
        read = MessageConverter.from_proto(proto)
        also = proto.timeout_ms, proto.lease, proto.client
        return cls(read.message_id, read.content, read.source, read.target, read.attempts, *also)

    def to_proto(self) -> MessageProto:
        """Return the protobuf message."""
        if self.withdrawn:
            return MessageProto(message_id=self.message_id, withdrawn=True)
        message = Message(self.message_id, self.content, self.source, self.target, self.attempts)
        proto = MessageConverter.to_proto(message)
        proto.timeout_ms, proto.lease, proto.client = self.timeout_ms, self.lease, self.client
        return proto

    @classmethod
    def FromString(cls, data: bytes) -> Self | MessageProto:  # noqa: N802 - the name that codecs call
        """Decode a message; pass the result to :func:`opened`. Raises :class:`DecodeError` for invalid protobuf."""
        parts = read_short(data)
        if parts is not None:
            return cls(*parts)
        if (text := read_batch(data)) is not None:
            return cls.of_batch(text)
        proto: MessageProto = _CODEC.decode(data, MessageProto)
        return proto

    @classmethod
    def _from_string_steps(cls, data: bytes) -> Steps:
        parts = read_short(data)
        if parts is not None:
            return cls(*parts)
        if (text := read_batch(data)) is not None:
            return cls.of_batch(text)
        return (yield from decode_steps(_CODEC, data, MessageProto))

    def SerializeToString(self) -> bytes:  # noqa: N802 - as above
        """Encode the message. Raises :class:`EncodeError` or :class:`ValueError` for text that protobuf cannot
        encode.
        """
        if self.batch:
            return written_batch(self.batch)
        data = written_short(
            self.message_id,
            self.content,
            self.source,
            self.target,
            self.attempts,
            self.timeout_ms,
            self.lease,
            self.client,
        )
        return _CODEC.encode(self.to_proto(), MessageProto) if data is None else data

    def __repr__(self) -> str:
        return f"<WireMessage {self.message_id} of {self.source} to {self.target}: {self.content}>"


class DecodedMessage(WireMessage):
    """A received message that keeps its protobuf form, which may have fields that the model lacks.

    The fast codec rejects such fields, so a message that it has read can be rebuilt from the model instead.
    """

    __slots__ = ("_proto",)

    _proto: MessageProto

    @classmethod
    def from_proto(cls, proto: MessageProto) -> Self:
        """Convert a protobuf message, and keep it. Raises :class:`DecodeError` if it is invalid."""
        message = super().from_proto(proto)
        message._keep(proto)  # noqa: SLF001 - an object of this class
        return message

    def _keep(self, proto: MessageProto) -> None:
        self._proto = proto
        if isinstance(self.content, Invocation):
            # The memory quota counts only the pairs that the model has accepted.
            self._request().context = dict(self.content.context)

    def _request(self) -> InvocationRequestProto:
        content = self._proto.content
        assert content is not None
        assert content.invocation_request is not None
        return content.invocation_request

    def request_with(self, arguments: str) -> InvocationRequestProto:
        """Return the message's invocation as it has arrived, except for its ``arguments``."""
        request = copy(self._request())
        request.arguments = arguments
        return request

    def to_proto(self) -> MessageProto:
        """Return a copy of the message that has arrived."""
        return deepcopy(self._proto)


def opened(message: WireMessage | MessageProto) -> WireMessage:
    """Return a received message as a :class:`WireMessage`. Raises :class:`DecodeError` if it is invalid."""
    return message if isinstance(message, WireMessage) else DecodedMessage.from_proto(message)


def writer_for(stream: ClientStream[Any, Any] | ServerStream[Any, Any]) -> Callable[[WireMessage], Any]:
    """Switch ``stream`` to :class:`WireMessage` if possible, and return the converter for outgoing messages.

    A stream whose messages an interceptor observes keeps the protobuf type.
    """
    return _itself if stream.retype(WireMessage) else WireMessage.to_proto


def is_retyped(writer: Callable[[WireMessage], Any]) -> bool:
    """Return whether the stream for which :func:`writer_for` has returned ``writer`` was switched."""
    return writer is _itself


def _itself(message: WireMessage) -> WireMessage:
    return message
