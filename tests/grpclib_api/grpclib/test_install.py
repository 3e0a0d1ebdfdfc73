"""install(), and the classes that it puts into grpclib's modules. test_failures.py compares their errors."""

import ast
import subprocess
import sys
from pathlib import Path
from textwrap import dedent

import anyio
import pytest
from grpclib.const import Status
from grpclib.exceptions import GRPCError, StreamTerminatedError

from orbit_net.errors import ConnectionRefused
from orbit_net.grpclib import _installed, client, testing
from orbit_net.grpclib.health.check import CheckBase
from orbit_net.grpclib.health.service import Health
from orbit_net.health import ServingStatus
from orbit_net.proto.grpc.health.v1 import HealthCheckRequest
from orbit_net.proto.grpc.health.v1.services import HealthStub
from support.failing_peer import FailingPeer, RawCodec
from support.raw_grpclib import Service, call, echo
from support.timeouts import HANG

PROGRAMS = Path(__file__).parent / "programs"


def run(code, cwd=None):
    command = [sys.executable, "-W", "error::RuntimeWarning", "-c", dedent(code)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=HANG, check=False, cwd=cwd)
    assert done.returncode == 0, done.stderr
    return done.stdout


@pytest.mark.release
@pytest.mark.once
def test_unedited_programs_behave_as_on_grpclib(generated, site):
    output = run(
        f"""
        import runpy, sys, warnings
        import anyio, orbit_net.grpclib
        sys.path.insert(0, {str(generated)!r})

        def results(loop):
            names = ["greeter", "events", "failures", "health", "reflecting", "encrypted"]
            programs = [runpy.run_path({str(PROGRAMS)!r} + f"/{{name}}.py") for name in names]
            return [repr(anyio.run(program["main"], backend=loop)) for program in programs]

        control = results("asyncio")
        with warnings.catch_warnings(action="ignore"):
            orbit_net.grpclib.install()
        print(ascii([control, results("asyncio"), results("trio")]))
        """,
        cwd=site.directory,
    )
    control, on_asyncio, on_trio = ast.literal_eval(output)
    assert on_asyncio == control
    assert on_trio == control


@pytest.mark.slow
@pytest.mark.once
def test_install_replaces_only_names_and_can_be_repeated():
    run("""
        import sys
        import grpclib.client, orbit_net.grpclib.client
        from grpclib.server import Stream
        assert grpclib.client.Channel.__module__ == "grpclib.client"
        before = [grpclib.client.Channel, dict(vars(grpclib.client.Channel))]
        orbit_net.grpclib.install()
        assert issubclass(grpclib.client.Channel, orbit_net.grpclib.client.Channel)
        assert vars(before[0]) == before[1]
        assert "grpclib.health.v1.health_pb2" not in sys.modules
        from grpclib.health.service import Health
        from grpclib.testing import ChannelFor
        assert Health.__module__.startswith("orbit_net") and ChannelFor.__module__.startswith("orbit_net")
        grpclib.client.Channel = patch = object()
        orbit_net.grpclib.install()
        assert grpclib.client.Channel is patch
    """)


@pytest.mark.slow
@pytest.mark.once
def test_late_install_names_what_it_missed_and_leaves_that_working():
    output = run("""
        import asyncio, warnings
        import grpclib.client, orbit_net.grpclib
        from grpclib.health.service import Health
        from grpclib.health.v1 import health_grpc, health_pb2
        from grpclib.testing import ChannelFor

        class Own(grpclib.client.Channel): ...

        async def main():
            early = Own()
            with warnings.catch_warnings(record=True, action="always") as caught:
                orbit_net.grpclib.install()
            print(*[each.message for each in caught if each.category is RuntimeWarning])
            async with ChannelFor([Health()]) as channel:
                await health_grpc.HealthStub(channel).Check(health_pb2.HealthCheckRequest())

        asyncio.run(main())
    """)
    assert "too late for __main__.ChannelFor, __main__.Health, __main__.Own, the existing channels," in output


