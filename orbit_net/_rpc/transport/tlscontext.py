"""Build an :class:`ssl.SSLContext` from a config. Errors name the file, and never quote PEM content."""

from __future__ import annotations

import logging
import os
import ssl
from contextlib import nullcontext, suppress
from typing import TYPE_CHECKING, Final, NoReturn

from orbit_net._rpc.transport.memory_file import memory_file
from orbit_net._rpc.transport.tls import file_of
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from contextlib import AbstractContextManager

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
    """Return what changes when one of the files does: device, inode, size and time, or None for one that is missing."""
    return tuple(map(_stat, config.files))


def _stat(file: File) -> tuple[int, int, int, int] | None:
    try:
        status = os.stat(file)
    except OSError:
        return None
    return status.st_dev, status.st_ino, status.st_size, status.st_mtime_ns


def build_context(config: TlsConfig, *, server: bool) -> ssl.SSLContext:
    """Read the files; raises :class:`ConfigurationError` for what is missing, unreadable, or does not fit together."""
    if not ssl.HAS_NEVER_CHECK_COMMON_NAME:  # as every OpenSSL can; Pyodide's module has the names, and nothing behind
        raise ConfigurationError("there is no TLS in this Python, as in a browser: its ssl module is an empty one")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER if server else ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = _MINIMUM[config.minimum_version]
    context.options |= ssl.OP_NO_COMPRESSION | ssl.OP_NO_RENEGOTIATION
    context.set_ciphers(_CIPHERS)
    context.set_alpn_protocols(["h2"])
    # RFC 9525: a name of a server stands among the alternative names. What the subject is called, an authority may not
    # even have checked.
    context.hostname_checks_common_name = False
    # Any trusted certificate ends a chain, not only a self-signed one (RFC 5280 §6.1.1), as in grpcio and Go.
    context.verify_flags |= _PARTIAL_CHAIN
    if config.certificate is not None:
        _load_pair(context, config)
    elif server:
        raise ConfigurationError("a server with TLS needs a certificate")
    if server:
        context.verify_mode = _VERIFY[config.client_verification]
        # Nobody is verified, so nobody need be trusted.
        if context.verify_mode is ssl.CERT_NONE:
            return context
        if config.ca is None:
            raise ConfigurationError(
                f"client_verification is {config.client_verification!r}: it needs the ca whose clients are trusted"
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
    if b"-----BEGIN CERTIFICATE-----" not in chain:
        raise ConfigurationError(f"the certificate {_name(certificate)} holds no PEM certificate")
    if b"PRIVATE KEY-----" not in secret:
        raise ConfigurationError(f"the private key {_name(key)} holds no PEM key")

    def no_password() -> NoReturn:  # without this, OpenSSL asks on the terminal
        raise ConfigurationError(f"the private key {_name(key)} is encrypted, and no password is given")

    try:
        with _path(certificate, chain) as chain_path, _path(key, secret) as key_path:
            context.load_cert_chain(chain_path, key_path, no_password if config.password is None else config.password)
    except ssl.SSLError as error:
        raise ConfigurationError(_describe_pair(error, certificate, key, config.password)) from error
    except (OSError, ValueError) as error:
        raise ConfigurationError(f"the certificate {_name(certificate)} is unusable: {error}") from error


def _describe_pair(error: ssl.SSLError, certificate: Pem, key: Pem, password: str | None) -> str:
    if error.reason == "KEY_VALUES_MISMATCH":
        return f"the private key {_name(key)} does not belong to the certificate {_name(certificate)}"
    files = f"the certificate {_name(certificate)} or its key {_name(key)} is broken"
    reason = f": {error.reason.replace('_', ' ').lower()}" if error.reason else ""
    return f"{files}{', or the password does not open the key' if password is not None else ''}{reason}"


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
    return memory_file(content) if file is None else nullcontext(file)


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
