"""Value types of configuration keys. Each validates Python and TOML values, and parses environment variables."""

from __future__ import annotations

import json
import logging
import os
import re
from collections import Counter
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from datetime import timedelta
from fractions import Fraction
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, Protocol

from orbit_net._base.system import WINDOWS
from orbit_net._base.validation import shown
from orbit_net._rpc.server.web.patches import parse_patch
from orbit_net._rpc.transport.sockets.address import TcpAddress, parse_address
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from orbit_net.status import Status

_log = logging.getLogger("orbit_net.node")

_TIMES: Final[Mapping[str, Fraction | int]] = {
    "us": Fraction(1, 10**6),
    "ms": Fraction(1, 1_000),
    "s": 1,
    "m": 60,
    "h": 3_600,
    "d": 86_400,
}
_SIZES: Final = {"b": 1} | {
    prefix + suffix: base**power
    for power, prefix in enumerate("kmgt", 1)
    for suffix, base in (("", 1_000), ("b", 1_000), ("i", 1_024), ("ib", 1_024))
}
"""Units in lower case. As in Kubernetes, ``M`` and ``MB`` are decimal, and ``Mi`` and ``MiB`` binary."""
_QUANTITY: Final = re.compile(r"(\d{1,30}(?:\.\d{1,30})?) ?([A-Za-z]+) ?")
_FLAGS: Final = dict.fromkeys(("true", "yes", "on", "1"), True) | dict.fromkeys(("false", "no", "off", "0"), False)
_SYNONYMS: Final = {"warn": "warning"}
_LARGEST: Final = 2**63 - 1
"""The largest integer of TOML."""


class InvalidVariable(Exception):
    """The text of a variable is ambiguous. The message continues a sentence that starts with the key."""


class WrongValue(Exception):
    """A value, or its element ``item`` (``.b``, ``[1]``), is invalid. ``allowed`` describes the valid values."""

    def __init__(self, value: Any, allowed: str, item: str = "") -> None:
        super().__init__(value, allowed, item)
        self.value = value
        self.allowed = allowed
        self.item = item


class ValueKind(Protocol):
    """The value type of a configuration key."""

    @property
    def allowed(self) -> str:
        """A description of the valid values, to follow "it must be"."""

    def read(self, value: Any) -> Any:
        """Validate and normalise a value. Raises :class:`WrongValue`."""

    def parse(self, text: str) -> Any:
        """Convert an environment variable to the equivalent TOML value, which :meth:`read` then validates.

        Raises :class:`InvalidVariable` for errors that only a variable can have.
        """


@dataclass(frozen=True, slots=True)
class Text:
    """A non-empty string. ``check`` may reject it by raising :class:`ConfigurationError`."""

    allowed: str = "text that is not empty"
    check: Callable[[str], object] | None = None

    def read(self, value: Any) -> str:
        """Return the text."""
        if not isinstance(value, str) or not value:
            raise WrongValue(value, self.allowed)
        if self.check is not None:
            try:
                self.check(value)
            except ConfigurationError:
                raise WrongValue(value, self.allowed) from None
        return value

    def parse(self, text: str) -> str:
        """Return the text without a line ending."""
        return text.rstrip("\r\n")


@dataclass(frozen=True, slots=True)
class Secret(Text):
    """A string that is redacted in all output."""

    def parse(self, text: str) -> str:
        """Return the text without the CR that an env file from Windows leaves."""
        return text.rstrip("\r")


@dataclass(frozen=True, slots=True)
class UrlPath(Text):
    """The path of a URL, or an empty string."""

    allowed: str = 'a path that starts with a slash, or "" for none'

    def read(self, value: Any) -> str:
        """Return the path."""
        if not isinstance(value, str) or value[:1] not in ("", "/"):
            raise WrongValue(value, self.allowed)
        return value


def is_secret(kind: ValueKind) -> bool:
    """Return whether values of this type, valid or not, must be redacted."""
    return isinstance(getattr(kind, "item", kind), Secret)


