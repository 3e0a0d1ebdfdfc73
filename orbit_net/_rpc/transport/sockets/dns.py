"""Address lookup at a given DNS server, for targets ``dns://server/host:port`` (RFC 1035).

Queries go over TCP, which every DNS server must support (RFC 7766). Unlike a datagram, a response over TCP is not
truncated or silently lost.

The host name is looked up exactly as it is written: search domains and the hosts file do not apply.
"""

from __future__ import annotations

import struct
from ipaddress import ip_address
from typing import Final

import anyio
from anyio.streams.buffered import BufferedByteReceiveStream

from orbit_net._rpc.transport.sockets.address import TcpAddress
from orbit_net._rpc.transport.sockets.connector import connect
from orbit_net._rpc.transport.sockets.loss import LOST, describe_loss
from orbit_net.errors import ConnectError

_A: Final = 1
_AAAA: Final = 28
_RECURSION_DESIRED: Final = 0x0100
_RESPONSE_CODES: Final = {0: "the name has no address", 2: "SERVFAIL", 3: "NXDOMAIN", 5: "REFUSED"}
_TIMEOUT: Final = 5.0
"""Seconds for one query."""


async def lookup_at(server: TcpAddress, address: TcpAddress) -> list[TcpAddress]:
    """Return the IPv4 and IPv6 addresses that ``server`` has for a host; raises :class:`ConnectError` without any."""
    hosts: list[str] = []
    reasons = []
    for kind in (_A, _AAAA):
        try:
            code, found = _read_response(await _exchange(server, _query(address.host, kind)), kind)
        except (ConnectError, UnicodeError) as error:
            reasons.append(str(error))
            break
        except (IndexError, ValueError, struct.error):
            reasons.append("the response is malformed")
        else:
            hosts += found
            reasons.append(_RESPONSE_CODES.get(code, f"response code {code}"))
    if not hosts:
        raise ConnectError(f"cannot resolve {address.host} at the DNS server {server}: {reasons[0]}")
    return [TcpAddress(host, address.port) for host in dict.fromkeys(hosts)]


async def _exchange(server: TcpAddress, query: bytes) -> bytes:
    with anyio.move_on_after(_TIMEOUT):
        async with await connect(server) as stream:
            try:
                await stream.send(len(query).to_bytes(2) + query)
                reader = BufferedByteReceiveStream(stream)
                return await reader.receive_exactly(int.from_bytes(await reader.receive_exactly(2)))
            except anyio.IncompleteRead:
                raise ConnectError("the DNS server closed the connection without a response") from None
            except LOST as error:
                raise ConnectError(describe_loss(error)) from error
    raise ConnectError(f"the DNS query timed out after {_TIMEOUT:g} s")


def _query(host: str, kind: int) -> bytes:
    """Return a query whose ID is its record type: it is alone on its connection."""
    name = b"".join(bytes([len(label)]) + label for label in host.removesuffix(".").encode("idna").split(b"."))
    return struct.pack("!6H", kind, _RECURSION_DESIRED, 1, 0, 0, 0) + name + struct.pack("!B2H", 0, kind, 1)


def _read_response(message: bytes, kind: int) -> tuple[int, list[str]]:
    """Return the response code and the addresses among the answers, where the server has followed aliases."""
    _, flags, questions, answers = struct.unpack_from("!4H", message)
    at, hosts = 12, []
    for _ in range(questions):
        at = _skip_name(message, at) + 4
    for _ in range(answers):
        at = _skip_name(message, at)
        found, _, _, size = struct.unpack_from("!2HIH", message, at)
        [data] = struct.unpack_from(f"{size}s", message, at + 10)
        at += 10 + size
        if found == kind:
            hosts.append(str(ip_address(data)))
    return flags & 0xF, hosts


def _skip_name(message: bytes, at: int) -> int:
    while 0 < message[at] < 0xC0:
        at += 1 + message[at]
    return at + (2 if message[at] else 1)  # a compression pointer, or the root label
