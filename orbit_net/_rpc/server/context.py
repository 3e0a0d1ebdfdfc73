"""The settings and shared state that a server passes to each of its calls."""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from functools import cached_property
from typing import TYPE_CHECKING, Any, Final, cast

from orbit_net._base.log.rate_limit import KeyedLogRateLimiter
from orbit_net._rpc.codec.codec import MessageCodec, decode_steps
from orbit_net._rpc.http2.peer_timeouts import StallBudget
from orbit_net._rpc.server.node_tokens import NodeTokens
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Mapping
    from concurrent.futures import Executor

    from orbit_net._rpc.codec.codec import AnyCodec
    from orbit_net._rpc.codec.steps import Steps
    from orbit_net._rpc.http2 import HeaderTemplate
    from orbit_net._rpc.interceptor import CallHooks
    from orbit_net._rpc.server.drain import DrainNotifier
    from orbit_net._rpc.server.grpclib_events import ServerEvents
    from orbit_net._rpc.server.memory.budget import RequestMemory
    from orbit_net._rpc.server.settings import ServerSettings
    from orbit_net._rpc.transport.timers import Timers

_DEFAULT_THREADS: Final = 40


class ThreadPool:
    """The executor of a server's blocking handlers: the user's, or its own, which is created on first use."""

    __slots__ = ("_given", "_own")

    def __init__(self, executor: Executor | None) -> None:
        self._given = executor
        self._own: Executor | None = None

    def executor(self) -> Executor:
        """Return the executor. Called on the event loop."""
        if self._given is not None:
            return self._given
        if self._own is None:
            from concurrent.futures import ThreadPoolExecutor  # noqa: PLC0415 - most servers need no threads

            self._own = ThreadPoolExecutor(_DEFAULT_THREADS, "orbit_net.handler")
        return self._own

    def close(self) -> None:
        """Let the pool's own threads end when they are idle. Does not wait."""
        if self._own is not None:
            self._own.shutdown(wait=False)


class _Bytes:
    """The codec of calls whose handler serializes messages itself."""

    def encode(self, message: bytes, _: object) -> bytes:
        return message

    decode = encode


class _JsonAsBytes:
    """Converts between a web client's JSON and the binary messages of a handler that serializes them itself."""

    def __init__(self, json: AnyCodec) -> None:
        self._json = json
        self._binary = MessageCodec()

    def encode(self, message: bytes, cls: Any) -> bytes:
        return message if cls is bytes else self._json.encode(self._binary.decode(message, cls), cls)

    def decode(self, data: bytes, cls: Any) -> bytes:
        return data if cls is bytes else self._binary.encode(self._json.decode(data, cls), cls)

    def _decode_steps(self, data: bytes, cls: Any) -> Steps:
        if cls is bytes:
            return data
        message = yield from decode_steps(self._json, data, cls)
        return self._binary.encode(message, cls)


@dataclass(frozen=True)
class ServerContext:
    """State shared by all calls of one server.

    ``headers`` maps each response encoding (None for uncompressed) to its response headers. ``chain(call)`` runs a
    handler inside the interceptors, and is None without any. Each call starts with ``hooks``.
    """

    codec: AnyCodec
    settings: ServerSettings
    timers: Timers
    headers: Mapping[str | None, HeaderTemplate]
    chain: Callable[[Any], Awaitable[None]] | None
    hooks: CallHooks[ServerEvents]
    drain: DrainNotifier
    threads: ThreadPool
    router: Callable[[Any], Any] | None
    memory: RequestMemory
    malformed: Status = Status.INTERNAL
    """The status for a request message that cannot be decompressed or decoded."""
    is_json: bool = False
    """Whether the codec is that of a web client's JSON."""
    health: list[Any] = field(default_factory=list)
    """The server's health services, each a ``HealthReporter``."""
    stalls: StallBudget = field(default_factory=StallBudget)
    """Limits the warnings about interceptors that neither continue a streaming call nor answer it."""
    truncated_errors: KeyedLogRateLimiter = field(default_factory=KeyedLogRateLimiter)
    """Limits the log of errors that exceed the client's limit, by method and dropped part."""
    node_tokens: NodeTokens = field(default_factory=NodeTokens)

    @cached_property
    def raw(self) -> ServerContext:
        """The state for calls that use :meth:`CallState.use_bytes`."""
        settings = replace(self.settings, response_headers="first-reply")
        codec = _JsonAsBytes(self.codec) if self.is_json else _Bytes()
        return replace(self, codec=cast("AnyCodec", codec), settings=settings, is_json=False)
