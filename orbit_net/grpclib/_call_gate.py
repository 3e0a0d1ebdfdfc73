"""The state by which a grpclib server lets calls reach their handlers."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any
from weakref import WeakKeyDictionary

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit_net.server import ServerStream


class CallGate:
    """The server sets these attributes, and its interceptor checks them before each handler.

    Attributes:
        admit: Called before the first handler of each connection. If it raises, the call fails.
        admitted: The result of ``admit`` for each connection.
        is_closing: Whether the server rejects new calls, and waits only for replies to be read.
        closer: The call whose handler has closed the server. Its connection stays open for the reply.
    """

    def __init__(self) -> None:
        self.admit: Callable[[], object] | None = None
        self.admitted: WeakKeyDictionary[Any, object] = WeakKeyDictionary()
        self.is_closing = False
        self.closer: ServerStream[Any, Any] | None = None
