"""Reads the few fields of certificates and revocation lists (RFC 5280) that :mod:`ssl` has no public parser for.

No signature is checked here: the input is the user's own file, or a certificate that OpenSSL has verified.
"""

from __future__ import annotations

import re
from base64 import b64decode
from codecs import BOM_UTF8
from contextlib import suppress
from datetime import UTC, datetime
from typing import Final, NamedTuple
from unicodedata import normalize

_INTEGER: Final = 0x02
_UTC_TIME: Final = 0x17
_SEQUENCE: Final = 0x30
_VERSION: Final = 0xA0
_EXTENSIONS: Final = 0xA3
_ALTERNATIVE_NAMES: Final = b"\x55\x1d\x11"
"""The object identifier 2.5.29.17."""
_EXTENDED_KEY_USAGE: Final = b"\x55\x1d\x25"
"""The object identifier 2.5.29.37."""
_SERVER_PURPOSES: Final = (
    b"\x2b\x06\x01\x05\x05\x07\x03\x01",  # serverAuth
    b"\x55\x1d\x25\x00",  # anyExtendedKeyUsage
    b"\x2b\x06\x01\x04\x01\x82\x37\x0a\x03\x03",  # msSGC
    b"\x60\x86\x48\x01\x86\xf8\x42\x04\x01",  # nsSGC
)
"""The object identifiers of the extended key usages with which some client accepts a server."""
_CLIENT_PURPOSES: Final = (b"\x2b\x06\x01\x05\x05\x07\x03\x02",)
"""The object identifier of clientAuth."""
_KINDS_OF_NAME: Final = {0x82: "DNS", 0x86: "URI"}
_CRL_START: Final = b"-----BEGIN X509 CRL-----"
_DER_START: Final = re.compile(rb"\x30[\x81-\x84].{1,48}\x30.\x06", re.DOTALL)
"""A long SEQUENCE, and soon after it the object identifier of a signature algorithm."""
ENCODING_HINT: Final = "if it is in UTF-16, save it as UTF-8"
"""The end of the error for a file without PEM. PowerShell 5 redirects output in UTF-16."""

_DAMAGED_LAYOUTS: Final = (
    (rb"-----(\\r)?\\n", "the PEM has the two characters \\n in place of line breaks: replace them"),
    (rb"-----BEGIN [A-Z0-9 ]+-----[ \t]*[A-Za-z0-9+/]", "the PEM is on one line: restore its line breaks"),
    (rb"(?m)^[ \t]+-----(BEGIN|END) ", "the PEM is indented: remove the spaces at the start of its lines"),
)
"""What environment variables, YAML and string literals do to PEM. It is not repaired: indenting disables a CA."""

_STRING_ENCODINGS: Final = {
    0x0C: "utf-8",  # UTF8String
    0x13: "latin-1",  # PrintableString
    0x14: "latin-1",  # TeletexString
    0x16: "latin-1",  # IA5String
    0x1A: "latin-1",  # VisibleString
    0x1C: "utf-32-be",  # UniversalString
    0x1E: "utf-16-be",  # BMPString
}

Name = tuple[frozenset[tuple[bytes, object]], ...]
"""A distinguished name in a form that can be compared: for each of its parts, the attributes' types and values."""


class CertificateId(NamedTuple):
    """The issuer and the encoded serial number, which together identify a certificate."""

    issuer: Name
    serial: bytes


class _Element(NamedTuple):
    tag: int
    content: bytes


def validity_of(chain: bytes) -> tuple[datetime, datetime]:
    """Return the validity period of the first certificate in PEM. Raises :class:`ValueError` if it is malformed."""
    leaf, *_ = _blocks(chain, b"CERTIFICATE")
    _serial, _algorithm, _issuer, validity, *_ = _signed_fields(leaf, _VERSION)
    start, end = _elements(validity.content)
    return _time(start), _time(end)


def alternative_names(chain: bytes) -> list[tuple[str, str]]:
    """Return the DNS names and URIs of the first certificate in PEM. Raises :class:`ValueError` if it is malformed."""
    known = [name for name in _extension(chain, _ALTERNATIVE_NAMES) if name.tag in _KINDS_OF_NAME]
    return [(_KINDS_OF_NAME[name.tag], name.content.decode("latin-1")) for name in known]


def lacks_purpose(chain: bytes, *, server: bool) -> bool:
    """Return whether the first certificate in PEM is readable, and limited to other purposes (RFC 5280 §4.2.1.12)."""
    try:
        purposes = {purpose.content for purpose in _extension(chain, _EXTENDED_KEY_USAGE)}
    except ValueError:
        return False
    return bool(purposes) and purposes.isdisjoint(_SERVER_PURPOSES if server else _CLIENT_PURPOSES)


def _extension(chain: bytes, wanted: bytes) -> list[_Element]:
    """Return the items of an extension of the first certificate in PEM, or none if it lacks that extension."""
    leaf, *_ = _blocks(chain, b"CERTIFICATE")
    last = _signed_fields(leaf, _VERSION)[-1]
    if last.tag != _EXTENSIONS:
        return []
    [extensions] = _elements(last.content)
    for extension in _elements(extensions.content):
        identifier, *_, value = _elements(extension.content)
        if identifier.content == wanted:
            [items] = _elements(value.content)
            return _elements(items.content)
    return []


