"""A pytest plugin that gives Python on Linux some of the gaps of macOS, for ``make portable``.

``sys.platform`` stays, since the standard library and the event loops would otherwise call a kernel that is not there.
"""

import errno
import os
import socket

MAX_SOCKET_PATH = 103
"""In bytes. Linux allows 107."""

for name in ("fdatasync", "memfd_create", "pipe2", "posix_fadvise", "posix_fallocate", "sched_getaffinity"):
    vars(os).pop(name, None)
os.process_cpu_count = os.cpu_count  # it would call sched_getaffinity

_bind = socket.socket.bind


def _bind_as_on_macos(raw, address):
    if raw.family == socket.AF_UNIX:
        path = os.fsencode(address)
        if path.startswith(b"\0"):
            raise OSError(errno.ENOENT, os.strerror(errno.ENOENT))
        if len(path) > MAX_SOCKET_PATH:
            raise OSError("AF_UNIX path too long")
    _bind(raw, address)


socket.socket.bind = _bind_as_on_macos
