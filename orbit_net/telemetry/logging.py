"""Structured logging: a formatter that writes each record as one line of JSON, with secrets redacted."""

from __future__ import annotations

import logging
import re
import sys
from collections.abc import Mapping
from datetime import UTC, datetime
from math import isfinite
from typing import Any, Final

from orbit_net._base.log.filter import HIDDEN, without_secrets
from orbit_net._base.strict_json import write_json
from orbit_net._base.validation import shown

__all__ = ["JsonFormatter"]

_SECRET_NAME: Final = re.compile(
    r"authorization|cookie|passw(or)?d|passphrase|secret|token|credential|(api|private|access)[-_ ]?key", re.IGNORECASE
)
_DEPTH: Final = 8
"""The maximum nesting depth; deeper values are logged as text."""
_OF_ALL: Final = frozenset(vars(logging.makeLogRecord({}))) | {"asctime", "message", "taskName"}
"""The standard attributes of a log record. All others come from ``extra``."""


class JsonFormatter(logging.Formatter):
    """A log formatter that writes JSON: ``time`` (UTC), ``level``, ``logger``, ``message`` and the ``extra`` fields.

    A traceback goes into ``exception``. Inside an OpenTelemetry span, ``trace_id`` and ``span_id`` are added. Fields
    named like secrets, credentials in URLs and bearer tokens are replaced by ``***``.

    Example::

        handler = logging.StreamHandler()
        handler.setFormatter(JsonFormatter())
        logging.basicConfig(level=logging.INFO, handlers=[handler])
    """

    def format(self, record: logging.LogRecord) -> str:
        """Return the record as one line of JSON, without a line ending."""
        line: dict[str, Any] = {
            "time": datetime.fromtimestamp(record.created, UTC).isoformat(timespec="milliseconds"),
            "level": record.levelname,
            "logger": record.name,
            "message": without_secrets(record.getMessage()),
            **_trace(),
        }
        for name, value in vars(record).items():
            if name not in _OF_ALL:
                line[f"extra_{name}" if name in line else name] = _field(name, value, _DEPTH)
        if record.exc_info and not record.exc_text:
            record.exc_text = self.formatException(record.exc_info)
        if record.exc_text:
            line["exception"] = without_secrets(record.exc_text)
        if record.stack_info:
            line["stack"] = without_secrets(self.formatStack(record.stack_info))
        return write_json(line)


def _trace() -> dict[str, str]:
    """Return the IDs of the current OpenTelemetry span, if there is one."""
    module = sys.modules.get("opentelemetry.trace")
    span = None if module is None else module.get_current_span().get_span_context()
    if span is None or not span.is_valid:
        return {}
    return {"trace_id": f"{span.trace_id:032x}", "span_id": f"{span.span_id:016x}"}


def _field(name: str, value: Any, depth: int) -> Any:
    return HIDDEN if value is not None and _SECRET_NAME.search(name) else _plain(value, depth)


def _plain(value: Any, depth: int) -> Any:
    """Return what JSON has for a value, or its text."""
    match value:
        case str():
            return without_secrets(value)
        case None | bool() | int():
            return value
        case float() if isfinite(value):
            return value
        case Mapping() if depth:
            return {str(name): _field(str(name), inner, depth - 1) for name, inner in value.items()}
        case list() | tuple() | set() | frozenset() if depth:
            return [_plain(inner, depth - 1) for inner in value]
    return without_secrets(shown(value))
