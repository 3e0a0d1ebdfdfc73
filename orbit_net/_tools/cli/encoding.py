"""Lets the command line print to non-UTF-8 terminals and pipes, and read Unicode input in any locale."""

from __future__ import annotations

import codecs
import io
import os
import sys
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from orbit_net._base.log.escape import printable
from orbit_net._base.system import WINDOWS
from orbit_net._base.text_files import encoding_of
from orbit_net._tools.cli.failure import CommandError

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

_HANDLER: Final = "orbit_net.ascii"
_STAND_INS: Final = dict(zip("–µ·▼▲↓↑█▉▊▋▌▍▎▏", "-u|v^v^#####|||", strict=True)) | {"…": "...", "≤": "<="}
"""ASCII for the symbols that the commands themselves print."""


def tolerate_any_output() -> None:
    """Make standard output and standard error write a stand-in or an escape for what their encoding lacks."""
    codecs.register_error(_HANDLER, _replace)
    for name in ("stdout", "stderr"):
        if getattr(sys, name) is None:  # under pythonw; the output is dropped, as print() does
            setattr(sys, name, open(os.devnull, "w", encoding="utf-8"))  # noqa: SIM115 - open until the process exits
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper):
            stream.reconfigure(errors=_HANDLER)


def _replace(error: UnicodeError) -> tuple[str, int]:
    if not isinstance(error, UnicodeEncodeError):
        raise error
    return "".join(_STAND_INS.get(one) or _escape(ord(one)) for one in error.object[error.start : error.end]), error.end


def _escape(code: int) -> str:
    """Return the escape of a code point that TOML and .proto files share."""
    return f"\\u{code:04x}" if code <= 0xFFFF else f"\\U{code:08x}"


def is_unicode_output() -> bool:
    """Return whether standard output is UTF-8, as JSON and our HTML pages have to be, or takes text as it is."""
    return codecs.lookup(getattr(sys.stdout, "encoding", None) or "utf-8").name == "utf-8"


def argument_text(argument: str) -> str:
    """Return an argument whose undecodable bytes are read as UTF-8, or raise :class:`CommandError`."""
    try:
        return argument.encode("utf-8", "surrogateescape").decode()
    except UnicodeError as error:
        raise CommandError("an argument is neither in the locale's encoding nor in UTF-8", 2) from error


def input_lines() -> Iterator[str]:
    """Yield the lines of standard input. Raises :class:`CommandError` for invalid text.

    A byte order mark selects the encoding. Without one it is the locale's, or UTF-8 on Windows and in an ASCII locale.
    """
    stream = sys.stdin
    if isinstance(stream, io.TextIOWrapper) and isinstance(stream.buffer, io.BufferedReader):
        with suppress(io.UnsupportedOperation):  # an embedding program has already read from it
            stream.reconfigure(errors="strict")
            start = stream.buffer.peek(3)
            has_bom = start.startswith((codecs.BOM_UTF8, codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
            if has_bom or WINDOWS or stream.encoding == "ascii":
                stream.reconfigure(encoding=encoding_of(start))
    try:
        yield from iter(stream.readline, "")
    except UnicodeDecodeError as error:
        raise CommandError(f"standard input is not valid {error.encoding.upper()}: {error.reason}", 2) from None


def readable(dump: Callable[[bool], str]) -> str:
    """Return what ``dump(ensure_ascii)`` gives: in ASCII if it has control characters or the output is not UTF-8."""
    text = dump(False)
    return text if is_unicode_output() and printable(text, "\n") == text else dump(True)
