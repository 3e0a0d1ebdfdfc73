"""TLS settings of channels and servers."""

from __future__ import annotations

import os
import re
from collections.abc import Callable  # noqa: TC003 - tools read the annotations of dataclasses
from dataclasses import dataclass, field, fields
from typing import Any, ClassVar, Final, Literal, TypeVar

from orbit_net._base.public import set_module
from orbit_net._base.validation import OptionalSeconds, optional_seconds, settle
from orbit_net._rpc.transport.sockets.address import split_scheme
from orbit_net._rpc.transport.sockets.redaction import without_credentials
from orbit_net.errors import ConfigurationError

File = str | os.PathLike[str]
Pem = File | bytes
"""The path of a PEM file, or its content."""

_CONTENT: Final = re.compile(r"-----(BEGIN|END) |\A\s*(M[A-I]|LS0t)[A-Za-z0-9+/=\s\\]{60,}\Z")
"""PEM text. Also the base64 of DER or of PEM: it is not usable, but an error must not quote it as a path."""

UNSTATED_NONE: Final[Any] = b"none".decode()
"""The default of ``client_verification``. It is not interned, so ``is`` distinguishes it from the user's ``"none"``.

YAML and marshal would reject a subclass of ``str``. Only a warning depends on the identity, which pickling loses.
"""


def file_of(source: Pem | None) -> File | None:
    """Return ``source`` if it is a path, and None if it is content."""
    return (
        source if isinstance(source, os.PathLike) or (isinstance(source, str) and not _CONTENT.search(source)) else None
    )


def host_of(server_name: str) -> str:
    """Return the name for SNI and for the certificate check: without port, brackets or trailing dot (RFC 6066 §3)."""
    found = re.fullmatch(r"\[(.*)\](?::\d+)?|([^:]*):\d+", server_name)
    return (server_name if found is None else found[1] or found[2] or "").removesuffix(".")


def _check_material(given: TlsConfig | TlsMaterial) -> None:
    pem = (str, bytes, os.PathLike)
    for name, kinds in (("certificate", pem), ("private_key", pem), ("ca", pem), ("password", (str, bytes, bytearray))):
        value: Any = getattr(given, name)
        if not (value is None or isinstance(value, kinds) or (name == "password" and callable(value))):
            allowed = "a str" if name == "password" else "a path, or PEM as str or bytes"
            raise ConfigurationError(f"{name} is of type {type(value).__name__}; it must be {allowed}")
    if given.certificate is None and (given.private_key is not None or given.password is not None):
        raise ConfigurationError("private_key and password require a certificate")


def _repr(given: TlsConfig | TlsMaterial) -> str:
    parts = []
    for name in (one.name for one in fields(given) if one.repr):
        value = getattr(given, name)
        in_memory = name in ("certificate", "private_key") and value is not None and file_of(value) is None
        parts.append(f"{name}={'<in memory>' if in_memory else repr(value)}")
    return f"{type(given).__name__}({', '.join(parts)})"


@set_module("orbit_net.client")
@dataclass(frozen=True, slots=True, kw_only=True)
class TlsMaterial:
    """The certificate, key and trusted CAs that the ``provider`` of a :class:`TlsConfig` returns.

    The fields are those of :class:`TlsConfig`. Without ``certificate``, the config's own certificate and key are used;
    without ``ca``, its own ``ca``.
    """

    certificate: Pem | None = None
    private_key: Pem | None = None
    password: str | None = field(default=None, repr=False)
    ca: Pem | None = field(default=None, repr=False)

    def __post_init__(self) -> None:
        _check_material(self)

    def __repr__(self) -> str:
        return _repr(self)


