"""Encoding and decoding of rich error details (``grpc-status-details-bin``)."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING, Any, Final

import betterproto2
from grpclib.encoding.base import StatusDetailsCodecBase

from orbit_net._base.public import set_module
from orbit_net._rpc.codec.codec import Codec
from orbit_net._rpc.codec.foreign import foreign_name
from orbit_net.errors import CodecError, EncodeError
from orbit_net.proto.google.protobuf import Any as AnyMessage
from orbit_net.proto.google.rpc import (
    BadRequest,
    DebugInfo,
    ErrorInfo,
    Help,
    LocalizedMessage,
    PreconditionFailure,
    QuotaFailure,
    RequestInfo,
    ResourceInfo,
    RetryInfo,
)
from orbit_net.proto.google.rpc import Status as RichStatus

if TYPE_CHECKING:
    from collections.abc import Iterable

    from orbit_net.status import Status


_PREFIX: Final = "type.googleapis.com/"
_STANDARD: Final[tuple[type[Any], ...]] = (
    BadRequest,
    DebugInfo,
    ErrorInfo,
    Help,
    LocalizedMessage,
    PreconditionFailure,
    QuotaFailure,
    RequestInfo,
    ResourceInfo,
    RetryInfo,
)


@set_module("orbit_net.details")
class StatusDetailsCodec(StatusDetailsCodecBase):
    """A grpclib-style ``status_details_codec`` for channels and servers, with details as a list of messages.

    It converts the ``grpc-status-details-bin`` trailer. Servers use it by default. If a channel uses it,
    ``error.details`` is the list of messages; otherwise ``error.details`` is bytes and :attr:`RpcError.rich_details
    <orbit_net.errors.RpcError.rich_details>` has the list. ``types`` are message classes to decode in addition to the
    standard ones; any generated message can be encoded. Raises :class:`EncodeError` for a class whose protobuf name is
    unknown.
    """

    def __init__(self, types: Iterable[type[Any]] = ()) -> None:
        self._codec = Codec()
        self._types: dict[str, type[Any]] = {}
        for kind in (*_STANDARD, *types):
            self._types[_name(kind)] = kind

    def encode(self, status: Status, message: str | None, details: Any) -> bytes:
        """Return the serialized ``google.rpc.Status`` of an error.

        ``details`` is a message or a list of them, from betterproto2 or google.protobuf, or already packed as ``Any``.
        A complete :class:`RichStatus`, or its bytes, is sent unchanged.
        """
        if isinstance(details, bytes):
            return details
        if not isinstance(details, RichStatus):
            several = isinstance(details, (list, tuple))
            packed = [self.pack(detail) for detail in (details if several else [details])]
            details = RichStatus(code=status.value, message=message or "", details=packed)
        return self._codec.encode(details, RichStatus)

    def decode(self, status: Status, message: str | None, data: bytes) -> list[Any]:
        """Decode a serialized ``google.rpc.Status`` and return its error detail messages; none if it is malformed.

        A message that is malformed or of an unknown type stays an :class:`AnyMessage`.
        """
        try:
            rich: RichStatus = self._codec.decode(data, RichStatus)
        except CodecError:
            return []
        return [self.unpack(detail) for detail in rich.details]

    def pack(self, message: Any) -> AnyMessage:
        """Pack ``message`` into a ``google.protobuf.Any``."""
        if isinstance(message, AnyMessage):
            return message
        name = _name(type(message))
        return AnyMessage(type_url=_PREFIX + name, value=self._codec.encode(message, type(message)))

    def unpack(self, packed: AnyMessage) -> Any:
        """Return the message in ``packed``, or ``packed`` itself if its type is unknown or it is malformed."""
        kind = self._types.get(packed.type_url.rpartition("/")[2])
        # A newer server may send types that are unknown here.
        if kind is None:
            return packed
        try:
            return self._codec.decode(packed.value, kind)
        except CodecError:
            return packed

    def __repr__(self) -> str:
        return f"<StatusDetailsCodec of {len(self._types)} types>"


def _name(kind: type[Any]) -> str:
    """Return the full protobuf name of a generated class."""
    if name := foreign_name(kind):
        return name
    if issubclass(kind, betterproto2.Message):
        # A class does not know its own name, but its package's message pool does.
        pool = getattr(sys.modules.get(kind.__module__), "default_message_pool", None)
        if pool is not None and kind in pool.type_to_url:
            return str(pool.type_to_url[kind]).removeprefix(_PREFIX)
    raise EncodeError(
        f"cannot encode {kind.__name__} as status details: its protobuf name is unknown; pack it in an Any"
    )
