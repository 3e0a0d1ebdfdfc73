"""TLS credentials of a channel or server: building the SSL context, and reloading rotated certificates.

A reload that fails, or finds a certificate that has expired or is not valid yet, keeps the valid one and logs the
cause. So does a server's reload of a certificate whose extended key usage lacks ``serverAuth``. With mutual TLS, a
node's certificate also needs ``clientAuth``: a renewal that drops it is loaded with a warning. A chain whose issuing
intermediate has expired is loaded with a warning, since peers may trust a newer one.

When certificates are loaded
----------------------------

Outside an event loop, the constructor of a channel or server loads all certificates. Inside one, it still reads the
files that a ``TlsConfig`` names, and loads its key and a small ``ca``. A thread loads a client's system roots, a ``ca``
of over 16 KiB, and everything from a ``provider``. Its errors are raised by ``async with channel`` or ``listen()``. A
channel that is not entered fails its calls with UNAVAILABLE.

blockbuster, a tool that detects blocking calls on an event loop, must report none of this work.

A bundle of root certificates is slow to load, so channels share a bundle that is already loaded. The bundle is loaded
again if its files, or the environment variables that name them, have changed.

There is one exception: a channel that has a client certificate or a ``provider`` loads its own copy of the roots. To
have several such channels load their certificates only once, give them the same ``orbit_net.net.Credentials``.

With the grpclib API, ``ssl=True`` loads the root certificates in the constructor, as grpclib does.
"""

from __future__ import annotations

import errno
import logging
import os
import ssl
from contextlib import nullcontext, suppress
from contextvars import ContextVar
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from functools import partial
from threading import Lock
from typing import TYPE_CHECKING, Any, ClassVar, Final, Self
from weakref import WeakKeyDictionary

import anyio
from anyio.streams.tls import TLSAttribute

from orbit_net._base.aio.backend import any_loop_runs
from orbit_net._base.aio.threads import run_apart, run_provider
from orbit_net._base.fork import notice_fork, reset_in_child
from orbit_net._base.lru import BoundedDict
from orbit_net._base.permissions import warn_of_readers
from orbit_net._base.public import set_module
from orbit_net._base.validation import instance
from orbit_net._rpc.transport.security.memory_file import memory_file
from orbit_net._rpc.transport.security.roots import Roots, openssl_paths, shared_contexts, version_of
from orbit_net._rpc.transport.security.tls import UNSTATED_NONE, TlsConfig, TlsMaterial, file_of, host_of
from orbit_net._rpc.transport.security.tls_stream import TlsStream
from orbit_net._rpc.transport.security.x509 import (
    ENCODING_HINT,
    alternative_names,
    contains_der,
    contains_unread_crl,
    issuer_expiry,
    lacks_purpose,
    layout_hint,
    validity_of,
)
from orbit_net._rpc.transport.sockets.connect_errors import connect_error_for
from orbit_net._rpc.transport.sockets.loss import attribute_of
from orbit_net.errors import ConfigurationError, ConnectError

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable
    from contextlib import AbstractContextManager

    from anyio.abc import ByteStream

    from orbit_net._rpc.transport.security.tls import File, Pem

_log: Final = logging.getLogger("orbit_net.net")


_ROOTS: Final = "GRPC_DEFAULT_SSL_ROOTS_FILE_PATH"
_PARTIAL_CHAIN: Final = getattr(ssl, "VERIFY_X509_PARTIAL_CHAIN", 0x80000)
"""OpenSSL's flag, also where the interpreter has no name for it."""
_CIPHERS: Final = "ECDHE+AESGCM:ECDHE+CHACHA20"
"""For TLS 1.2: what RFC 9113 appendix A does not prohibit. TLS 1.3 has its own list, all of which is allowed."""
_MINIMUM: Final = {"1.2": ssl.TLSVersion.TLSv1_2, "1.3": ssl.TLSVersion.TLSv1_3}
_VERIFY: Final = {"none": ssl.CERT_NONE, "optional": ssl.CERT_OPTIONAL, "required": ssl.CERT_REQUIRED}

Signature = tuple[tuple[int, int, int, int] | None, ...]
Seen = dict[object, os.stat_result]
"""The status of each file when it was read."""
_LOAD_TIMEOUT: Final = 60.0
"""Seconds that a thread waits for another that is loading the same credentials."""
_CLOCK_SKEW: Final = timedelta(minutes=1)
"""How far in the future a new certificate may start: its issuer's clock may be ahead of the local clock."""
_MAX_OWN_CAS: Final = 10
"""A context with more CAs has loaded the public roots, which show no intent to verify clients."""

