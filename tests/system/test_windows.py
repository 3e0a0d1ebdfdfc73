"""Behaviour that needs code of its own on Windows. Most of it must be the same elsewhere, so it runs there too."""

import asyncio
import logging
import os
import select
import signal
import socket
import struct
import subprocess
import sys
import time
from contextlib import ExitStack, closing, suppress

import anyio
import anyio.lowlevel
import pytest
from anyio.from_thread import start_blocking_portal

from orbit_net._base.aio.overlapped import OverlappedAcceptor, running_proactor
from orbit_net._orbit_node.node.configuration.kinds import FilePath
from orbit_net._rpc.server.signals import SignalWatch
from orbit_net._tools.cli.schema.requests import open_input
from orbit_net._transports.common.wal import LocalFiles
from orbit_net._transports.common.wal.files import full_sync
from orbit_net._transports.common.wal.record_log import RecordLog
from orbit_net.cli import main as command_line
from orbit_net.client import Channel
from orbit_net.compiler.errors import CompileError
from orbit_net.compiler.frontend.loader import read_protos
from orbit_net.compiler.sources.inputs import find_inputs
from orbit_net.errors import ConfigurationError, ConnectError, StorageError
from orbit_net.health import GrpcHealthService, HealthRegistry
from orbit_net.net import SocketStream, TcpAddress, UnixAddress, connect, listen
from orbit_net.server import ConnectionLimits, Server, ServerSettings
from support.echo import Echo, EchoStub, RawCodec, running
from support.platforms import SPARE_SIGNAL, WINDOWS
from support.programs import output_of
from support.timeouts import HANG

pytestmark = [pytest.mark.anyio, pytest.mark.windows]

only_windows = pytest.mark.skipif(not WINDOWS, reason="not applicable: about Windows itself")
on_proactor = pytest.mark.parametrize("anyio_backend", ["asyncio"])
SELECTOR = pytest.param(("asyncio", {"loop_factory": asyncio.SelectorEventLoop}), id="selector", marks=only_windows)
all_loops = pytest.mark.parametrize("anyio_backend", ["asyncio", "trio", SELECTOR])


# --- sockets ---


@only_windows
@pytest.mark.slow
async def test_600_open_connections_work_with_select_limited_to_512(monkeypatch):
    """512 is the limit of python.org's builds."""

    def limited(read, write, *rest, real=select.select):
        if max(len(read), len(write)) > 512:
            raise ValueError("too many file descriptors in select()")
        return real(read, write, *rest)

    monkeypatch.setattr(select, "select", limited)
    settings = ServerSettings(connections=ConnectionLimits(per_peer=1_000))
    async with Server([Echo()], codec=RawCodec(), settings=settings) as server:
        [target] = await server.listen("127.0.0.1:0")
        channels = [await Channel(target, codec=RawCodec()).open() for _ in range(600)]
        try:
            for channel in [*channels, channels[0]]:
                assert await EchoStub(channel).unary(b"hello", timeout=HANG) == b"hello"
        finally:
            for channel in channels:
                await channel.aclose()


@all_loops
async def test_large_messages_work_without_the_selector_thread_of_anyio(monkeypatch):
    monkeypatch.delattr("anyio._core._asyncio_selector_thread.get_selector")
    message = bytes(range(256)) * 14_000
    async with running() as (_, _, stub):
        assert await stub.unary(message, timeout=HANG) == message


@all_loops
async def test_repeatedly_cancelled_sends_deliver_each_byte_once():
    near, far = map(SocketStream, socket.socketpair())
    pieces, received, cancelled = [bytes([number]) * 300_000 for number in range(60)], bytearray(), 0
    async with near, far, anyio.create_task_group() as tasks:
        for piece in pieces:
            with anyio.move_on_after(0) as scope:
                await near.send(piece)
            cancelled += scope.cancelled_caught
            received += await far.receive(50_000)
        tasks.start_soon(near.send_eof)
        async for data in far:
            received += data
    assert cancelled
    assert received == b"".join(pieces)


@all_loops
async def test_closing_a_socket_stream_wakes_its_blocked_sender():
    near, far = map(SocketStream, socket.socketpair())

    async def close():
        await anyio.wait_all_tasks_blocked()
        await near.aclose()

    async with far, anyio.create_task_group() as tasks:
        tasks.start_soon(close)
        with pytest.raises(anyio.ClosedResourceError):
            while True:
                await near.send(bytes(2**20))


@only_windows
@on_proactor
@pytest.mark.parametrize("steps", range(3))
async def test_cancelled_accept_keeps_its_connection(steps):
    with socket.create_server(("127.0.0.1", 0)) as raw, closing(OverlappedAcceptor(running_proactor(), raw)) as queue:
        raw.setblocking(False)
        with anyio.move_on_after(0):
            await queue.wait()
        with socket.create_connection(raw.getsockname()) as client:
            for _ in range(steps):
                await anyio.lowlevel.checkpoint()
            await queue.settle()
            accepted, address = queue.accept()
            accepted.close()
            assert address == client.getsockname()


