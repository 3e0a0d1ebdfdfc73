"""Reads single key presses from the terminal for ``orbit-net top``."""

from __future__ import annotations

import os
import re
from typing import TYPE_CHECKING, Any, Final, Self

import anyio

if TYPE_CHECKING:
    from collections.abc import Mapping


_SEQUENCE: Final = re.compile(rb"\x1b\[[0-?]*[ -/]*[@-~]|\x1bO.|.", re.DOTALL)
"""A key that is no letter sends a control sequence (ECMA-48, section 5.4), or one of a VT100's keypad."""
_NAMES: Final[Mapping[bytes, str]] = {
    b"\x1b[A": "up",
    b"\x1bOA": "up",
    b"\x1b[B": "down",
    b"\x1bOB": "down",
    b"\x1b[C": "right",
    b"\x1bOC": "right",
    b"\x1b[D": "left",
    b"\x1bOD": "left",
    b"\x1b[5~": "page up",
    b"\x1b[6~": "page down",
    b"\r": "enter",
    b"\n": "enter",
    b"\x1b": "escape",
    b"\x7f": "backspace",
    b"\x08": "backspace",
}


def keys_in(data: bytes) -> list[str]:
    """Return the keys that a terminal has sent: letters as themselves, others by name; unknown ones are left out."""
    found = (_NAMES.get(key, key.decode("ascii", "replace")) for key in _SEQUENCE.findall(data))
    return [key for key in found if key in _NAMES.values() or (len(key) == 1 and key.isascii() and key.isprintable())]


class Keyboard:
    """A context manager that puts the terminal into cbreak mode: keys are read immediately and not echoed.

    Without :mod:`termios` (Windows), no keys are read, and only Ctrl-C ends the program.
    """

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        self._before: list[Any] | None = None

    def __enter__(self) -> Self:
        try:
            import termios  # noqa: PLC0415 - not everywhere
            import tty  # noqa: PLC0415
        except ModuleNotFoundError:
            return self
        self._before = termios.tcgetattr(self._descriptor)
        tty.setcbreak(self._descriptor)
        return self

    def __exit__(self, *_: object) -> None:
        if self._before is not None:
            import termios  # noqa: PLC0415 - as above

            termios.tcsetattr(self._descriptor, termios.TCSADRAIN, self._before)

    async def read(self) -> list[str]:
        """Wait for key presses. An empty list means that the terminal was closed."""
        if self._before is None:
            await anyio.sleep_forever()
        while True:
            await anyio.wait_readable(self._descriptor)
            try:
                data = os.read(self._descriptor, 1_024)
            except OSError:
                data = b""
            keys = keys_in(data)
            if keys or not data:
                return keys
