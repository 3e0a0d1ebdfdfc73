"""What the nodes of a cluster know and nobody else, and how one shows another that it does."""

from __future__ import annotations

import hmac
from hashlib import sha256
from typing import ClassVar, Final, Literal

from orbit_net._base.public import set_module
from orbit_net.errors import ConfigurationError

_LEAST: Final = 16


@set_module("orbit_net.security")
class ClusterSecret:
    """A secret that all nodes of a cluster are given, as text or bytes: 16 bytes at least, and random ones.

    The first of several is what this node shows, and each of them is accepted. So it can be changed while the cluster
    runs: add the new one behind the old on every node, then put it first, then drop the old one; :meth:`replace` does
    each step. Connections that are open stay. No text of ours has a secret in it.

    A secret is accepted with and without a trailing line ending, so nodes may read one file in different ways.

    The secret itself is never sent (HMAC, RFC 2104, over nonces of both sides), but without TLS whoever can change what
    is on the line can take over a connection that has proved itself.
    """

    _holds_secrets: ClassVar[bool] = True

    def __init__(self, *secrets: str | bytes) -> None:
        self._secrets: tuple[bytes, ...] = ()
        self._accepted: tuple[bytes, ...] = ()
        self.replace(*secrets)

    def replace(self, *secrets: str | bytes) -> None:
        """Go by these from now on. Raises :class:`ConfigurationError` for none, and for one that is short."""
        given = []
        for secret in secrets:
            if not isinstance(secret, (str, bytes)):
                raise ConfigurationError(f"a cluster's secret is of type {type(secret).__name__}; give str or bytes")
            given.append(secret.encode() if isinstance(secret, str) else secret)
        if not given or min(map(len, given)) < _LEAST:
            # Not the value: it would stand in a log.
            raise ConfigurationError(f"a cluster's secret needs at least {_LEAST} bytes")
        # What is shown stays as it was given: nodes of earlier releases accept nothing else.
        bare = [secret.strip() for secret in given if len(secret.strip()) >= _LEAST]
        self._accepted = tuple(dict.fromkeys([*given, *(one + end for one in bare for end in (b"", b"\n", b"\r\n"))]))
        self._secrets = tuple(given)

    def prove(self, asked: bytes, own: bytes, node: str) -> bytes:
        """Return what a node answers to the nonce ``asked``, with a nonce of its ``own``."""
        return _code(self._secrets[0], "client", asked, own, node)

    def answer(self, code: bytes, asked: bytes, own: bytes, node: str) -> bytes | None:
        """Return what shows the node that this side knows its secret as well; None if its proof is none."""
        for secret in self._accepted:
            # By the secret that the node has shown: while it changes, that may be the only one of ours that it has.
            if hmac.compare_digest(_code(secret, "client", asked, own, node), code):
                return _code(secret, "server", asked, own, node)
        return None

    def confirms(self, answer: bytes, asked: bytes, own: bytes, node: str) -> bool:
        """Whether that is the answer of one who knows the secret by which the node has proved itself."""
        return any(hmac.compare_digest(_code(secret, "server", asked, own, node), answer) for secret in self._accepted)

    def __repr__(self) -> str:
        return f"<ClusterSecret, {len(self._secrets)} accepted>"


def _code(secret: bytes, side: Literal["client", "server"], asked: bytes, own: bytes, node: str) -> bytes:
    # Lengths before the parts: no two ways of cutting the same bytes mean the same.
    parts = (side.encode(), asked, own, node.encode())
    return hmac.digest(secret, b"".join(len(part).to_bytes(4, "big") + part for part in parts), sha256)
