"""What the other end's certificate says."""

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
    """A certificate that was verified: ``der`` is all of it, ``details`` are :meth:`ssl.SSLSocket.getpeercert`'s."""

    der: bytes = field(repr=False)
    details: Mapping[str, Any] = field(compare=False, repr=False)

    @property
    def common_name(self) -> str | None:
        """The common name of the subject, for people to read: who somebody is, :attr:`names` say (RFC 9525)."""
        for part in self.details.get("subject", ()):
            for key, value in part:
                if key == "commonName":
                    return str(value)
        return None

    @property
    def names(self) -> tuple[str, ...]:
        """The alternative names of the subject: host names, addresses, URIs, mail addresses."""
        return tuple(_shortest(kind, value) for kind, value in self.details.get("subjectAltName", ()))

    @property
    def serial_number(self) -> int:
        """What its authority numbered it."""
        return int(self.details["serialNumber"], 16)

    def __str__(self) -> str:
        return printable(self.common_name or ", ".join(self.names) or f"serial number {self.serial_number:x}")


def _shortest(kind: str, value: object) -> str:
    """Return an IPv6 address as everybody else writes it; OpenSSL prints all of its zeros."""
    text = str(value).strip()
    try:
        return str(ipaddress.ip_address(text)) if kind == "IP Address" else text
    except ValueError:
        return text
