"""Serves the group's actors on the invocation stream, to clients and to Orbit-RS."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from orbit_net._actors.replicated.callback import CallbackService
from orbit_net._actors.replicated.stream_calls import StreamCalls
from orbit_net._transports.streams.handshake import NAMES_LEADER

if TYPE_CHECKING:
    from collections.abc import Callable, Collection

    from orbit_net._actors.replicated.calls import Calls
    from orbit_net._transports.raft.node import RaftNode
    from orbit_net._transports.streams.connection_service import Start
    from orbit_net._transports.streams.session import Session
    from orbit_net.security import ClusterSecurity


class ActorService(CallbackService):
    """Submits the invocations of ``types`` to the group of ``node``. Others go to ``invoke``, if there is one."""

    _takes_batches = True

    def __init__(
        self, node: RaftNode, calls: Calls, types: Collection[str], invoke: Any, security: ClusterSecurity | None
    ) -> None:
        super().__init__(node, invoke, security)
        self._calls = calls
        self._types = types
        self._has_callback = invoke is not None
        self._runs_users_code = self._has_callback

    def _headers(self, session: Session) -> dict[str, str]:
        headers = super()._headers(session)
        if not self._has_callback:  # that runs on this node, and its callers must not all move to the leader
            headers[NAMES_LEADER] = "1"
        return headers

    def _is_class(self, actor_type: str) -> bool:
        return actor_type in self._types or super()._is_class(actor_type)

    def _class_starter(self, start: Callable[..., None]) -> Start:
        return StreamCalls(self._raft, self._calls, start).add

    def _starter(self, start: Callable[..., None]) -> Start:
        return super()._starter(start) if self._has_callback else self._class_starter(start)
