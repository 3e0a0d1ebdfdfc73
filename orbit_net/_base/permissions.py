"""Files that are for their owner alone, and the warning about those that others may read."""

from __future__ import annotations

import os
import stat
from functools import lru_cache
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    import logging


DIRECTORY: Final = 0o700
FILE: Final = 0o600


def warn_of_readers(path: str | os.PathLike[str], what: str, log: logging.Logger) -> None:
    """Log a warning if others than its owner may read a file or a directory, once for each path and mode.

    A group may where root is the owner: then it was chosen for that, and is how a key is given to services (PostgreSQL
    has the same rule). What is not there draws no warning.
    """
    try:
        status = os.stat(path)
    except OSError:
        return
    others = stat.S_IRWXO if status.st_uid == 0 else stat.S_IRWXO | stat.S_IRWXG
    if status.st_mode & others:
        _warn(log, what, os.fspath(path), stat.S_IMODE(status.st_mode), stat.S_ISDIR(status.st_mode))


@lru_cache(maxsize=1_024)  # a hundred channels with one key are one fault
def _warn(log: logging.Logger, what: str, path: str, mode: int, directory: bool) -> None:
    allowed = DIRECTORY if directory else FILE
    log.warning("%s %s is open to others (mode %03o): give it mode %03o", what, path, mode, allowed)
