"""An exclusive file lock for POSIX and Windows."""

from __future__ import annotations

import errno
import os

try:
    import fcntl
except ImportError:  # Windows
    import msvcrt

    def exclude_others(descriptor: int) -> None:
        """Lock an open file until it is closed. Raises :class:`BlockingIOError` while another process has it."""
        os.lseek(descriptor, 0, os.SEEK_SET)
        try:
            msvcrt.locking(descriptor, msvcrt.LK_NBLCK, 1)  # type: ignore[attr-defined] # one byte, which need not exist
        except OSError as error:
            if error.errno in (errno.EACCES, errno.EDEADLK):
                raise BlockingIOError(errno.EAGAIN, os.strerror(errno.EAGAIN)) from None
            raise

else:

    def exclude_others(descriptor: int) -> None:
        """Lock an open file until it is closed. Raises :class:`BlockingIOError` while another process has it."""
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
