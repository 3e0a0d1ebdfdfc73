"""The cluster's shared secret, and the HMAC challenge-response that proves knowledge of it."""

from __future__ import annotations

import hmac
from hashlib import sha256
from typing import ClassVar, Final, Literal

from orbit_net._base.public import set_module
from orbit_net.errors import ConfigurationError, ConnectError

_MIN_BYTES: Final = 16


@set_module("orbit_net.security")
class ClusterSecret:
    """A secret shared by all nodes of a cluster: at least 16 random bytes, as text or bytes.

    With several secrets, this node uses the first and accepts all. To rotate without downtime, restart the nodes in
    three rounds: append the new secret, move it to the front, and drop the old one. A secret is accepted with or
    without a trailing line ending. Raises :class:`ConfigurationError` if none is given or one is short.

    The secret is never sent or logged; nodes exchange HMACs (RFC 2104) over nonces from both sides. Without TLS, an
    attacker on the network path can still hijack an authenticated connection, or copy the token that identifies a
    node's calls behind a proxy.
    """

    _holds_secrets: ClassVar[bool] = True

    def __init__(self, *secrets: str | bytes) -> None:
        given = []
        for secret in secrets:
            if not isinstance(secret, (str, bytes)):
                raise ConfigurationError(f"a cluster's secret is of type {type(secret).__name__}; give str or bytes")
            given.append(secret.encode() if isinstance(secret, str) else secret)
        if not given or min(map(len, given)) < _MIN_BYTES:
            # Do not include the value, which could reach a log.
            raise ConfigurationError(f"a cluster's secret needs at least {_MIN_BYTES} bytes")
        # A secret from a file may have a line end on one node, and none on another.
        bare = [secret.strip() for secret in given if len(secret.strip()) >= _MIN_BYTES]
        self._accepted = tuple(dict.fromkeys([*given, *(one + end for one in bare for end in (b"", b"\n", b"\r\n"))]))
        self._secrets = tuple(given)

    def prove(self, asked: bytes, own: bytes, node: str) -> bytes:
        """Return the HMAC by which a connecting node proves that it knows the cluster secret.

        ``asked`` is the server's nonce, and ``own`` is the client's.
        """
        return _code(self._secrets[0], "client", asked, own, node)

    def answer(self, code: bytes, asked: bytes, own: bytes, node: str) -> bytes | None:
        """Verify a client's HMAC in the shared-secret handshake, and return the server's HMAC.

        Returns None if the client's HMAC matches none of the secrets.
        """
        for secret in self._accepted:
            # Use the secret that the client used: during a rotation it may have no other.
            if hmac.compare_digest(_code(secret, "client", asked, own, node), code):
                return _code(secret, "server", asked, own, node)
        return None

    def confirms(self, answer: bytes, asked: bytes, own: bytes, node: str) -> bool:
        """Return whether ``answer``, the server's HMAC in the handshake, proves that it knows the cluster secret."""
        return any(hmac.compare_digest(_code(secret, "server", asked, own, node), answer) for secret in self._accepted)

    def __repr__(self) -> str:
        return f"<ClusterSecret, {len(self._secrets)} accepted>"


class SecretMismatch(ConnectError):
    """The two ends of a connection have no cluster secret in common."""


def _code(secret: bytes, side: Literal["client", "server"], asked: bytes, own: bytes, node: str) -> bytes:
    # Length prefixes make the encoding unambiguous.
    parts = (side.encode(), asked, own, node.encode())
    return hmac.digest(secret, b"".join(len(part).to_bytes(4, "big") + part for part in parts), sha256)
