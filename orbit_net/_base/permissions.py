"""File modes for private data, and a warning about files that other users can access."""

from __future__ import annotations

import os
import stat
from functools import lru_cache
from typing import TYPE_CHECKING, Final

from orbit_net._base.system import WINDOWS

if TYPE_CHECKING:
    import logging


DIRECTORY: Final = 0o700
FILE: Final = 0o600


def warn_of_readers(
    path: str | os.PathLike[str], what: str, log: logging.Logger, status: os.stat_result | None = None
) -> None:
    """Log a warning, once per path and mode, if users other than the owner can access a file or directory.

    Group access is allowed if root is the owner, which is how keys are shared with services (PostgreSQL has the same
    rule). A missing path is ignored. So is Windows, where the mode does not reflect the access control list.
    """
    if WINDOWS:
        return
    try:
        status = status or os.stat(path)
    except OSError:
        return
    others = stat.S_IRWXO if status.st_uid == 0 else stat.S_IRWXO | stat.S_IRWXG
    if status.st_mode & others:
        _warn(log, what, os.fspath(path), stat.S_IMODE(status.st_mode), stat.S_ISDIR(status.st_mode))


@lru_cache(maxsize=1_024)  # warn once, even if many channels use the file
def _warn(log: logging.Logger, what: str, path: str, mode: int, directory: bool) -> None:
    allowed = DIRECTORY if directory else FILE
    log.warning("%s %s is accessible to other users (mode %03o): change its mode to %03o", what, path, mode, allowed)