@all_loops
async def test_connections_reset_before_they_are_accepted_log_no_warning(caplog):
    async with Server([Echo()], codec=RawCodec()) as server:
        [target] = await server.listen("127.0.0.1:0")
        for _ in range(10):
            await anyio.lowlevel.checkpoint()
            with socket.create_connection(("127.0.0.1", int(target.rpartition(":")[2]))) as client:
                client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("hh" if WINDOWS else "ii", 1, 0))
        async with Channel(target, codec=RawCodec()) as channel:
            assert await EchoStub(channel).unary(b"hello", timeout=HANG) == b"hello"
    assert [record for record in caplog.records if record.levelno >= logging.WARNING] == []


@only_windows
@all_loops
@pytest.mark.parametrize(("wildcard", "loopback"), [("0.0.0.0", "127.0.0.1"), ("::", "::1")])
async def test_connecting_to_a_wildcard_address_reaches_loopback(wildcard, loopback):
    with socket.create_server((loopback, 0), family=socket.AF_INET6 if ":" in loopback else socket.AF_INET) as server:
        async with await connect(TcpAddress(wildcard, server.getsockname()[1])) as stream:
            assert stream.extra(anyio.abc.SocketAttribute.remote_address)[0] == loopback


@only_windows
async def test_unix_targets_are_rejected_with_the_reason(tmp_path):
    address = UnixAddress(str(tmp_path / "a.sock"))
    with pytest.raises(ConnectError, match="no Unix sockets"):
        await connect(address)
    with pytest.raises(ConfigurationError, match="no Unix sockets"):
        await listen(address)


# --- signals and processes ---


@only_windows
@all_loops
@pytest.mark.parametrize("name", ["SIGINT", "SIGBREAK"])
def test_ctrl_c_and_ctrl_break_end_serve_and_restore_the_handler(anyio_backend_name, anyio_backend_options, name):
    number = signal.Signals[name]

    async def press():
        await anyio.wait_all_tasks_blocked()
        await anyio.to_thread.run_sync(signal.raise_signal, number)  # Windows delivers it in a new thread

    async def main():
        async with Server([]) as server, anyio.create_task_group() as tasks:

            class Status:
                def started(self, _):
                    tasks.start_soon(press)

            await server.serve("127.0.0.1:0", task_status=Status())

    before = signal.getsignal(number)
    anyio.run(main, backend=anyio_backend_name, backend_options=anyio_backend_options)
    assert signal.getsignal(number) == before


@all_loops
async def test_no_signal_is_lost_when_another_thread_delivers_it():
    """That thread writes to the wakeup socket while the main thread runs the handler, which writes to it too."""
    with SignalWatch([SPARE_SIGNAL]) as watch, anyio.fail_after(HANG):
        for _ in range(200):
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(anyio.to_thread.run_sync, signal.raise_signal, SPARE_SIGNAL)
                assert await watch.wait() is SPARE_SIGNAL


IMPORT_ALL = """
import importlib, pkgutil
import orbit_net
for module in pkgutil.walk_packages(orbit_net.__path__, "orbit_net."):
    if not module.name.endswith("__main__"):
        print(importlib.import_module(module.name).__name__)
"""


@only_windows
@pytest.mark.slow
def test_every_module_can_be_imported():
    assert "orbit_net._rpc.server.supervisor" in output_of(IMPORT_ALL, warnings="ignore")


