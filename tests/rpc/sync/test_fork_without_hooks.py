"""The blocking API in the child of a fork from C, which runs none of Python's fork hooks."""

import textwrap

import pytest

from support.programs import output_of

pytestmark = [pytest.mark.slow, pytest.mark.cpython, pytest.mark.posix("fork")]

PROGRAM = """
import asyncio, ctypes, os, signal, socket, sys, threading, time
from concurrent.futures import ThreadPoolExecutor
from orbit_net import client, grpcio, sync
from orbit_net.errors import ConfigurationError
from orbit_net.telemetry.metrics import Metrics
from support.echo import Echo, EchoStub, RawCodec

server = sync.Server([Echo()], codec=RawCodec())
[target] = server.listen("127.0.0.1:0")
channel = sync.Channel(target, codec=RawCodec())
adapter = grpcio.insecure_channel(target)

def call():
    assert sync.Stub(channel)._unary_unary("/test.Echo/Unary", b"a", bytes, timeout=60) == b"a"
    assert adapter.unary_unary("/test.Echo/Unary")(b"b", timeout=60) == b"b"

def wait_until_other_threads_idle():
    # Python itself does not survive such a fork while another thread waits for the GIL.
    while True:
        before = time.process_time() - time.thread_time()
        time.sleep(0.3)
        if time.process_time() - time.thread_time() - before < 0.0001:
            return

{before}
call()
fork = ctypes.PyDLL(None).fork
wait_until_other_threads_idle()
child = fork()
if child == 0:
    signal.alarm(90)
{in_child}
    os._exit(0)
print(os.waitpid(child, 0)[1])
call()
"""


def check(in_child, before=""):
    """Assert that the code succeeds in the child, and that the parent's channels still work."""
    in_child = textwrap.indent(textwrap.dedent(in_child), "    ")
    assert output_of(PROGRAM.format(before=textwrap.dedent(before), in_child=in_child)) == ["0"]


def test_several_threads_of_the_child_make_their_first_calls_at_once():
    check("""
        sys.setswitchinterval(1e-5)
        barrier = threading.Barrier(8)
        list(ThreadPoolExecutor(8).map(lambda _: (barrier.wait(), call()), range(8)))
    """)


def test_child_makes_a_signed_call_after_the_parent_has_made_one():
    before = """
        def signed_call():
            credentials = client.CallCredentials(lambda _: {"authorization": "a"}, allow_plaintext=True)
            stub = sync.Stub(channel, credentials=credentials)
            assert stub._unary_unary("/test.Echo/Unary", b"a", bytes, timeout=60) == b"a"

        signed_call()
    """
    check("signed_call()", before)


@pytest.mark.parametrize("name", ["channel", "adapter", "server"])
def test_closing_an_inherited_object_returns(name):
    check(f"{name}.close()")


def test_inherited_stream_fails_with_an_error_that_names_the_fork():
    in_child = """
        try:
            stream.recv_message()
        except ConfigurationError as error:
            assert "fork" in str(error)
        else:
            raise AssertionError
    """
    check(in_child, 'stream = sync.Stub(channel)._stream_stream("/test.Echo/Chat", bytes, bytes)')


@pytest.mark.parametrize("claim", ["future.done()", "'fork' in future.exception().details()"])
def test_inherited_future_ends(claim):
    check(f"assert {claim}", 'future = adapter.stream_unary("/test.Echo/Sum").future(iter(threading.Event().wait, 1))')


def test_sockets_that_the_child_has_opened_stay_open():
    check("""
        os.closerange(3, 100)  # so that the numbers of the parent's sockets are reused
        pairs = [socket.socketpair() for _ in range(20)]

        async def main():
            async with client.Channel(target, codec=RawCodec()) as own, EchoStub(own).chat() as stream:
                await stream.send_message(b"1")
                call()
                await stream.send_message(b"2", end=True)
                assert [message async for message in stream] == [b"1", b"2"]

        asyncio.run(main())
        for one, other in pairs:
            one.send(b"x")
            assert other.recv(1) == b"x"
    """)


def test_metrics_of_the_child_count_only_its_own_calls():
    in_child = """
        own = Metrics().open()
        call()
        started = lambda metrics: [rows for kind, rows in metrics.families() if "started" in kind.name and rows]
        assert started(inherited) == started(own) != []
    """
    check(in_child, "inherited = Metrics().open()")


def test_state_is_reset_once_if_an_earlier_fork_hook_uses_the_library():
    program = """
        import os
        os.register_at_fork(after_in_child=lambda: fork.notice_fork())
        from orbit_net._base import fork
        fork.call_in_child(lambda: print("reset", flush=True))
        if os.fork():
            os.wait()
    """
    assert output_of(textwrap.dedent(program)) == ["reset"]


def test_calling_thread_checks_for_a_fork_at_most_twice_before_it_waits():
    """Counted in the parent: in the child, Python 3.15 crashes when a profiler reads the lost threads' stacks."""
    before = """
        from support.function_calls import recorded_calls
        call()
        with recorded_calls() as codes:
            sync.Stub(channel)._unary_unary("/test.Echo/Unary", b"a", bytes, timeout=60)
        names = [code.co_qualname for code in codes]
        assert names[: names.index("LoopThread.wait")].count("notice_fork") <= 2
    """
    check("call()", before)
