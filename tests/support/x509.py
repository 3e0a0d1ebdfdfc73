"""Writes X.509 certificates and their P-256 keys in pure Python.

For tests only: the arithmetic is not constant-time. OpenSSL checks the results in every TLS test.
"""

import base64
import hashlib
import ipaddress
import secrets
from functools import cache, reduce
from operator import xor

__all__ = ["Key", "certificate", "pem", "revocation_list"]

# The curve P-256 (SEC 2, section 2.4.2): its prime, its order and its generator.
_P = 2**256 - 2**224 + 2**192 + 2**96 - 1
_N = 0xFFFFFFFF00000000FFFFFFFFFFFFFFFFBCE6FAADA7179E84F3B9CAC2FC632551
_G = (
    0x6B17D1F2E12C4247F8BCE6E563A440F277037D812DEB33A0F4A13945D898C296,
    0x4FE342E2FE1A7F9B8EE7EB4A7C0F9E162BCE33576B315ECECBB6406837BF51F5,
)
_OIDS = {
    "aes128-CBC": "2.16.840.1.101.3.4.1.2",
    "authorityKeyIdentifier": "2.5.29.35",
    "basicConstraints": "2.5.29.19",
    "clientAuth": "1.3.6.1.5.5.7.3.2",
    "commonName": "2.5.4.3",
    "ecdsa-with-SHA256": "1.2.840.10045.4.3.2",
    "ecPublicKey": "1.2.840.10045.2.1",
    "extKeyUsage": "2.5.29.37",
    "hmacWithSHA256": "1.2.840.113549.2.9",
    "keyUsage": "2.5.29.15",
    "PBES2": "1.2.840.113549.1.5.13",
    "PBKDF2": "1.2.840.113549.1.5.12",
    "secp256r1": "1.2.840.10045.3.1.7",
    "msSGC": "1.3.6.1.4.1.311.10.3.3",
    "nsSGC": "2.16.840.1.113730.4.1",
    "serverAuth": "1.3.6.1.5.5.7.3.1",
    "subjectAltName": "2.5.29.17",
    "subjectKeyIdentifier": "2.5.29.14",
}
_TRUE, _NULL = b"\x01\x01\xff", b"\x05\x00"


class Key:
    """A new ECDSA key on the curve P-256."""

    def __init__(self):
        self._secret, (x, y) = _random_point()
        self._point = b"\x04" + x.to_bytes(32) + y.to_bytes(32)
        self._algorithm = _sequence(_oid("ecPublicKey"), _oid("secp256r1"))
        self.public = _sequence(self._algorithm, _bits(self._point))
        self.identifier = hashlib.sha256(self._point).digest()[:20]

    def sign(self, data):
        """Return the signature of the SHA-256 of ``data``."""
        nonce, (x, _) = _random_point()
        r = x % _N
        s = pow(nonce, -1, _N) * (int.from_bytes(hashlib.sha256(data).digest()) + r * self._secret) % _N
        return _sequence(_integer(r), _integer(s))

    def pem(self, password=None):
        """Return the key as PKCS #8 (RFC 5958, RFC 5915), encrypted with PBES2 (RFC 8018) if there is a password."""
        key = _sequence(_integer(1), _octets(self._secret.to_bytes(32)), _der(0xA1, _bits(self._point)))
        plain = _sequence(_integer(0), self._algorithm, _octets(key))
        if not password:
            return pem("PRIVATE KEY", plain)
        salt, iv, rounds = secrets.token_bytes(16), secrets.token_bytes(16), 2048
        derivation = _sequence(_octets(salt), _integer(rounds), _sequence(_oid("hmacWithSHA256"), _NULL))
        scheme = _sequence(_sequence(_oid("PBKDF2"), derivation), _sequence(_oid("aes128-CBC"), _octets(iv)))
        encrypted = _aes_cbc(hashlib.pbkdf2_hmac("sha256", password.encode(), salt, rounds, 16), iv, plain)
        return pem("ENCRYPTED PRIVATE KEY", _sequence(_sequence(_oid("PBES2"), scheme), _octets(encrypted)))


def certificate(
    *,
    serial,
    subject,
    key,
    issuer,
    issuer_key,
    start,
    end,
    hosts=None,
    authority=False,
    purposes=("serverAuth", "clientAuth"),
):
    """Return a certificate as DER (RFC 5280): of a CA if self-signed or ``authority``, else for ``purposes``."""
    extensions = [
        _extension("subjectKeyIdentifier", _octets(key.identifier)),
        _extension("authorityKeyIdentifier", _sequence(_der(0x80, issuer_key.identifier))),
    ]
    if authority or key is issuer_key:
        extensions.append(_extension("basicConstraints", _sequence(_TRUE), critical=True))
        extensions.append(_extension("keyUsage", _bits(b"\x06", unused=1), critical=True))  # keyCertSign, cRLSign
    else:
        extensions.append(_extension("basicConstraints", _sequence(), critical=True))
        if purposes:
            extensions.append(_extension("extKeyUsage", _sequence(*map(_oid, purposes))))
    if hosts is not None:
        extensions.append(_extension("subjectAltName", _sequence(*map(_general_name, hosts))))
    algorithm = _sequence(_oid("ecdsa-with-SHA256"))
    signed = _sequence(
        _der(0xA0, _integer(2)),  # version 3
        _integer(serial),
        algorithm,
        _name(issuer),
        _sequence(_time(start), _time(end)),
        _name(subject),
        key.public,
        _der(0xA3, _sequence(*extensions)),
    )
    return _sequence(signed, algorithm, _bits(issuer_key.sign(signed)))


