"""Events of a channel in the shape of grpclib's."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Any, Final

import anyio
from grpclib.events import _DispatchChannelEvents
from grpclib.metadata import Deadline

from orbit_net._base.aio.user_errors import reraise_fatal
from orbit_net._base.validation import capable
from orbit_net._rpc.http2.metadata import decode_metadata, encode_metadata

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit_net._rpc.client.response import Outcome
    from orbit_net._rpc.http2.header_block import Field
    from orbit_net._rpc.http2.metadata import Metadata


_log: Final = logging.getLogger("orbit_net.client")


class GrpclibEvents:
    """Shows the calls of a channel to those who listen, and decodes the details of a status as grpclib does.

    ``dispatch`` is what ``grpclib.events.listen`` finds on a channel as ``__dispatch__``. ``listeners`` is empty unless
    that was used, and stays the same object: calls keep it, because they ask it for each message.
    """

    __slots__ = ("_content_type", "_status_details_codec", "dispatch", "listeners")

    def __init__(self, content_type: bytes, status_details_codec: Any = None) -> None:
        capable("status_details_codec", status_details_codec, ("decode",))
        self.dispatch = _DispatchChannelEvents()
        self.listeners = self.dispatch._listeners  # noqa: SLF001 - grpclib.events has no public question for it
        self._content_type = content_type
        self._status_details_codec = status_details_codec

    async def dispatch_request(self, path: str, fields: Sequence[Field], deadline: float | None) -> Sequence[Field]:
        """Show a request to the listeners, who may change its metadata."""
        # grpclib's deadline is in the time of ``time.monotonic``, ours in that of the
        # event loop, which a test may have changed.
        converted = None if deadline is None else Deadline.from_timeout(deadline - anyio.current_time())
        (metadata,) = await self.dispatch.send_request(
            decode_metadata(fields),
            method_name=path,
            deadline=converted,
            content_type=self._content_type.decode(),
        )
        return encode_metadata(metadata)

    async def dispatch_message(self, message: Any) -> Any:
        """Show a message that is being sent to the listeners, who may replace it."""
        (message,) = await self.dispatch.send_message(message)
        return message

    async def dispatch_reply(self, message: Any) -> Any:
        """Show a received message to the listeners, who may replace it."""
        (message,) = await self.dispatch.recv_message(message)
        return message

    async def dispatch_initial_metadata(self, metadata: Metadata) -> Metadata:
        """Show the metadata of response headers to the listeners, who may change it."""
        (metadata,) = await self.dispatch.recv_initial_metadata(metadata)
        return metadata

    async def dispatch_trailing_metadata(self, metadata: Metadata, outcome: Outcome) -> Metadata:
        """Show the metadata of trailers, and the outcome, to the listeners, who may change the metadata."""
        (metadata,) = await self.dispatch.recv_trailing_metadata(
            metadata,
            status=outcome.status,
            status_message=outcome.message,
            status_details=self.decode_details(outcome),
        )
        return metadata

    def decode_details(self, outcome: Outcome) -> Any:
        """Return the status details: bytes, or what the status details codec makes of them; None where it fails."""
        codec = self._status_details_codec
        if outcome.details is None or codec is None:
            return outcome.details
        try:
            return codec.decode(outcome.status, outcome.message, outcome.details)
        except BaseException as error:  # noqa: BLE001 - a user's codec, and a peer's bytes: the status is worth more
            reraise_fatal(error)
            _log.exception("the status details of a call that ended with %s cannot be decoded", outcome.status.name)
            return None
