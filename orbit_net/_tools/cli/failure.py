"""Turns the errors of an ``orbit-net`` command into messages on standard error and an exit status."""

from __future__ import annotations

import errno
import os
import stat
import sys
from typing import TYPE_CHECKING, Final

from orbit_net._base.log.escape import printable
from orbit_net._base.system import WINDOWS
from orbit_net.errors import OrbitError, RpcError

if TYPE_CHECKING:
    from collections.abc import Iterable


RPC_STATUS: Final = 64
"""A failed call exits with this plus its gRPC status code, as in grpcurl."""


class CommandError(Exception):
    """An error that ends an ``orbit-net`` command: ``reason`` goes to standard error, ``status`` is the exit status."""

    def __init__(self, reason: str, status: int = 1) -> None:
        super().__init__(reason)
        self.status = status


def report(error: Exception) -> int:
    """Print a command's error and return the exit status. Unexpected exceptions are re-raised."""
    while isinstance(error, ExceptionGroup) and len(error.exceptions) == 1:
        error = error.exceptions[0]
    if isinstance(error, RpcError):
        print_lines(status_lines(error, map(repr, error.rich_details)))
        return RPC_STATUS + error.status.value
    if isinstance(error, CommandError):
        print_lines([f"orbit-net: {_indented(str(error))}"])
        return error.status
    if isinstance(error, OrbitError):
        print_lines([f"orbit-net: {error}"])
        return 1
    if _is_broken_pipe(error):
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())  # so that the flush at exit does not fail
        return 1
    raise error


def _is_broken_pipe(error: Exception) -> bool:
    """Return whether the reader of standard output has exited, which Windows reports as EINVAL."""
    if WINDOWS and isinstance(error, OSError) and error.errno == errno.EINVAL and error.filename is None:
        return stat.S_ISFIFO(os.fstat(sys.stdout.fileno()).st_mode)
    return isinstance(error, BrokenPipeError)


def status_lines(error: RpcError, details: Iterable[str]) -> Iterable[str]:
    """Yield the lines that describe a failed call, in grpcurl's format."""
    yield "ERROR:"
    yield f"  Code: {error.status.name.title().replace('_', '')}"
    yield f"  Message: {_indented(error.message or '')}"
    for number, detail in enumerate(details, 1):
        if number == 1:
            yield "  Details:"
        first, *others = detail.split("\n")
        yield f"  {number})\t{first}"
        yield from (f"    \t{line}" for line in others)


def _indented(text: str) -> str:
    """Indent all lines but the first, so that a peer's text cannot pass for a line of ours."""
    return text.replace("\n", "\n    ")


def print_lines(lines: Iterable[str]) -> None:
    """Print to standard error, after flushing standard output."""
    sys.stdout.flush()
    for line in lines:
        print(printable(line, "\t\n"), file=sys.stderr)