@dataclass(frozen=True, slots=True)
class FilePath(Text):
    """A file system path. In a file, it is relative to that file's directory. ``~`` is the home directory."""

    allowed: str = "a path"

    def read(self, value: Any) -> str:
        """Return the path as text."""
        path = Text.read(self, os.fspath(value) if isinstance(value, os.PathLike) else value)
        if "\0" in path:
            raise WrongValue(value, self.allowed)
        if "-----BEGIN " in path:  # paths are printed, and this may be a key
            raise WrongValue(value, "the path of a file, not its content")
        if WINDOWS and any(character < " " for character in path):  # TOML reads "C:\temp" with a tab
            raise WrongValue(value, "a path without control characters; in TOML, put backslashes in single quotes")
        if os.path.expandvars(path) != path:
            _log.warning("the configured path %r is used as written: environment variables are not expanded", path)
        return _unless_in_use(path, os.path.expanduser(path))

    def parse(self, text: str) -> str:
        """Return the path without a line ending, and without the quotes that Docker's env files keep."""
        line = _unless_in_use(text, Text.parse(self, text))
        return _unless_in_use(line, without_quotes(line))

    @staticmethod
    def beside(folder: str, value: Any) -> Any:
        """Resolve a path relative to ``folder``. Special names such as ``:memory:`` are unchanged."""
        if not isinstance(value, str) or not value or value[0] == ":" or "\0" in value:
            return value
        return _unless_in_use(os.path.join(folder, value), os.path.join(folder, os.path.expanduser(value)))


def without_quotes(text: str) -> str:
    """Return what is between the quotes around a whole variable, or else the text as it is."""
    quoted = re.fullmatch(r"""\s*(?:"([^"]*)"|'([^']*)')\s*""", text)
    return text if quoted is None else quoted[1] or quoted[2] or ""


def _unless_in_use(literal: str, meant: str) -> str:
    """Return the path that is ``meant``, unless the ``literal`` one exists: earlier releases stored data there."""
    if literal == meant or not os.path.exists(literal):
        return meant
    _log.warning(
        "the configured path %r exists as written, and is used as it is; move it to %r if that was meant",
        literal,
        meant,
    )
    return literal


@dataclass(frozen=True, slots=True)
class MergePatch:
    """A JSON merge patch: a table, or for its nulls, which TOML lacks, JSON text or the path of a JSON file."""

    allowed: str = "a table, a JSON object as text, or the path of a JSON file"

    def read(self, value: Any) -> Any:
        """Return the value in the form in which it was given."""
        self.load(value)
        return os.fspath(value) if isinstance(value, os.PathLike) else value

    def load(self, value: Any) -> dict[str, Any]:
        """Return the patch. Raises :class:`WrongValue`."""
        if not isinstance(value, dict | str | os.PathLike) or value == "":
            raise WrongValue(value, self.allowed)
        try:
            if isinstance(value, dict):
                return parse_patch(json.dumps(value))
            return parse_patch(str(value) if _is_object(value) else Path(os.path.expanduser(value)).read_bytes())
        except TypeError:
            raise WrongValue(value, "a table of JSON values; put dates and times in quotes") from None
        except OSError as error:
            raise WrongValue(value, f"{self.allowed}, and the file cannot be read: {error.strerror}") from None
        except ValueError as error:
            raise WrongValue(value, f"{self.allowed}, and it {error}") from None

    def parse(self, text: str) -> str:
        """Return the text without surrounding white space."""
        return text.strip()

    @staticmethod
    def beside(folder: str, value: Any) -> Any:
        """Resolve a path relative to ``folder``. The other forms are unchanged."""
        return value if _is_object(value) else FilePath.beside(folder, value)


def _is_object(value: Any) -> bool:
    return isinstance(value, str) and value.lstrip().startswith("{")


@dataclass(frozen=True, slots=True)
class HostPort:
    """An address to connect to, or with ``listening``, to listen on."""

    listening: bool = False

    @property
    def allowed(self) -> str:
        """A description of the valid values."""
        return "host:port, or unix:/path" if self.listening else "host:port"

    def read(self, value: Any) -> str:
        """Return the address."""
        try:
            address = parse_address(value)
        except ConfigurationError:
            raise WrongValue(value, self.allowed) from None
        if not self.listening and not (isinstance(address, TcpAddress) and address.port):
            raise WrongValue(value, self.allowed)
        return str(value)

    def parse(self, text: str) -> str:
        """Return the text without surrounding white space."""
        return text.strip()


@dataclass(frozen=True, slots=True)
class Choice:
    """One of a fixed set of words."""

    words: tuple[str, ...]

    @property
    def allowed(self) -> str:
        """A description of the valid values."""
        return f"{', '.join(map(repr, self.words[:-1]))} or {self.words[-1]!r}"

    def read(self, value: Any) -> str:
        """Return the word, which may be given in any case; a version such as 1.3 also as a number."""
        word = str(value).lower() if isinstance(value, str | float) else ""
        word = _SYNONYMS.get(word, word)
        if word not in self.words:
            raise WrongValue(value, self.allowed)
        return word

    def parse(self, text: str) -> str:
        """Return the text without surrounding white space."""
        return text.strip()


