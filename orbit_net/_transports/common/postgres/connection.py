"""Connections to the primary of a PostgreSQL cluster: host selection, authentication, and pipelined statements."""

from __future__ import annotations

import re
import socket
import ssl
import struct
import time
from contextlib import nullcontext, suppress
from functools import cache
from math import inf
from secrets import token_urlsafe
from typing import TYPE_CHECKING, Any, Final, TypeAlias

from pg8000.core import Context, CoreConnection  # type: ignore[import-untyped]
from pg8000.exceptions import DatabaseError  # type: ignore[import-untyped]

from orbit_net._transports.common.postgres.connection_string import SESSION_VARIABLES, raw
from orbit_net._transports.common.postgres.errors import describe
from orbit_net._transports.common.postgres.scram import Scram
from orbit_net._transports.common.postgres.sockets import (
    addresses,
    isolating_tls_failures,
    open_socket,
    start_tls,
    tls_context,
)
from orbit_net._transports.common.postgres.standby import IS_STANDBY
from orbit_net._transports.common.unusable import Unusable
from orbit_net.errors import ConfigurationError, StorageError

if TYPE_CHECKING:
    from orbit_net._transports.common.postgres.settings import Host, PostgresSettings

Statement: TypeAlias = tuple[Any, ...]
"""SQL, followed by the values of ``$1``, ``$2`` and so on."""

_OK, _SASL, _SASL_CONTINUE, _SASL_FINAL = 0, 10, 11, 12
_METHODS: Final = {3: "password", 5: "md5", _SASL: "scram-sha-256"}
"""The supported authentication requests, by their names in ``require_auth``."""
_CANCEL_REQUEST: Final = struct.pack("!i", 80_877_102)
_CANCEL_TIMEOUT: Final = 1.0
"""Seconds for each step of cancelling a statement, after which the link counts as dead."""
_HEADER: Final = struct.Struct("!ci")


