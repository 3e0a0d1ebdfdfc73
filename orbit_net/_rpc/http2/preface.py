"""Identifies the protocol that a peer speaks when its HTTP/2 connection preface is invalid (RFC 9113 §3.4)."""

from __future__ import annotations

from typing import Final

from orbit_net._rpc.http2.frames import FRAME_HEADER_SIZE, PREFACE, SETTINGS

TELLING: Final = 4
"""The number of bytes needed to identify a client's protocol."""

_HTTP1: Final = (b"GET ", b"POST", b"PUT ", b"HEAD", b"DELE", b"OPTI", b"PATC", b"CONN", b"TRAC")


def is_settings(data: bytes) -> bool:
    """Whether ``data`` (at least 9 bytes) begins with a SETTINGS frame that is no acknowledgement."""
    return data[3] == SETTINGS and not data[4] & 1 and not any(data[5:9])


def is_http1(data: bytes) -> bool:
    """Return whether a client's first :data:`TELLING` bytes can start an HTTP/1 request, and not the HTTP/2 preface."""
    return data[:1].isupper() and data[:TELLING] != PREFACE[:TELLING]


def is_tls(data: bytes) -> bool:
    """Return whether ``data`` could be the start of a TLS handshake or alert record (RFC 8446 §5.1)."""
    return data[:1] in (b"\x15", b"\x16") and data[1:2] in (b"", b"\x03")


def describe_plain_client(data: bytes) -> str:
    """Describe a client that did not start a TLS handshake."""
    if data[:TELLING] == PREFACE[: len(data[:TELLING])]:
        return "the client speaks HTTP/2 in plain text, and this port expects TLS"
    if data.startswith(_HTTP1):
        return "the client speaks HTTP/1 in plain text, and this port expects TLS"
    return f"the client does not speak TLS: its first bytes are {data[:16]!r}"


def describe_plain_server(data: bytes) -> str:
    """Describe a server that did not respond with a TLS handshake."""
    if len(data) >= FRAME_HEADER_SIZE and is_settings(data):
        return "the server speaks HTTP/2 in plain text on this port, and this channel expects TLS"
    if data.startswith(b"HTTP/"):
        return f"the server speaks HTTP/1 in plain text, and this channel expects TLS: {_first_line(data)}"
    return f"the server does not speak TLS on this port: its first bytes are {data[:16]!r}"


def _first_line(data: bytes) -> str:
    line = data.partition(b"\r\n")[0][:64].decode("latin-1")
    return f"it answered {line!r}"


def describe_server(data: bytes) -> str:
    """Describe a server whose first frame is not SETTINGS."""
    if is_tls(data):
        return "the server speaks TLS on this port, and this channel is plain text"
    if data.startswith(b"HTTP/"):
        return f"the server speaks HTTP/1, not HTTP/2: {_first_line(data)}"
    return f"the server does not speak HTTP/2: its first bytes are {data[:16]!r}"


def describe_client(data: bytes) -> str:
    """Describe a client that did not send the HTTP/2 preface."""
    if is_tls(data):
        return "the client speaks TLS, and this port is plain text"
    if data.startswith(_HTTP1):
        return "the client speaks HTTP/1, not HTTP/2 with prior knowledge"
    return f"the client does not speak HTTP/2: its first bytes are {data[:16]!r}, not {PREFACE[:16]!r}"


def describe_cut_client(data: bytes) -> str:
    """Describe a client that disconnected after ``data``, before its first complete frame header."""
    if PREFACE.startswith(data[: len(PREFACE)]):
        return "the connection ended before the client's SETTINGS"
    return describe_client(data)


def describe_cut_server(data: bytes) -> str:
    """Describe a server that disconnected after ``data``, before its first complete frame header."""
    if not data[0] and data[3:4] in (b"", bytes((SETTINGS,))) and not any(data[5:]):
        return "the connection ended before the server's SETTINGS"
    return describe_server(data)
