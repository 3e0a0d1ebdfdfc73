"""The handshake that verifies a peer's node ID on a stream of actor invocations.

Also caches which peers do not support the handshake.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import anyio

from orbit_net._base.lru import BoundedDict
from orbit_net._transports.streams.wire_message import WireMessage, opened
from orbit_net.errors import ConnectError, DecodeError
from orbit_net.model import InfoRequest, InfoResponse, MessageConverter

if TYPE_CHECKING:
    from orbit_net._transports.streams.settings import LinkSettings
    from orbit_net.client import ClientStream
    from orbit_net.model import NodeId
    from orbit_net.proto.orbit.shared import MessageProto


DRAINED: Final = "orbit-stream"
"""The trailer by which a node confirms that no request of the stream has run without getting a response."""

STAYS: Final = "orbit-node-stays"
"""A trailer beside that one: the node keeps its actors, so peers must not place them elsewhere."""

INTRODUCES: Final = "introduces"
"""That key's value in the response headers, which announces that the node will answer the handshake."""

BATCHES: Final = "orbit-batches"
"""The response header by which a node announces that it reads :mod:`.batches`. Its value is their format."""
BATCH_FORMAT: Final = "1"

NAMES_LEADER: Final = "orbit-names-leader"
"""The response header by which a node announces that the source of each result is the leader of its Raft group."""

HANDSHAKE_ID: Final = 0
"""The message ID of the handshake. A link's requests start at 1."""

_CACHE_SIZE: Final = 4_096
"""Size of the cache of peers without a handshake. An evicted one costs another ``greeting_wait``."""


class UnidentifiedPeers:
    """An LRU set of the peers, by node and address, that did not answer the handshake."""

    __slots__ = ("_known",)

    def __init__(self) -> None:
        self._known: BoundedDict[tuple[NodeId | None, str], None] = BoundedDict(_CACHE_SIZE)

    def note(self, peer: NodeId | None, target: str, *, unidentified: bool) -> None:
        """Record whether a peer has failed to identify itself."""
        if unidentified:
            self._known[peer, target] = None
        else:
            self._known.pop((peer, target), None)

    def __len__(self) -> int:
        return len(self._known)

    def __contains__(self, peer: tuple[NodeId | None, str]) -> bool:
        return peer in self._known


class Handshake:
    """Runs the handshake on each stream of a link.

    Attributes:
        unidentified: Whether the peer did not identify itself.
        names_leader: Whether it has sent the header :data:`NAMES_LEADER`.
    """

    def __init__(
        self,
        source: NodeId,
        peer: NodeId | None,
        target: str,
        settings: LinkSettings,
        unidentified_peers: UnidentifiedPeers,
    ) -> None:
        self._source = source
        self._peer = peer
        self._target = target
        self._mode = settings.greetings.get(peer, settings.greeting) if peer is not None else settings.greeting
        self._wait = settings.greeting_wait
        self._unidentified_peers = unidentified_peers
        self.unidentified = False
        self.names_leader = False

    def request(self) -> WireMessage:
        """Return the request for the peer's node ID."""
        return WireMessage(HANDSHAKE_ID, InfoRequest(), self._source, None)

    async def greet(self, stream: ClientStream[MessageProto, MessageProto]) -> NodeId | None:
        """Request the peer's node ID, which shows that the stream is open and reaches the right node. Return it.

        Raises :class:`ConnectError`. The caller must apply a timeout.
        """
        if self._mode == "skipped":
            self.unidentified = True
            await stream.send_request()
            return None
        await stream.send_message(self.request().to_proto())
        if self._mode == "required" or await self._introduces(stream):
            node = self._on_answer(await stream.recv_message())
            self.names_leader = NAMES_LEADER in (stream.initial_metadata or ())
            return node
        # One version of Orbit-RS ignores the request. Do not wait again for a peer that ignored it before; :meth:`late`
        # handles a response that arrives after all.
        if (self._peer, self._target) in self._unidentified_peers:
            self.unidentified = True
            return None
        with anyio.move_on_after(self._wait):
            return self._on_answer(await stream.recv_message())
        self._note(unidentified=True)
        return None

    async def _introduces(self, stream: ClientStream[MessageProto, MessageProto]) -> bool:
        await stream.recv_initial_metadata()
        headers = stream.initial_metadata
        return headers is not None and headers.get(DRAINED) == INTRODUCES

    def _on_answer(self, answer: MessageProto | None) -> NodeId | None:
        content = None if answer is None else MessageConverter.from_proto(answer).content
        if isinstance(content, InfoResponse):
            self._check(content)
            return content.node_id
        # The other version echoes every message.
        if isinstance(content, InfoRequest) and self._mode == "tried":
            self._note(unidentified=True)
            return None
        raise ConnectError(f"node handshake failed: {self._peer or self._target} did not identify itself")

    def _check(self, info: InfoResponse) -> None:
        if self._peer is not None and info.node_id != self._peer:
            raise ConnectError(f"expected the node {self._peer} at {self._target}, found {info.node_id}")
        self._note(unidentified=False)

    def _note(self, *, unidentified: bool) -> None:
        self.unidentified = unidentified
        self._unidentified_peers.note(self._peer, self._target, unidentified=unidentified)

    def late(self, message: WireMessage | MessageProto) -> None:
        """Handle a message that matches no pending request, which may be a late handshake response.

        Raises :class:`ConnectError` if it shows that the peer is a different node.
        """
        if message.message_id != HANDSHAKE_ID or self._mode != "tried":
            return
        try:
            content = opened(message).content
        except DecodeError:
            return
        if isinstance(content, InfoResponse):
            self._check(content)