class PostgresConnection(CoreConnection):  # type: ignore[misc]
    """A pg8000 connection that enforces ``channel_binding`` and ``require_auth``, and keeps no state on the server."""

    def __init__(self, settings: PostgresSettings, host: Host, address: Any, connected: socket.socket) -> None:
        self.host = host
        self.socket = connected
        self.is_direct = False
        """Whether the peer is the backend itself, and not a pooler."""
        self.tag = 0
        """The number by which its backends are found."""
        self.completed = b""
        """The command tag of the last statement, such as ``INSERT 0 3``."""
        self._isolated = isolating_tls_failures if isinstance(connected, ssl.SSLSocket) else nullcontext
        self._settings = settings
        self._address = address
        self._key = b""
        self._buffer = bytearray()
        self._method = "none"
        self._scram: Scram | None = None
        parameters = settings.parameters
        startup = {"client_encoding": b"UTF8"}
        for name in ("options", *SESSION_VARIABLES):
            if parameters.get(name, "").strip():
                startup[name] = raw(parameters[name])
        application = parameters.get("application_name", parameters.get("fallback_application_name", "orbit_net"))
        try:
            with self._isolated():
                super().__init__(
                    raw(settings.user),
                    database=raw(settings.database),
                    sock=connected,
                    ssl_context=False,
                    application_name=raw(application),
                    startup_params=startup,
                )
            # A server can skip authentication, or end SCRAM before it has proved that it knows the password.
            self._check_method()
            self._check_verified()
        except BaseException:
            self.close()  # the driver does not if its first write fails
            raise

    def handle_AUTHENTICATION_REQUEST(self, data: bytes, context: Any) -> None:  # noqa: N802 - pg8000's name
        """Check the requested method before any form of the password is sent."""
        code = int.from_bytes(data[:4])
        if code in _METHODS:
            self._method, self._scram = _METHODS[code], None
            if code == _SASL:
                may_bind = self._settings.parameters.get("channel_binding") != "disable"
                encrypted = self.socket if may_bind and isinstance(self.socket, ssl.SSLSocket) else None
                certificate = None if encrypted is None else encrypted.getpeercert(binary_form=True)
                self._scram = Scram(data[4:], certificate, token_urlsafe(18).encode())
            self._check_method()
            if self._scram is None:
                self.password = raw(self._password())
                super().handle_AUTHENTICATION_REQUEST(data, context)
            else:
                self.socket.sendall(_message(b"p", self._scram.first()))
        elif code == _SASL_CONTINUE and self._scram is not None:
            self.socket.sendall(_message(b"p", self._scram.final(data[4:], self._password())))
        elif code == _SASL_FINAL and self._scram is not None:
            self._scram.verify(data[4:])
        elif code != _OK:
            raise Unusable(f"the server requires an authentication method that is not supported (code {code})")

    def handle_BACKEND_KEY_DATA(self, data: bytes, context: Any) -> None:  # noqa: N802 - pg8000's signature
        """Keep the process ID and the key for cancel requests."""
        self._key = data

    def handle_PARAMETER_STATUS(self, data: bytes, context: Any) -> None:  # noqa: N802 - pg8000's name
        """Accept a user name that is not UTF-8."""
        super().handle_PARAMETER_STATUS(data.decode(errors="replace").encode(), context)

    def handle_COMMAND_COMPLETE(self, data: bytes, context: Any) -> None:  # noqa: N802 - pg8000's signature
        """Keep the command tag."""
        self.completed = data[:-1]

    @property
    def pid(self) -> int:
        """The process ID that the peer has announced. A pooler makes one up."""
        return int.from_bytes(self._key[:4])

    def _password(self) -> str:
        try:
            return self._settings.password(self.host)
        except ConfigurationError as error:
            raise Unusable(f"the server requires a password, but none is set, and {error}") from None

    def _check_verified(self) -> None:
        if self._scram is not None and not self._scram.is_verified:
            raise Unusable("the server did not complete SCRAM authentication")

    def _check_method(self) -> None:
        parameters, method = self._settings.parameters, self._method
        if listed := parameters.get("require_auth"):
            is_listed = method in listed.replace("!", "").split(",")
            if is_listed == listed.startswith("!"):
                raise Unusable(f"the server's authentication method is {method}, but require_auth is {listed}")
        if parameters.get("channel_binding") == "require" and not (self._scram and self._scram.is_bound):
            used = "with" if isinstance(self.socket, ssl.SSLSocket) else "without"
            raise Unusable(f"channel_binding=require, but the server offers none (method {method}, {used} TLS)")

    def run(self, *statements: Statement, cancel_after: float | None = None) -> list[Any]:
        """Execute statements in one round trip, up to the first error, and return the rows of all.

        They are unnamed and end in a single Sync, so a pooler in transaction mode runs them on one server connection.
        pg8000 itself needs three round trips for each, between which a pooler may switch connections.

        After ``cancel_after`` seconds without a response, the server is sent a cancel request. Its response follows.
        """
        self._send(b"".join([*map(_encode, statements), _message(b"S")]))
        return self._rows(Context(statements[0][0]), cancel_after)

    def run_whole(self, *statements: Statement) -> list[Any]:
        """Like :meth:`run`, but as one message, so that the server executes nothing until it has received all.

        A pipeline that breaks off keeps its locks: no timeout of PostgreSQL applies between two of its messages.
        """
        return self.run_text(";".join(map(_with_literals, statements)))

    def run_text(self, text: str) -> list[Any]:
        """Execute the statements of one text without parameters, and return the rows of all."""
        self._send(_message(b"Q", text.encode() + b"\0"))
        return self._rows(Context(text), None)

    def _rows(self, context: Any, cancel_after: float | None) -> list[Any]:
        try:
            if cancel_after is None:
                self._receive(context)
            else:
                self._receive_or_cancel(context, cancel_after)
        except Exception:
            if context.error is None:
                raise
            # If the server has closed the connection, this is the reason.
            raise context.error from None
        if context.error is not None:
            raise context.error
        return context.rows or []

    def _receive(self, context: Any) -> None:
        """Handle the messages up to ReadyForQuery. The driver's own file cannot be read again after a timeout."""
        buffer, kind = self._buffer, b""
        while kind != b"Z":
            while len(buffer) < _HEADER.size:
                buffer += self._read()
            kind, length = _HEADER.unpack_from(buffer)
            while len(buffer) <= length:
                buffer += self._read()
            self.message_types[kind](bytes(buffer[_HEADER.size : length + 1]), context)
            del buffer[: length + 1]

    def _send(self, data: bytes) -> None:
        with self._isolated():
            self.socket.sendall(data)

    def _read(self) -> bytes:
        with self._isolated():
            if data := self.socket.recv(65_536):
                return data
        raise ConnectionError("closed by the server")

    def _receive_or_cancel(self, context: Any, seconds: float) -> None:
        usual = self.socket.gettimeout()
        try:
            self.socket.settimeout(max(seconds, 0.001))
            self._receive(context)
        except TimeoutError:
            with suppress(OSError, Unusable), self._isolated():
                self._cancel()
            self.socket.settimeout(_CANCEL_TIMEOUT)
            self._receive(context)
        finally:
            self.socket.settimeout(usual)

    def _cancel(self) -> None:
        """Send a CancelRequest. It needs a socket of its own, but no backend."""
        parameters = self._settings.parameters
        other = open_socket(self.socket.family, self._address, parameters, _CANCEL_TIMEOUT)
        try:
            if isinstance(self.socket, ssl.SSLSocket):
                other = start_tls(other, self.socket.context, self.host, {**parameters, "sslmode": "require"})
            other.sendall(_message(b"", _CANCEL_REQUEST + self._key))
            other.recv(1)  # until it is closed, the request might still hit a later statement
        finally:
            other.close()

    def interrupt(self) -> None:
        """Make the current and all later statements fail. Any thread may call this."""
        with suppress(OSError):
            if isinstance(self.socket, ssl.SSLSocket):
                # Its own method removes the encryption while another thread may be writing.
                # SocketType is its base class under gevent and eventlet too.
                socket.SocketType.shutdown(self.socket, socket.SHUT_RDWR)
            else:
                self.socket.shutdown(socket.SHUT_RDWR)

    def close(self) -> None:
        """Close the connection. Never raises, which would hide the error that is the reason for closing."""
        file: Any = getattr(self, "_sock", None)
        with suppress(Exception), self._isolated():
            super().close()
        # The driver only drops this file. A traceback may still refer to it, and would keep the socket open.
        with suppress(Exception), self._isolated():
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
        + (_message(b"D", b"P\0") if "SELECT" in sql else b"")
        + _message(b"E", bytes(5))
    )


