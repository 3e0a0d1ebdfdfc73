"""What peers and users say neither begins a line of the log nor acts on the terminal; secrets are not in it."""

import ast
import io
import logging
import traceback

import pytest

from orbit_net._base.log.filter import LOGGERS, PrintableRecords
from support.layout import WRITTEN, tree_of

pytestmark = pytest.mark.once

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


def test_the_message(logged):
    """Whether a value is text, or becomes it; what was printable is left as the program wrote it."""
    text, logger = logged
    logger.warning("%s %r %s", EVIL, EVIL, ValueError(EVIL))
    assert text() == f"WARNING {HARMLESS} {EVIL!r} {HARMLESS}\n"


def test_a_clean_record_is_not_touched(caplog):
    """Collectors group records by their template."""
    logging.getLogger("orbit_net.net").warning("%s of %d", "one", 2)
    [record] = caplog.records
    assert (record.msg, record.args, record.exc_text) == ("%s of %d", ("one", 2), None)


def test_extra_fields(caplog):
    """Formats may show them."""
    logging.getLogger("orbit_net.net").warning("x", extra={"peer": EVIL, "term": 3})
    assert (caplog.records[0].peer, caplog.records[0].term) == (HARMLESS, 3)


def test_secrets(logged, caplog):
    """Credentials are in no message, field or traceback, whatever handler there is."""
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
def test_tracebacks(logged, kind):
    """An exception's own lines are there to be read, each indented; nothing in them acts."""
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


def test_exceptions_without_a_text(logged):
    """One that cannot be printed is told of as Python does."""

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


def test_a_record_that_cannot_be_formatted():
    """The filter leaves it to the handler, which tells of it; the code that logs goes on."""
    record = logging.LogRecord("orbit_net.net", logging.INFO, "", 1, "%d", ("x",), None)
    assert PrintableRecords().filter(record)
    with pytest.raises(TypeError):
        record.getMessage()


@pytest.mark.slow
def test_every_logger_has_the_filter():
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


def test_the_cost_is_that_of_a_failure():
    """A chain that leads back to itself has an end."""
    first, second = ValueError("first\n"), ValueError("second")
    first.__context__, second.__cause__ = second, first
    record = logging.LogRecord("x", logging.INFO, "", 1, "x", (), (ValueError, first, None))
    assert PrintableRecords().filter(record)
    assert "second" in record.exc_text
    assert traceback.format_exception(first)
