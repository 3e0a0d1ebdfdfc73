"""Parses the connection URL of PostgreSQL, as libpq writes it. It needs no driver."""

from __future__ import annotations

import ssl
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final, Self
from urllib.parse import unquote, urlsplit

from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from collections.abc import Mapping

URL_FORM: Final = (
    "a URL such as 'postgresql://user:password@host:5432/database', with special characters percent-encoded, and no "
    "parameters but host, sslmode (disable, prefer, require, verify-ca, verify-full), sslrootcert, sslcert and sslkey"
)
_PARAMETERS: Final = frozenset(("host", "sslmode", "sslrootcert", "sslcert", "sslkey"))
_MODES: Final = ("disable", "prefer", "require", "verify-ca", "verify-full")


@dataclass(frozen=True, slots=True)
class PostgresUrl:
    """The parts of a URL. A ``host`` that starts with a slash is the folder of a Unix socket."""

    user: str
    password: str | None = field(repr=False)
    host: str
    port: int
    database: str
    parameters: Mapping[str, str]

    @classmethod
    def parse(cls, text: str) -> Self:
        """Raise :class:`ConfigurationError` for an invalid URL, without repeating any of it."""
        invalid = ConfigurationError(f"the address of PostgreSQL must be {URL_FORM}")
        try:
            parts = urlsplit(text)
            port = parts.port or 5432
        except ValueError:
            raise invalid from None
        pairs = (pair.partition("=") for pair in parts.query.split("&") if pair)
        parameters = {name: unquote(value) for name, _, value in pairs}
        host = parameters.get("host") or unquote(parts.hostname or "")
        # An unescaped "/", "?" or "#" in the password would move its rest into parts that messages show.
        is_split = "@" in parts.path + parts.query or "#" in text
        is_known = parameters.keys() <= _PARAMETERS and parameters.get("sslmode", "prefer") in _MODES
        if parts.scheme not in ("postgres", "postgresql") or not (parts.username and host and is_known) or is_split:
            raise invalid
        user, password = unquote(parts.username), parts.password and unquote(parts.password)
        return cls(user, password, host, port, unquote(parts.path[1:]) or user, parameters)

    def ssl_context(self) -> ssl.SSLContext | bool | None:
        """Return pg8000's argument: False for no TLS, None for TLS if offered. Raises :class:`OSError`.

        Unlike in libpq, a certificate file makes TLS mandatory, and ``sslrootcert`` alone means ``verify-full``.
        """
        ca, certificate = self.parameters.get("sslrootcert"), self.parameters.get("sslcert")
        mode = self.parameters.get("sslmode", "verify-full" if ca else "prefer")
        if mode == "disable" or self.host.startswith("/"):
            return False
        if mode == "prefer" and not (ca or certificate):
            return None
        context = ssl.create_default_context(cafile=None if ca == "system" else ca)
        context.check_hostname = mode == "verify-full"
        if not (ca or mode.startswith("verify")):
            context.verify_mode = ssl.CERT_NONE
        if certificate:
            # With a password function, OpenSSL fails on an encrypted key instead of prompting.
            context.load_cert_chain(certificate, self.parameters.get("sslkey"), password=lambda: b"")
        return context

    def __str__(self) -> str:
        return f"the PostgreSQL database {self.database} at {self.host}:{self.port}"
