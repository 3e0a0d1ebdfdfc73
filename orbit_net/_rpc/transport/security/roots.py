"""The trust anchors (root certificates) of a TLS context.

Loading a bundle of root certificates takes 50 to 100 ms, so clients with equal settings share a context that has
already loaded the bundle.
"""

from __future__ import annotations

import os
import ssl
import sys
from contextlib import suppress
from dataclasses import dataclass
from threading import Lock
from typing import Final
from weakref import WeakKeyDictionary

from orbit_net._base.fork import notice_fork, reset_in_child
from orbit_net._base.lru import BoundedDict
from orbit_net._rpc.transport.security.x509 import ENCODING_HINT, CertificateId, id_of, layout_hint, revoked_in
from orbit_net.errors import ConfigurationError

_BUNDLE: Final = 16_384
"""Bytes of PEM, about ten certificates, above which loading is too slow for the event loop."""

_revoked: Final[WeakKeyDictionary[ssl.SSLContext, frozenset[CertificateId]]] = WeakKeyDictionary()
"""The certificates that the CRLs among a context's roots list.

OpenSSL's own check is not used: it also rejects every peer whose CA has no CRL, or an outdated one.
"""


def is_revoked(context: ssl.SSLContext, certificate: bytes) -> bool:
    """Return whether a CRL among the roots of ``context`` lists a peer's certificate, which is in DER."""
    if context not in _revoked or context.verify_mode == ssl.CERT_NONE:
        return False
    try:
        return id_of(certificate) in _revoked[context]
    except ValueError:  # OpenSSL also accepts encodings that are not DER
        return True


def openssl_paths() -> tuple[str | None, str | None]:
    """Return the file and the folders of roots that OpenSSL's environment variables name."""
    return os.environ.get("SSL_CERT_FILE"), os.environ.get("SSL_CERT_DIR")


def version_of(file: str | os.PathLike[str] | os.stat_result) -> tuple[int, int, int, int] | None:
    """Return a file's device, inode, size and mtime, or None if it is missing."""
    try:
        status = file if isinstance(file, os.stat_result) else os.stat(file)
    except OSError:
        return None
    return status.st_dev, status.st_ino, status.st_size, status.st_mtime_ns


@dataclass(frozen=True, slots=True, repr=False)
class Roots:
    """The certificates in ``pem``, or else the system's, and those of :func:`openssl_paths` at an earlier time."""

    pem: bytes | None
    name: str
    paths: tuple[str | None, str | None] = (None, None)

    def __post_init__(self) -> None:
        if self.pem is not None and b"-----BEGIN CERTIFICATE-----" not in self.pem:
            raise ConfigurationError(f"the ca {self.name} holds no PEM certificate; {ENCODING_HINT}")

    @property
    def is_bundle(self) -> bool:
        """Whether they may be slow to load."""
        return self.pem is None or len(self.pem) > _BUNDLE or any(self.paths)

    def _locations(self) -> tuple[str | None, str | None]:
        if self.pem is not None:
            return self.paths
        (file, folders), usual = self.paths, ssl.get_default_verify_paths()
        return usual.openssl_cafile if file is None else file, usual.openssl_capath if folders is None else folders

    def version(self) -> object:
        """Return a value that changes with the files and stores that :meth:`load` reads."""
        file, folders = self._locations()
        found: list[object] = [version_of(file or "")]
        for folder in filter(None, (folders or "").split(os.pathsep)):
            with suppress(OSError), os.scandir(folder) as entries:
                found.append({entry.name: version_of(entry) for entry in entries})
        if sys.platform == "win32":
            with suppress(OSError):
                found += map(ssl.enum_certificates, ("CA", "ROOT"))
        return found

    def load(self, context: ssl.SSLContext) -> ssl.SSLContext:
        """Add the roots to ``context``, and return it. Raises :class:`ConfigurationError` for broken PEM."""
        if self.pem is not None:
            # OpenSSL takes ASCII only, and what people write around the certificates may be in any language.
            try:
                context.load_verify_locations(cadata=self.pem.decode("ascii", "ignore"))
                if revoked := revoked_in(self.pem):
                    _revoked[context] = revoked
            except (ssl.SSLError, ValueError) as error:
                raise ConfigurationError(f"the ca {self.name} is broken: {error}{layout_hint(self.pem)}") from error
        elif self.paths == openssl_paths():
            context.load_default_certs(ssl.Purpose.SERVER_AUTH)
            return context
        file, folders = self._locations()
        for location in filter(any, [(file, None), (None, folders)]):
            with suppress(OSError):  # OpenSSL ignores unusable ones too
                context.load_verify_locations(*location)
        return context


class _SharedContexts:
    def __init__(self) -> None:
        self._reset()
        reset_in_child(self, _SharedContexts._reset)

    def _reset(self) -> None:
        self._lock = Lock()
        self._known = BoundedDict[object, tuple[object, ssl.SSLContext]](8)

    def get(self, roots: Roots, context: ssl.SSLContext, settings: object) -> ssl.SSLContext:
        """Return ``context`` with ``roots``, or an earlier one with equal ``settings``. It must not be changed."""
        key, version = (roots, type(context), settings), roots.version()
        notice_fork()
        with self._lock:
            if key not in self._known or self._known[key][0] != version:
                self._known[key] = version, roots.load(context)
            return self._known[key][1]


shared_contexts: Final = _SharedContexts()
