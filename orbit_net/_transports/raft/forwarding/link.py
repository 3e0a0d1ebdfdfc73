"""The gRPC stream on which a member forwards requests to the Raft leader.

It is an ``Exchange`` call, so every rule that a server has for Raft's messages covers it. It is not the call that
carries votes, so a leader that refuses it still gets those.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import anyio

from orbit_net._base.aio.backend import LoneSignal
from orbit_net._base.aio.gather import run_then_cancel
from orbit_net._base.aio.user_errors import reraise_fatal
from orbit_net._transports.raft.convert import forward_response_from_proto, forward_to_proto
from orbit_net.errors import OrbitError, RpcError
from orbit_net.proto.orbit.consensus.services import RaftConsensusStub
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from orbit_net._transports.raft.forwarding.forwarder import Forwarder
    from orbit_net._transports.raft.forwarding.messages import ForwardRequest
    from orbit_net.client import Channel

_REFUSALS: Final = {
    Status.UNIMPLEMENTED: "the leader does not support forwarding; it may run Orbit-RS",
    Status.INVALID_ARGUMENT: "the leader rejects the request",
    Status.PERMISSION_DENIED: "the leader rejects this node",
    Status.UNAUTHENTICATED: "the leader rejects this node",
}


class LeaderLink:
    """One stream to the leader of ``term``. It does not reconnect: the next request opens a new link."""

    def __init__(self, term: int, address: str, forwarder: Forwarder) -> None:
        self._term = term
        self._address = address
        self._forwarder = forwarder
        self._outbox: dict[bool, ForwardRequest] = {}
        self._work = LoneSignal()
        self._scope = anyio.CancelScope()
        self._is_open = True

    def reaches(self, term: int, address: str) -> bool:
        """Return whether the link is open, and is for this term and address."""
        return self._is_open and (term, address) == (self._term, self._address)

    def send(self, request: ForwardRequest) -> None:
        """Queue a request. It replaces a queued one of its kind, which is a copy or has been abandoned."""
        self._outbox[request.is_read] = request
        self._work.set()

    def close(self) -> None:
        """End the stream without reporting a failure."""
        self._is_open = False
        self._scope.cancel()

    async def run(self, make_channel: Callable[[str], Channel], metadata: Mapping[str, str]) -> None:
        """Send requests and deliver responses, until the stream fails or the link is closed."""
        with self._scope:
            try:
                async with make_channel(self._address) as channel:
                    self._report(await self._exchange(RaftConsensusStub(channel), metadata))
            except BaseException as error:  # noqa: BLE001 - a user's interceptor may raise anything
                reraise_fatal(error)
                self._report(error)

    async def _exchange(self, stub: RaftConsensusStub, metadata: Mapping[str, str]) -> OrbitError:
        """Run the stream, and return why it has ended."""
        failures: list[OrbitError] = []
        async with stub.exchange(metadata=metadata) as stream:

            async def receive() -> None:
                async for message in stream:
                    self._forwarder.receive(forward_response_from_proto(message))

            async def send() -> None:
                while True:
                    while self._outbox:
                        request = self._outbox.pop(next(iter(self._outbox)))
                        await stream.send_message(forward_to_proto(request))
                    await self._work.wait()

            async with anyio.create_task_group() as tasks:
                tasks.start_soon(run_then_cancel, receive, tasks, failures)
                tasks.start_soon(run_then_cancel, send, tasks, failures)
            stream.close()
        return failures[0] if failures else OrbitError("the leader has closed the stream")

    def _report(self, error: BaseException) -> None:
        if not self._is_open:
            return
        self.close()
        refusal = _REFUSALS.get(error.status) if isinstance(error, RpcError) else None
        summary = refusal or f"cannot reach the leader at {self._address}"
        cause = error if isinstance(error, OrbitError) else type(error).__name__
        self._forwarder.link_failed(self._term, f"{summary}: {cause}", is_refusal=refusal is not None)
