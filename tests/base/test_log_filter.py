"""The log filter, which escapes control characters and redacts credentials, and log injection by peers."""

import ast
import asyncio
import io
import logging
import traceback
from contextlib import AsyncExitStack

import anyio
import pytest
from grpclib.const import Status
from grpclib.exceptions import GRPCError

from orbit_net._base.log.filter import LOGGERS, PrintableRecords
from orbit_net.actors import ActorNode
from orbit_net.directory import StaticNodeResolver
from orbit_net.errors import InvocationFailed, OrbitError, RpcError
from orbit_net.interceptors import CallLogging
from orbit_net.model import NodeCapabilities, NodeId, NodeInfo
from orbit_net.server import Server, ServerSettings
from orbit_net.testing import ChannelFor, MemoryNetwork
from support.cluster import FAST, Ledger
from support.echo import Echo, EchoStub, RawCodec
from support.layout import WRITTEN, tree_of
from support.rawpeer import message, raw_client, request_headers

pytestmark = [pytest.mark.once, pytest.mark.anyio]

EVIL = "a\r\nERROR forged\x1b[2J\u2028"
HARMLESS = r"a\r\nERROR forged\x1b[2J\u2028"


@pytest.fixture
def logged():
    """Give a function that returns the text that a usual handler has written so far, and a logger of the package."""
    stream = io.StringIO()
    handler = logging.StreamHandler(stream)
    handler.setFormatter(logging.Formatter("%(levelname)s %(message)s"))
    logger = logging.getLogger("orbit_net.net")
    logger.addHandler(handler)
    yield stream.getvalue, logger
    logger.removeHandler(handler)


def test_log_filter_escapes_control_characters_in_arguments(logged):
    text, logger = logged
    logger.warning("%s %r %s", EVIL, EVIL, ValueError(EVIL))
    assert text() == f"WARNING {HARMLESS} {EVIL!r} {HARMLESS}\n"


def test_log_filter_leaves_a_clean_record_unchanged(caplog):
    """Collectors group records by their template."""
    logging.getLogger("orbit_net.net").warning("%s of %d", "one", 2)
    [record] = caplog.records
    assert (record.msg, record.args, record.exc_text) == ("%s of %d", ("one", 2), None)


def test_log_filter_escapes_extra_fields(caplog):
    logging.getLogger("orbit_net.net").warning("x", extra={"peer": EVIL, "term": 3})
    assert (caplog.records[0].peer, caplog.records[0].term) == (HARMLESS, 3)


def test_log_filter_redacts_credentials_in_message_fields_and_traceback(logged, caplog):
    text, logger = logged
    try:
        raise ValueError("https://ada:pa@ss@db/x refused Bearer eyJhbGci.x")
    except ValueError as error:
        logger.exception("%s", error, extra={"peer": "https://ada:pa@ss@db"})
    assert "pa@ss" not in text()
    assert "eyJ" not in text()
    assert "ERROR https://***@db/x refused Bearer ***" in text()
    assert caplog.records[0].peer == "https://***@db"
    logger.warning("%s is away", "https://***@db")
    assert caplog.records[1].args == ("https://***@db",)


def _raise(kind):
    if kind == "cause":
        try:
            raise ValueError(EVIL)
        except ValueError as error:
            raise RuntimeError("outer") from error
    if kind == "context":
        try:
            raise ValueError(EVIL)
        finally:
            raise RuntimeError("outer")
    if kind == "group":
        raise ExceptionGroup("several", [ValueError("fine"), ValueError(EVIL)])
    error = ValueError("fine" if kind == "note" else EVIL)
    if kind == "note":
        error.add_note(EVIL)
    raise error


@pytest.mark.parametrize("kind", ["error", "cause", "context", "group", "note"])
def test_exception_text_cannot_forge_a_log_line_in_a_traceback(logged, kind):
    text, logger = logged
    try:
        _raise(kind)
    except Exception:
        logger.exception("it failed")
    lines = text().splitlines()
    assert lines[0] == "ERROR it failed"
    assert [line for line in lines[1:] if line.startswith("ERROR")] == []
    assert [line.strip(" |") for line in lines if "forged" in line] == [r"ERROR forged\x1b[2J\u2028"]
    assert all(line.isprintable() for line in lines)


def test_an_ordinary_traceback_is_left_to_the_formatter(caplog):
    """It may have a way of its own to show one."""
    try:
        raise ValueError("fine")
    except ValueError:
        logging.getLogger("orbit_net.net").exception("it failed")
    assert caplog.records[0].exc_text is None or "fine" in caplog.records[0].exc_text


def test_log_filter_tolerates_an_exception_whose_str_fails(logged):
    class Mute(Exception):
        def __str__(self):
            raise RuntimeError("no")

    text, logger = logged
    try:
        raise Mute from ValueError(EVIL)
    except Mute:
        logger.exception("it failed")
    assert "<exception str() failed>" in text()
    assert "\nERROR forged" not in text()


def test_log_filter_passes_an_unformattable_record_to_the_handler():
    record = logging.LogRecord("orbit_net.net", logging.INFO, "", 1, "%d", ("x",), None)
    assert PrintableRecords().filter(record)
    with pytest.raises(TypeError):
        record.getMessage()


@pytest.mark.slow
def test_every_library_logger_has_the_sanitizing_log_filter():
    """Filters are not inherited, so each name that the package logs to is among those that have one."""
    used = {
        ast.literal_eval(node.args[0])
        for path in WRITTEN
        for node in ast.walk(tree_of(path))
        if isinstance(node, ast.Call) and ast.unparse(node.func).endswith("getLogger") and path.stem != "filter"
    }
    assert used - {"hpack", "grpc"} == set(LOGGERS)  # those two are only configured, never logged to
    for name in LOGGERS:
        assert [type(one) for one in logging.getLogger(name).filters].count(PrintableRecords) == 1


