"""Calls on the adapter fail as they do on grpcio: each kind of call, with each event, at each moment."""

import asyncio
import ssl
import threading
from contextlib import nullcontext
from dataclasses import dataclass, field, replace
from functools import cache
from importlib import import_module
from unittest.mock import ANY

import anyio
import pytest

from orbit_net import grpcio as adapter
from support import failing_peer
from support.certificates import Authority
from support.failing_peer import CONNECT_EVENTS, EVENTS, KINDS, PATH, FailingPeer, moments_of
from support.settle import until
from support.timeouts import HANG

pytestmark = [pytest.mark.once, pytest.mark.slow]

OPTIONS = [("grpc.enable_http_proxy", 0), ("grpc.use_local_subchannel_pool", 1)]
PLAIN_STATUSES = [f"status:{code}" for code in range(17) if code not in (0, 1, 4, 14)]
HTTP_CODES = {"http:200": "UNKNOWN", "http:404": "UNIMPLEMENTED", "http:503": "UNAVAILABLE"}
REFUSED_ATTEMPTS = 6
FIRST_TIMEOUT = 0.03
"""grpcio's clock cannot be advanced. A call that expires before its moment is repeated with twice the timeout."""
COMPARED_TEXTS = ["scripted", "Deadline Exceeded", "Locally cancelled", "Channel closed!", "Received RST_STREAM"]
"""The parts of a status text that programs search for."""


@cache
def other_root():
    return Authority("another authority").pem


@pytest.fixture(scope="module")
def tls(tmp_path_factory):
    folder = tmp_path_factory.mktemp("tls")
    Authority().issue().write(folder)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(folder / "node.crt", folder / "node.key")
    return context


@dataclass
class Result:
    """What a program observes. ``clauses`` are the public classes of the error, and ``step`` is where it is raised."""

    replies: list = field(default_factory=list)
    step: str = "start"
    clauses: list = field(default_factory=list)
    code: str = ""
    texts: list = field(default_factory=list)
    calls: int = 0


class Program:
    """Makes one call. The event comes when the call has read all that precedes it."""

    def __init__(self, grpc, peer, kind):
        self.grpc = grpc
        self.peer = peer
        self.kind = kind
        self.result = Result()
        self.has_ended = threading.Event()
        self.was_at_moment = False

    def open_channel(self, api):
        host = failing_peer.UNKNOWN_HOST if self.peer.event == "dns" else "127.0.0.1"
        target = f"{host}:{self.peer.port}"
        if self.peer.event.startswith("tls"):
            return api.secure_channel(target, self.grpc.ssl_channel_credentials(other_root()), OPTIONS)
        return api.insecure_channel(target, OPTIONS)

    async def run(self, timeout):
        try:
            await self.start(timeout)
            await self.exchange()
        except (Exception, asyncio.CancelledError) as error:  # noqa: BLE001 - it is the result
            self.result.clauses = sorted(kind.__name__ for kind in type(error).__mro__ if kind.__name__[0] != "_")
        self.result.code = (await self.invoke(self.call.code)).name
        details = await self.invoke(self.call.details)
        self.result.texts = [text for text in COMPARED_TEXTS if text in details]
        self.has_ended.set()
        await self.invoke(self.channel.close)

    async def exchange(self):
        replies = self.result.replies
        is_stream = self.kind.endswith("stream")
        self.result.step = "headers"
        if self.peer.moment.startswith("after") and self.sees_headers_early():
            await self.invoke(self.call.initial_metadata)
        self.result.step = "replies"
        if is_stream and self.peer.moment == "after_reply":
            replies.append(await self.read())
        if self.peer.event not in CONNECT_EVENTS:
            await self.cause_event()
        if is_stream:
            while reply := await self.read():
                replies.append(reply)
        else:
            replies.append(await self.response())
        self.result.step = "end"

    async def cause_event(self):
        await until(lambda: self.peer.reached.is_set() or self.call.done())
        self.was_at_moment = self.peer.reached.is_set() and not self.call.done()
        self.peer.proceed.set()
        if self.peer.event == "cancelled":
            self.call.cancel()
        elif self.peer.event == "closed":
            await self.invoke(self.channel.close)

    def sees_headers_early(self):
        return self.kind != "unary_unary"  # grpcio reports that call's headers with its status


