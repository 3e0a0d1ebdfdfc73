"""A probe of what the package expects of each private name in :mod:`support.tricks`."""

import argparse
import asyncio
import inspect
import re
import ssl
import sys
import threading
from enum import Enum
from importlib import import_module

import anyio
import anyio.abc
import betterproto2
import grpclib.client
import grpclib.events
import hpack
import pytest

from orbit_net._rpc.cancellation import names_scope
from orbit_net._rpc.http2.hpack import TableEntries
from orbit_net.details import ErrorInfo
from support.postgres_server import PASSWORD, postgres
from support.programs import output_of
from support.tricks import OPTIONAL, REQUIRED

PROBES = {}
"""The probe of each attribute name."""


def relies_on(*names):
    def register(probe):
        PROBES.update(dict.fromkeys(names, probe))
        return probe

    return register


def test_text_of_anyios_cancelled_error_names_its_scope():
    """_rpc/cancellation.py: recognises its own cancellation, from an await and from a worker thread."""

    def in_thread(scope):
        anyio.from_thread.run_sync(scope.cancel)
        anyio.from_thread.check_cancelled()

    async def at_await(scope):
        scope.cancel()
        await anyio.sleep_forever()

    async def names(cancel):
        with anyio.CancelScope() as other, anyio.CancelScope() as scope:
            try:
                await cancel(scope)
            except asyncio.CancelledError as error:
                found = names_scope(error, scope), names_scope(error, other)
                raise
        return found

    assert anyio.run(names, at_await) == (True, False)
    assert anyio.run(names, lambda scope: anyio.to_thread.run_sync(in_thread, scope)) == (True, False)


@relies_on("_get_running_loop", "_set_running_loop", "_enter_task", "_leave_task")
def test_asyncio_private_api_can_swap_the_running_loop_and_task():
    """_base/aio/backend.py: detects the loop in callbacks, and swaps it between greenlets."""

    async def main():
        loop, task = asyncio.get_running_loop(), asyncio.current_task()
        assert asyncio._get_running_loop() is loop
        asyncio._leave_task(loop, task)
        asyncio._set_running_loop(None)
        detached = asyncio._get_running_loop()
        asyncio._set_running_loop(loop)
        left = asyncio.current_task()
        asyncio._enter_task(loop, task)
        assert (detached, left, asyncio.current_task()) == (None, None, task)

    asyncio.run(main())


@relies_on("_callbacks")
@pytest.mark.private_names
def test_eager_future_completion_runs_the_awaiting_task_before_the_next_loop_callback():
    """_base/aio/backend.py: resumes the task that awaits a future from a callback, without another iteration."""
    from orbit_net._base.aio.backend import resume_now

    async def main():
        loop, order = asyncio.get_running_loop(), []
        future = loop.create_future()
        loop.call_soon(resume_now, future)
        loop.call_soon(order.append, "next callback")
        await future
        order.append("task")
        await asyncio.sleep(0)
        assert order == ["task", "next callback"]

    asyncio.run(main())


@relies_on("_limbo")
@pytest.mark.private_names
def test_thread_can_detect_that_thread_start_has_not_returned_yet():
    """_rpc/sync/threads.py: a finalizer can find out that its thread's starter is still waiting."""
    from orbit_net._rpc.sync.threads import is_starting

    class Probe(threading.Thread):
        def _set_ident(self):
            seen.append(is_starting())
            super()._set_ident()

        def _set_native_id(self):
            seen.append(is_starting())
            super()._set_native_id()

    seen = []
    thread = Probe(target=lambda: seen.append(is_starting()))
    thread.start()
    thread.join()
    assert (seen[0], seen[-1], is_starting()) == (True, False, False)