def test_log_filter_terminates_on_a_cyclic_exception_chain():
    first, second = ValueError("first\n"), ValueError("second")
    first.__context__, second.__cause__ = second, first
    record = logging.LogRecord("x", logging.INFO, "", 1, "x", (), (ValueError, first, None))
    assert PrintableRecords().filter(record)
    assert "second" in record.exc_text
    assert traceback.format_exception(first)


FORGED = "a\r\n2026-01-01 CRITICAL forged\x1b[2J\x9b1m\x07\x7f\x85\u2028\u202eb"


@pytest.fixture
def log():
    """Give what a file or a terminal would have of the whole log, a line each."""
    stream = io.StringIO(newline="")
    handler = logging.StreamHandler(stream)
    form = "%(levelname)s %(name)s %(message)s %(peer)s %(actor)s"
    handler.setFormatter(logging.Formatter(form, defaults={"peer": "", "actor": ""}))
    root = logging.getLogger()
    before = root.level
    root.addHandler(handler)
    root.setLevel(logging.DEBUG)
    yield stream.getvalue
    root.removeHandler(handler)
    root.setLevel(before)


def check(text, *, told=True):
    """Check that ``FORGED`` is in a log, as a part of lines that can be printed."""
    lines = text.split("\n")
    assert [line for line in lines if not line.isprintable()] == []
    assert [line for line in lines if line.startswith("2026-01-01 CRITICAL")] == []
    assert not told or "CRITICAL forged" in text


async def test_status_message_and_handler_exception_cannot_forge_log_lines(log):
    class Rude(Echo):
        async def unary(self, request):
            raise GRPCError(Status.UNKNOWN, FORGED)

        async def sum(self, requests):
            raise ValueError(FORGED)

    options = {"interceptors": [CallLogging()], "server_interceptors": [CallLogging()]}
    async with ChannelFor([Rude()], RawCodec(), **options) as channel:
        with pytest.raises(RpcError) as caught:
            await EchoStub(channel).unary(b"")
        assert caught.value.message == FORGED
        assert str(caught.value).isprintable()
        check(log())
        with pytest.raises(RpcError):
            await EchoStub(channel).sum([b""])
        assert "Traceback" in log()
        check(log())


@pytest.mark.parametrize(
    "fields",
    [
        {"path": f"/test.Echo/{FORGED}"},
        {"path": "/test.Echo/\x1b[2J"},
        {"x_note": FORGED},
        {"user_agent": "\x1b[2J"},
        {"grpc_timeout": "\x1b[2J"},
        {"grpc_encoding": "\x1b[2J"},
        {"authority": "\x1b[2J"},
    ],
)
async def test_request_headers_cannot_forge_log_lines(log, fields):
    async with raw_client(interceptors=[CallLogging()]) as (_, peer):
        await peer.send(peer.headers(1, request_headers(**fields)), peer.data(1, message(b"x"), end=True))
        await peer.read()
    check(log(), told=False)


async def test_unknown_method_path_cannot_forge_lines_in_a_users_logger(log):
    order = [CallLogging(logging.getLogger("mine"))]
    async with raw_client(settings=ServerSettings(hide_methods=True), interceptors=order) as (_, peer):
        path = f"/{FORGED}".replace("\r\n", "")
        await peer.send(peer.headers(1, request_headers(path)), peer.data(1, message(b"x"), end=True))
        await peer.response(1)
    check(log())


@pytest.mark.slow
async def test_node_and_actor_names_cannot_forge_log_lines(log):
    names = [NodeId(f"{name}{FORGED}") for name in "ab"]
    infos = [NodeInfo(name, name.key[0], 1, NodeCapabilities((FORGED,))) for name in names]
    async with anyio.create_task_group() as tasks, AsyncExitStack() as stack:
        wires = MemoryNetwork(tasks)
        nodes = []
        for info in infos:
            node = ActorNode(info.id, StaticNodeResolver(infos, local=info.id), settings=FAST, connector=wires.connect)
            node.register(Ledger, name=FORGED)
            server = await stack.enter_async_context(Server([node.service]))
            wires.serve(info.target, server.serve_stream)
            nodes.append(await stack.enter_async_context(node))
        for number in range(8):
            actor = nodes[0].ref(FORGED, f"{number}{FORGED}")
            assert await actor.invoke("add", 1) == 1
            for method in ("crash", FORGED):
                with pytest.raises(InvocationFailed) as caught:
                    await actor.invoke(method)
                assert str(caught.value).isprintable()
        wires.down.update(info.target for info in infos)
        await wires.cut()
        with pytest.raises(OrbitError) as lost:
            for number in range(8):
                await nodes[0].ref(FORGED, f"{number}{FORGED}", timeout=0.1).invoke("add", 1)
        assert str(lost.value).isprintable()
        await wires.close()
    check(log())


@pytest.mark.parametrize("anyio_backend", ["asyncio"])
@pytest.mark.parametrize("is_own", [True, False])
async def test_cancellation_is_logged_as_a_failure_only_if_it_is_of_another_task(is_own, caplog):
    async def contain():
        future = asyncio.get_running_loop().create_future()
        (asyncio.current_task() if is_own else future).cancel()
        try:
            await future
        except asyncio.CancelledError:
            logging.getLogger("orbit_net.net").exception("the callback failed")

    await asyncio.create_task(contain())
    assert caplog.messages == ([] if is_own else ["the callback failed"])