@dataclass(frozen=True, slots=True)
class StatusName:
    """The name of one of several gRPC statuses."""

    statuses: tuple[Status, ...]

    @property
    def allowed(self) -> str:
        """A description of the valid values."""
        return " or ".join(repr(status.name) for status in self.statuses)

    def read(self, value: Any) -> Status:
        """Return the status, whose name may be given in any case."""
        for status in self.statuses:
            if value is status or (isinstance(value, str) and value.upper() == status.name):
                return status
        raise WrongValue(value, self.allowed)

    def parse(self, text: str) -> str:
        """Return the text without surrounding white space."""
        return text.strip()


@dataclass(frozen=True, slots=True)
class Flag:
    """True or false; also yes or no, on or off, 1 or 0."""

    allowed: str = "true or false"

    def read(self, value: Any) -> bool:
        """Return the flag."""
        if isinstance(value, int) and value in (0, 1):
            return bool(value)
        if not isinstance(value, str) or value.lower() not in _FLAGS:
            raise WrongValue(value, self.allowed)
        return _FLAGS[value.lower()]

    def parse(self, text: str) -> Any:
        """Return the text without surrounding white space."""
        return text.strip()


@dataclass(frozen=True, slots=True)
class Count:
    """A whole number of at least ``least``."""

    least: int = 1

    @property
    def allowed(self) -> str:
        """A description of the valid values."""
        return f"an integer of at least {self.least}"

    def read(self, value: Any) -> int:
        """Return the number."""
        if not isinstance(value, int) or isinstance(value, bool) or value < self.least:
            raise WrongValue(value, self.allowed)
        if value > _LARGEST:
            raise WrongValue(value, f"at most {_LARGEST}")
        return value

    def parse(self, text: str) -> Any:
        """Read the number."""
        text = text.strip()
        return int(text) if text.isascii() and text.isdigit() and len(text) <= 30 else text


@dataclass(frozen=True, slots=True)
class WholeSeconds(Count):
    """A time in whole seconds: an integer, or text such as ``"10s"``."""

    @property
    def allowed(self) -> str:
        """A description of the valid values."""
        return f"whole seconds, at least {self.least}, or text such as '10s'"

    def read(self, value: Any) -> int:
        """Return the seconds."""
        return _whole(self, value, _scaled(value, _TIMES))


@dataclass(frozen=True, slots=True)
class Bytes(Count):
    """A size: bytes, or text such as ``"16MiB"``."""

    @property
    def allowed(self) -> str:
        """A description of the valid values."""
        return f"bytes, at least {self.least}, or text such as '16MiB'"

    def read(self, value: Any) -> int:
        """Return the bytes."""
        # A lone "m" is milli to Kubernetes and MiB to Docker: not guessed.
        is_text = isinstance(value, str) and not value.endswith("m")
        return _whole(self, value, _scaled(value.lower(), _SIZES) if is_text else None)


def _whole(kind: Count, value: Any, scaled: Fraction | None) -> int:
    """Return a plain integer, or the ``scaled`` value of a text with units, which must be whole."""
    if scaled is not None and (scaled.denominator != 1 or scaled < kind.least):
        raise WrongValue(value, kind.allowed)
    return Count.read(kind, value if scaled is None else int(scaled))


@dataclass(frozen=True, slots=True)
class Factor:
    """A number of at least ``least``."""

    least: float = 1

    @property
    def allowed(self) -> str:
        """A description of the valid values."""
        return f"a number of at least {self.least:g}"

    def read(self, value: Any) -> float:
        """Return the number."""
        if not isinstance(value, int | float) or isinstance(value, bool) or not self.least <= value <= _LARGEST:
            raise WrongValue(value, self.allowed)
        return float(value)

    def parse(self, text: str) -> Any:
        """Read the number."""
        return _number(text)