@relies_on("_is_coroutine")
def test_private_asyncio_marker_makes_a_function_a_coroutine_function():
    """_base/aio/backend.py: marks stub methods on Python 3.11, which has no public function for it."""

    def function():
        pass

    if sys.version_info < (3, 12):
        function._is_coroutine = asyncio.coroutines._is_coroutine
        assert asyncio.iscoroutinefunction(function)


@relies_on("_selector", "_clock_resolution")
def test_asyncio_loop_exposes_its_selector_and_clock_resolution():
    """testing/clock.py: virtual time replaces the selector's wait and the loop's timer tolerance."""
    loop = asyncio.SelectorEventLoop()
    try:
        assert loop._selector.select(0) == []
        assert isinstance(loop._clock_resolution, float)
    finally:
        loop.close()


@relies_on("_proactor", "_register", "_register_with_iocp")
@pytest.mark.skipif(sys.platform != "win32", reason="not applicable: only Windows has the Proactor loop")
def test_proactor_loop_can_register_an_overlapped_operation():
    """_base/aio/overlapped.py: starts operations that outlive a cancelled wait."""
    loop = asyncio.ProactorEventLoop()
    try:
        assert list(inspect.signature(loop._proactor._register).parameters) == ["ov", "obj", "callback"]
        assert list(inspect.signature(loop._proactor._register_with_iocp).parameters) == ["obj"]
    finally:
        loop.close()


@relies_on("_cancel_status", "_runner")
def test_trio_task_exposes_its_cancel_status_and_clock():
    """_base/aio/backend.py identifies the innermost cancel scope; testing/clock.py replaces the clock."""
    import trio

    async def main():
        task = trio.lowlevel.current_task()
        outer = task._cancel_status
        with anyio.CancelScope():
            assert task._cancel_status is not outer
        assert task._cancel_status is outer
        assert task._runner.clock is trio.lowlevel.current_clock()

    trio.run(main)


@pytest.mark.posix("fork")
@relies_on("_at_fork_reinit")
@pytest.mark.parametrize("make", [threading.Lock, threading.RLock])
def test_at_fork_reinit_releases_a_held_lock(make):
    """_base/fork.py and telemetry/multiprocess.py: free a lock in a forked child."""
    lock = make()
    lock.acquire()
    lock._at_fork_reinit()
    with pytest.raises(RuntimeError):
        lock.release()


@relies_on("_register_atexit")
def test_threading_has_a_private_atexit_hook():
    """_rpc/sync/loops.py: starts its thread before exit."""
    assert callable(threading._register_atexit)


@relies_on("_actions")
def test_argparse_parser_exposes_its_actions():
    """_tools/cli/plain.py: lists the options of a command."""
    parser = argparse.ArgumentParser(add_help=False)
    action = parser.add_argument("--flag")
    assert parser._actions == [action]


def test_enums_expose_the_value_and_missing_hooks():
    """Hot paths read a member's value directly; _rpc/codec/runtime.py makes members for unknown numbers."""

    class Colour(betterproto2.Enum):
        RED = 0

    assert Enum("Plain", {"ONE": 1}).ONE._value_ == 1
    assert Colour._missing_(7) == 7


@relies_on("_unknown_fields")
def test_betterproto2_unknown_fields_can_be_read_and_replaced():
    """_rpc/codec and _orbit_node/keyspace/watch_stream.py: read and write a message's unknown fields."""
    message = ErrorInfo.parse(b"\x78\x01")
    assert message._unknown_fields == b"\x78\x01"
    message._unknown_fields = b"\x78\x02"
    assert bytes(message) == b"\x78\x02"


@relies_on("_unary_stream", "_stream_unary", "_stream_stream")
def test_betterproto2_streaming_stub_methods_take_the_route_first():
    """_rpc/client/betterproto_compat.py: wraps the streaming methods of betterproto2's stub base class."""
    from betterproto2.grpclib import ServiceStub

    for name in ("_unary_stream", "_stream_unary", "_stream_stream"):
        assert getattr(ServiceStub, name).__code__.co_varnames[:2] == ("self", "route")


