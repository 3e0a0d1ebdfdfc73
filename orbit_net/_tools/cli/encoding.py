"""Makes the command line print and read UTF-8 in any locale."""

from __future__ import annotations

import io
import os
import sys
from contextlib import suppress
from typing import TYPE_CHECKING

from orbit_net._base.log.escape import printable
from orbit_net._tools.cli.failure import CommandError

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator


def use_utf8_output() -> None:
    """Make standard output and standard error write UTF-8, with an escape for a lone surrogate."""
    for name in ("stdout", "stderr"):
        if getattr(sys, name) is None:  # under pythonw; the output is dropped, as print() does
            setattr(sys, name, open(os.devnull, "w", encoding="utf-8"))  # noqa: SIM115 - open until the process exits
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper):
            stream.reconfigure(encoding="utf-8", errors="backslashreplace")


def argument_bytes(argument: str) -> bytes:
    """Return an argument as UTF-8, with the bytes that the locale could not decode as they were."""
    return argument.encode("utf-8", "surrogateescape")


def argument_text(argument: str) -> str:
    """Return an argument whose undecodable bytes are read as UTF-8, or raise :class:`CommandError`."""
    try:
        return argument_bytes(argument).decode()
    except UnicodeError as error:
        raise CommandError("an argument is neither in the locale's encoding nor in UTF-8", 2) from error


def input_lines() -> Iterator[str]:
    """Yield the lines of standard input. Raises :class:`CommandError` if it is not UTF-8."""
    stream = sys.stdin
    if isinstance(stream, io.TextIOWrapper):
        with suppress(io.UnsupportedOperation):  # an embedding program has already read from it
            stream.reconfigure(encoding="utf-8-sig", errors="strict")
    try:
        yield from iter(stream.readline, "")
    except UnicodeDecodeError as error:
        raise CommandError(f"standard input is not UTF-8 ({error.reason}): save it as UTF-8", 2) from None


def readable(dump: Callable[[bool], str]) -> str:
    """Return what ``dump(ensure_ascii)`` gives: in ASCII if it has control characters."""
    text = dump(False)
    return text if printable(text, "\n") == text else dump(True)


def names_input(data: str) -> bool:
    """Return whether an argument names a file or standard input instead of being the text itself."""
    return data == "-" or data.startswith("@")