@dataclass(frozen=True, slots=True)
class Span:
    """A duration: seconds, or text such as ``"150ms"`` or ``"1m30s"``. Positive, or with ``zero`` non-negative.

    With ``optional``, false disables the setting.
    """

    zero: bool = False
    optional: bool = False

    @property
    def allowed(self) -> str:
        """A description of the valid values."""
        least = "at least" if self.zero else "above"
        return f"{least} 0 seconds, or text such as '150ms' or '5m'{', or false for none' if self.optional else ''}"

    def read(self, value: Any) -> float | None:
        """Return the seconds."""
        if self.optional and (value is None or value is False):
            return None
        seconds = value.total_seconds() if isinstance(value, timedelta) else _scaled(value, _TIMES)
        seconds = value if seconds is None else seconds
        if not isinstance(seconds, int | float | Fraction) or isinstance(seconds, bool) or not 0 <= seconds <= _LARGEST:
            raise WrongValue(value, self.allowed)
        if not seconds and not self.zero:
            raise WrongValue(value, self.allowed)
        return float(seconds)

    def parse(self, text: str) -> Any:
        """Read the number, if it is one."""
        return False if text.strip().lower() in ("false", "no", "off") else _number(text)


@dataclass(frozen=True, slots=True)
class SpanRange:
    """A range of durations."""

    allowed: str = "two durations, the minimum and the maximum, such as [0.15, 0.3]"

    def read(self, value: Any) -> tuple[float, float]:
        """Return the seconds of both."""
        if not isinstance(value, list | tuple) or len(value) != 2:
            raise WrongValue(value, self.allowed)
        try:
            low, high = (Span().read(item) for item in value)
        except WrongValue:
            raise WrongValue(value, self.allowed) from None
        assert low is not None
        assert high is not None
        if low >= high:
            raise WrongValue(value, self.allowed)
        return low, high

    def parse(self, text: str) -> Any:
        """Read two numbers with a comma between them."""
        return [_number(part.strip()) for part in text.split(",")]


@dataclass(frozen=True, slots=True)
class Listing:
    """A list of values of the type ``item``; comma-separated in an environment variable."""

    item: ValueKind

    @property
    def allowed(self) -> str:
        """A description of the valid values."""
        return f"a list, and each item {self.item.allowed}"

    def read(self, value: Any) -> tuple[Any, ...]:
        """Return the items."""
        if not isinstance(value, list | tuple):
            raise WrongValue(value, self.allowed)
        return tuple(_read_item(self.item, item, f"[{number}]") for number, item in enumerate(value))

    def parse(self, text: str) -> list[Any]:
        """Split the text. An empty list of secrets is rejected: the step that sets the variable has probably failed."""
        if is_secret(self) and not text.strip():
            raise InvalidVariable("is set but empty; give it a value, or unset the variable")
        return [self.item.parse(part.strip()) for part in text.split(",")] if text.strip() else []


@dataclass(frozen=True, slots=True)
class Table:
    """A table from names to values of the type ``item``; ``a=…,b=…`` in an environment variable."""

    item: ValueKind

    @property
    def allowed(self) -> str:
        """A description of the valid values."""
        return f"a table of names, each with {self.item.allowed}"

    def read(self, value: Any) -> dict[str, Any]:
        """Return the table."""
        if not isinstance(value, Mapping) or not all(isinstance(name, str) and name for name in value):
            raise WrongValue(value, self.allowed)
        return {name: _read_item(self.item, item, f".{name}") for name, item in value.items()}

    def parse(self, text: str) -> Any:
        """Split the text."""
        pairs = [part.partition("=") for part in text.split(",")] if text.strip() else []
        if not all(equals for _, equals, _ in pairs):
            return text
        for name, count in Counter(name.strip() for name, _, _ in pairs).items():
            if count > 1:
                raise InvalidVariable(f"has the name {shown(name, 100)} more than once")
        return {name.strip(): self.item.parse(value.strip()) for name, _, value in pairs}


def _read_item(kind: ValueKind, value: Any, item: str) -> Any:
    try:
        return kind.read(value)
    except WrongValue as error:
        raise WrongValue(error.value, error.allowed, item + error.item) from None


def _number(text: str) -> Any:
    """Return the text as a float if it is one, otherwise unchanged."""
    try:
        return float(text)
    except ValueError:
        return text.strip()


def _scaled(value: Any, units: Mapping[str, Fraction | int]) -> Fraction | None:
    """Return the sum of numbers with units, such as ``1m30s``, in the unit whose factor is 1; else None."""
    if not isinstance(value, str) or not value or _QUANTITY.sub("", value):
        return None
    parts = _QUANTITY.findall(value)
    if not all(unit in units for _, unit in parts):
        return None
    return sum((Fraction(number) * units[unit] for number, unit in parts), Fraction())