@relies_on("_concrete_class", "_is_map_entry", "_recursion_limit", "_InternalParse", "_Listener", "_OneofListener")
@pytest.mark.once
@pytest.mark.slow
def test_pure_protobuf_passes_the_self_check_of_the_compiled_codec(monkeypatch):
    """_rpc/codec/pb2_*.py: build and read messages through their private attributes."""
    monkeypatch.setenv("PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION", "python")
    assert output_of("from orbit_net._rpc.codec.pb2 import check; print(check.matches_protobuf())") == ["True"]


@relies_on("_betterproto", "_from_binary", "_merge_from_binary", "_SetListener", "_fields_by_tag", "_message_listener")
@pytest.mark.once
@pytest.mark.slow
@pytest.mark.parametrize("library", ["betterproto2", "google", "protobuf"])
def test_parser_passes_the_self_check_of_merging(library, monkeypatch):
    """_rpc/codec/merging/: passes a large message to the library's parser in pieces."""
    pytest.importorskip(library, reason=f"not applicable: {library} is not installed")
    monkeypatch.setenv("PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION", "python")
    program = f"from orbit_net._rpc.codec.merging import choice; print(choice.passes_self_check({library!r}))"
    assert output_of(f"import sys; sys.modules['protobuf_ext'] = None; {program}") == ["True"]


@pytest.mark.slow
@relies_on("_sock", "CoreConnection")
@pytest.mark.once
def test_pg8000_keeps_its_socket_file_in_the_sock_attribute():
    """_transports/common/postgres/connection.py closes that file."""
    from inspect import getsource

    from pg8000.core import CoreConnection

    assert re.search(r"self\._sock = .*\.makefile\(", getsource(CoreConnection.__init__))


@relies_on("_backend_key_data", "_in_transaction")
@pytest.mark.once
@pytest.mark.slow
@pytest.mark.posix("needs PostgreSQL")
def test_pg8000_keeps_the_process_id_and_the_transaction_status_that_the_server_has_sent():
    """_transports/common/postgres/drivers.py: detects a pooler, and a transaction that apply() has ended."""
    from pg8000.dbapi import connect

    with postgres() as server:
        options = {"host": "127.0.0.1", "port": server.port, "database": "postgres", "password": PASSWORD}
        with connect("orbit", ssl_context=False, **options) as connection:
            cursor = connection.cursor()
            cursor.execute("SELECT pg_backend_pid()")
            assert cursor.fetchone() == [int.from_bytes(connection._backend_key_data[:4])]
            assert connection._in_transaction is True
            cursor.execute("ROLLBACK")
            assert connection._in_transaction is False


@relies_on("_listeners", "_DispatchServerEvents", "_DispatchChannelEvents")
@pytest.mark.parametrize("name", ["_DispatchServerEvents", "_DispatchChannelEvents"])
def test_grpclib_listener_mapping_is_empty_until_a_listener_is_added(name):
    dispatch = getattr(grpclib.events, name)()
    listeners = dispatch._listeners
    assert not listeners
    dispatch.add_listener(grpclib.events.SendMessage, print)
    assert listeners


@relies_on("_get_default_ssl_context")
def test_grpclib_default_tls_context_accepts_verify_paths():
    """grpclib/client.py: builds the context for ``ssl=True`` as grpclib's channel does."""
    assert "verify_paths" in inspect.signature(grpclib.client.Channel._get_default_ssl_context).parameters


@relies_on("_ChannelState", "_cancel_done", "_connected", "_get_authority", "_typing")
def test_grpclib_has_the_private_names_that_the_adapter_offers():
    """grpclib/: programs written for grpclib use these names."""
    assert {"IDLE", "CONNECTING", "READY", "TRANSIENT_FAILURE"} <= set(grpclib.client._ChannelState.__members__)
    assert grpclib.client.Channel._get_authority(None, "::1", 1) == "[::1]:1"
    assert isinstance(grpclib.client.Channel._connected, property)
    assert import_module("grpclib.server").Stream._cancel_done is False
    assert import_module("grpclib._typing").IServable


