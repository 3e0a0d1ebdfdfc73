"""Support for ``grpclib.events`` listeners and grpclib status details codecs on a server."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from grpclib.events import _DispatchServerEvents
from multidict import MultiDict

from orbit_net._base.validation import capable
from orbit_net._rpc.http2.metadata import encode_metadata
from orbit_net._rpc.interceptor import BuiltInInterceptor
from orbit_net.errors import EncodeError

if TYPE_CHECKING:
    from grpclib.const import Status

    from orbit_net._rpc.http2.header_block import Field
    from orbit_net._rpc.http2.metadata import Metadata, MetadataLike


class ServerEvents(BuiltInInterceptor):
    """The built-in interceptor of a server. It also encodes status details with a grpclib-style ``codec``."""

    __slots__ = ("_codec",)

    def __init__(self, codec: Any = None) -> None:
        capable("status_details_codec", codec, ("encode",))
        super().__init__(_DispatchServerEvents())
        self._codec = codec

    @property
    def has_standard_details(self) -> bool:
        """Whether status details are a ``google.rpc.Status``. The clients of a custom codec could not read one."""
        from grpclib.encoding.proto import ProtoStatusDetailsCodec  # noqa: PLC0415 - only needed under overload

        from orbit_net._rpc.details import StatusDetailsCodec  # noqa: PLC0415 - loads the google.rpc messages

        return self._codec is None or isinstance(self._codec, StatusDetailsCodec | ProtoStatusDetailsCodec)

    async def dispatch_request(self, call: Any, handler: Any, content_type: str) -> tuple[Metadata, Any]:
        """Dispatch ``RecvRequest`` for a ``ServerStream``, and return the metadata and the handler to use."""
        metadata, handler = await self.dispatch.recv_request(
            call.metadata,
            handler,
            method_name=call.method,
            deadline=call.deadline,
            content_type=content_type,
            user_agent=call.user_agent,
            peer=call.peer,
        )
        return metadata, handler

    async def dispatch_initial_metadata(self, metadata: MetadataLike | None) -> MetadataLike | None:
        """Dispatch ``SendInitialMetadata``, and return the metadata to send."""
        changed: tuple[MetadataLike] = await self.dispatch.send_initial_metadata(MultiDict(metadata or ()))
        return changed[0]

    async def dispatch_trailing_metadata(
        self, metadata: MetadataLike | None, status: Status, message: str | None, details: Any
    ) -> list[Field]:
        """Dispatch ``SendTrailingMetadata``, and return the fields to send."""
        (changed,) = await self.dispatch.send_trailing_metadata(
            MultiDict(metadata or ()), status=status, status_message=message, status_details=details
        )
        return encode_metadata(changed)

    def encode_details(self, status: Status, message: str | None, details: Any) -> bytes | None:
        """Return status details as bytes; raises :class:`EncodeError` for what is neither bytes nor messages."""
        # Details forwarded from another service are already bytes.
        if details is None or (self._codec is None and isinstance(details, bytes)):
            return details
        if self._codec is None:
            from orbit_net._rpc.details import StatusDetailsCodec  # noqa: PLC0415 - loads the google.rpc messages

            self._codec = StatusDetailsCodec()
        encoded = self._codec.encode(status, message, details)
        if not isinstance(encoded, bytes):
            raise EncodeError(f"the codec encoded status details as {type(encoded).__name__}, not bytes")
        return encoded