def _with_literals(statement: Statement) -> str:
    """Return SQL that contains its values as escape strings, which no setting of the server can read differently."""
    sql, *values = statement
    escaped = [str(value).replace("\\", "\\\\").replace("'", "''") for value in values]
    return _template(sql).format(None, *escaped)


@cache
def _template(sql: str) -> str:
    return re.sub(r"\$(\d+)", r"E'{\1}'", sql.replace("{", "{{").replace("}", "}}"))


class Connector:
    """Finds the primary among the hosts. Several threads may use it.

    It starts with the host that it last found, so that one that is down delays only one connection. ``kind`` is the
    class of the connections, by default :class:`PostgresConnection`.
    """

    def __init__(
        self, settings: PostgresSettings, timeout: float, kind: type[PostgresConnection] | None = None
    ) -> None:
        self._settings = settings
        self._kind = kind
        self._timeout = timeout
        self._last = settings.hosts[0]
        configured = int(settings.parameters.get("connect_timeout", 0))
        self._connect_timeout = min(configured, timeout) if configured > 0 else timeout / len(settings.hosts)
        default = "read-write" if len(settings.hosts) > 1 else "primary"
        self._must_write = settings.parameters.get("target_session_attrs", default) == "read-write"

    def connect(self, limit: float = inf) -> PostgresConnection:
        """Return a new connection. The :class:`StorageError` has the cause for each host that was tried.

        ``limit`` lowers the seconds for each address.
        """
        timeout = min(self._connect_timeout, limit)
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
                    connection = self._connect(host, family, address, timeout)
                except Exception as error:  # noqa: BLE001 - the driver raises anything for a peer that breaks the protocol
                    record(host, error)
                else:
                    self._last = host
                    return connection
        raise failure(StorageError)

    def _connect(self, host: Host, family: int, address: Any, timeout: float) -> PostgresConnection:
        mode = "disable" if host.is_socket else self._settings.parameters["sslmode"]
        try:
            return self._open(host, family, address, timeout, tls=mode not in ("disable", "allow"))
        except DatabaseError:
            if mode != "allow":
                raise
        return self._open(host, family, address, timeout, tls=True)

    def _open(self, host: Host, family: int, address: Any, timeout: float, *, tls: bool) -> PostgresConnection:
        parameters = self._settings.parameters
        context = tls_context(parameters) if tls else None
        deadline = time.monotonic() + timeout

        def next_step() -> socket.socket:
            connected.settimeout(max(deadline - time.monotonic(), 0.001))
            return connected

        connected = open_socket(family, address, parameters, timeout)
        connection = None
        try:
            if context is not None:
                connected = start_tls(next_step(), context, host, parameters)
            connection = (self._kind or PostgresConnection)(self._settings, host, address, next_step())
            next_step()
            [(is_standby, read_only, pid)] = connection.run(
                ("SELECT pg_is_in_recovery(), current_setting('transaction_read_only')::boolean, pg_backend_pid()",)
            )
            connection.is_direct = pid == connection.pid
            if is_standby or (read_only and self._must_write):
                raise StorageError(IS_STANDBY if is_standby else "the server is read-only")
            connected.settimeout(self._timeout)
        except BaseException:
            (connection or connected).close()
            raise
        return connection
