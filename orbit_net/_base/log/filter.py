"""What every record passes before it is logged: nothing that a peer says begins a line, or is obeyed by a terminal, and
no credentials are in it.

It stands at the loggers themselves, so it holds for all handlers and formats, and no line of code has to think of it.
"""

from __future__ import annotations

import logging
import re
import traceback
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from orbit_net._base.log.escape import printable, without_keys

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator


HIDDEN: Final = "***"
"""What stands in the place of a secret."""
_SECRET: Final = re.compile(
    r"(?P<scheme>\b[a-z][a-z0-9+.-]*://)[^\s/?#]*@"  # the user and the password of a URL
    r"|(?P<kind>\b(?:bearer|basic) +)[^\s'\"]{5,}[\w.~+/=-]"  # RFC 9110 §11.4, and tokens with ``:`` or ``|``
    r"|-----BEGIN [A-Z ]*PRIVATE KEY-----",
    re.IGNORECASE,
)

LOGGERS: Final = (
    "orbit_net.calls",
    "orbit_net.client",
    "orbit_net.client.pool.connection_pool",
    "orbit_net.containment",
    "orbit_net.directory",
    "orbit_net.disk",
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
"""All that the package logs to: a filter holds for the records of its own logger, and not for those below it."""
_HANDLER_WAIT: Final = 0.05
"""Seconds after which a logging handler that another thread is using counts as locked."""


class PrintableRecords(logging.Filter):
    """Lets every record through, with its message, its extra fields and its traceback printable and without secrets."""

    def filter(self, record: logging.LogRecord) -> bool:
        """Change what is not printable. Most records are, and stay as they are."""
        try:
            message = record.getMessage()
        except Exception:  # noqa: BLE001 - the handler comes to the same, and says so as logging always does
            return True
        if (clean := _clean(message)) is not message:
            record.msg, record.args = clean, None
        for name, value in vars(record).items():
            if type(value) is str:
                setattr(record, name, _clean(value))
        if record.exc_info and record.exc_info[1] is not None:
            record.exc_text = _traceback(record.exc_info[1])
        return True


def filter_logs() -> None:
    """Put the filter before all loggers of the package, once."""
    records = PrintableRecords()
    for name in LOGGERS:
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
    return text if hidden == text else hidden  # a target that was hidden before is logged as it is


def _hide(found: re.Match[str]) -> str:
    scheme = found["scheme"]
    return f"{found['kind'] or ''}{HIDDEN}" if scheme is None else f"{scheme}{HIDDEN}@"


def _clean(text: str) -> str:
    return without_secrets(printable(text))


def _traceback(error: BaseException) -> str | None:
    """Return the traceback if an exception in it says what is not to be read; None leaves it to the formatter."""
    said = {text for one in _chain(error) for text in _texts(one) if not text.isprintable() or _SECRET.search(text)}
    if not said:
        return None
    trace = "".join(traceback.format_exception(error)).removesuffix("\n")
    for text in sorted(said, key=len, reverse=True):
        # Errors of many lines are to be read as such; but none of the lines looks like one of the log.
        trace = trace.replace(text, printable(text, "\n").replace("\n", "\n    "))
    return without_secrets(printable(trace, "\n\t"))


def _chain(error: BaseException) -> Iterator[BaseException]:
    """Yield the exception and all that its traceback tells of."""
    seen: set[int] = set()
    waiting: list[BaseException | None] = [error]
    while waiting:
        one = waiting.pop()
        if one is None or id(one) in seen:
            continue
        seen.add(id(one))
        yield one
        waiting += (one.__cause__, one.__context__)
        if isinstance(one, BaseExceptionGroup):
            waiting += one.exceptions


def _texts(error: BaseException) -> Iterator[str]:
    for said in (error, *getattr(error, "__notes__", ())):
        try:
            yield str(said)
        except Exception:  # noqa: BLE001 - traceback says that there is no text
            continue
