"""TLS credentials of a channel or server: building the SSL context, and reloading rotated certificates."""

from __future__ import annotations

import errno
import logging
import os
import ssl
from contextlib import nullcontext, suppress
from dataclasses import replace
from threading import Lock
from typing import TYPE_CHECKING, Any, ClassVar, Final, NoReturn, Self

import anyio
from anyio.streams.tls import TLSAttribute

from orbit_net._base.aio.threads import run_apart, run_blocking
from orbit_net._base.fork import reset_in_child
from orbit_net._base.permissions import warn_of_readers
from orbit_net._base.public import set_module
from orbit_net._base.text_files import encoding_of
from orbit_net._rpc.transport.memory_file import memory_file
from orbit_net._rpc.transport.tls import TlsMaterial, file_of, host_of
from orbit_net._rpc.transport.tls_stream import TlsStream
from orbit_net.errors import ConfigurationError, ConnectError

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable
    from contextlib import AbstractContextManager

    from anyio.abc import ByteStream

    from orbit_net._rpc.transport.tls import File, Pem, TlsConfig

_log: Final = logging.getLogger("orbit_net.net")


_ROOTS: Final = "GRPC_DEFAULT_SSL_ROOTS_FILE_PATH"
_PARTIAL_CHAIN: Final = getattr(ssl, "VERIFY_X509_PARTIAL_CHAIN", 0x80000)
"""OpenSSL's flag, also where the interpreter has no name for it."""
_CIPHERS: Final = "ECDHE+AESGCM:ECDHE+CHACHA20"
"""For TLS 1.2: what RFC 9113 appendix A does not prohibit. TLS 1.3 has its own list, all of which is allowed."""
_MINIMUM: Final = {"1.2": ssl.TLSVersion.TLSv1_2, "1.3": ssl.TLSVersion.TLSv1_3}
_VERIFY: Final = {"none": ssl.CERT_NONE, "optional": ssl.CERT_OPTIONAL, "required": ssl.CERT_REQUIRED}

Signature = tuple[tuple[int, int, int, int] | None, ...]


def signature(config: TlsConfig) -> Signature:
    """Return each file's device, inode, size and mtime (None if it is missing), to detect changes."""
    return tuple(map(_stat, config.files))


def _stat(file: File) -> tuple[int, int, int, int] | None:
    try:
        status = os.stat(file)
    except OSError:
        return None
    return status.st_dev, status.st_ino, status.st_size, status.st_mtime_ns


def build_context(config: TlsConfig, *, server: bool) -> ssl.SSLContext:
    """Build an SSL context. Raises :class:`ConfigurationError` for missing, unreadable or mismatched files."""
    if not ssl.HAS_NEVER_CHECK_COMMON_NAME:  # Pyodide's ssl module is a stub
        raise ConfigurationError("TLS is not available: this Python's ssl module is a stub, as in a browser")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER if server else ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = _MINIMUM[config.minimum_version]
    context.options |= ssl.OP_NO_COMPRESSION | ssl.OP_NO_RENEGOTIATION
    context.set_ciphers(_CIPHERS)
    context.set_alpn_protocols(["h2"])
    # RFC 9525: match only subject alternative names. A CA may not have checked the common name.
    context.hostname_checks_common_name = False
    # Any trusted certificate ends a chain, not only a self-signed one (RFC 5280 §6.1.1), as in grpcio and Go.
    context.verify_flags |= _PARTIAL_CHAIN
    if config.certificate is not None:
        _load_pair(context, config)
    elif server:
        raise ConfigurationError("a server with TLS needs a certificate")
    if server:
        context.verify_mode = _VERIFY[config.client_verification]
        # Without client verification, no CA is needed.
        if context.verify_mode is ssl.CERT_NONE:
            return context
        if config.ca is None:
            raise ConfigurationError(
                f"client_verification is {config.client_verification!r}: "
                "it needs the ca that signs trusted client certificates"
            )
    if config.ca is None:
        _load_default_roots(context)
    else:
        _trust(context, _read(config.ca, "ca"), _name(config.ca))
    return context


