"""The API of ``grpclib.server``, implemented on orbit_net's server."""

from __future__ import annotations

import os
import socket
import warnings
from dataclasses import replace
from functools import cached_property
from typing import TYPE_CHECKING, Any, Final, Self

import grpclib.server
from grpclib.protocol import H2Protocol

from orbit_net import server
from orbit_net._base.aio.backend import current_backend
from orbit_net._base.aio.lifecycle import exit_block
from orbit_net.errors import ConfigurationError
from orbit_net.grpclib._buffers import returning_bytes
from orbit_net.grpclib._connecting import asyncio_loop
from orbit_net.grpclib._forwarding import other_names
from orbit_net.grpclib.config import Configuration, server_settings
from orbit_net.grpclib.encoding.proto import status_details_codec as details_codec
from orbit_net.grpclib.handlers import Handlers
from orbit_net.grpclib.sockets import BoundSockets, address_of, bound
from orbit_net.grpclib.tls import GivenContext
from orbit_net.net import UnixAddress

if TYPE_CHECKING:
    import ssl as _ssl
    from collections.abc import Collection, Sequence
    from types import TracebackType

    from grpclib.encoding.base import CodecBase, StatusDetailsCodecBase
    from grpclib.server import Stream
else:
    # Generated bases name grpclib's class, so type checkers are told of that one; this is what handlers are given.
    from orbit_net.server import ServerStream as Stream

__all__ = ["Server", "Stream"]
__getattr__ = other_names(__name__)

CLEANUP: Final = 10.0
"""Seconds that a handler has for its ``finally`` after it was cancelled."""

_ABSENT: Final = {
    "_mapping": "pass all services to the constructor, and call their __mapping__() for the methods",
    "_codec": "keep the codec that you pass to the constructor",
    "_status_details_codec": "keep the codec that you pass to the constructor",
    "_h2_config": "orbit_net has its own HTTP/2; pass config to the constructor",
    "_server_closed_fut": "await wait_closed()",
}
"""The state of grpclib's server that has no counterpart, and what to use instead."""
_PROTOCOL_STATE: Final = frozenset({"handler", "config", "h2_config", "connection", "processor"})
"""The instance attributes of grpclib's protocol."""


class _Admitted:
    """The result of ``Server._protocol_factory``: a token for one connection.

    A program may keep its own attributes on it. Those of grpclib's protocol can be neither read nor set, because a
    replacement such as a check in ``connection_made`` would never run.
    """

    def __getattr__(self, name: str) -> Any:
        raise _no_protocol(name)

    def __setattr__(self, name: str, value: Any) -> None:
        if hasattr(H2Protocol, name) or name in _PROTOCOL_STATE:
            raise _no_protocol(name)
        super().__setattr__(name, value)


def _no_protocol(name: str) -> AttributeError:
    return AttributeError(f"orbit_net's server has no protocol with {name!r}: use start() and RecvRequest listeners")


