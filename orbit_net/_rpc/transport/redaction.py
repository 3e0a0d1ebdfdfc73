"""Keeps secrets out of logs and errors, also of the packages beneath us."""

from __future__ import annotations

import logging
import re
from typing import Final

_LOCAL: Final = r"(?i)unix(-abstract)?:(?!//[^/])"
"""Targets without a host, and so without a user; the name of a socket may have an ``@``."""
_SCHEME: Final = r"(?i)[a-z][a-z0-9+.-]*://"


def quiet_hpack() -> None:
    """Keep hpack from logging headers, unless the user has given its logger a level.

    At DEBUG it writes each one with its value, tokens included, and a root logger at DEBUG is common.
    """
    log = logging.getLogger("hpack")
    if log.level == logging.NOTSET:
        log.setLevel(logging.INFO)


def without_credentials(url: str) -> str:
    """Return a URL or a target with ``***`` in the place of the user and the password, if it can have any.

    All before the last ``@`` is one: who writes a password as it is may have any character in it.
    """
    before, at, host = url.rpartition("@")
    if not at or re.match(_LOCAL, url):
        return url
    scheme = re.match(_SCHEME, before)
    return f"{scheme[0] if scheme else ''}***@{host}"
