"""Log filters that prevent log injection, cut huge texts, redact credentials and drop the noise of a loop's shutdown.

They are attached to the package's loggers, so they apply to every handler and format.
"""

from __future__ import annotations

import logging
import re
import traceback
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from orbit_net._base.log.escape import LONGEST_RECORD, printable, quoted, shortened, without_keys

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator


HIDDEN: Final = "***"
"""The replacement for a secret."""
_SECRET: Final = re.compile(
    # Only the end of the scheme is matched: each "a" of "a.a.a.a" would start one, which takes quadratic time.
    r"(?P<scheme>[a-z0-9+.-]://)[^\s/?#]*@"  # the user and the password of a URL
    r"|(?P<kind>\b(?:bearer|basic) +)[^\s'\"]{5,}[\w.~+/=-]"  # RFC 9110 §11.4, and tokens with ``:`` or ``|``
    r"|-----BEGIN [A-Z ]*PRIVATE KEY-----",
    re.IGNORECASE,
)

LOGGERS: Final = (
    "orbit_net.access",
    "orbit_net.calls",
    "orbit_net.client",
    "orbit_net.client.pool.connection_pool",
    "orbit_net.containment",
    "orbit_net.directory",
    "orbit_net.disk",
    "orbit_net.grpcio",
    "orbit_net.grpclib",
    "orbit_net.interceptor",
    "orbit_net.messaging",
    "orbit_net.net",
    "orbit_net.node",
    "orbit_net.observe",
    "orbit_net.raft",
    "orbit_net.security",
    "orbit_net.server",
    "orbit_net.transactions",
)
"""Every logger of the package. Each needs the filter, because child loggers do not inherit filters."""
_LONGEST_ARGUMENT: Final = 20_000
"""Characters of one argument. Several fit into a record, and a text that was shortened already is not cut again."""
_HANDLER_WAIT: Final = 0.05
"""Seconds after which a logging handler that another thread is using counts as locked."""


class PrintableRecords(logging.Filter):
    """Cuts, escapes and redacts a record's message, extra fields and traceback."""

    def filter(self, record: logging.LogRecord) -> bool:
        """Sanitize the record in place. Never drops it."""
        if isinstance(record.args, tuple):  # cut each, so that the end of the message survives, and before a %r
            record.args = tuple(shortened(one, _LONGEST_ARGUMENT) if type(one) is str else one for one in record.args)
        try:
            message = record.getMessage()
        except Exception:  # noqa: BLE001 - the handler hits the same error and reports it
            return True
        for name, value in vars(record).items():
            if type(value) is str:
                setattr(record, name, _clean(value))
        if (clean := _clean(message)) is not message:
            record.msg, record.args = clean, None
        if record.exc_info and record.exc_info[1] is not None:
            record.exc_text = _traceback(record.exc_info[1])
        return True


def _reports_no_shutdown(record: logging.LogRecord) -> bool:
    """Drop a record that reports, as a failure of user code, that asyncio has cancelled the task which ran it.

    ``asyncio.run()`` cancels all tasks at its end, in any order, so every place that awaits user code can see that.
    """
    error = record.exc_info[1] if record.exc_info else None
    if error is None or isinstance(error, Exception):
        return True
    from orbit_net._base.aio.backend import is_loop_shutdown  # noqa: PLC0415 - importing the package needs no anyio

    return not is_loop_shutdown(error)


def filter_logs() -> None:
    """Attach the filters to all loggers of the package. Call it once."""
    records = PrintableRecords()
    for name in LOGGERS:
        logging.getLogger(name).addFilter(_reports_no_shutdown)
        logging.getLogger(name).addFilter(records)


def avoid_locked_handlers(starter: Callable[[], Callable[..., object] | None]) -> None:
    """Keep the event loop of blocking calls from waiting for a handler: one that makes such a call holds its lock.

    In that loop, ``starter()`` returns a function that starts a thread, which then logs the record. Elsewhere it
    returns None.
    """

    def log_here(record: logging.LogRecord) -> bool:
        start = starter()
        if start is None or not _has_locked_handler(logger := logging.getLogger(record.name), record.levelno):
            return True
        with suppress(RuntimeError):  # without a thread the record is lost
            start(logger.callHandlers, record)
        return False

    for name in (*LOGGERS, "asyncio"):
        logging.getLogger(name).addFilter(log_here)


def _has_locked_handler(logger: logging.Logger | None, level: int) -> bool:
    while logger is not None:
        for handler in logger.handlers:
            if handler.lock is not None and level >= handler.level:
                if not handler.lock.acquire(timeout=_HANDLER_WAIT):
                    return True
                handler.lock.release()
        logger = logger.parent if logger.propagate else None
    return False


def without_secrets(text: str) -> str:
    """Return ``text`` with ``***`` for credentials in URLs, PEM keys and what follows "Bearer" or "Basic"."""
    if _SECRET.search(text) is None:
        return text
    hidden = _SECRET.sub(_hide, without_keys(text))
    return text if hidden == text else hidden  # the same object if it was already redacted


def _hide(found: re.Match[str]) -> str:
    scheme = found["scheme"]
    return f"{found['kind'] or ''}{HIDDEN}" if scheme is None else f"{scheme}{HIDDEN}@"


def _clean(text: str) -> str:
    return without_secrets(printable(shortened(text, LONGEST_RECORD)))


def _traceback(error: BaseException) -> str | None:
    """Return a sanitized traceback, or None if the formatter's own needs no change."""
    texts = {text for one in _chain(error) for text in _texts(one)}
    if sum(map(len, texts)) > LONGEST_RECORD:
        return _short_traceback(error)
    said = {text for text in texts if not text.isprintable() or _SECRET.search(text)}
    if not said:
        return None
    trace = "".join(traceback.format_exception(error)).removesuffix("\n")
    for text in sorted(said, key=len, reverse=True):
        # Keep multi-line errors readable, but indent them so that no line looks like a log record.
        trace = trace.replace(text, printable(text, "\n").replace("\n", "\n    "))
    return without_secrets(printable(trace, "\n\t"))


def _short_traceback(error: BaseException) -> str:
    """Return the tracebacks of a chain or group, innermost first, with each exception's text cut and on one line.

    :func:`traceback.format_exception` takes the whole text, and in a group it indents each of its lines.
    """
    parts = []
    for one in reversed(list(_chain(error))):
        frames = "".join(traceback.format_tb(one.__traceback__))
        text = printable(shortened(" ".join(_texts(one))))
        parts.append(f"Traceback (most recent call last):\n{frames}{type(one).__qualname__}: {text}")
    return without_secrets(printable("\n\n".join(parts), "\n\t"))


def _chain(error: BaseException) -> Iterator[BaseException]:
    """Yield the exceptions that a traceback shows: this one, its causes and contexts, and the members of groups."""
    seen: set[int] = set()
    waiting: list[BaseException | None] = [error]
    while waiting:
        one = waiting.pop()
        if one is None or id(one) in seen:
            continue
        seen.add(id(one))
        yield one
        waiting += (one.__cause__, None if one.__suppress_context__ else one.__context__)
        if isinstance(one, BaseExceptionGroup):
            waiting += one.exceptions


def _texts(error: BaseException) -> Iterator[str]:
    for said in (error, *getattr(error, "__notes__", ())):
        try:
            if type(said) is KeyError and len(said.args) == 1:  # its text is the repr of a key, often a peer's
                yield quoted(said.args[0], LONGEST_RECORD + 1)
            else:
                yield str(said)
        except Exception:  # noqa: BLE001 - traceback prints a placeholder
            continue
