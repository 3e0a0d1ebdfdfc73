"""``google.api.HttpBody`` on REST routes: raw request and response bodies of any content type.

Further rules:

- If an upload's method streams its requests, the handler receives the body as one or more messages with up to 64 KiB of
  data each. Every message also has the fields that the URL sets. A streamed upload cannot have a ``content-encoding``.
- If the handler of a download fails midway, it is too late to send an error status, so the server cuts the response
  off. A proxy that uses HTTP/1.0 notices the truncation only if the handler has set ``content-length``. The reason is
  that in HTTP/1.0, complete and truncated responses both end with a closed connection.
- If the ``filename`` in a download's ``content-disposition`` header is not ASCII, the server also sends it as
  ``filename*``.
- For a HEAD request, the handler of a streamed download is cancelled when it yields its first data. To keep a HEAD
  request from reading the file at all, have the handler first yield an ``HttpBody`` that has only its ``content_type``.
- If a HEAD request matches both the ``get`` route of a streamed download and a ``custom`` route for HEAD, the
  ``custom`` route wins, so that no download is started. That holds even if the ``get`` route is more specific.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from orbit_net._rpc.codec.class_names import mismatch
from orbit_net._rpc.codec.codec import decode_steps
from orbit_net._rpc.codec.fields import fields_of, is_compilable
from orbit_net._rpc.codec.json.codec import dump_json
from orbit_net._rpc.server.web.cookies import escape
from orbit_net.errors import EncodeError, MessageTypeError

if TYPE_CHECKING:
    from orbit_net._rpc.codec.codec import AnyCodec
    from orbit_net._rpc.codec.steps import Steps
    from orbit_net._rpc.server.web.bindings import Binding
    from orbit_net._rpc.server.web.exchange import Exchange
    from orbit_net._rpc.server.web.schema import Field


_HTTP_BODY: Final = "google.api.HttpBody"


def is_upload(binding: Binding) -> bool:
    """Return whether a route's request body is an HttpBody."""
    return binding.has_body and _is_http_body(binding.method.request, binding.body)


def is_download(binding: Binding) -> bool:
    """Return whether a route's response body is an HttpBody."""
    return _is_http_body(binding.method.reply, binding.response_body)


def _is_http_body(message: str, field: Field | None) -> bool:
    return message == _HTTP_BODY if field is None else field.target == _HTTP_BODY and not field.repeated


class HttpBodyCodec:
    """The codec of one upload or download. ``rest`` converts the path, the query and a direction that is JSON."""

    def __init__(self, rest: AnyCodec, binding: Binding, exchange: Exchange) -> None:
        self._rest = rest
        self._binding = binding
        self._exchange = exchange

    def decode(self, data: bytes, message_type: Any) -> Any:
        """Return the request message for the body, or for one piece of it."""
        if not is_upload(self._binding):
            return self._rest.decode(data, message_type)
        content_type = (self._exchange.request.get(b"content-type") or b"").decode("latin-1")
        message = self._rest.decode(dump_json({"contentType": content_type}).encode(), message_type)
        _part(message, self._binding.body).data = data
        return message

    def _decode_steps(self, data: bytes, cls: Any) -> Steps:
        if is_upload(self._binding):
            return self.decode(data, cls)
        return (yield from decode_steps(self._rest, data, cls))

    def encode(self, message: Any, message_type: Any) -> bytes:
        """Return the bytes of a reply. The first reply sets the response's content type."""
        if not is_download(self._binding):
            return self._rest.encode(message, message_type)
        if not isinstance(message, message_type):
            raise MessageTypeError(*mismatch(message_type, message))
        if (body := _part(message, self._binding.response_body)) is None:
            return b""
        if not (isinstance(body.data, (bytes, bytearray, memoryview)) and isinstance(body.content_type, str)):
            raise EncodeError("an HttpBody takes bytes as its data and a str as its content_type")
        if not self._exchange.content_type:
            self._exchange.content_type = escape(body.content_type).strip().encode()
        return bytes(body.data)


def _part(message: Any, field: Field | None) -> Any:
    if field is None:
        return message
    known = fields_of(type(message)) if is_compilable(type(message)) else ()
    return getattr(message, next((each.name for each in known if each.proto_name == field.name), field.name))