def _load_pair(context: ssl.SSLContext, config: TlsConfig) -> None:
    assert config.certificate is not None
    certificate = config.certificate
    key = certificate if config.private_key in (None, "") else config.private_key
    assert key is not None
    chain, secret = _read(certificate, "certificate"), _read(key, "private key")
    if b"-----BEGIN CERTIFICATE-----" not in _narrow(chain):
        raise ConfigurationError(f"the certificate {_name(certificate)} holds no PEM certificate")
    if b"PRIVATE KEY-----" not in _narrow(secret):
        raise ConfigurationError(f"the private key {_name(key)} holds no PEM key")

    def no_password() -> NoReturn:  # without this, OpenSSL asks on the terminal
        raise ConfigurationError(f"the private key {_name(key)} is encrypted, and no password is given")

    try:
        with _path(certificate, chain) as chain_path, _path(key, secret) as key_path:
            context.load_cert_chain(chain_path, key_path, no_password if config.password is None else config.password)
    except ssl.SSLError as error:
        raise ConfigurationError(_describe_pair(error, certificate, key, config.password)) from error
    except (OSError, ValueError) as error:
        if getattr(error, "errno", None) == errno.ESPIPE:  # with a pipe, ssl reports this in place of the cause
            causes = "one of them is invalid" + ("" if config.password is None else ", or the password is wrong")
            text = f"the private key {_name(key)} does not belong to the certificate {_name(certificate)}, or {causes}"
            raise ConfigurationError(text) from None
        raise ConfigurationError(f"the certificate {_name(certificate)} is unusable: {error}") from error


def _describe_pair(error: ssl.SSLError, certificate: Pem, key: Pem, password: str | None) -> str:
    if error.reason == "KEY_VALUES_MISMATCH":
        return f"the private key {_name(key)} does not belong to the certificate {_name(certificate)}"
    files = f"the certificate {_name(certificate)} or its key {_name(key)} is broken"
    reason = f": {error.reason.replace('_', ' ').lower()}" if error.reason else ""
    return f"{files}{', or the password is wrong' if password is not None else ''}{reason}"


def _load_default_roots(context: ssl.SSLContext) -> None:
    if roots := os.environ.get(_ROOTS):
        try:
            content = _read(roots, "file")
        except ConfigurationError as error:  # grpcio falls back too
            _log.warning("ignoring %s and trusting the system's roots: %s", _ROOTS, error)
        else:
            _trust(context, content, f"{_name(roots)} of {_ROOTS}")
            # It replaces the system's roots, but not those that OpenSSL's own variables name.
            for file, folder in ((os.environ.get("SSL_CERT_FILE"), None), (None, os.environ.get("SSL_CERT_DIR"))):
                if file or folder:
                    with suppress(OSError):  # OpenSSL ignores unusable ones too
                        context.load_verify_locations(file, folder)
            return
    context.load_default_certs(ssl.Purpose.SERVER_AUTH)


def _trust(context: ssl.SSLContext, content: bytes, where: str) -> None:
    content = _narrow(content)
    if b"-----BEGIN CERTIFICATE-----" not in content:
        raise ConfigurationError(f"the ca {where} holds no PEM certificate")
    try:
        # OpenSSL takes ASCII only, and what people write around the certificates may be in any language.
        context.load_verify_locations(cadata=content.decode("utf-8", "replace").encode("ascii", "ignore").decode())
    except (ssl.SSLError, ValueError) as error:
        raise ConfigurationError(f"the ca {where} is broken: {error}") from error


def _name(source: Pem) -> str:
    file = file_of(source)
    return f"given as {'bytes' if isinstance(source, bytes) else 'text'}" if file is None else repr(os.fspath(file))


def _path(source: Pem, content: bytes) -> AbstractContextManager[File]:
    file = file_of(source)
    # OpenSSL cannot read a file in UTF-16.
    return memory_file(_narrow(content)) if file is None or encoding_of(content) == "utf-16" else nullcontext(file)


def _narrow(content: bytes) -> bytes:
    """Convert PEM in UTF-16 to UTF-8."""
    return content.decode("utf-16", "replace").encode() if encoding_of(content) == "utf-16" else content