class Server(grpclib.server.Server):
    """A drop-in ``grpclib.server.Server``. Start and close it from any task, or use it with ``async with``.

    ``cleanup`` is the time in seconds that a cancelled handler gets for awaits in ``finally``; on trio these need a
    shielded scope. Duplicate method paths and invalid services raise :class:`~orbit_net.errors.ConfigurationError`.
    """

    _orbit_handlers_class = Handlers
    _orbit_sees_unknown_methods = False
    _orbit_waits_for_idle = False
    _orbit_connection_limits = server.ConnectionLimits()

    def __init__(
        self,
        handlers: Collection[Any],
        *,
        loop: Any = None,
        codec: CodecBase | None = None,
        status_details_codec: StatusDetailsCodecBase | None = None,
        config: Configuration | None = None,
        cleanup: float = CLEANUP,
    ) -> None:
        if loop is not None:
            warnings.warn("loop has no effect: the server uses the loop that runs", DeprecationWarning, stacklevel=2)
        running = self._orbit_handlers_class(cleanup)
        settings = replace(
            server_settings(config),
            connections=self._orbit_connection_limits,
            hide_methods=self._orbit_sees_unknown_methods,
        )
        made = server.Server(
            handlers,
            codec=returning_bytes(codec),
            status_details_codec=returning_bytes(details_codec(codec, status_details_codec)),
            settings=settings,
            interceptors=[running],
        )
        self.__take(made, running, None)
        self._config = (config or Configuration()).__for_server__()

    @classmethod
    def over(cls, opened: server.Server, running: Handlers) -> Self:
        """Return a grpclib-style wrapper of ``opened``, an open :class:`orbit_net.server.Server`.

        ``running`` is the server's interceptor that tracks running handlers, so that closing can cancel them.
        """
        made = cls.__new__(cls)
        made.__take(opened, running, BoundSockets())  # noqa: SLF001 - of this class
        return made

    def __take(self, made: server.Server, running: Handlers, sockets: BoundSockets | None) -> None:
        self.__served = made
        self._orbit_handlers = running
        self.__gate = running._gate  # noqa: SLF001 - from the public class to its component
        self._server: Any = sockets
        self.__dispatch__ = made.__dispatch__
        self.__admitting: set[_Admitted] = set()  # the tokens that the running override has got

    @cached_property
    def _loop(self) -> Any:  # type: ignore[override]
        return asyncio_loop()

    def _protocol_factory(self) -> Any:
        """Return a token that admits a connection. An override runs before each connection's first handler."""
        token = _Admitted()
        self.__admitting.add(token)
        return token

    __own_factory = staticmethod(_protocol_factory)

    def __admit(self) -> _Admitted:
        try:
            token = self._protocol_factory()
        finally:
            self.__admitting.clear()
        if not isinstance(token, _Admitted):
            raise ConfigurationError(
                "orbit_net has its own HTTP/2, so _protocol_factory() must return what the inherited method returns; "
                "check clients in a RecvRequest listener"
            )
        return token

    def __connections(self) -> frozenset[object]:
        """Return one object for each open connection, for programs that count grpclib's ``_handlers``."""
        if self.__gate.admit is None:
            return frozenset(self.__served.connections)
        admitted = self.__gate.admitted
        return frozenset({*self.__admitting, *(token for each, token in admitted.items() if not each.closed)})

    if not TYPE_CHECKING:  # type checkers would accept any name

        def __getattr__(self, name: str) -> Any:
            if name == "_handlers":  # not a property, since a subclass may have an attribute of this name
                return self.__connections()
            remedy = f": {_ABSENT[name]}" if name in _ABSENT else ""
            raise AttributeError(f"{type(self).__name__!r} object has no attribute {name!r}{remedy}")

    async def start(
        self,
        host: str | Sequence[str] | None = None,
        port: int | None = None,
        *,
        path: str | os.PathLike[str] | None = None,
        family: int = socket.AF_UNSPEC,
        flags: int = socket.AI_PASSIVE,
        sock: socket.socket | None = None,
        backlog: int = 100,
        ssl: _ssl.SSLContext | None = None,
        reuse_address: bool | None = None,
        reuse_port: bool | None = None,
    ) -> None:
        """Start listening, with the parameters of :meth:`asyncio.loop.create_server`. Unix sockets ignore ``backlog``.

        Raises :class:`OSError` if the address cannot be bound; you may then try another, unless it was a path. Raises
        :class:`RuntimeError` if the server has been started before.
        """
        if self._server is not None:
            raise RuntimeError("cannot start the server: it was started already")
        if sum(given is not None for given in (path, sock, port if host is None else host)) != 1:
            raise ValueError("specify exactly one of host and port, path, or sock")
        if getattr(self._protocol_factory, "__func__", None) is not self.__own_factory:
            self.__gate.admit = self.__admit
        sockets: list[socket.socket] = []
        if sock is not None:
            sock.listen(backlog)
            sockets = [sock]
        elif path is None:
            sockets = await bound(
                host, port, family, flags, backlog=backlog, reuse_address=reuse_address, reuse_port=reuse_port
            )
        address = str(address_of(sockets[0]) if path is None else UnixAddress(os.fsdecode(path)))
        if ssl is not None:
            self.__served.tls = GivenContext(ssl, server=True)
        await self.__served.open()
        try:
            await self.__served.listen(address, sockets=sockets or None)
        except ConfigurationError as error:
            await self.__served.aclose()
            for raw in sockets:
                raw.close()
            raise error.__cause__ or error from None
        self._server = BoundSockets(sockets)

    def close(self) -> None:
        """Stop listening, send GOAWAY and cancel all handlers. Does not wait, so a callback may call it.

        A handler that calls this gets up to 2 s to finish and deliver its reply. Raises :class:`RuntimeError` before
        :meth:`start`.
        """
        served = self.__started()
        running = self._orbit_handlers
        if self.__gate.is_closing:
            return
        call = served._closing_call()  # noqa: SLF001
        if served._close_when_read(call, running.cancel, waits_for_idle=self._orbit_waits_for_idle):  # noqa: SLF001
            self.__gate.is_closing = True
            self.__gate.closer = call
        else:
            served.close()
            running.cancel()

    async def wait_closed(self) -> None:
        """Wait until the server and its handlers have ended. Raises :class:`RuntimeError` before :meth:`start`."""
        served = self.__started()
        closer = self.__gate.closer
        if closer is not None and closer._call_state.runner.task is current_backend().current_task():
            # The server is waiting for this very handler, which either has replied or now cannot.
            if closer._call_state.sent:
                return
            served.close()
            self._orbit_handlers.cancel()
        await served.wait_closed()
        await served.aclose()

    def __started(self) -> server.Server:
        if self._server is None:
            raise RuntimeError("the server was not started")
        return self.__served

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()
        await exit_block(self.wait_closed(), error)

    def __repr__(self) -> str:
        return f"<grpclib {self.__served!r}>"
