"""Exposes in-memory certificates as a file path, because :meth:`ssl.SSLContext.load_cert_chain` accepts only paths."""

from __future__ import annotations

import os
from contextlib import ExitStack, contextmanager, suppress
from io import FileIO
from typing import TYPE_CHECKING

from orbit_net._base.permissions import FILE
from orbit_net._base.system import WINDOWS

if TYPE_CHECKING:
    from collections.abc import Iterator


@contextmanager
def memory_file(content: bytes) -> Iterator[str]:
    """Yield a path from which this process can read ``content`` once. Nothing remains after the block.

    The path is that of an anonymous file in memory (Linux) or of a pipe (macOS). Where descriptors have no paths
    (Windows), it is a private temporary file that is overwritten and removed. Raises :class:`OSError` if that fails.
    """
    for way in () if WINDOWS else (_anonymous_file, _pipe):
        with ExitStack() as stack:
            path = None
            with suppress(AttributeError, OSError):  # not available on this system
                if (found := way(content, stack)) is not None:
                    os.close(os.open(found, os.O_RDONLY | os.O_NONBLOCK))  # as OpenSSL will; /proc may be missing
                    path = found
            if path is not None:
                yield path
                return
    with ExitStack() as stack:
        yield _temporary_file(content, stack)


def _anonymous_file(content: bytes, stack: ExitStack) -> str | None:
    descriptor = os.memfd_create("orbit_net")
    stack.callback(os.close, descriptor)
    os.set_blocking(descriptor, False)  # it is memory, and this may run on an event loop
    return f"/proc/self/fd/{descriptor}" if os.write(descriptor, content) == len(content) else None


def _pipe(content: bytes, stack: ExitStack) -> str | None:
    reading, writing = os.pipe()
    stack.callback(os.close, reading)
    # Not os.close: gevent defers that to its event loop, and OpenSSL would block forever waiting for EOF.
    with FileIO(writing, "w") as pipe:
        os.set_blocking(writing, False)  # there is no reader yet, so the content has to fit into the pipe's buffer
        return f"/dev/fd/{reading}" if pipe.write(content) == len(content) else None


def _temporary_file(content: bytes, stack: ExitStack) -> str:
    from tempfile import TemporaryDirectory  # noqa: PLC0415 - slow to import, and most systems never get here

    path = os.path.join(stack.enter_context(TemporaryDirectory()), "pem")
    # O_SHORT_LIVED asks Windows to keep the file in its cache instead of writing it to the disk.
    flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL | getattr(os, "O_BINARY", 0) | getattr(os, "O_SHORT_LIVED", 0)
    file = stack.enter_context(os.fdopen(os.open(path, flags, FILE), "wb"))
    stack.callback(file.write, bytes(len(content)))
    stack.callback(file.seek, 0)
    file.write(content)
    file.flush()
    return path
