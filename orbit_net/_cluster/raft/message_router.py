"""Which way a message takes to another node: back by the call that a request came by, or by the transport."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Final

import anyio

from orbit_net._base.aio.user_errors import let_through
from orbit_net._base.log.rate_limit import OUTAGE, LogGate
from orbit_net._base.validation import instance
from orbit_net.model import NodeId

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from orbit_net._cluster.raft.core.messages import Message
    from orbit_net._cluster.raft.reply_router import ReplyRouter
    from orbit_net._cluster.raft.transport import RaftTransport


_log: Final = logging.getLogger("orbit_net.raft")


class MessageRouter:
    """Sends what the core of the node ``name`` says. A transport that fails has lost a message, as messages may be."""

    def __init__(self, name: str, replies: ReplyRouter, transport: RaftTransport) -> None:
        self._name = name
        self._replies = replies
        self._transport = transport
        self._addresses: dict[str, str] = {}
        self._failing = LogGate(OUTAGE)

    def send(self, message: Message) -> None:
        """Send answers by the way the request came, if it is still there, and the rest by the transport."""
        if not self._replies.send(message):
            self._call(self._transport.send, message)

    def update_addresses(self, addresses: Iterable[tuple[str, str]]) -> None:
        """Have the transport reach the members where they are now, if that is new."""
        now = dict(addresses)
        if now == self._addresses:
            return
        self._addresses = now
        for name, address in self._addresses.items():
            if name != self._name:
                self._call(self._transport.update_node_address, NodeId.parse(name), address)

    def check_address(self, address: str) -> None:
        """Raise :class:`ConfigurationError` for an address at which the transport can reach nobody, if it can tell.

        To be asked before the address is proposed: once it is in the log, all members have it.
        """
        instance("address", address, str, optional=False)
        check = getattr(self._transport, "check_address", None)
        if address and check is not None:
            check(address)

    def reaches(self, name: str) -> bool:
        """Whether the transport was told where a node is, if it can tell."""
        reaches = getattr(self._transport, "reaches", None)
        return reaches is not None and bool(reaches(NodeId.parse(name)))

    def _call(self, method: Callable[..., object], *args: object) -> None:
        try:
            method(*args)
        except BaseException as error:  # noqa: BLE001 - a transport may be a user's
            let_through(error)
            level = self._failing.level(anyio.current_time(), logging.ERROR)
            _log.log(level, "%r failed", self._transport, exc_info=True)

    def __repr__(self) -> str:
        return f"<MessageRouter of {self._name} by {self._transport!r}>"