@pytest.mark.once
@pytest.mark.release
def test_command_whose_output_pipe_is_closed_exits_without_a_traceback():
    command = [sys.executable, "-m", "orbit_net.cli", "config", "show"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as process:
        process.stdout.close()
        assert (process.stderr.read(), process.wait(HANG)) == (b"", 1)


@pytest.mark.once
def test_command_succeeds_without_output_streams_as_under_pythonw(monkeypatch):
    with (
        start_blocking_portal() as portal,
        portal.wrap_async_context_manager(Server([GrpcHealthService(HealthRegistry())])) as server,
    ):
        [target] = portal.call(server.listen, "127.0.0.1:0")
        with monkeypatch.context() as patch:
            patch.setattr(sys, "stdout", None)
            patch.setattr(sys, "stderr", None)
            assert command_line(["health", "--plaintext", target]) == 0
            sys.stdout.close()
            sys.stderr.close()


@pytest.mark.once
@pytest.mark.release
def test_terminating_the_reloader_ends_its_child(tmp_path):
    command = [sys.executable, "-m", "orbit_net.cli", "serve", "shop:services", "--reload"]
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(HANG)
        (tmp_path / "shop.py").write_text(
            f"import socket\nsocket.create_connection({server.getsockname()}).recv(1)", "utf-8"
        )
        with subprocess.Popen(command, cwd=tmp_path) as reloader:
            try:
                child, _ = server.accept()
            finally:
                reloader.terminate()
    with child, suppress(ConnectionResetError):
        child.settimeout(HANG)
        assert child.recv(1) == b""


# --- files ---


@only_windows
def test_log_on_a_missing_drive_fails_with_its_path():
    drive = next(f"{letter}:" for letter in "QRSTUVW" if not os.path.exists(f"{letter}:/"))
    with pytest.raises(StorageError, match=drive), closing(RecordLog(f"{drive}/data", advice="")) as log:
        log.load()


@pytest.mark.parametrize("path", ["$SHOP/data", pytest.param("%SHOP%/data", marks=only_windows)])
def test_environment_variable_in_a_configured_path_is_kept_with_a_warning(path, monkeypatch, caplog):
    monkeypatch.setenv("SHOP", "shop")
    assert FilePath().read(path) == path
    assert [(record.levelno, record.args) for record in caplog.records] == [(logging.WARNING, (path,))]


def test_protos_are_found_below_brackets_and_with_an_upper_case_suffix(tmp_path):
    folder = tmp_path / "shop [2]"
    folder.mkdir()
    for name in ("a.proto", "b.PROTO"):
        (folder / name).write_text('\nsyntax = "proto3";', "utf-8")
    assert find_inputs([str(folder)], []).names == ("a.proto", "b.PROTO")
    assert find_inputs([str(folder / "a*.proto")], [folder]).names == ("a.proto",)


@only_windows
def test_import_in_another_letter_case_is_reported_as_the_cause_of_duplicates(tmp_path):
    (tmp_path / "money.proto").write_text('syntax = "proto3"; message Money {}', "utf-8")
    (tmp_path / "shop.proto").write_text('syntax = "proto3"; import "Money.proto";', "utf-8")
    with pytest.raises(CompileError, match="letter case"):
        read_protos(find_inputs([str(tmp_path)], []))


def test_new_data_directory_causes_no_warning_about_its_mode(tmp_path, caplog):
    with closing(RecordLog(tmp_path / "log", advice="")) as log:
        log.load()
    assert caplog.records == []


def test_checkpoint_that_is_being_read_can_be_replaced_and_is_removed_later(tmp_path):
    with closing(RecordLog(tmp_path, advice="")) as log:
        log.load()
        reading = iter(log.checkpoint([b"old"]))
        assert next(reading) == b"old"
        log.checkpoint([b"newer"])
        assert list(reading) == []
        log.checkpoint([b"newest"])
        assert list(log.read_checkpoint()) == [b"newest"]
    assert len(list(tmp_path.glob("checkpoint-*"))) == 1


def test_abandoned_checkpoint_leaves_no_file(tmp_path):
    with closing(RecordLog(tmp_path, advice="")) as log:
        log.load()
        with pytest.raises(ValueError, match="negative"):
            log.checkpoint(map(bytes, [1, -1]))
    assert list(tmp_path.glob("checkpoint-*")) == []


def test_rename_succeeds_if_the_target_is_open_for_a_moment(tmp_path, monkeypatch):
    (tmp_path / "new").write_bytes(b"new")
    with ExitStack() as scanner:
        scanner.enter_context((tmp_path / "old").open("wb"))
        monkeypatch.setattr(time, "sleep", lambda _: scanner.close())
        LocalFiles().rename(tmp_path / "new", tmp_path / "old")
    assert (tmp_path / "old").read_bytes() == b"new"


def test_directory_sync_reaches_the_file_system(tmp_path, monkeypatch):
    synced = []
    monkeypatch.setattr("orbit_net._transports.common.wal.files.full_sync", lambda each: synced.append(full_sync(each)))
    LocalFiles().sync_directory(tmp_path)
    assert len(synced) == 1


async def test_request_file_is_read_past_ctrl_z_with_its_line_ends(tmp_path):
    (tmp_path / "request").write_bytes(b"a\r\n\x1ab")
    assert "".join([text async for text in open_input(f"@{tmp_path / 'request'}")]) == "a\r\n\x1ab"


@pytest.mark.once
@pytest.mark.parametrize("path", [r"C:\Users\ada", pytest.param(r"C:\temp", marks=only_windows)])
def test_backslashes_in_a_double_quoted_toml_path_are_reported_with_the_remedy(path, tmp_path, capsys):
    (tmp_path / "node.toml").write_text(f'[node]\nname = "a"\ndata = "{path}"\n', "utf-8")
    assert command_line(["config", "check", str(tmp_path / "node.toml")]) == 1
    assert "single quotes" in "".join(capsys.readouterr())


@only_windows
@on_proactor
async def test_calls_work_on_a_proactor_loop_without_its_private_names(monkeypatch):
    for module in ("server.acceptor", "transport.sockets.connector", "transport.sockets.socket_stream"):
        monkeypatch.setattr(f"orbit_net._rpc.{module}.running_proactor", lambda: None)
    with anyio.fail_after(HANG):
        async with running() as (_, _, stub):
            assert await stub.unary(b"x" * 3_000_000) == b"x" * 3_000_000
