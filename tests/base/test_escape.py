"""Escaping of control characters for logs and terminals."""

import sys
import unicodedata

import pytest

from orbit_net._base.log import escape
from orbit_net._base.log.escape import printable
from orbit_net._base.validation import invalid_argument, shown
from orbit_net.errors import ConnectionLost, InvocationFailed, OrbitError, OrbitTimeout, RpcError
from orbit_net.status import Status

pytestmark = pytest.mark.once

EVIL = "a\r\nERROR forged\x1b[2J\x9b1m\x7f\u2028\u202e\ud800z"
HARMLESS = r"a\r\nERROR forged\x1b[2J\x9b1m\x7f\u2028\u202e\ud800z"
DIRECTIONS = {"LRE", "RLE", "LRO", "RLO", "PDF", "LRI", "RLI", "FSI", "PDI"}


def _acts(character):
    return unicodedata.category(character) in {"Cc", "Cs", "Zl", "Zp"} or (
        unicodedata.bidirectional(character) in DIRECTIONS or character in "\u061c\u200e\u200f"
    )


@pytest.mark.slow
def test_every_control_character_is_escaped_and_every_printable_one_is_kept():
    for character in map(chr, range(sys.maxunicode + 1)):
        if _acts(character):
            assert printable(character).isprintable()
            assert printable(character) == repr(character)[1:-1]
        elif character.isprintable():
            assert printable(character) == character


@pytest.mark.parametrize(
    "text",
    [
        "",
        "plain",
        "grüße 你好 🚀",
        "\u3000全角",
        "prix\xa0: 3\u202f€",
        "नहीं\u200c",
        "क्\u200dष",
        "👩\u200d🚀",
        r"a \n b \x1b",
    ],
)
def test_log_escaping_leaves_printable_text_of_any_language_unchanged(text):
    assert printable(text) == text


def test_control_character_escaping_is_idempotent():
    assert printable(EVIL) == HARMLESS
    assert printable(HARMLESS) is HARMLESS
    assert printable(EVIL, "\r\n").startswith("a\r\nERROR forged\\x1b")


@pytest.mark.parametrize(
    "error",
    [
        RpcError(Status.UNKNOWN, EVIL),
        RpcError(Status.UNAVAILABLE, EVIL),
        RpcError(Status.DEADLINE_EXCEEDED, EVIL),
        InvocationFailed(EVIL, actor_type=EVIL, method=EVIL),
        ConnectionLost(EVIL),
        OrbitTimeout(EVIL),
        OrbitError.configuration(EVIL),
        OrbitError(EVIL, EVIL),
        invalid_argument("limit", EVIL, "one"),
    ],
    ids=lambda error: type(error).__name__,
)
def test_str_and_repr_of_errors_escape_control_characters(error):
    assert "forged" in str(error)
    assert str(error).isprintable()
    assert repr(error).isprintable()


def test_error_attributes_keep_the_peers_text_unescaped():
    assert RpcError(Status.UNKNOWN, EVIL).message == EVIL
    assert InvocationFailed(EVIL).reason == EVIL


def test_unprintable_repr_of_a_user_value_is_escaped():
    class Rude:
        def __repr__(self):
            return EVIL

    assert shown(Rude()) == HARMLESS


@pytest.mark.parametrize("value", ["a'\n" * 99, b"\0" * 99, "short", 5, None])
def test_quoted_is_the_start_of_the_repr(value):
    assert escape.quoted(value) == repr(value)[:80]


def test_escaping_runs_python_code_once_for_each_distinct_character(monkeypatch):
    escaped = []
    monkeypatch.setattr(escape, "_escape", lambda one: escaped.append(one) or "?")
    assert escape.printable("a\0b\n\t" * 100, "\t") == "a?b?\t" * 100
    assert sorted(escaped) == ["\0", "\n"]


def test_cut_inside_the_credentials_of_a_url_keeps_none_of_them():
    assert escape.shortened("see https://ann:password@host", 20) == "see https://… (17 more characters)"