@set_module("orbit_net.client")
@dataclass(frozen=True, slots=True, kw_only=True)
class TlsConfig:
    """The TLS configuration of a channel or a server. One object may serve both.

    ``certificate``, ``private_key`` and ``ca`` are each the path of a PEM file, or the PEM itself as bytes or str. ALPN
    ``h2`` is required (RFC 9113 §3.3). Compression and renegotiation are off, and TLS 1.2 is limited to ciphers with
    forward secrecy and authenticated encryption (RFC 9113 §9.2.2).

    Args:
        certificate: Our certificate, followed by its intermediates. Required for servers, and for clients with mTLS.
        private_key: Its key, if that is not in ``certificate``.
        password: The password of an encrypted key.
        ca: The trust anchors: roots, intermediates or the peer's own certificate. Required for a server that verifies
            clients. A channel defaults to the file in ``GRPC_DEFAULT_SSL_ROOTS_FILE_PATH``, or else the system's roots.
            It may also hold revocation lists (CRLs): a peer whose own certificate is listed is rejected.
        provider: A plain function that returns the current :class:`TlsMaterial`, or None for no change. It runs in a
            thread, at first and at each poll; ``reload()``, and a constructor outside an event loop, call it directly.
            If a poll fails, a warning is logged and the old certificates stay in use.
        client_verification: For servers. ``"none"`` requests no client certificate, ``"optional"`` verifies one if it
            is sent, and ``"required"`` rejects clients without one. A server with ``ca`` must be given one of them.
        server_name: For channels. Replaces the target's host for SNI, certificate verification and ``:authority``. A
            port or trailing dot applies only to ``:authority``.
        minimum_version: ``"1.2"``, the lowest that HTTP/2 allows (RFC 9113 §9.2), or ``"1.3"``.
        poll_interval: Seconds between checks of the files and the provider; 0 for before each handshake, None for only
            on ``reload()``. New certificates apply to new handshakes.

    Raises:
        ConfigurationError: A value is invalid.
    """

    _holds_secrets: ClassVar[bool] = True

    certificate: Pem | None = None
    private_key: Pem | None = None
    password: str | None = field(default=None, repr=False)
    ca: Pem | None = field(default=None, repr=False)
    provider: Callable[[], TlsMaterial | None] | None = field(default=None, repr=False)
    client_verification: Literal["none", "optional", "required"] = UNSTATED_NONE
    server_name: str | None = None
    minimum_version: Literal["1.2", "1.3"] = "1.2"
    poll_interval: OptionalSeconds = optional_seconds(5.0)

    def __post_init__(self) -> None:
        _check_material(self)
        if self.provider is not None and not callable(self.provider):
            raise ConfigurationError(f"provider is of type {type(self.provider).__name__}; it must be a function")
        _one_of("client_verification", self.client_verification, ("none", "optional", "required"))
        _one_of("minimum_version", self.minimum_version, ("1.2", "1.3"))
        name = self.server_name
        if name is not None and (
            not host_of(name)
            or name.startswith(".")
            or not (name.isascii() and name.isprintable())
            or set(name) & set(" /@")
        ):
            raise ConfigurationError(f"server_name is {name!r}; it must be a host name or an address, in ASCII")
        settle(self, "poll_interval", zero=True, optional=True, endless=True)

    @property
    def files(self) -> tuple[File, ...]:
        """The paths of the configured certificate, key and CA files."""
        return tuple(file for file in map(file_of, (self.certificate, self.private_key, self.ca)) if file is not None)

    def __repr__(self) -> str:
        return _repr(self)


def _one_of(name: str, value: str, allowed: tuple[str, ...]) -> None:
    if value not in allowed:
        raise ConfigurationError(f"{name} is {value!r}; it must be one of {', '.join(map(repr, allowed))}")


Given = TypeVar("Given")


def tls_for(target: str, tls: Given | None) -> Given | TlsConfig | None:
    """Return the TLS configuration for a target: ``https://`` implies TLS and ``http://`` forbids it.

    ``tls`` is a :class:`TlsConfig` or credentials made from one. Raises :class:`ConfigurationError` on a conflict.
    """
    scheme, rest = split_scheme(target)
    # ``https:8080`` is a host named https, with a port.
    if not rest.startswith("//"):
        return tls
    if scheme == "http" and tls is not None:
        shown = without_credentials(target)
        raise ConfigurationError(f"the target {shown!r} requires plaintext, but tls is given: use https://")
    return TlsConfig() if scheme == "https" and tls is None else tls