_accepting: Final[ContextVar[tuple[str, ...]]] = ContextVar("orbit_net_accepting", default=())
"""The ALPN protocols, during a server's handshake with a ready context. Another server may share that context."""
_given_alpn: Final[WeakKeyDictionary[ssl.SSLContext, tuple[str, ...] | None]] = WeakKeyDictionary()
"""For each context that SNI has chosen, the ALPN protocols that a server gave it, or None if it had the program's."""
_KNOWN_ALPN: Final = ("h2", "http/1.1", "http/1.0", "acme-tls/1")
"""The protocols that may share an HTTPS port."""


def signature(config: TlsConfig) -> Signature:
    """Return each file's device, inode, size and mtime (None if it is missing), to detect changes."""
    return tuple(map(version_of, config.files))


def build_context(config: TlsConfig, *, server: bool, seen: Seen | None = None) -> ssl.SSLContext:
    """Build an SSL context; a client's still lacks its roots. Raises :class:`ConfigurationError` for unusable files."""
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
        _load_pair(context, config, seen)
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
        _roots_of(config, seen).load(context)
    return context


def _load_pair(context: ssl.SSLContext, config: TlsConfig, seen: Seen | None) -> None:
    assert config.certificate is not None
    certificate = config.certificate
    key = certificate if config.private_key in (None, "") else config.private_key
    assert key is not None
    chain, secret = _read(certificate, "certificate", seen), _read(key, "private key", seen)
    if b"-----BEGIN CERTIFICATE-----" not in chain:
        raise ConfigurationError(f"the certificate {_name(certificate)} holds no PEM certificate; {ENCODING_HINT}")
    if b"PRIVATE KEY-----" not in secret:
        raise ConfigurationError(f"the private key {_name(key)} holds no PEM key; {ENCODING_HINT}")

    try:
        with _path(certificate, chain) as chain_path, _path(key, secret) as key_path:
            context.load_cert_chain(chain_path, key_path, partial(_password, config.password, key))
    except ssl.SSLError as error:
        hint = "" if error.reason == "KEY_VALUES_MISMATCH" else layout_hint(chain, secret)
        raise ConfigurationError(_describe_pair(error, certificate, key, config.password) + hint) from error
    except (OSError, ValueError) as error:
        if getattr(error, "errno", None) == errno.ESPIPE:  # with a pipe, ssl reports this in place of the cause
            causes = "one of them is invalid" + ("" if config.password is None else ", or the password is wrong")
            text = f"the private key {_name(key)} does not belong to the certificate {_name(certificate)}, or {causes}"
            raise ConfigurationError(text + layout_hint(chain, secret)) from None
        raise ConfigurationError(f"the certificate {_name(certificate)} is unusable: {error}") from error


def _password(given: object, key: Pem) -> str | bytes | bytearray:
    """Return the password of an encrypted key. Without this callback, OpenSSL would prompt on the terminal."""
    if given is None:
        raise ConfigurationError(f"the private key {_name(key)} is encrypted, and no password is given")
    try:
        password = given() if callable(given) else given
    except Exception as error:  # only the type is named: the text may quote a secret
        raise ConfigurationError(f"the password function failed with {type(error).__name__}") from error
    if not isinstance(password, str | bytes | bytearray):
        raise ConfigurationError(f"the password function returned a {type(password).__name__}, not a str")
    return password


def _describe_pair(error: ssl.SSLError, certificate: Pem, key: Pem, password: str | None) -> str:
    if error.reason == "KEY_VALUES_MISMATCH":
        return f"the private key {_name(key)} does not belong to the certificate {_name(certificate)}"
    files = f"the certificate {_name(certificate)} or its key {_name(key)} is broken"
    reason = f": {error.reason.replace('_', ' ').lower()}" if error.reason else ""
    return f"{files}{', or the password is wrong' if password is not None else ''}{reason}"


