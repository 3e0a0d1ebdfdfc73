"""Calls through install() fail as they do on grpclib: each kind of call, with each event, at each moment."""

import ssl
from contextlib import contextmanager, nullcontext
from dataclasses import dataclass, field, replace

import anyio
import grpclib.client
import pytest
from grpclib.const import Cardinality

from orbit_net.grpclib import _installed
from support import failing_peer
from support.failing_peer import CONNECT_EVENTS, EVENTS, KINDS, PATH, REPLY, FailingPeer, RawCodec, moments_of
from support.settle import until
from support.timeouts import HANG

pytestmark = [pytest.mark.once, pytest.mark.slow]

REFUSED_ATTEMPTS = 6
TIMEOUT = 10 * HANG
"""Expires only when the test advances the clock."""


@dataclass
class Result:
    """What a program observes. An error is its exact class and its arguments, so the same clauses match."""

    replies: list = field(default_factory=list)
    inside: tuple | None = None
    step: str = ""
    outside: tuple | None = None
    calls: int = 0


class Program:
    """Makes one call. The peer's event comes when the call has read all that precedes it, and waits for more."""

    def __init__(self, channel, peer, kind, *, swallows):
        self.channel = channel
        self.peer = peer
        self.kind = Cardinality[kind.upper()]
        self.swallows = swallows
        self.result = Result()
        self.scope = anyio.CancelScope()
        self.is_at_moment = anyio.Event()

    async def run(self, advance):
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(self.cause_event, advance)
            with self.scope:
                await self.call()
            tasks.cancel_scope.cancel()

    async def call(self):
        timeout = TIMEOUT if self.peer.event == "deadline" else None
        try:
            async with self.channel.request(PATH, self.kind, bytes, bytes, timeout=timeout) as stream:
                try:
                    await self.exchange(stream)
                except Exception as error:
                    self.result.inside = self.describe(error)
                    if not self.swallows:
                        raise
        except Exception as error:  # noqa: BLE001 - the result
            self.result.outside = self.describe(error)

    async def exchange(self, stream):
        self.note("send")
        await stream.send_message(b"request", end=self.peer.moment != "sending")
        self.note("headers", "sending", "before_headers")
        await stream.recv_initial_metadata()
        self.note("replies", "after_headers")
        async for reply in stream:
            self.result.replies.append(reply)
            self.note("replies", "after_reply")
            if not self.kind.server_streaming:
                break
        self.note("exit")

    def note(self, step, *moments):
        self.result.step = step
        if self.peer.moment in moments:
            self.is_at_moment.set()

    async def cause_event(self, advance):
        await self.is_at_moment.wait()
        await until(self.peer.reached.is_set)
        self.peer.proceed.set()
        match self.peer.event:
            case "deadline":
                advance(TIMEOUT)
            case "cancelled":
                self.scope.cancel()
            case "closed":
                self.channel.close()

    def describe(self, error):
        if isinstance(error, ssl.SSLError):
            return type(error), error.reason
        return type(error), repr(error.args).replace(str(self.peer.port), "PORT")


@contextmanager
def adjustable_clock(loop):
    """Yield the options of an event loop that runs in real time, and a function that advances its clock."""
    if loop == "trio":
        from trio.testing import MockClock

        clock = MockClock(rate=1)
        yield {"clock": clock}, clock.jump
        return
    import asyncio

    jumps = []

    class Loop(asyncio.SelectorEventLoop):
        def time(self):
            return super().time() + sum(jumps)

    yield {"loop_factory": Loop}, jumps.append


def ways_to_handle(event):
    """Return whether the program swallows an error inside the block, for each run of a case."""
    if event.startswith("http"):
        return [False]  # grpclib's exit would wait for trailers for ever
    is_like_others = event.startswith("status") and event not in ("status:0", "status:4", "status:14")
    return [False] if is_like_others else [False, True]


def observe(channel_class, loop, event, tls):
    """Return the result of each case of ``event``. No case may leave a socket open."""

    async def run_case(kind, moment, swallows):
        host = failing_peer.UNKNOWN_HOST if event == "dns" else "127.0.0.1"
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT) if event.startswith("tls") else None
        if tls is not None and event not in CONNECT_EVENTS:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            context.check_hostname = False
            context.verify_mode = ssl.CERT_NONE
        with FailingPeer(event, moment, tls=tls, secure=context is not None) as peer:
            sends_early = channel_class is grpclib.client.Channel and context is None
            if event not in CONNECT_EVENTS or sends_early:
                peer.proceed.clear()
            channel = channel_class(host, peer.port, codec=RawCodec(), ssl=context)
            program = Program(channel, peer, kind, swallows=swallows)
            await program.run(advance)
            channel.close()
            await until(lambda: not peer.sockets)
        return replace(program.result, calls=peer.calls)

    async def main():
        results = {}
        for kind in KINDS:
            for moment in moments_of(kind, event):
                for swallows in ways_to_handle(event):
                    results[kind, moment, swallows] = await run_case(kind, moment, swallows)
        return results

    resolver = failing_peer.failing_resolver() if event == "dns" else nullcontext()
    with adjustable_clock(loop) as (options, advance), resolver:
        return anyio.run(main, backend=loop, backend_options=options)


def with_deliberate_differences(control, event, moment):
    """Return what orbit_net must do where grpclib gives ``control``."""
    if event == "drain":
        # A graceful GOAWAY lets open calls finish (RFC 9113 §6.8). grpclib fails them at each restart of a server.
        return Result([REPLY], step="exit", calls=1)
    if event == "status:0" and moment == "sending":
        # A client must not discard a complete response because of the reset that follows it (RFC 9113 §8.1).
        return Result(step="exit", calls=1)
    if event == "status:missing" and moment == "sending":
        # Headers that have arrived stay readable, whereas grpclib discards what it reads together with a reset.
        return replace(control, step="replies")
    if event == "reset:7" and not moment.startswith("after"):
        # REFUSED_STREAM guarantees that no handler ran, so the request is sent again (gRFC A6).
        return replace(control, calls=REFUSED_ATTEMPTS)
    if event in ("hang_up", "not_http2"):
        # No request is sent before the server's SETTINGS, so the same error comes from the first send.
        return replace(control, step="send")
    return control


@pytest.mark.parametrize(
    ("event", "secure"),
    [*((event, event == "tls_untrusted") for event in EVENTS), ("lost", True), ("closed", True), ("goaway:11", True)],
)
def test_call_fails_as_on_grpclib(event, secure, site, tmp_path, monkeypatch):
    monkeypatch.setattr("orbit_net._rpc.client.retry.retry._TRANSPARENT_DELAYS", (0.0,))
    tls = None
    if secure:
        site.server.write(tmp_path)
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(tmp_path / "node.crt", tmp_path / "node.key")
    controls = observe(grpclib.client.Channel, "asyncio", event, tls)
    runs = [(_installed.Channel, "asyncio"), (_installed.Channel, "trio")]
    if event in CONNECT_EVENTS or event in ("lost", "closed", "deadline", "status:14"):
        runs.append((Overriding, "asyncio"))
    for channel_class, loop in runs:
        for (kind, moment, swallows), result in observe(channel_class, loop, event, tls).items():
            expected = with_deliberate_differences(controls[kind, moment, swallows], event, moment)
            assert vars(result) == vars(expected), (channel_class, loop, kind, moment, swallows)


class Overriding(_installed.Channel):
    """An SDK's channel. With an override, the adapter connects by another path."""

    async def _create_connection(self):
        return await super()._create_connection()