@relies_on("dynamic_entries", "table_size_changes")
def test_hpack_encoder_accepts_a_replaced_dynamic_table():
    """_rpc/http2/hpack.py: replaces the dynamic table's deque, and edits the pending table size updates."""
    encoder = hpack.Encoder()
    entries = encoder.header_table.dynamic_entries = TableEntries()
    encoder.encode([(b"name", b"value")])
    encoder.header_table_size = 100
    assert (entries, encoder.table_size_changes) == ([(b"name", b"value")], [100])


@relies_on("_ssl", "_test_decode_cert")
def test_private_ssl_certificate_decoder_rejects_a_file_that_is_not_pem(tmp_path):
    """grpcio/_server_credentials.py: reads the host names of a server's certificates, to choose one by SNI."""
    path = tmp_path / "invalid.pem"
    path.write_text("no certificate")
    with pytest.raises(ssl.SSLError, match="PEM"):
        ssl._ssl._test_decode_cert(str(path))


@relies_on("_backends", "_asyncio")
def test_anyio_keeps_its_asyncio_backend_in_a_private_module():
    """_rpc/sync/loops.py: imports it before a finalizer can need it."""
    assert issubclass(import_module("anyio._backends._asyncio").backend_class, anyio.abc.AsyncBackend)


@relies_on("_reset_threadpool_after_fork")
def test_anyio_has_a_fork_hook_if_event_loops_share_its_worker_threads():
    """_base/aio/threads.py: calls it after a fork from C."""
    first, second = (anyio.run(anyio.to_thread.run_sync, threading.current_thread) for _ in range(2))
    if first is second:
        import_module("anyio._backends._asyncio")._reset_threadpool_after_fork()
        assert anyio.run(anyio.to_thread.run_sync, threading.current_thread) is not first


@relies_on("_overlapped", "_winapi")
@pytest.mark.skipif(sys.platform != "win32", reason="not applicable: only Windows has these modules")
def test_windows_modules_can_accept_a_connection_and_wait_for_a_process():
    """_base/aio/overlapped.py accepts connections; _tools/cli/node/reloader.py waits for its parent."""
    assert callable(import_module("_overlapped").Overlapped(0).AcceptEx)
    assert {"OpenProcess", "SYNCHRONIZE", "WaitForSingleObject", "INFINITE"} <= vars(import_module("_winapi")).keys()


@relies_on("_must_rewrite")
def test_pytest_exposes_the_modules_marked_for_assertion_rewriting(pytestconfig):
    """testing/pytest.py: reads which modules pytest has marked for assertion rewriting."""
    if pytestconfig.getoption("assertmode") == "plain":
        pytest.skip("not applicable: assertions are not rewritten in this run")
    assert isinstance(pytestconfig.pluginmanager.rewrite_hook._must_rewrite, set)


@relies_on("_pytestfixturefunction")
def test_pytest_exposes_the_name_of_a_fixture():
    """testing/pytest.py: finds the fixtures of other plugins. The name is private only before pytest 8.4."""
    fixture = pytest.fixture(name="renamed")(lambda: None)
    assert getattr(fixture, "_pytestfixturefunction", fixture).name == "renamed"


@relies_on("_multiprocess")
@pytest.mark.once
def test_prometheus_value_classes_expose_the_multiprocess_flag():
    """telemetry/multiprocess.py: detects prometheus_client's multiprocess mode."""
    from prometheus_client import values

    assert values.MutexValue._multiprocess is False
    assert values.MultiProcessValue()._multiprocess is True


def test_every_listed_private_name_has_a_probe():
    assert PROBES.keys() == {name for table in (OPTIONAL, REQUIRED) for names in table.values() for name in names}