def _roots_of(config: TlsConfig, seen: Seen | None) -> Roots:
    if config.ca is not None:
        pem = _read(config.ca, "ca", seen)
        roots = Roots(pem, _name(config.ca))
        if contains_der(pem):
            raise ConfigurationError(f"the ca {roots.name} holds a CRL or certificate in DER: convert it to PEM")
        if contains_unread_crl(pem):
            raise ConfigurationError(
                f"the ca {roots.name} holds a CRL that cannot be read: write it as PEM in ASCII, without quotes"
            )
        return roots
    if file := os.environ.get(_ROOTS):
        try:
            content = _read(file, "file", None)
        except ConfigurationError as error:  # grpcio falls back to other roots, which trusts more servers than meant
            raise ConfigurationError(f"{error}; correct ${_ROOTS}, or unset it to trust the system's roots") from None
        # It replaces the system's roots, but not those that OpenSSL's own variables name.
        return Roots(content, f"{_name(file)} of {_ROOTS}", openssl_paths())
    return Roots(None, "of the system", openssl_paths())


def _name(source: Pem) -> str:
    file = file_of(source)
    return f"given as {'bytes' if isinstance(source, bytes) else 'text'}" if file is None else repr(os.fspath(file))


def _path(source: Pem, content: bytes) -> AbstractContextManager[File]:
    file = file_of(source)
    return memory_file(content) if file is None else nullcontext(file)


def _read(source: Pem, what: str, seen: Seen | None) -> bytes:
    if isinstance(source, bytes):
        return source
    if file_of(source) is None:
        return os.fspath(source).encode(errors="replace")
    try:
        with open(source, "rb", buffering=0) as opened:
            if seen is not None:
                seen[source] = os.fstat(opened.fileno())
            return opened.read()
    except OSError as error:
        raise ConfigurationError(f"the {what} {_name(source)} cannot be read: {error.strerror or error}") from error


def own_names(config: TlsConfig) -> list[tuple[str, str]] | None:
    """Return the DNS names and URIs of the configured certificate, or None if it is missing or cannot be read."""
    if config.certificate is None:
        return None
    try:
        return alternative_names(_read(config.certificate, "certificate", None))
    except (ConfigurationError, ValueError):  # loading it reports that
        return None