def _read(source: Pem, what: str) -> bytes:
    if isinstance(source, bytes):
        return source
    if file_of(source) is None:
        return os.fspath(source).encode(errors="replace")
    try:
        with open(source, "rb") as opened:
            return opened.read()
    except OSError as error:
        raise ConfigurationError(f"the {what} {_name(source)} cannot be read: {error.strerror or error}") from error


@set_module("orbit_net.net")
class Credentials:
    """The loaded certificates of a :class:`TlsConfig`, for a client or a server. Performs TLS handshakes.

    A reload replaces the :class:`ssl.SSLContext` atomically, so a handshake never mixes old and new files. Raises
    :class:`ConfigurationError` if the files are unusable.
    """

    needs_alpn: ClassVar[bool] = True
    """Whether a peer that does not negotiate ALPN is rejected (RFC 9113 §3.3)."""
    _protocols: ClassVar[tuple[str, ...]] = ("h2",)
    """The ALPN protocols, in order of preference."""
    _owns_context: ClassVar[bool] = True
    """Whether ``_build`` returns a new context, which may be changed."""

    def __init__(self, config: TlsConfig, *, server: bool) -> None:
        self.config = config
        self._server = server
        self._current = config  # with the provider's latest material
        self._last_error: object = None
        self._variants: dict[object, tuple[ssl.SSLContext, ssl.SSLContext]] = {}
        self._new_lock()
        reset_in_child(self, Credentials._new_lock)
        self._watched = anyio.Lock()
        self.reload()

    def _new_lock(self) -> None:
        self._loading = Lock()

    @classmethod
    def for_client(cls, config: TlsConfig) -> Self:
        """Return the client-side TLS credentials for a channel."""
        return cls(config, server=False)

    def reload(self) -> None:
        """Reload the TLS certificates from their files or provider function, for later handshakes. Blocks.

        Raises :class:`ConfigurationError` if the new certificates are unusable, and keeps the old ones.
        """
        with self._loading:
            seen = self._fingerprint()
            self._context = self._build()
            self._loaded = seen

    async def watch(self) -> None:
        """Reload the TLS certificates when they change, checking every ``poll_interval`` seconds until cancelled.

        Returns immediately if there are no certificate files and no provider function. Invalid or half-written files
        are skipped, with one warning per change. If several channels share these credentials, only one polls at a time.
        """
        interval = self.config.poll_interval
        if interval and (self.config.files or self.config.provider is not None):
            async with self._watched:
                while True:
                    await anyio.sleep(interval)
                    # In a thread: the disk or the provider may hang.
                    await run_blocking(self._poll)

    async def _before_handshake(self) -> None:
        if self.config.poll_interval == 0:
            await run_blocking(self._poll)

    def _poll(self) -> None:
        # One poll at a time: a provider that hangs holds one thread, and other handshakes use the old certificates.
        if not self._loading.acquire(blocking=False):
            return
        seen = None
        try:
            seen = self._fingerprint()
            if seen != self._loaded:
                self._context, self._loaded = self._build(), seen
                _log.info("reloaded TLS certificates for new handshakes: %r", self._current)
            self._last_error = None
        except ConfigurationError as error:
            # Once for each change: a pair is often written one file after the other.
            if self._last_error != (seen, str(error)):
                self._last_error = seen, str(error)
                _log.warning("failed to reload TLS certificates, keeping the old ones: %s", error)
        finally:
            self._loading.release()

    def _fingerprint(self) -> object:
        """Call the provider, and return a value that changes with the certificates.

        To be called before the files are read, so that the next poll sees a change made in between.
        """
        if self.config.provider is not None:
            try:
                material: Any = self.config.provider()
            except Exception as error:  # only the type is named: the text may quote a key
                raise ConfigurationError(f"the certificate provider failed with {type(error).__name__}") from error
            if isinstance(material, TlsMaterial):
                pair = self.config if material.certificate is None else material
                self._current = replace(
                    self.config,
                    certificate=pair.certificate,
                    private_key=pair.private_key,
                    password=pair.password,
                    ca=self.config.ca if material.ca is None else material.ca,
                )
            elif material is not None:
                kind = type(material).__name__
                raise ConfigurationError(f"the certificate provider returned a {kind}, not a TlsMaterial or None")
        return self._current, signature(self._current)

    def _build(self) -> ssl.SSLContext:
        config = self._current
        context = build_context(config, server=self._server)
        context.set_alpn_protocols(self._protocols)
        key = file_of(config.private_key or config.certificate)
        if key is not None:
            warn_of_readers(key, "the private key", _log)
        return context

    async def accept(self, transport: ByteStream) -> TlsStream:
        """Perform the server's TLS handshake. Raises :class:`ConnectError` with the check that failed.

        Failure or cancellation closes the transport.
        """
        try:
            await self._before_handshake()
        except BaseException:
            await anyio.aclose_forcefully(transport)
            raise
        stream = TlsStream(transport, self._context, host=None, needs_alpn=self.needs_alpn, protocols=self._protocols)
        await stream.handshake()
        return stream

    async def connect(
        self, connector: Callable[[], Awaitable[ByteStream]], host: str, target: str, *, alpn: tuple[str, ...] = ("h2",)
    ) -> TlsStream:
        """Open a stream with ``connector()`` and perform the client's TLS handshake with ``host``.

        ``alpn`` has the protocols to offer. Raises :class:`ConnectError`, which names ``target`` and the failed check.
        """
        await self._before_handshake()
        name, context = host_of(self.config.server_name or host), self._context
        # OpenSSL's wildcards match no label with an underscore; those of grpcio and Go do.
        own_check = "_" in name.partition(".")[0] and self._owns_context and context.check_hostname
        if own_check or (alpn != self._protocols and self._owns_context):
            context = await self._variant(target, alpn, check_name=not own_check)
        transport = await connector()
        stream = TlsStream(
            transport,
            context,
            host=name,
            has_certificate=self._current.certificate is not None,
            needs_alpn=self.needs_alpn and "http/1.1" not in alpn,
            protocols=alpn,
        )
        try:
            await stream.handshake()
        except ConnectError as error:
            raise ConnectError(f"no TLS connection to {target}: {error}") from error.__cause__
        if own_check and not _is_for(stream, name):
            await anyio.aclose_forcefully(stream)
            text = f"the server's certificate is not for {name!r}: host name mismatch"
            raise ConnectError(f"no TLS connection to {target}: {text}")
        return stream

    async def _variant(self, target: str, alpn: tuple[str, ...], *, check_name: bool) -> ssl.SSLContext:
        """Return a copy of the shared context that offers ``alpn``, and may leave the host name check to the caller."""
        context, key = self._context, (alpn, check_name)
        known = self._variants.get(key)
        if known is None or known[0] is not context:
            try:
                variant = await run_apart(self._build)
            except ConfigurationError as error:
                if known is None:
                    raise ConnectError(f"no TLS connection to {target}: {error}") from error
            else:
                variant.set_alpn_protocols(alpn)
                variant.check_hostname = variant.check_hostname and check_name
                self._variants[key] = context, variant
        return self._variants[key][1]


class WebCredentials(Credentials):
    """The credentials of a server or client that also accepts HTTP/1.1, with or without ALPN."""

    needs_alpn: ClassVar[bool] = False
    _protocols: ClassVar[tuple[str, ...]] = ("h2", "http/1.1")


class CommonNameCredentials(Credentials):
    """Like grpcio, matches the common name of a server's certificate that has no DNS names."""

    def _build(self) -> ssl.SSLContext:
        context = super()._build()
        context.hostname_checks_common_name = True
        return context


def _is_for(stream: TlsStream, name: str) -> bool:
    """Whether the peer's certificate has the DNS name, or a wildcard for its first label (RFC 9525 §6.3)."""
    parent = name.lower().partition(".")[2]
    matching = {name.lower(), f"*.{parent}"} if "." in parent else {name.lower()}
    details: Any = stream.extra(TLSAttribute.peer_certificate, None) or {}
    return any(kind == "DNS" and value.lower() in matching for kind, value in details.get("subjectAltName", ()))
