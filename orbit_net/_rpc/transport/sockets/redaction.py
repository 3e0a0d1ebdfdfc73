"""Redaction of credentials in targets, and of header values in hpack's debug log."""

from __future__ import annotations

import logging
import re
from typing import Final

_LOCAL: Final = r"(?i)unix(-abstract)?:(?!//[^/])"
"""Unix socket targets have no userinfo, and their path may contain ``@``."""
_SCHEME: Final = r"(?i)[a-z][a-z0-9+.-]*://"


def quiet_hpack() -> None:
    """Keep hpack from logging headers, unless the user has given its logger a level.

    At DEBUG it writes each one with its value, tokens included, and a root logger at DEBUG is common.
    """
    log = logging.getLogger("hpack")
    if log.level == logging.NOTSET:
        log.setLevel(logging.INFO)


def without_credentials(url: str) -> str:
    """Return a URL or target with its user and password replaced by ``***``.

    Everything before the last ``@`` is redacted, since an unescaped password may contain any character.
    """
    before, at, host = url.rpartition("@")
    if not at or re.match(_LOCAL, url):
        return url
    scheme = re.match(_SCHEME, before)
    return f"{scheme[0] if scheme else ''}***@{host}"