@set_module("orbit_net.net")
class Credentials:
    """The loaded certificates of a :class:`TlsConfig`, for a client or a server. Performs TLS handshakes.

    A reload replaces the :class:`ssl.SSLContext` atomically, so a handshake never mixes old and new files. Raises
    :class:`ConfigurationError` if the files are unusable. If they are created on an event loop, a bundle of roots is
    loaded and the provider is called later, in a thread.
    """

    needs_alpn: ClassVar[bool] = True
    """Whether a peer that does not negotiate ALPN is rejected (RFC 9113 §3.3)."""
    _protocols: ClassVar[tuple[str, ...]] = ("h2",)
    """The ALPN protocols, in order of preference."""
    _owns_context: ClassVar[bool] = True
    """Whether ``_build`` returns a new context, which may be changed."""
    _provider_blocks: ClassVar[bool] = True
    """Whether the first call of the provider may block."""

    def __init__(self, config: TlsConfig, *, server: bool) -> None:
        self.config = config
        self._server = server
        self._current = config  # with the provider's latest material
        self._last_error: object = None
        self._valid_until: datetime | None = None
        """The expiry of our own certificates, if they were valid when they were loaded."""
        self._has_wrong_purpose = False
        """Whether the loaded certificate is not for this side of a connection. Peers may not check that."""
        self._variants: dict[object, tuple[ssl.SSLContext, ssl.SSLContext]] = {}
        self._new_lock()
        reset_in_child(self, Credentials._new_lock)
        self._watched: anyio.Lock | None = None
        self._seen: Seen = BoundedDict(16)  # a provider may name ever new files
        self._pending: Callable[[], ssl.SSLContext] | None = None
        """The rest of the first load, which is too slow for the event loop."""
        self._loaded: object = None
        self._context: ssl.SSLContext
        if not any_loop_runs() or not self._provider_blocks:
            self.reload()
        elif config.provider is not None:
            self._pending = self._load
        else:
            # The named files are read now: a wrong path must fail here, and a temporary file may be gone later.
            self._context = self._build()
            if (roots := self._roots()) and roots.is_bundle:
                self._pending = partial(self._with_roots, self._context, roots)
            else:
                self._with_roots(self._context, roots)
            self._loaded = config, tuple(version_of(self._seen[file]) for file in self._used().files)

    def _used(self) -> TlsConfig:
        """Return the current configuration, without what is never read."""
        config = self._current
        ca = None if self._server and config.client_verification == "none" else config.ca
        return replace(config, ca=ca, private_key=config.private_key or None)

    def _roots(self) -> Roots | None:
        return _roots_of(self._current, self._seen) if self._owns_context and not self._server else None

    def _with_roots(self, context: ssl.SSLContext, roots: Roots | None, variant: object = None) -> ssl.SSLContext:
        # A context that may have a private key is never shared.
        if roots and roots.is_bundle and self.config.certificate is None and self.config.provider is None:
            return shared_contexts.get(roots, context, (type(self), self.config.minimum_version, variant))
        return roots.load(context) if roots else context

    def _load(self) -> ssl.SSLContext:
        seen = self._fingerprint()
        context, self._loaded = self._with_roots(self._build(), self._roots()), seen
        return context

    def _finish(self) -> None:
        if not self._loading.acquire(timeout=_LOAD_TIMEOUT):
            raise ConfigurationError("loading the TLS certificates timed out: their provider or the disk is blocked")
        try:
            if self._pending is not None:
                self._context, self._pending = self._pending(), None
        finally:
            self._loading.release()

    async def _ready(self) -> None:
        """Finish the first load in a thread. Raises :class:`ConfigurationError`, and may then be repeated."""
        if self._pending is not None:
            await run_apart(self._finish)

    def _new_lock(self) -> None:
        self._loading = Lock()

    @classmethod
    def for_client(cls, config: TlsConfig) -> Self:
        """Return the client-side TLS credentials for a channel."""
        return cls(config, server=False)

    def reload(self) -> None:
        """Reload the TLS certificates from their files or provider function, for later handshakes. Blocks.

        A connection attempt that has already started keeps the old certificates and CAs.

        Raises :class:`ConfigurationError` if the new certificates are unusable or have expired, and keeps the old ones.
        """
        notice_fork()
        with self._loading:
            self._context, self._pending = self._load(), None

    async def watch(self) -> None:
        """Reload the TLS certificates when they change, checking every ``poll_interval`` seconds until cancelled.

        Returns immediately if there are no certificate files and no provider function. Invalid or half-written files
        are skipped, with one warning per change. If several channels share these credentials, only one polls at a time.
        """
        interval = self.config.poll_interval
        if interval and (self.config.files or self.config.provider is not None):
            if self._watched is None:  # not in the constructor, whose caller may run another event loop
                self._watched = anyio.Lock()
            async with self._watched:
                while True:
                    await anyio.sleep(interval)
                    # In a thread: the disk or the provider may hang.
                    await run_provider(self, self._poll)

    async def _before_handshake(self) -> None:
        try:
            await self._ready()
        except ConfigurationError as error:
            raise ConnectError(f"failed to load the TLS certificates: {error}") from error
        if self.config.poll_interval == 0:
            await run_provider(self, self._poll)

    def _poll(self) -> None:
        # One poll at a time: a provider that hangs holds one thread, and other handshakes use the old certificates.
        if not self._loading.acquire(blocking=False):
            return
        seen = None
        try:
            seen = self._fingerprint()
            if seen != self._loaded:
                self._context, self._loaded = self._with_roots(self._build(), self._roots()), seen
                self._pending = None
                _log.info("reloaded TLS certificates for new handshakes: %r", self._current)
            self._last_error = None
        except Exception as error:  # noqa: BLE001 - no failure of a reload may stop the server
            reason = str(error) if isinstance(error, ConfigurationError) else type(error).__name__
            # Once for each change: a pair is often written one file after the other.
            if self._last_error != (seen, reason):
                self._last_error = seen, reason
                _log.warning("failed to reload TLS certificates, keeping the old ones: %s", reason)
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
        return self._current, signature(self._used())

    def _build(self) -> ssl.SSLContext:
        config = self._current
        context = build_context(config, server=self._server, seen=self._seen)
        context.set_alpn_protocols(self._protocols)
        key = file_of(config.private_key or config.certificate)
        if key is not None:
            warn_of_readers(key, "the private key", _log, self._seen[key])
        has_wrong_purpose = self._check_purpose()
        self._check_validity()
        self._has_wrong_purpose = has_wrong_purpose
        return context

    def _certificates(self) -> list[Pem | None]:
        return [self._current.certificate]

    def _check_purpose(self) -> bool:
        """Return whether a certificate is not for this side of a connection.

        A server raises :class:`ConfigurationError` if it would replace one that peers accept. A client only warns of
        that, because its servers may ask for no certificate.
        """
        is_valid = self._valid_until is not None and datetime.now(UTC) <= self._valid_until
        replaces_usable = is_valid and not self._has_wrong_purpose
        for certificate in filter(None, self._certificates()):
            if not lacks_purpose(_read(certificate, "certificate", None), server=self._server):
                continue
            fault = f"lacks the extended key usage {'serverAuth' if self._server else 'clientAuth for mutual TLS'}"
            if self._server and replaces_usable:
                raise ConfigurationError(f"the certificate {_name(certificate)} {fault}")
            if self._server or replaces_usable:
                _log.warning("peers will reject the certificate %s: it %s", _name(certificate), fault)
            return True
        return False

    def _check_validity(self) -> None:
        """Raise :class:`ConfigurationError` if a certificate that is not valid now would replace a valid one."""
        now = datetime.now(UTC)
        ends = []
        for certificate in self._certificates():
            if certificate is None:
                continue
            chain = _read(certificate, "certificate", None)
            try:
                start, end = validity_of(chain)
            except ValueError:  # OpenSSL has accepted it
                continue
            if now + _CLOCK_SKEW < start or end < now:  # no arithmetic on its dates, which may be in the year 1
                fault = f"expired at {end}" if end < now else f"is not valid before {start}"
                if self._valid_until is not None and now <= self._valid_until:
                    raise ConfigurationError(f"the certificate {_name(certificate)} {fault}")
                _log.warning("peers will reject the certificate %s: it %s", _name(certificate), fault)
                return
            expiry = issuer_expiry(chain)
            if expiry is not None and expiry < now:  # no error: peers may trust a newer certificate of that issuer
                _log.warning(
                    "peers may reject the chain %s: its intermediate expired at %s", _name(certificate), expiry
                )
            ends.append(end)
        self._valid_until = min(ends, default=None)

    @property
    def _requires_certificate(self) -> bool:
        """Whether a server admits only clients with a verified certificate."""
        if self._owns_context:
            return self.config.client_verification == "required"
        return self._context.verify_mode == ssl.CERT_REQUIRED

    def _unused_ca(self) -> str | None:
        """Return the remedy if a server has CA certificates but verifies no client, and otherwise None."""
        if self._owns_context:
            if self._current.ca is not None and self.config.client_verification is UNSTATED_NONE:
                return 'set client_verification="required", or "none" if the ca is meant only for channels'
        elif self._context.verify_mode == ssl.CERT_NONE:
            with suppress(NotImplementedError):  # truststore's context
                if 0 < self._context.cert_store_stats()["x509"] <= _MAX_OWN_CAS:
                    return "set the SSLContext's verify_mode to ssl.CERT_REQUIRED, or load no CA into it"
        return None

    def _offer(self, alpn: tuple[str, ...]) -> None:
        """Prepare the context for a handshake with these protocols, if it was not built for them."""

    async def accept(self, transport: ByteStream) -> TlsStream:
        """Perform the server's TLS handshake. Raises :class:`ConnectError` with the check that failed.

        Failure or cancellation closes the transport.
        """
        try:
            await self._before_handshake()
        except BaseException:
            await anyio.aclose_forcefully(transport)
            raise
        self._offer(self._protocols)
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
        self._offer(alpn)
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
            text = f"no TLS connection to {target}: {error}"
            raise connect_error_for(text, error._system_error) from error.__cause__  # noqa: SLF001 - not public
        if own_check and not _is_for(stream, name):
            await anyio.aclose_forcefully(stream)
            text = f"the server's certificate is not for {name!r}: host name mismatch"
            raise ConnectError(f"no TLS connection to {target}: {text}")
        return stream

    async def _variant(self, target: str, alpn: tuple[str, ...], *, check_name: bool) -> ssl.SSLContext:
        """Return a copy of the shared context that offers ``alpn``, and may leave the host name check to the caller."""
        context, key = self._context, (alpn, check_name)
        known = self._variants.get(key)

        def build() -> ssl.SSLContext:
            variant = self._build()
            variant.set_alpn_protocols(alpn)
            variant.check_hostname = variant.check_hostname and check_name
            return self._with_roots(variant, self._roots(), key)

        if known is None or known[0] is not context:
            try:
                variant = await run_apart(build)
            except ConfigurationError as error:
                if known is None:
                    raise ConnectError(f"no TLS connection to {target}: {error}") from error
            else:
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


