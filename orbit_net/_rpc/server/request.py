"""Parsing and validation of gRPC request headers. Sans-IO; the result is cached per header block.

Source: PROTOCOL-HTTP2, "Requests". The error responses follow grpc-go.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final

from grpclib.const import Cardinality, Handler
from grpclib.exceptions import GRPCError

from orbit_net._rpc.http2.compression import accepted_by
from orbit_net._rpc.http2.grpc_timeout import decode_timeout
from orbit_net._rpc.http2.metadata import NODE_TOKEN, check_binary, decode_metadata
from orbit_net._rpc.http2.non_grpc_body import is_grpc
from orbit_net._rpc.overload.shedding import is_essential
from orbit_net._rpc.server.runner import run_routed
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import Mapping

    from orbit_net._rpc.http2 import HeaderBlock
    from orbit_net._rpc.http2.metadata import Metadata
    from orbit_net._rpc.server.settings import ServerSettings
    from orbit_net._rpc.server.stream import RequestHeaders


@dataclass(frozen=True, slots=True)
class Rejection:
    """The response to a request that reaches no handler."""

    status: Status
    message: str
    http_status: int = 200


@dataclass(slots=True)
class RequestHead:
    """The parsed headers of a request, or its ``rejection``.

    ``encoding`` is the request's compression, ``accepts`` are the encodings that the client can read, and
    ``compression`` is the server's default if the client accepts it. Timeout and metadata are kept elsewhere, so that
    requests which differ only in their timeout or text metadata share one instance.
    """

    path: str
    handler: Handler | None = None
    content_type: str = ""
    user_agent: str | None = None
    encoding: str | None = None
    accepts: frozenset[str] = frozenset()
    compression: str | None = None
    previous_attempts: int = 0
    rejection: Rejection | None = None
    defers_headers: bool = False
    """Whether reading a streamed request does not send the response headers."""
    has_token: bool = False
    """Whether a native request has a node's token."""
    is_essential: bool = field(init=False)

    def __post_init__(self) -> None:
        self.is_essential = is_essential(self.path)


def metadata_of(block: RequestHeaders) -> Metadata:
    """Return a request's metadata, decoded on first use. Do not modify it: equal requests share it."""
    if block.metadata is None:
        block.metadata = decode_metadata(block.fields)
    metadata: Metadata = block.metadata
    return metadata


def read_request(
    block: HeaderBlock,
    handlers: Mapping[str, Handler],
    settings: ServerSettings,
    *,
    custom_codec: bool = False,
    routed: bool = False,
) -> RequestHead:
    """Parse request headers. Content subtypes other than protobuf are accepted only with a ``custom_codec``.

    If the server is ``routed``, an unknown method is left to its router.
    """
    path = block.pseudo[b":path"].decode("latin-1")
    content_type = block.get(b"content-type") or b""
    handler = handlers.get(path, NO_HANDLER if routed or settings.hide_methods else None)
    has_token = block.get(NODE_TOKEN) is not None
    rejection = _reject(block, content_type, path, handler, settings)
    if rejection is None and not custom_codec:
        rejection = _reject_subtype(content_type)
    if rejection is not None:
        return RequestHead(path, handler, rejection=rejection, has_token=has_token)
    user_agent = block.get(b"user-agent")
    accepts = accepted_by(block.get(b"grpc-accept-encoding"))
    try:
        # Reject a malformed timeout instead of ignoring it: the client relies on it.
        if block.timeout is None and (timeout := block.get(b"grpc-timeout")) is not None:
            decode_timeout(timeout)
        if block.may_be_binary:
            check_binary(block.fields)
    except ValueError as error:
        return RequestHead(path, handler, rejection=Rejection(Status.INTERNAL, str(error)), has_token=has_token)
    return RequestHead(
        path,
        handler,
        content_type.decode("latin-1"),
        None if user_agent is None else user_agent.decode("latin-1"),
        block.encoding,
        accepts,
        settings.compression if settings.compression in accepts else None,
        parse_count(block.get(b"grpc-previous-rpc-attempts")),
        has_token=has_token,
    )


def parse_count(value: bytes | None) -> int:
    """Parse a small integer. Return 0 if it is missing or malformed, which must not fail the call."""
    return int(value) if value is not None and value.isdigit() and len(value) <= 9 else 0


def _reject(
    block: HeaderBlock, content_type: bytes, path: str, handler: Handler | None, settings: ServerSettings
) -> Rejection | None:
    # Non-gRPC requests get an HTTP error (405, 415; gRPC over HTTP/2, "Requests") and the rest a gRPC status. An
    # unknown method takes precedence over an unknown encoding.
    if block.size > settings.max_header_list:
        text = f"{block.size} bytes of headers are more than the limit of {settings.max_header_list} (max_header_list)"
        return Rejection(Status.RESOURCE_EXHAUSTED, text)
    # A browser or a probe, which understands only the HTTP status.
    if block.pseudo[b":method"] != b"POST":
        return Rejection(Status.INTERNAL, "gRPC requests are POST requests", http_status=405)
    if not is_grpc(content_type):
        shown = content_type[:64].decode("latin-1")
        return Rejection(Status.UNKNOWN, f"the content-type {shown!r} is not application/grpc", http_status=415)
    if handler is None:
        return Rejection(Status.UNIMPLEMENTED, not_found(path))
    if block.encoding is not None and block.encoding not in settings.accept_compression:
        return Rejection(Status.UNIMPLEMENTED, f"the grpc-encoding {block.encoding[:64]!r} is not supported")
    return None


def _reject_subtype(content_type: bytes) -> Rejection | None:
    subtype = content_type.partition(b";")[0].partition(b"+")[2].strip(b" \t").lower()
    if subtype in (b"", b"proto", b"protobuf"):
        return None
    return Rejection(Status.UNIMPLEMENTED, f"no codec for the content subtype {subtype[:64].decode('latin-1')!r}")


def not_found(path: str) -> str:
    """Return the status message for an unknown method."""
    return f"Method not found: {path[:256]}"


async def _route(call: Any) -> None:
    if not await run_routed(call):
        raise GRPCError(Status.UNIMPLEMENTED, not_found(call.method))


NO_HANDLER: Final = Handler(_route, Cardinality.UNARY_UNARY, bytes, bytes)
"""The handler for unknown methods with a router or ``hide_methods``. It runs after the interceptors."""
