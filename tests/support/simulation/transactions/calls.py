"""Simulated unary calls. Each request and response is a packet that may be lost, delayed or duplicated."""

from __future__ import annotations

from dataclasses import dataclass, replace
from itertools import count
from typing import Any

import anyio
from anyio.lowlevel import checkpoint
from grpclib.const import Cardinality
from grpclib.exceptions import GRPCError

from orbit_net.errors import RpcError
from orbit_net.status import Status

__all__ = ["Calls"]


@dataclass(frozen=True)
class _Request:
    number: int
    source: str
    method: str
    message: Any


@dataclass(frozen=True)
class _Answer:
    number: int
    message: Any
    error: RpcError | None = None


class Calls:
    """The fake connection pool and server of one process.

    ``said(message)`` is called before each request or response is sent. With ``old`` it acts as an Orbit-RS server,
    which responds in separate messages.
    """

    running = True
    streams = None
    """The pool by which streams are opened, if they are to be."""

    def __init__(self, host, config, said, *, old):
        self.config = config
        self.host = host
        self._said = said
        self._old = old
        self._service = None
        self._numbers = count(host.lives << 32)  # do not match responses to an earlier incarnation
        self._open = {}
        host.world.network.listen(host, self.receive)

    def serve(self, service):
        """Have requests answered by ``service`` from now on, or refused with None."""
        self._service = service

    async def get_connection(self, target):
        """Return what a stub calls."""
        await checkpoint()
        streams = None if self.streams is None else await self.streams.get_connection(target)
        return _Connection(self, target.partition(":")[0], streams)

    async def attempt(self, target, method, message):
        """Send one attempt and wait for its response or timeout."""
        host = self.host.world.hosts[target]
        if host.powered and not host.up:  # its machine refuses the connection
            await anyio.sleep(self.host.world.network.delay())
            raise RpcError(Status.UNAVAILABLE, f"no listener at {target}")
        number = next(self._numbers)
        answered = self._open[number] = anyio.Event()
        self._said(message)
        self._send(target, _Request(number, self.host.name, method, message))
        try:
            with anyio.move_on_after(self.config.request_timeout):
                await answered.wait()
        finally:
            answer = self._open.pop(number)
        if answer is answered:
            raise RpcError(Status.DEADLINE_EXCEEDED, f"{target} does not answer")
        if answer.error is not None:
            raise answer.error
        return answer.message

    def _send(self, target, packet):
        self.host.world.network.send(self.host, target, packet)

    def receive(self, packet):
        if isinstance(packet, _Request):
            self.host.spawn(self._serve, packet)
        elif isinstance(answered := self._open.get(packet.number), anyio.Event):
            self._open[packet.number] = packet
            answered.set()

    async def _serve(self, request):
        message, answer, error = request.message, None, None
        if self._old:
            message = replace(message, inline_reply=False)
        if self._service is None:
            error = RpcError(Status.UNAVAILABLE, f"{self.host.name} is not ready")
        else:
            try:
                answer = await getattr(self._service, request.method)(message)
            except GRPCError as raised:
                error = RpcError(Status(raised.status.value), raised.message)
        if answer is not None:
            if self._old and hasattr(answer, "results"):
                answer.results = []
            self._said(answer)
        self._send(request.source, _Answer(request.number, answer, error))


class _Connection:
    def __init__(self, calls, target, streams):
        self._calls = calls
        self._target = target
        self._streams = streams

    def request(self, path, cardinality, request_type, reply_type, *, timeout=None, retry=True, **_):
        if cardinality is Cardinality.STREAM_STREAM:
            return self._streams.request(path, cardinality, request_type, reply_type, retry=retry)
        return _Call(self._calls, self._target, _METHODS[path.rpartition("/")[2]], timeout, retry)


_METHODS = {
    "SendTransactionMessage": "send_transaction_message",
    "BroadcastTransactionMessage": "broadcast_transaction_message",
}


class _Call:
    """A unary call, retried according to its policy."""

    def __init__(self, calls, target, method, timeout, retry):
        self._calls, self._target, self._method = calls, target, method
        self._timeout = timeout
        self._retry = retry
        self._message = None

    async def __aenter__(self):
        return self

    async def __aexit__(self, *_):
        return None

    async def send_message(self, message, *, end):
        self._message = message

    async def recv_message(self):
        with anyio.move_on_after(self._timeout):
            return await self._tried()
        raise RpcError(Status.DEADLINE_EXCEEDED, f"call to {self._target} timed out after {self._timeout} s")

    async def _tried(self):
        attempts = self._retry.max_attempts if self._retry else 1
        for number in range(attempts):
            try:
                return await self._calls.attempt(self._target, self._method, self._message)
            except RpcError as error:
                if number + 1 == attempts or error.status not in self._retry.retryable_status_codes:
                    raise
            await anyio.sleep(self._retry.initial_backoff * self._retry.backoff_multiplier**number)
        return None