class _ReadyContext(Credentials):
    """The credentials for ``tls=ssl.SSLContext(...)``."""

    _owns_context: ClassVar[bool] = False

    def __init__(self, context: ssl.SSLContext, *, server: bool) -> None:
        if context.protocol == (ssl.PROTOCOL_TLS_CLIENT if server else ssl.PROTOCOL_TLS_SERVER):
            side, purpose = ("client", "CLIENT_AUTH") if server else ("server", "SERVER_AUTH")
            raise ConfigurationError(f"tls is the SSLContext of a {side}; create it with ssl.Purpose.{purpose}")
        self._given = context
        super().__init__(TlsConfig(), server=server)

    def _build(self) -> ssl.SSLContext:
        return self._given

    def _offer(self, alpn: tuple[str, ...]) -> None:
        # For each connection, as httpx does, which may use the same context.
        self._given.set_alpn_protocols(alpn)
        if any(base.__module__ == "gevent.ssl" for base in type(self._given).__mro__):
            return  # its setter of sni_callback adds a wrapper that works only for gevent's sockets
        choose = getattr(self._given, "sni_callback", None) if self._server else None
        if not callable(choose):  # PyPy returns an object that holds the function
            choose = getattr(choose, "callback", None)
        if choose is not None and not isinstance(choose, _AlpnAfterSni):
            self._given.sni_callback = _AlpnAfterSni(choose)

    async def accept(self, transport: ByteStream) -> TlsStream:
        _accepting.set(self._protocols)
        try:
            return await super().accept(transport)
        finally:
            _accepting.set(())