class Blocking(Program):
    """Blocks the test's event loop, which has nothing else to run."""

    async def start(self, timeout):
        self.channel = self.open_channel(self.grpc)
        method = getattr(self.channel, self.kind)(PATH)
        start = method if self.kind.endswith("stream") else method.future
        self.call = start(self.requests() if self.kind.startswith("stream") else b"request", timeout=timeout)

    def requests(self):
        yield b"request"
        if self.peer.moment == "sending":
            self.has_ended.wait(HANG)

    async def invoke(self, function):
        return function()

    async def read(self):
        return next(self.call, None)

    async def response(self):
        return self.call.result()


class Aio(Program):
    async def start(self, timeout):
        self.channel = self.open_channel(self.grpc.aio)
        method = getattr(self.channel, self.kind)(PATH)
        if self.kind.startswith("unary"):
            self.call = method(b"request", timeout=timeout)
            return
        self.call = method(timeout=timeout)
        if self.peer.event in CONNECT_EVENTS:  # the error of a write would depend on whether the call has failed yet
            return
        await self.call.write(b"request")
        if self.peer.moment != "sending":
            await self.call.done_writing()

    async def invoke(self, function):
        return await function()

    async def read(self):
        return await self.call.read()

    async def response(self):
        return await self.call


def cases_of(event):
    """Return the kinds and moments for ``event``. Statuses that take the same path share the cases between them."""
    cases = [(kind, moment) for kind in KINDS for moment in moments_of(kind, event)]
    if event in PLAIN_STATUSES:
        return cases[PLAIN_STATUSES.index(event) % 4 :: 4]
    return cases


def observe(grpc, style, loop, event, tls):
    """Return the result of each case of ``event``. The adapter must not leave a socket open."""

    async def run_case(kind, moment, timeout=FIRST_TIMEOUT):
        with FailingPeer(event, moment, tls=tls) as peer:
            if event not in CONNECT_EVENTS:
                peer.proceed.clear()
            program = style(grpc, peer, kind)
            await program.run(timeout if event == "deadline" else HANG)
            peer.proceed.set()
            if grpc is adapter:
                await until(lambda: not peer.sockets)
        if event == "deadline" and not program.was_at_moment:
            return await run_case(kind, moment, 2 * timeout)
        return replace(program.result, calls=peer.calls)

    async def main():
        return {case: await run_case(*case) for case in cases_of(event)}

    with failing_peer.failing_resolver() if event == "dns" else nullcontext():
        return anyio.run(main, backend=loop)


def with_deliberate_differences(control, event, kind, moment):
    """Return what the adapter must do where grpcio gives ``control``."""
    if event == "status:0":
        if kind.endswith("unary") and moment != "after_reply":
            # gRPC's list of status codes prescribes this for a missing response. grpcio returns None.
            return replace(control, replies=[], step="replies", clauses=ANY, code="UNIMPLEMENTED")
        # The server's text stays readable. grpcio discards that of an OK status.
        return replace(control, texts=["scripted"])
    if event in HTTP_CODES:
        # gRPC's mapping of HTTP statuses always applies. grpcio sometimes reports UNKNOWN for the page's body first.
        return replace(control, code=HTTP_CODES[event])
    if event == "reset:7" and not moment.startswith("after"):
        # REFUSED_STREAM guarantees that no handler ran, so the request is sent again (gRFC A6).
        return replace(control, calls=REFUSED_ATTEMPTS)
    return control


@pytest.mark.parametrize("style", [Blocking, Aio])
@pytest.mark.parametrize("event", EVENTS)
def test_call_fails_as_on_grpcio(event, style, tls, monkeypatch):
    monkeypatch.setattr("orbit_net._rpc.client.retry.retry._TRANSPARENT_DELAYS", (0.0,))
    # grpcio's resolver cannot be mocked, so an unknown name is compared with a refused connection.
    controls = observe(import_module("grpc"), style, "asyncio", "refused" if event == "dns" else event, tls)
    for loop in ["asyncio", "trio"] if style is Aio else ["asyncio"]:
        for case, result in observe(adapter, style, loop, event, tls).items():
            expected = with_deliberate_differences(controls[case], event, *case)
            assert vars(result) == vars(expected), (loop, *case)