@pytest.mark.anyio
@pytest.mark.parametrize(
    ("front", "back", "inherits"),
    [
        (_installed, _installed, False),
        (testing, _installed, False),
        (_installed, testing, False),
        (testing, testing, True),
    ],
)
async def test_deadline_is_inherited_only_with_changed_imports(front, back, inherits):
    async def record(stream):
        assert (stream.deadline is not None) == inherits
        await echo(stream)

    async def forward(stream):
        await stream.send_message(await call(backend))

    async with (
        back.ChannelFor([Service(record)], RawCodec()) as backend,
        front.ChannelFor([Service(forward)], RawCodec()) as channel,
    ):
        assert await call(channel, timeout=HANG) == b"request"


@pytest.mark.slow
@pytest.mark.anyio
async def test_dead_backend_is_unknown_and_changed_imports_keep_their_error():
    async def forward(stream):
        async with _installed.Channel("127.0.0.1", peer.port, codec=RawCodec()) as backend:
            await call(backend)

    with FailingPeer("refused") as peer:
        async with _installed.ChannelFor([Service(forward)], RawCodec()) as channel:
            with pytest.raises(GRPCError) as caught:
                await call(channel)
        async with client.Channel("127.0.0.1", peer.port, codec=RawCodec()) as channel:
            with pytest.raises(ConnectionRefused):
                await call(channel)
    assert caught.value.args == (Status.UNKNOWN, "Internal Server Error", None)


@pytest.mark.anyio
async def test_server_resets_and_rejects_with_grpclibs_code_and_text():
    async with _installed.ChannelFor([Service(lambda stream: stream.cancel())], RawCodec()) as channel:
        with pytest.raises(StreamTerminatedError, match=r"error_code: 0$"):
            await call(channel)
        with pytest.raises(GRPCError) as caught:
            await client.UnaryUnaryMethod(channel, "/no.Such/Method", bytes, bytes)(b"")
    assert caught.value.args == (Status.UNIMPLEMENTED, "Method not found", None)


@pytest.mark.anyio
async def test_expired_deadline_is_raised_on_entering_the_block():
    async with _installed.ChannelFor([], RawCodec()) as channel:
        with pytest.raises(TimeoutError, match=r"^Deadline exceeded$"):
            async with client.UnaryUnaryMethod(channel, "/no.Such/Method", bytes, bytes).open(timeout=0):
                pytest.fail("the block ran")


@pytest.mark.anyio
async def test_watch_follows_a_check_class_written_for_grpclib():
    class Check(CheckBase):
        def __init__(self):
            self.is_healthy = False
            self.changed = anyio.Event()

        def __status__(self):
            return self.is_healthy

        async def __check__(self):
            return self.is_healthy

        async def __subscribe__(self):
            return self

        async def __unsubscribe__(self, event):
            pass

        async def wait(self):
            await self.changed.wait()

        def clear(self):
            self.changed = anyio.Event()

    check = Check()
    async with (
        _installed.ChannelFor([Health({Service(echo): [check]})]) as channel,
        HealthStub(channel).watch(HealthCheckRequest()) as replies,
    ):
        assert (await anext(replies)).status == ServingStatus.NOT_SERVING
        check.is_healthy = True
        check.changed.set()
        assert (await anext(replies)).status == ServingStatus.SERVING


@pytest.mark.once
@pytest.mark.anyio
@pytest.mark.parametrize(("event", "expected"), [("status:14", GRPCError), ("lost", StreamTerminatedError)])
async def test_streaming_stubs_of_betterproto_raise_grpclibs_classes(relay, event, expected):
    with FailingPeer(event, "after_headers") as peer:
        async with _installed.Channel("127.0.0.1", peer.port) as channel:
            stub = relay.RelayStub(channel)
            streaming = ("/a.B/C", [relay.Note()], relay.Note, relay.Note)
            for start in (
                lambda: anext(stub._unary_stream("/a.B/C", relay.Note(), relay.Note)),
                lambda: stub._stream_unary(*streaming),
                lambda: anext(stub._stream_stream(*streaming)),
            ):
                with pytest.raises(expected) as caught:
                    await start()
                assert type(caught.value) is expected
