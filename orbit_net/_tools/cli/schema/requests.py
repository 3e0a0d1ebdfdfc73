"""Reads the request messages of a command-line gRPC call from an argument, a file or standard input."""

from __future__ import annotations

import os
from codecs import getincrementaldecoder
from threading import Semaphore, Thread
from typing import TYPE_CHECKING, Any, Final, Self

import anyio

from orbit_net._base.aio.backend import loop_caller
from orbit_net._base.system import WINDOWS
from orbit_net._tools.cli.encoding import argument_text, names_input
from orbit_net._tools.cli.failure import CommandError

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Callable

    from orbit_net._tools.cli.schema.message_formats import MessageFormat


_STANDARD_INPUT: Final = 0
_PIECE = 65_536


async def requests_in(data: str | None, kind: Any, form: MessageFormat) -> AsyncGenerator[Any, None]:
    """Yield the messages of the class ``kind`` in ``data``, each as soon as its text is complete.

    ``data`` is literal text, ``@FILE``, or ``-`` (or ``@``, as in grpcurl) for standard input. None yields nothing.
    """
    if data is None:
        return
    documents = form.split()
    if not names_input(data):
        data = argument_text(data)
        # Parse all of them first, so that an invalid one is reported before anything is sent.
        for message in [await form.read(document, kind) for document in documents.feed(data, is_last=True)]:
            yield message
        return
    async for text in open_input(data):
        for document in documents.feed(text):
            yield await form.read(document, kind)
    for document in documents.feed("", is_last=True):
        yield await form.read(document, kind)


def open_input(data: str) -> InputText:
    """Return the text of ``@FILE``, or of standard input for ``-`` and ``@``. Raises :class:`CommandError`."""
    if data in ("-", "@"):
        return InputText(_STANDARD_INPUT, "standard input")
    try:
        return InputText(os.open(os.path.expanduser(data[1:]), os.O_RDONLY | getattr(os, "O_BINARY", 0)), data[1:])
    except OSError as error:
        raise CommandError(f"cannot read {data[1:]}: {error.strerror}") from error


def _read_piece(file: int) -> bytes:
    if WINDOWS and os.isatty(file):  # os.read() would return the console's code page instead of UTF-8
        with open(file, "rb", buffering=0, closefd=False) as console:
            return console.read(_PIECE)
    return os.read(file, _PIECE)


class InputText:
    """An async iterator over the text of a file descriptor, which yields each chunk as soon as it is available.

    A daemon thread reads at most one chunk ahead. It is never joined, because a terminal read may outlast the command.
    ``name`` identifies the file in errors. Raises :class:`CommandError` for read errors and invalid text.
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
            raise CommandError(f"{self._name} cannot be read: {self._piece.strerror}") from self._piece
        self._has_ended = not self._piece
        try:
            return self._decoder.decode(self._piece, self._has_ended)
        except UnicodeDecodeError as error:
            raise CommandError(f"{self._name} is not UTF-8 ({error.reason}): save it as UTF-8") from error

    def _read(self, call: Callable[..., Any]) -> None:
        piece: bytes | OSError = b"some"
        while piece and not isinstance(piece, OSError):
            self._wanted.acquire()
            try:
                piece = _read_piece(self._file)
            except OSError as error:
                piece = error
            try:
                call(self._take, piece)
            except RuntimeError:  # the event loop has ended, and with it the command
                return

    def _take(self, piece: bytes | OSError) -> None:
        self._piece = piece
        self._arrived.set()