def revocation_list(*, serials, issuer, issuer_key, start, end, spelling=None):
    """Return a certificate revocation list as DER (RFC 5280, section 5). ``spelling`` is a tag and an issuer."""
    algorithm = _sequence(_oid("ecdsa-with-SHA256"))
    revoked = _sequence(*(_sequence(_integer(serial), _time(start)) for serial in serials))
    signed = _sequence(algorithm, _name(issuer, spelling), _time(start), _time(end), revoked)
    return _sequence(signed, algorithm, _bits(issuer_key.sign(signed)))


def pem(label, der):
    """Return ``der`` as PEM (RFC 7468)."""
    text = base64.b64encode(der).decode()
    lines = [text[start : start + 64] for start in range(0, len(text), 64)]
    return "\n".join([f"-----BEGIN {label}-----", *lines, f"-----END {label}-----\n"]).encode()


def _extension(name, value, *, critical=False):
    return _sequence(_oid(name), _TRUE if critical else b"", _octets(value))


def _name(common_name, spelling=None):
    return _sequence(_der(0x31, _sequence(_oid("commonName"), _der(*spelling or (0x0C, common_name.encode())))))


def _general_name(host):
    if "://" in host:
        return _der(0x86, host.encode("ascii"))
    try:
        return _der(0x87, ipaddress.ip_address(host).packed)
    except ValueError:
        return _der(0x82, host.encode("ascii"))


def _time(utc):
    text = f"{utc.year:04}{utc:%m%d%H%M%S}Z".encode()
    return _der(0x17, text[2:]) if 1950 <= utc.year < 2050 else _der(0x18, text)


def _der(tag, content):
    size = len(content).to_bytes((len(content).bit_length() + 7) // 8 or 1)
    return bytes([tag] if len(content) < 128 else [tag, 128 + len(size)]) + size + content


def _sequence(*members):
    return _der(0x30, b"".join(members))


def _integer(number):
    return _der(0x02, number.to_bytes(number.bit_length() // 8 + 1))


def _bits(data, unused=0):
    return _der(0x03, bytes([unused]) + data)


def _octets(data):
    return _der(0x04, data)


def _oid(name):
    first, second, *others = map(int, _OIDS[name].split("."))
    encoded = bytearray()
    for arc in [40 * first + second, *others]:
        encoded.extend(arc >> shift & 127 | 128 for shift in (14, 7) if arc >> shift)
        encoded.append(arc & 127)
    return _der(0x06, encoded)


def _random_point():
    """Return a random scalar and the generator multiplied by it."""
    scalar = 1 + secrets.randbelow(_N - 1)
    return scalar, _sum(*(_doubled(bit) for bit in range(256) if scalar >> bit & 1))


@cache
def _doubled(times):
    if not times:
        return _G
    x1, y1 = _doubled(times - 1)
    slope = (3 * x1 * x1 - 3) * pow(2 * y1, -1, _P) % _P
    x = (slope * slope - 2 * x1) % _P
    return x, (slope * (x1 - x) - y1) % _P


def _sum(first, *others):
    """Add distinct doublings of the generator in Jacobian coordinates, which need only one modular inverse.

    No step adds a point to itself or to its negative, because scalars are below the order.
    """
    x, y, z = *first, 1
    for x2, y2 in others:
        run, rise = (x2 * z**2 - x) % _P, (y2 * z**3 - y) % _P
        scaled, cube = x * run**2 % _P, run**3 % _P
        x = (rise**2 - cube - 2 * scaled) % _P
        y, z = (rise * (scaled - x) - y * cube) % _P, z * run % _P
    inverse = pow(z, -1, _P)
    return x * inverse**2 % _P, y * inverse**3 % _P


def _aes_cbc(key, iv, plain):
    """Pad ``plain`` and encrypt it with AES-128 (FIPS 197) in CBC mode."""
    padding = 16 - len(plain) % 16
    plain += bytes([padding]) * padding
    blocks = [iv]
    for start in range(0, len(plain), 16):
        blocks.append(_aes(key, _xor(blocks[-1], plain[start : start + 16])))
    return b"".join(blocks[1:])


def _aes(key, block):
    box, state, constant = _s_box(), _xor(block, key), 1
    for number in range(1, 11):
        word = _xor((key[13:] + key[12:13]).translate(box), [constant, 0, 0, 0])
        key = b"".join([word := _xor(word, key[start : start + 4]) for start in range(0, 16, 4)])
        constant = _times_two(constant)
        state = [box[state[5 * index % 16]] for index in range(16)]  # SubBytes and ShiftRows
        if number < 10:
            state = [byte for start in range(0, 16, 4) for byte in _mix(state[start : start + 4])]
        state = _xor(state, key)
    return state


def _mix(column):
    return [reduce(xor, column, column[row]) ^ _times_two(column[row] ^ column[(row + 1) % 4]) for row in range(4)]


@cache
def _s_box():
    powers = [1]  # of 3, which generates the field
    for _ in range(254):
        powers.append(powers[-1] ^ _times_two(powers[-1]))
    inverses = {0: 0} | {power: powers[-exponent] for exponent, power in enumerate(powers)}
    return bytes(reduce(xor, (inverses[byte] * 257 >> 8 - n & 255 for n in range(5)), 0x63) for byte in range(256))


def _times_two(byte):
    return byte << 1 ^ (0x11B if byte & 128 else 0)


def _xor(one, other):
    return bytes(map(xor, one, other))
