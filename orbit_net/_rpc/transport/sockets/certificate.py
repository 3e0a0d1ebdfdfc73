"""Extracts the subject names and serial number from a peer's TLS certificate."""

from __future__ import annotations

import ipaddress
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from orbit_net._base.log.escape import printable
from orbit_net._base.public import set_module

if TYPE_CHECKING:
    from collections.abc import Mapping


@set_module("orbit_net.client")
@dataclass(frozen=True, slots=True)
class Certificate:
    """A peer's verified certificate: its ``der`` encoding, and the ``details`` of :meth:`ssl.SSLSocket.getpeercert`."""

    der: bytes = field(repr=False)
    details: Mapping[str, Any] = field(compare=False, repr=False)

    @property
    def common_name(self) -> str | None:
        """The subject's common name, for display. Use :attr:`names` for authorization (RFC 9525)."""
        for part in self.details.get("subject", ()):
            for key, value in part:
                if key == "commonName":
                    return str(value)
        return None

    @property
    def names(self) -> tuple[str, ...]:
        """The subject alternative names: host names, IP addresses, URIs and email addresses."""
        return tuple(_shortest(kind, value) for kind, value in self.details.get("subjectAltName", ()))

    @property
    def serial_number(self) -> int:
        """The serial number assigned by the issuer."""
        return int(self.details["serialNumber"], 16)

    def __str__(self) -> str:
        return printable(self.common_name or ", ".join(self.names) or f"serial number {self.serial_number:x}")


def _shortest(kind: str, value: object) -> str:
    """Return a name as text, with an IPv6 address in its compressed form. OpenSSL prints all zeros."""
    text = str(value).strip()
    try:
        return str(ipaddress.ip_address(text)) if kind == "IP Address" else text
    except ValueError:
        return text
