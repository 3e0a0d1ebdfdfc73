"""The JSON log formatter and its redaction of secrets."""

import json
import logging
import sys

import pytest
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.trace import use_span

from orbit_net.telemetry.logging import JsonFormatter


def line(message, *args, exc_info=None, level=logging.INFO, **extra):
    """Return what a record with such fields becomes, read by a reader of JSON."""
    record = logging.LogRecord("orbit_net.calls", level, "file.py", 1, message, args, exc_info)
    record.created = 1_767_225_600.25
    vars(record).update(extra)
    text = JsonFormatter().format(record)
    assert "\n" not in text
    return json.loads(text)


def test_log_record_becomes_a_json_object_with_its_extra_fields():
    assert line("%s took %d ms", "a call", 7, node="n1", count=3, share=0.5, left=None) == {
        "time": "2026-01-01T00:00:00.250+00:00",
        "level": "INFO",
        "logger": "orbit_net.calls",
        "message": "a call took 7 ms",
        "node": "n1",
        "count": 3,
        "share": 0.5,
        "left": None,
    }


def test_extra_log_field_does_not_overwrite_a_standard_json_field():
    assert (found := line("here", level=logging.ERROR, logger="mine"))["logger"] == "orbit_net.calls"
    assert (found["level"], found["extra_logger"]) == ("ERROR", "mine")


@pytest.mark.parametrize(
    ("said", "shown"),
    [
        ("no answer from https://ada:pa:ss@db.example:50051/x", "no answer from https://***@db.example:50051/x"),
        ("http://p%40ss@h", "http://***@h"),
        ("sent authorization: Bearer eyJhbGciOi.J9-_x", "sent authorization: Bearer ***"),
        ("basic dXNlcjpwYXNz was refused", "basic *** was refused"),
        ("https://db.example/@ada is a page", "https://db.example/@ada is a page"),
        ("basic rules", "basic rules"),
    ],
)
def test_json_log_redacts_credentials_in_text(said, shown):
    assert line("%s", said)["message"] == shown
    assert line("x", where=[said])["where"] == [shown]


def test_json_log_redacts_fields_with_secret_names():
    found = line(
        "x", metadata={"Authorization": "abc", "x-api-key": b"k", "user": "ada"}, challenge_token="t", password=1
    )
    assert found["metadata"] == {"Authorization": "***", "x-api-key": "***", "user": "ada"}
    assert (found["challenge_token"], found["password"]) == ("***", "***")


def test_json_log_has_the_redacted_traceback_in_one_field():
    try:
        raise ValueError("https://ada:pass@h failed")
    except ValueError:
        found = line("it failed", exc_info=sys.exc_info())
    assert found["exception"].startswith("Traceback (most recent call last):\n")
    assert found["exception"].endswith("\nValueError: https://***@h failed")


class Unprintable:
    def __repr__(self):
        raise RuntimeError


def test_json_log_renders_unserializable_values_as_text():
    deep = []
    for _ in range(1_000):
        deep = [deep]
    found = line("x", a=float("nan"), b=b"raw", c={1, 2}, d=deep, e=Unprintable(), f={3: {"k": 1.5}})
    assert (found["a"], found["b"], found["c"], found["f"]) == ("nan", "b'raw'", [1, 2], {"3": {"k": 1.5}})
    assert "Unprintable" in found["e"]


def test_json_log_line_has_the_ids_of_the_current_span():
    span = TracerProvider().get_tracer("test").start_span("work")
    with use_span(span):
        found = line("inside")
    context = span.get_span_context()
    assert (int(found["trace_id"], 16), int(found["span_id"], 16)) == (context.trace_id, context.span_id)
    assert len(found["trace_id"]) == 32
    assert "trace_id" not in line("outside")
