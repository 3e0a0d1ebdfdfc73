"""Support for ``grpclib.events`` listeners and grpclib status details codecs on a channel."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Any, Final

import anyio
from grpclib.events import _DispatchChannelEvents
from grpclib.metadata import Deadline

from orbit_net._base.aio.user_errors import reraise_fatal
from orbit_net._base.validation import capable
from orbit_net._rpc.http2.metadata import decode_metadata, replace_metadata
from orbit_net._rpc.interceptor import BuiltInInterceptor

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit_net._rpc.client.response import Outcome
    from orbit_net._rpc.http2.header_block import Field
    from orbit_net._rpc.http2.metadata import Metadata


_log: Final = logging.getLogger("orbit_net.client")


class GrpclibEvents(BuiltInInterceptor):
    """The built-in interceptor of a channel. It also decodes status details, as grpclib does."""

    __slots__ = ("_content_type", "_status_details_codec")

    def __init__(self, content_type: bytes, status_details_codec: Any = None) -> None:
        capable("status_details_codec", status_details_codec, ("decode",))
        super().__init__(_DispatchChannelEvents())
        self._content_type = content_type
        self._status_details_codec = status_details_codec

    async def dispatch_request(self, path: str, fields: Sequence[Field], deadline: float | None) -> Sequence[Field]:
        """Dispatch ``SendRequest``, and return the metadata as the listeners changed it."""
        # grpclib's deadlines use time.monotonic(); ours use the event loop's clock, which may be virtual.
        converted = None if deadline is None else Deadline.from_timeout(deadline - anyio.current_time())
        (metadata,) = await self.dispatch.send_request(
            decode_metadata(fields),
            method_name=path,
            deadline=converted,
            content_type=self._content_type.decode(),
        )
        return replace_metadata(fields, metadata)

    async def dispatch_initial_metadata(self, metadata: Metadata) -> Metadata:
        """Dispatch ``RecvInitialMetadata``, and return the metadata as the listeners changed it."""
        changed: tuple[Metadata] = await self.dispatch.recv_initial_metadata(metadata)
        return changed[0]

    async def dispatch_trailing_metadata(self, metadata: Metadata, outcome: Outcome) -> Metadata:
        """Dispatch ``RecvTrailingMetadata``, and return the metadata as the listeners changed it."""
        changed: tuple[Metadata] = await self.dispatch.recv_trailing_metadata(
            metadata,
            status=outcome.status,
            status_message=outcome.message,
            status_details=self.decode_details(outcome),
        )
        return changed[0]

    def decode_details(self, outcome: Outcome) -> Any:
        """Return the status details: decoded if the channel has a codec for them (None if that fails), else bytes."""
        codec = self._status_details_codec
        if outcome.details is None or codec is None:
            return outcome.details
        try:
            return codec.decode(outcome.status, outcome.message, outcome.details)
        except BaseException as error:  # noqa: BLE001 - bad details must not hide the status
            reraise_fatal(error)
            _log.exception("failed to decode the status details of a call that ended with %s", outcome.status.name)
            return None
