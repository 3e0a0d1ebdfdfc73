"""Reads the request messages of a command-line gRPC call from an argument, a file or standard input."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Any, Final

from orbit_net._tools.cli.encoding import argument_text
from orbit_net._tools.cli.failure import Failure
from orbit_net._tools.cli.input_text import InputText

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator

    from orbit_net._tools.cli.schema.message_formats import MessageFormat


_STANDARD_INPUT: Final = 0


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


def names_input(data: str) -> bool:
    """Return whether an argument names a file or standard input instead of being the text itself."""
    return data == "-" or data.startswith("@")


def open_input(data: str) -> InputText:
    """Return the text of ``@FILE``, or of standard input for ``-`` and ``@``. Raises :class:`Failure`."""
    if data in ("-", "@"):
        return InputText(_STANDARD_INPUT, "standard input")
    try:
        return InputText(os.open(os.path.expanduser(data[1:]), os.O_RDONLY), data[1:])
    except OSError as error:
        raise Failure(f"cannot read {data[1:]}: {error.strerror}") from error
