"""Reads text incrementally from a terminal, pipe or file without blocking the event loop."""

from __future__ import annotations

import os
from codecs import getincrementaldecoder
from threading import Semaphore, Thread
from typing import TYPE_CHECKING, Any, Self

import anyio

from orbit_net._base.aio.backend import loop_caller
from orbit_net._tools.cli.failure import Failure

if TYPE_CHECKING:
    from collections.abc import Callable


_PIECE = 65_536


class InputText:
    """An async iterator over the text of a file descriptor, which yields each chunk as soon as it is available.

    A daemon thread reads at most one chunk ahead. It is never joined, because a terminal read may outlast the command.
    ``name`` identifies the file in errors. Raises :class:`Failure` for read errors and invalid UTF-8.
    """

    def __init__(self, file: int, name: str) -> None:
        self._file = file
        self._name = name
        self._decoder = getincrementaldecoder("utf-8-sig")()
        self._wanted = Semaphore(0)
        self._arrived = anyio.Event()
        self._piece: bytes | OSError = b""
        self._has_ended = False
        self._thread: Thread | None = None

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> str:
        if self._has_ended:
            raise StopAsyncIteration
        if self._thread is None:
            # It uses os.read: a daemon thread blocked in sys.stdin would keep the buffer's lock at exit.
            self._thread = Thread(target=self._read, args=[loop_caller()], name=f"reads {self._name}", daemon=True)
            self._thread.start()
        self._arrived = anyio.Event()
        self._wanted.release()
        await self._arrived.wait()
        if isinstance(self._piece, OSError):
            raise Failure(f"{self._name} cannot be read: {self._piece.strerror}") from self._piece
        self._has_ended = not self._piece
        try:
            return self._decoder.decode(self._piece, self._has_ended)
        except UnicodeDecodeError as error:
            raise Failure(f"{self._name} is not UTF-8: {error.reason}") from error

    def _read(self, call: Callable[..., Any]) -> None:
        piece: bytes | OSError = b"some"
        while piece and not isinstance(piece, OSError):
            self._wanted.acquire()
            try:
                piece = os.read(self._file, _PIECE)
            except OSError as error:
                piece = error
            try:
                call(self._take, piece)
            except RuntimeError:  # the event loop has ended, and with it the command
                return

    def _take(self, piece: bytes | OSError) -> None:
        self._piece = piece
        self._arrived.set()
