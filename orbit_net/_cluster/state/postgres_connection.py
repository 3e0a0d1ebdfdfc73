"""Connections to the primary of a PostgreSQL cluster: host selection, authentication, and pipelined statements."""

from __future__ import annotations

import ssl
import struct
import time
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final, TypeAlias

# isort: off
# pg8000 comes first, so that it is the module that is reported as missing without the extra.
from pg8000.core import Context, CoreConnection  # type: ignore[import-untyped]
from pg8000.exceptions import DatabaseError  # type: ignore[import-untyped]
import scramp  # type: ignore[import-untyped]

# isort: on
from orbit_net._cluster.state.backend import Unusable
from orbit_net._cluster.state.postgres_socket import addresses, open_socket, start_tls, tls_context
from orbit_net.errors import ConfigurationError, StorageError

if TYPE_CHECKING:
    import socket

    from orbit_net._cluster.state.postgres_settings import Host, PostgresSettings

Statement: TypeAlias = tuple[Any, ...]
"""SQL, followed by the values of ``$1``, ``$2`` and so on."""

STANDBY: Final = "the server is a standby, whose data may be outdated: connect to the primary"
_PERMANENT: Final = ("28", "3D", "3F", "42")
"""SQLSTATE classes: invalid authorization, unknown database, unknown schema, and missing privileges or tables."""
_PERMANENT_IN_POOLER: Final = ("authentication failed", "no such ", "unsupported startup parameter", "SSL required")
"""PgBouncer reports every error as SQLSTATE 08P01, so only the text identifies these."""
_OK, _SASL, _SASL_CONTINUE, _SASL_FINAL = 0, 10, 11, 12
_METHODS: Final = {3: "password", 5: "md5", _SASL: "scram-sha-256"}
"""The supported authentication requests, by their names in ``require_auth``."""


def sqlstate(error: BaseException) -> str:
    """Return the code of an error that the server sent, or an empty string."""
    return str(error.args[0].get("C", "")) if _is_from_server(error) else ""


def _is_from_server(error: BaseException) -> bool:
    return isinstance(error, DatabaseError) and isinstance(error.args[0], dict)


def describe(error: BaseException) -> tuple[type[StorageError], str]:
    """Return the class and the cause to report for an error of the server, the driver or the socket."""
    if _is_from_server(error):
        # Only the primary message: the details can quote stored data.
        code, text = sqlstate(error), error.args[0].get("M", "")
        is_permanent = code.startswith(_PERMANENT) or (code == "08P01" and any(p in text for p in _PERMANENT_IN_POOLER))
        return Unusable if is_permanent else StorageError, f"{text} (SQLSTATE {code})"
    cause = error.__cause__ or error
    kind = Unusable if isinstance(cause, (Unusable, ssl.SSLCertVerificationError)) else StorageError
    return kind, "closed by the server" if str(cause) == "network error" else str(cause) or type(cause).__name__


class PostgresConnection(CoreConnection):  # type: ignore[misc]
    """A pg8000 connection that enforces ``channel_binding`` and ``require_auth``, and keeps no state on the server."""

    def __init__(self, settings: PostgresSettings, host: Host, connected: socket.socket) -> None:
        self.host = host
        self.socket = connected
        self._settings = settings
        self._method = "none"
        self._is_bound = self._is_verified = False
        parameters = settings.parameters
        options = parameters.get("options", "")
        super().__init__(
            settings.user,
            database=settings.database,
            sock=connected,
            ssl_context=False,
            application_name=parameters.get(
                "application_name", parameters.get("fallback_application_name", "orbit_net")
            ),
            startup_params={"client_encoding": "UTF8"} | ({"options": options} if options.strip() else {}),
        )
        # A server can skip authentication, or end SCRAM before it has proved that it knows the password.
        try:
            self._check_method()
            if self._method == _METHODS[_SASL] and not self._is_verified:
                raise Unusable("the server did not complete SCRAM authentication")
        except Unusable:
            self.close()
            raise

    def handle_AUTHENTICATION_REQUEST(self, data: bytes, context: Any) -> None:  # noqa: N802 - pg8000's name
        """Check the requested method before any form of the password is sent."""
        code = int.from_bytes(data[:4])
        if code in _METHODS:
            self._method, self._is_bound, self._is_verified = _METHODS[code], False, False
            may_bind = self._settings.parameters.get("channel_binding") != "disable"
            if code == _SASL and may_bind and isinstance(self.socket, ssl.SSLSocket):
                # Before version 1.5, scramp takes the binding's data instead of the socket.
                binding = getattr(scramp, "make_channel_binding", lambda *pair: pair)
                self.channel_binding = binding("tls-server-end-point", self.socket)
                self._is_bound = b"SCRAM-SHA-256-PLUS" in data[4:].split(b"\0")
            self._check_method()
            try:
                self.password = self._settings.password(self.host).encode()
            except ConfigurationError as error:
                raise Unusable(f"the server requires a password, but none is set, and {error}") from None
        elif code not in (_OK, _SASL_CONTINUE, _SASL_FINAL):
            raise Unusable(f"the server requires an authentication method that is not supported (code {code})")
        super().handle_AUTHENTICATION_REQUEST(data, context)
        self._is_verified = self._is_verified or code == _SASL_FINAL

    def _check_method(self) -> None:
        parameters, method = self._settings.parameters, self._method
        if listed := parameters.get("require_auth"):
            is_listed = method in listed.replace("!", "").split(",")
            if is_listed == listed.startswith("!"):
                raise Unusable(f"the server's authentication method is {method}, but require_auth is {listed}")
        if parameters.get("channel_binding") == "require" and not self._is_bound:
            used = "with" if isinstance(self.socket, ssl.SSLSocket) else "without"
            raise Unusable(f"channel_binding=require, but the server offers none (method {method}, {used} TLS)")

    def run(self, *statements: Statement) -> list[Any]:
        """Execute statements in one round trip, up to the first error, and return the rows of all.

        They are unnamed and end in a single Sync, so a pooler in transaction mode runs them on one server connection.
        pg8000 itself needs three round trips for each, between which a pooler may switch connections.
        """
        self.socket.sendall(b"".join([*map(_encode, statements), _message(b"S")]))
        context = Context(statements[0][0])
        try:
            self.handle_messages(context)
        except Exception:
            if context.error is None:
                raise
            # If the server has closed the connection, this is the reason.
            raise context.error from None
        return context.rows or []

    def close(self) -> None:
        """Close the connection. Never raises, which would hide the error that is the reason for closing."""
        file: Any = getattr(self, "_sock", None)
        with suppress(Exception):
            super().close()
        # The driver only drops this file. A traceback may still refer to it, and would keep the socket open.
        with suppress(Exception):
            file.close()
        self.socket.close()