def issuer_expiry(chain: bytes) -> datetime | None:
    """Return when the issuer of the first certificate in PEM expires, or None if the chain lacks it or is malformed.

    Certificates further up do not count: they may be cross-signatures of a root that peers trust directly.
    """
    ends = []
    with suppress(ValueError):
        leaf, *others = _blocks(chain, b"CERTIFICATE")
        for other in others:
            _serial, _algorithm, issuer, validity, subject, *_ = _signed_fields(other, _VERSION)
            if id_of(leaf).issuer == _name(subject) != _name(issuer):  # peers use their own copy of a root
                _start, end = _elements(validity.content)
                ends.append(_time(end))
    return max(ends, default=None)


def layout_hint(*pems: bytes) -> str:
    """Return the end of an error message that names what has damaged the lines of PEM, or an empty string."""
    for pattern, cause in _DAMAGED_LAYOUTS:
        if any(re.search(pattern, pem) for pem in pems):
            return f"; {cause}"
    return ""


def contains_der(pem: bytes) -> bool:
    """Return whether a binary certificate or CRL stands among the PEM blocks."""
    return _DER_START.search(pem) is not None


def contains_unread_crl(pem: bytes) -> bool:
    """Return whether a CRL that is not commented out is skipped, for example in UTF-16 or in a quoted string."""
    lines = (line.removeprefix(BOM_UTF8).lstrip(b" \t") for line in pem.split(b"\n"))
    for line in lines:
        narrow = line.replace(b"\0", b"")
        is_comment = narrow.startswith((b"#", b"//", b";"))
        if _CRL_START in narrow and not line.startswith(_CRL_START) and not is_comment:
            return True
    return False


def id_of(certificate: bytes) -> CertificateId:
    """Return the ID of a certificate in DER. Raises :class:`ValueError` if it is malformed."""
    serial, _algorithm, issuer, *_ = _signed_fields(certificate, _VERSION)
    return CertificateId(_name(issuer), serial.content)


def revoked_in(pem: bytes) -> frozenset[CertificateId]:
    """Return the certificates that the CRLs in PEM list. Raises :class:`ValueError` if one is malformed."""
    revoked = set()
    for block in _blocks(pem, b"X509 CRL"):
        _algorithm, issuer, *rest = _signed_fields(block, _INTEGER)
        entries = next((each.content for each in rest if each.tag == _SEQUENCE), b"")
        name = _name(issuer)
        for entry in _elements(entries):
            serial, *_ = _elements(entry.content)
            revoked.add(CertificateId(name, serial.content))
    return frozenset(revoked)


def _name(name: _Element) -> Name:
    return tuple(frozenset(map(_attribute, _elements(part.content))) for part in _elements(name.content))


def _attribute(attribute: _Element) -> tuple[bytes, object]:
    """Return the type and value. String type, letter case and repeated spaces do not count (RFC 5280 §7.1)."""
    kind, value = _elements(attribute.content)
    if value.tag not in _STRING_ENCODINGS:
        return kind.content, value
    text = value.content.decode(_STRING_ENCODINGS[value.tag], "replace")
    return kind.content, " ".join(normalize("NFKC", text).casefold().split())


def _blocks(pem: bytes, label: bytes) -> list[bytes]:
    """Return the content of the PEM blocks with this label, except those that are commented out."""
    # OpenSSL skips an indented certificate. An indented CRL counts, so that this slip admits no revoked peer.
    indentation = rb"[ \t]*" if label == b"X509 CRL" else b""
    pattern = rb"(?m)^(?:\xef\xbb\xbf)?" + indentation + b"-----BEGIN " + label + b"-----([^-]*)"
    return [b64decode(text) for text in re.findall(pattern, pem)]


def _signed_fields(der: bytes, version_tag: int) -> list[_Element]:
    """Return the fields of a TBSCertificate or TBSCertList that follow the optional version."""
    [whole] = _elements(der)
    signed, *_ = _elements(whole.content)
    first, *rest = _elements(signed.content)
    return rest if first.tag == version_tag else [first, *rest]


def _elements(der: bytes) -> list[_Element]:
    """Split consecutive DER elements (X.690 §8.1)."""
    elements = []
    offset = 0
    while offset < len(der):
        tag, size = der[offset : offset + 2]
        offset += 2
        if size & 0x80:
            width = size & 0x7F
            size = int.from_bytes(der[offset : offset + width])
            offset += width
        if offset + size > len(der):
            raise ValueError("a DER element is truncated")
        elements.append(_Element(tag, der[offset : offset + size]))
        offset += size
    return elements


def _time(element: _Element) -> datetime:
    text = element.content.decode("ascii")
    if element.tag == _UTC_TIME:  # RFC 5280 §4.1.2.5.1
        century = "19" if text >= "50" else "20"
        text = century + text
    return datetime.fromisoformat(f"{text[:8]}T{text[8:]}").astimezone(UTC)