class _AlpnAfterSni:
    """Wraps an SNI callback. OpenSSL takes the ALPN protocols from the context that the callback chooses."""

    def __init__(self, choose: Callable[..., int | None]) -> None:
        vars(self)["_choose"] = choose

    # The program may reach its callback object through the context.
    def __getattr__(self, name: str) -> Any:
        return getattr(object.__getattribute__(self, "_choose"), name)

    def __setattr__(self, name: str, value: object) -> None:
        setattr(self._choose, name, value)

    def __call__(self, connection: ssl.SSLObject | ssl.SSLSocket, name: str | None, first: object) -> int | None:
        alert: int | None = self._choose(connection, name, first)
        chosen = connection.context
        if chosen is not first and (alpn := _accepting.get()):
            if chosen not in _given_alpn:
                _given_alpn[chosen] = None if _has_alpn(chosen) else ()
            # A website that shares the context may depend on the program's list, also on one that is set later.
            if _given_alpn[chosen] not in (None, alpn):
                chosen.set_alpn_protocols(alpn[::-1])  # h2 last, so that the browsers of such a site stay on HTTP/1.1
                _given_alpn[chosen] = alpn
        return alert


def _has_alpn(context: ssl.SSLContext) -> bool:
    """Return whether a server's context has a known ALPN protocol. Only a handshake, here in memory, shows that."""
    client = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    client.set_alpn_protocols(_KNOWN_ALPN)
    hello = ssl.MemoryBIO()
    with suppress(ssl.SSLError):
        client.wrap_bio(ssl.MemoryBIO(), hello, server_hostname="localhost").do_handshake()
    # Starting on the context itself would call its own SNI callback, if it has one.
    first = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    first.sni_callback = lambda connection, *_: setattr(connection, "context", context)
    server = first.wrap_bio(hello, ssl.MemoryBIO(), server_side=True)
    with suppress(ssl.SSLError):
        server.do_handshake()
    return server.selected_alpn_protocol() is not None


class _ReadyWebContext(_ReadyContext, WebCredentials):
    """A ready context that also accepts HTTP/1.1."""


def credentials_of(tls: TlsConfig | ssl.SSLContext, *, server: bool = False, web: bool = False) -> Credentials:
    """Return the credentials for a ``tls`` argument. Raises :class:`ConfigurationError` if it is unusable."""
    if isinstance(tls, ssl.SSLContext):
        return (_ReadyWebContext if web else _ReadyContext)(tls, server=server)
    instance("tls", tls, TlsConfig)
    return (WebCredentials if web else Credentials)(tls, server=server)


def _is_for(stream: TlsStream, name: str) -> bool:
    """Whether the peer's certificate has the DNS name, or a wildcard for its first label (RFC 9525 §6.3)."""
    parent = name.lower().partition(".")[2]
    matching = {name.lower(), f"*.{parent}"} if "." in parent else {name.lower()}
    details: Any = attribute_of(stream, TLSAttribute.peer_certificate) or {}
    return any(kind == "DNS" and value.lower() in matching for kind, value in details.get("subjectAltName", ()))
