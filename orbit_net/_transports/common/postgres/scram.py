"""The client side of SCRAM-SHA-256 (RFC 5802, RFC 7677) as libpq implements it. No I/O.

The database driver's own SCRAM client is not used, because it follows the RFCs strictly, and so rejects user names,
passwords and iteration counts that PostgreSQL accepts.
"""

from __future__ import annotations

import hashlib
import hmac
import stringprep
import unicodedata
from base64 import b64decode, b64encode
from typing import Final

from asn1crypto.x509 import Certificate  # type: ignore[import-untyped]

from orbit_net._transports.common.postgres.connection_string import raw
from orbit_net._transports.common.unusable import Unusable
from orbit_net.errors import StorageError

_PLAIN: Final = b"SCRAM-SHA-256"
_PLUS: Final = b"SCRAM-SHA-256-PLUS"
_MAX_ITERATIONS: Final = 10_000_000
"""The hashing cannot be interrupted, so a server must not be able to request hours of it."""
_PROHIBITED: Final = (
    stringprep.in_table_a1,
    stringprep.in_table_c21_c22,
    stringprep.in_table_c3,
    stringprep.in_table_c4,
    stringprep.in_table_c5,
    stringprep.in_table_c6,
    stringprep.in_table_c7,
    stringprep.in_table_c8,
    stringprep.in_table_c9,
)


def prepared(password: str) -> bytes:
    """Return a password after SASLprep (RFC 4013), or unchanged if SASLprep rejects it.

    Like PostgreSQL, and unlike the RFC, this checks the characters before it normalizes them.
    """
    spaced = (" " if stringprep.in_table_c12(one) else one for one in password)
    mapped = "".join(one for one in spaced if not stringprep.in_table_b1(one))
    if not mapped or any(is_in(one) for one in mapped for is_in in _PROHIBITED):
        return raw(password)
    right_to_left = [stringprep.in_table_d1(one) for one in mapped]
    if any(right_to_left) and (any(map(stringprep.in_table_d2, mapped)) or not right_to_left[0] & right_to_left[-1]):
        return raw(password)
    return unicodedata.normalize("NFKC", mapped).encode()


class Scram:
    """One exchange.

    Args:
        offered: The server's mechanisms, separated by NUL.
        certificate: The server's certificate in DER, if channel binding may be used.
        nonce: Random printable characters without a comma.
    """

    def __init__(self, offered: bytes, certificate: bytes | None, nonce: bytes) -> None:
        mechanisms = offered.split(b"\0")
        self.is_bound = certificate is not None and _PLUS in mechanisms
        self.is_verified = False
        """Whether the server has proved that it knows the password."""
        self._mechanism = _PLUS if self.is_bound else _PLAIN
        if self._mechanism not in mechanisms:
            raise Unusable("the server offers no supported SASL mechanism")
        # "y" lets a server that does support channel binding detect that its offer was removed on the way.
        self._header = b"p=tls-server-end-point,," if self.is_bound else b"n,," if certificate is None else b"y,,"
        self._binding = _end_point(certificate) if certificate is not None and self.is_bound else b""
        self._nonce = nonce
        self._first = b"n=,r=" + nonce  # the server takes the user from the startup message
        self._expected = b""

    def first(self) -> bytes:
        """Return the body of the SASLInitialResponse."""
        message = self._header + self._first
        return b"%s\0%s%s" % (self._mechanism, len(message).to_bytes(4), message)

    def final(self, challenge: bytes, password: str) -> bytes:
        """Return the response to the server's first message."""
        fields = challenge.split(b",")[:3]
        if [field[:2] for field in fields] != [b"r=", b"s=", b"i="] or not fields[0].startswith(b"r=" + self._nonce):
            raise StorageError("the server sent an invalid SCRAM challenge")
        nonce, salt, iterations = (field[2:] for field in fields)
        if not 0 < int(iterations) <= _MAX_ITERATIONS:
            raise Unusable(f"the server's SCRAM iteration count must be from 1 to {_MAX_ITERATIONS}")
        salted = hashlib.pbkdf2_hmac("sha256", prepared(password), b64decode(salt, validate=True), int(iterations))
        response = b"c=%s,r=%s" % (b64encode(self._header + self._binding), nonce)
        signed, key = b",".join((self._first, challenge, response)), _sign(salted, b"Client Key")
        proof = int.from_bytes(key) ^ int.from_bytes(_sign(hashlib.sha256(key).digest(), signed))
        self._expected = b"v=" + b64encode(_sign(_sign(salted, b"Server Key"), signed))
        return b"%s,p=%s" % (response, b64encode(proof.to_bytes(len(key))))

    def verify(self, signature: bytes) -> None:
        """Check the server's final message."""
        if not (self._expected and hmac.compare_digest(signature.split(b",")[0], self._expected)):
            raise Unusable("the server's SCRAM signature is wrong: it does not know the password")
        self.is_verified = True


def _sign(key: bytes, message: bytes) -> bytes:
    return hmac.digest(key, message, "sha256")


def _end_point(certificate: bytes) -> bytes:
    """Return the channel binding ``tls-server-end-point`` (RFC 5929, section 4.1)."""
    algorithm = Certificate.load(certificate).hash_algo
    return hashlib.new("sha256" if algorithm in ("md5", "sha1") else algorithm, certificate).digest()
