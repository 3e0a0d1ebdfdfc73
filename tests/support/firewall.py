"""A firewall between whole nodes that run in one process on loopback sockets. It needs no privileges."""

import errno
import os
import socket
from collections import Counter
from contextlib import suppress
from contextvars import ContextVar
from random import Random
from weakref import WeakSet

import anyio

from orbit_net._rpc.transport.sockets import connector

__all__ = ["Firewall", "source"]

source = ContextVar("source", default=None)
"""The name of the node that the current task belongs to."""


class _Socket(socket.socket):
    """An outgoing socket. Once it is cut, it discards what it should send."""

    is_cut = False

    def send(self, data, *args):
        return len(data) if self.is_cut else super().send(data, *args)

    def sendmsg(self, pieces, *args):
        return sum(map(len, pieces)) if self.is_cut else super().sendmsg(pieces, *args)

    def recv(self, *args):
        data = super().recv(*args)
        if self.is_cut and data:
            raise BlockingIOError
        return data


class Firewall:
    """Filters the connections of this process by their source node and their target port.

    ``loss`` is the probability that a packet of a TCP handshake is lost. ``attempts`` counts connections by source.
    """

    def __init__(self, monkeypatch):
        self.loss = 0.0
        self.attempts = Counter()
        self._random = Random(1)
        self._rules = {}
        self._sockets = WeakSet()
        self._open = connector._open
        monkeypatch.setattr(connector, "_open", self._connect)

    def block(self, sources, port, how):
        """Block connections.

        Args:
            sources: The names of the nodes that cannot connect.
            port: The port that they cannot connect to.
            how: "refuse" resets all connections, and "drop" silences them. "drop new" spares established ones.
                "swallow" is like "drop", but completes TCP handshakes. "exhaust" leaves the sources no descriptors.
        """
        self._rules |= {(name, port): how for name in sources}
        for one in list(self._sockets):
            if one.route[0] in set(sources) and one.route[1] == port:
                if how == "refuse":
                    _reset(one)
                one.is_cut = how in ("drop", "swallow")

    def heal(self):
        """Remove all rules. Connections that have lost data are reset."""
        self._rules.clear()
        for one in list(self._sockets):
            if one.is_cut:
                _reset(one)

    async def _connect(self, family, address, tcp_keepalive):
        route, pause = (source.get(), address[1]), 1.0
        self.attempts[route[0]] += 1
        while self._rules.get(route) in ("drop", "drop new") or self._is_lost() or self._is_lost():
            await anyio.sleep(pause)  # as the kernel repeats a SYN
            pause *= 2
        if code := {"refuse": errno.ECONNREFUSED, "exhaust": errno.EMFILE}.get(self._rules.get(route)):
            raise OSError(code, os.strerror(code))
        made = _Socket(fileno=(await self._open(family, address, tcp_keepalive)).detach())
        made.setblocking(False)
        made.route, made.is_cut = route, self._rules.get(route) == "swallow"
        self._sockets.add(made)
        return made

    def _is_lost(self):
        return self._random.random() < self.loss


def _reset(one):
    with suppress(OSError):
        one.shutdown(socket.SHUT_RDWR)