def _message(kind: bytes, body: bytes = b"") -> bytes:
    return kind + struct.pack("!i", len(body) + 4) + body


def _encode(statement: Statement) -> bytes:
    """Return Parse, Bind, Describe and Execute for the unnamed statement and portal, with values in text format."""
    sql, *values = statement
    encoded = [str(value).encode() for value in values]
    bound = b"".join(struct.pack("!i", len(value)) + value for value in encoded)
    return (
        _message(b"P", b"\0%s\0\0\0" % sql.encode())
        + _message(b"B", b"\0\0\0\0%s%s\0\0" % (struct.pack("!h", len(values)), bound))
        + _message(b"D", b"P\0")
        + _message(b"E", bytes(5))
    )


class Connector:
    """Finds the primary among the hosts. Several threads may use it.

    It starts with the host that it last found, so that one that is down delays only one connection.
    """

    def __init__(self, settings: PostgresSettings, timeout: float) -> None:
        self._settings = settings
        self._timeout = timeout
        self._last = settings.hosts[0]
        configured = int(settings.parameters.get("connect_timeout", 0))
        self._connect_timeout = min(configured, timeout) if configured > 0 else timeout / len(settings.hosts)
        default = "read-write" if len(settings.hosts) > 1 else "primary"
        self._must_write = settings.parameters.get("target_session_attrs", default) == "read-write"

    def connect(self) -> PostgresConnection:
        """Return a new connection. The :class:`StorageError` has the cause for each host that was tried."""
        causes: list[str] = []

        def failure(kind: type[StorageError]) -> StorageError:
            return kind(f"the connection to {self._settings} failed: {'; '.join(dict.fromkeys(causes))}")

        def record(host: Host, error: Exception) -> None:
            kind, cause = describe(error)
            causes.append(f"{host}: {cause}" if len(self._settings.hosts) > 1 else cause)
            if kind is Unusable:  # as in libpq, failed authentication ends the search
                raise failure(kind) from None

        last = self._last
        for host in sorted(self._settings.hosts, key=lambda host: host != last):
            try:
                found = addresses(host)
            except (OSError, UnicodeError) as error:
                record(host, error)
                continue
            for family, address in found:
                try:
                    connection = self._connect(host, family, address)
                except Exception as error:  # noqa: BLE001 - the driver raises anything for a peer that breaks the protocol
                    record(host, error)
                else:
                    self._last = host
                    return connection
        raise failure(StorageError)

    def _connect(self, host: Host, family: int, address: Any) -> PostgresConnection:
        mode = "disable" if host.is_socket else self._settings.parameters["sslmode"]
        try:
            return self._open(host, family, address, tls=mode not in ("disable", "allow"))
        except DatabaseError:
            if mode != "allow":
                raise
        return self._open(host, family, address, tls=True)

    def _open(self, host: Host, family: int, address: Any, *, tls: bool) -> PostgresConnection:
        parameters = self._settings.parameters
        context = tls_context(parameters) if tls else None
        deadline = time.monotonic() + self._connect_timeout

        def next_step() -> socket.socket:
            connected.settimeout(max(deadline - time.monotonic(), 0.001))
            return connected

        connected = open_socket(family, address, parameters, self._connect_timeout)
        connection = None
        try:
            if context is not None:
                connected = start_tls(next_step(), context, host, parameters)
            connection = PostgresConnection(self._settings, host, next_step())
            next_step()
            [(is_standby, read_only)] = connection.run(
                ("SELECT pg_is_in_recovery(), current_setting('transaction_read_only')::boolean",)
            )
            if is_standby or (read_only and self._must_write):
                raise StorageError(STANDBY if is_standby else "the server is read-only")
            connected.settimeout(self._timeout)
        except BaseException:
            (connection or connected).close()
            raise
        return connection
