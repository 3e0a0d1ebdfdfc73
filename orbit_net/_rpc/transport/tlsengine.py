"""The standard library's TLS engine, whose errors are those of its own connection."""

from __future__ import annotations

import ssl
import sys
from typing import TYPE_CHECKING, Any, Final, cast

if TYPE_CHECKING:
    from collections.abc import Callable


_LEAVES_ERRORS: Final = sys.implementation.name == "pypy"
"""PyPy reads an error of OpenSSL and leaves it in the queue of the thread, where the next engine takes it for its own:
whoever fails a handshake, or just goes away, would end the connections of others."""


def new_engine(
    context: ssl.SSLContext, incoming: ssl.MemoryBIO, outgoing: ssl.MemoryBIO, *, host: str | None
) -> ssl.SSLObject:
    """Return an engine between two buffers: a client's for ``host``, a server's for None."""
    engine = context.wrap_bio(incoming, outgoing, server_side=host is None, server_hostname=host)
    return cast("ssl.SSLObject", _Tidy(engine, context)) if _LEAVES_ERRORS else engine


class _Tidy:
    """An engine that leaves no error behind."""

    def __init__(self, engine: ssl.SSLObject, context: ssl.SSLContext) -> None:
        self._engine = engine
        self._context = context

    def __getattr__(self, name: str) -> Any:
        return getattr(self._engine, name)

    def do_handshake(self) -> None:
        self._run(self._engine.do_handshake)

    def read(self, most: int) -> bytes:
        return cast("bytes", self._run(self._engine.read, most))

    def write(self, data: bytes) -> int:
        return cast("int", self._run(self._engine.write, data))

    def unwrap(self) -> None:
        self._run(self._engine.unwrap)

    def _run(self, step: Callable[..., Any], *arguments: Any) -> Any:
        try:
            return step(*arguments)
        except ssl.SSLWantReadError:
            raise  # no error, and the usual one
        except ssl.SSLError:
            # Nothing else in reach of Python empties the queue than an engine that is made.
            server = self._engine.server_side
            self._context.wrap_bio(ssl.MemoryBIO(), ssl.MemoryBIO(), server, None if server else "localhost")
            raise
