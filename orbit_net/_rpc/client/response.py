"""What the headers and trailers of a response say: pure reading, remembered with the block.

Source: PROTOCOL-HTTP2 "Responses", *http-grpc-status-mapping*.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from orbit_net._rpc.http2.metadata import decode_binary, decode_message
from orbit_net._rpc.http2.non_grpc_body import http_fault
from orbit_net._rpc.transport.stream import Failure
from orbit_net.errors import CallReset, Refused, RpcError
from orbit_net.status import STATUS_BY_NUMBER, STATUS_BY_TEXT, Status

if TYPE_CHECKING:
    from orbit_net._rpc.http2 import HeaderBlock
    from orbit_net.errors import OrbitError


CLOSED: Final = Failure(Status.CANCELLED, "the call was closed", urgent=True)
"""How a call ends whose caller let it go before its end was told, for whoever still has to do with it."""


@dataclass(frozen=True, slots=True)
class Outcome:
    """How a call ended: its status, and the text and details that came with it."""

    status: Status
    message: str | None = None
    details: bytes | None = None


_FINE: Final = Outcome(Status.OK)
_MISSING: Final = Outcome(Status.UNKNOWN, "the response ended without grpc-status")


def refusal_of(error: OrbitError) -> Failure:
    """Return how a call fails that has no connection: UNAVAILABLE, or the status that came instead of addresses."""
    if isinstance(error, RpcError):
        return Failure(error.status, error.message or "")
    return Failure(Status.UNAVAILABLE, str(error))


def error_of(failure: Failure, cause: BaseException | None) -> RpcError:
    """Return what a call raises that ended by ``failure``: the kind that the system, or grpclib, has for it too."""
    kind = RpcError
    if failure.status is Status.UNAVAILABLE:
        if cause is not None and isinstance(cause.__cause__, ConnectionRefusedError):
            kind = Refused
    elif failure.error_code is not None:
        kind = CallReset
    return kind(failure.status, failure.message)


def outcome_of(trailers: HeaderBlock | None, headers: HeaderBlock | None = None) -> Outcome:
    """Return the outcome of a response that has ended: of its ``trailers``, which may be trailers-only headers.

    Without a ``grpc-status`` there the call has failed, whatever ``headers`` contain: the response may be truncated.
    """
    if trailers is not None:
        outcome = _read(trailers)
        if outcome is not _MISSING:
            return outcome
    fault = None if headers is None else http_fault(headers)
    return _MISSING if fault is None else Outcome(*fault)


def _read(block: HeaderBlock) -> Outcome:
    if block.parsed is None:
        block.parsed = _read_trailers(block)
    parsed: Outcome = block.parsed
    return parsed


def _read_trailers(block: HeaderBlock) -> Outcome:
    text = block.get(b"grpc-status")
    if text is None:
        # No gRPC server has answered, but something before it, a proxy say; its HTTP status is all there is
        # (http-grpc-status-mapping). Real trailers have no :status, so nothing is made of theirs.
        fault = http_fault(block) if block.pseudo else None
        return _MISSING if fault is None else Outcome(*fault)
    status = STATUS_BY_TEXT.get(text)
    message = block.get(b"grpc-message")
    if status is Status.OK and message is None:
        return _FINE
    readable = None if message is None else decode_message(message)
    if status is None:
        number = text.decode("latin-1")
        # A status of a later gRPC, or of a server that makes up its own: the call has failed, more is not known. The
        # number is kept in the text, because it is what the other side's logs show.
        status = STATUS_BY_NUMBER[Status.UNKNOWN.value]
        readable = f"unknown grpc-status {number}" + (f": {readable}" if readable else "")
    return Outcome(status, readable, _details(block))


def _details(block: HeaderBlock) -> bytes | None:
    value = block.get(b"grpc-status-details-bin")
    try:
        return None if value is None else decode_binary(value)
    except ValueError:
        return None  # details are an extra: a broken one must not hide the status
