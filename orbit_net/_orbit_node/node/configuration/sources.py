"""Reads and merges a node's configuration from code, a TOML file and the environment, in that order of precedence."""

from __future__ import annotations

import logging
import os
import re
import tomllib
import unicodedata
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from orbit_net._base.switches import FILE_VARIABLE, SWITCHES
from orbit_net._base.validation import shown
from orbit_net._orbit_node.node.configuration.errors import ConfigIssue, ConfigValidationError
from orbit_net._orbit_node.node.configuration.keys import KEYS, PEERS, PREFIX, REQUIRED, SECTIONS, nearest
from orbit_net._orbit_node.node.configuration.kinds import (
    Count,
    Factor,
    FilePath,
    InvalidVariable,
    MergePatch,
    Span,
    WrongValue,
    without_quotes,
)

if TYPE_CHECKING:
    from collections.abc import Iterator

    from orbit_net._orbit_node.node.configuration.keys import Key

_log = logging.getLogger("orbit_net.node")

"""The variable that names the file."""
PROGRAM: Final = "the program"
DEFAULT: Final = "default"

_VARIABLES: Final = {key.variable: key for key in KEYS.values()}
_NOT_KEYS: Final = (FILE_VARIABLE, *SWITCHES)
_OF_KUBERNETES: Final = re.compile(r"_(SERVICE_HOST|SERVICE_PORT(_\w+)?|PORT(_\d+_(TCP|UDP|SCTP)(_\w+)?)?)$")
"""The service discovery variables that Kubernetes sets for a service named ``orbit-net``, which are ignored."""
_NOT_UTF8: Final = "the file is not UTF-8 text, which TOML requires: save it as UTF-8"
_POSITION: Final = re.compile(r" \(at line (\d+), column \d+\)$")
_PASTED: Final = re.compile(r"[\xa0\u200b\u2018\u2019\u201c\u201d]")
"""Spaces and quotation marks that come with text from web pages, and look like those of TOML."""
_MAX_UNKNOWN: Final = 20
"""Unknown keys that are reported one by one: finding the nearest known key takes milliseconds."""
_REMOVED: Final = dict.fromkeys(
    ("actors.inherit_context", "ORBIT_NET_ACTORS_INHERIT_CONTEXT"),
    "An actor has the context variables with which its node was opened; pass a caller's values as arguments",
)
"""The upgrade step for each key or variable that has been removed."""
_DEPTH: Final = 3
"""Names in the longest path that an error points at: section, key, and name in a table."""
_TOKEN: Final = re.compile(
    r'"{3}(?:[^"\\]+|\\.|"(?!"{2}))*"{3,5}'
    r"|'{3}.*?'{3,5}"
    r'|"(?:[^"\\]+|\\.)*"'
    r"|'[^']*'"
    r"|#[^\n]*"
    r"|[][{}\n]",
    re.DOTALL,
)
"""In valid TOML: the four kinds of string, a comment, a bracket or a line end."""


@dataclass(frozen=True, slots=True)
class Setting:
    """The effective value of a key, its source location, and the locations of the values that it overrides."""

    value: Any
    place: str = DEFAULT
    overruled: tuple[str, ...] = ()
    ignores_variable: bool = field(default=False, compare=False)
    """Whether the key's environment variable has another value."""


@dataclass(frozen=True, slots=True)
class Settings:
    """The merged configuration: the effective setting of each key, and all errors found."""

    keys: Mapping[str, Setting]
    mistakes: tuple[ConfigIssue, ...]


@dataclass(frozen=True, slots=True)
class _Assignment:
    """One source's value for one key. ``inner`` has the source locations of a table's entries, keyed as ``.b``."""

    key: str
    value: Any
    place: str
    inner: Mapping[str, str] = field(default_factory=dict)

    def mistake(self, text: str, item: str = "") -> ConfigIssue:
        """Return an error at this value's source location."""
        place = self.inner.get(item, self.place)
        return ConfigIssue(self.key, text, "" if place == PROGRAM else place)


def read_settings(
    file: str | os.PathLike[str] | None, environment: Mapping[str, str], given: Mapping[str, Any]
) -> Settings:
    """Merge the sources: ``given`` overrides the file, and the file overrides the environment.

    Raises :class:`ConfigValidationError` if the file cannot be read or is not valid TOML.
    """
    of_file = () if file is None else _of_file(Path(os.path.expanduser(FilePath().parse(os.fspath(file)))))
    assignments = [*_of_program(given), *of_file, *_of_environment(environment)]
    found: dict[str, Setting] = {}
    mistakes = []
    unknown = [
        assignment for assignment in assignments if assignment.key not in KEYS and assignment.key not in SECTIONS
    ]
    if omitted := unknown[_MAX_UNKNOWN:]:
        assignments = [
            assignment for assignment in assignments if assignment.key in KEYS or assignment.key in SECTIONS
        ] + unknown[:_MAX_UNKNOWN]
        mistakes.append(omitted[0].mistake(f"and {len(omitted):,} more unknown keys"))
    for assignment in assignments:
        try:
            value = _checked(assignment)
        except _Wrong as wrong:
            mistakes.append(wrong.mistake)
            continue
        before = found.get(assignment.key)
        if before is None:
            found[assignment.key] = Setting(value, assignment.place)
        else:
            overruled = (*before.overruled, assignment.place)
            ignores_variable = assignment.place.startswith("$") and value != before.value
            found[assignment.key] = Setting(before.value, before.place, overruled, ignores_variable)
    wrong_keys = {mistake.key for mistake in mistakes}
    if REQUIRED not in found and REQUIRED not in wrong_keys:
        variable = KEYS[REQUIRED].variable
        mistakes.append(ConfigIssue(REQUIRED, f"{REQUIRED} is missing: set it in the file or with ${variable}"))
    settings = {name: found.get(name) or Setting(key.default) for name, key in KEYS.items()}
    return Settings(settings, tuple(mistakes))


class _Wrong(Exception):
    def __init__(self, mistake: ConfigIssue) -> None:
        super().__init__(mistake)
        self.mistake = mistake


def _checked(assignment: _Assignment) -> Any:
    """Validate and normalise one value."""
    key = KEYS.get(assignment.key)
    if key is None:
        raise _Wrong(assignment.mistake(_unknown(assignment)))
    if isinstance(assignment.value, InvalidVariable):
        raise _Wrong(assignment.mistake(f"{assignment.key} {assignment.value}"))
    try:
        return key.kind.read(assignment.value)
    except WrongValue as error:
        value = "***" if key.secret else shown(error.value, 100)
        text = f"{assignment.key}{error.item} is {value}; it must be {error.allowed}"
        raise _Wrong(assignment.mistake(text, error.item)) from None


def _unknown(assignment: _Assignment) -> str:
    if assignment.key in SECTIONS:
        return f"{assignment.key} is {shown(assignment.value, 100)}; it must be a table, [{assignment.key}]"
    if assignment.key in _REMOVED:
        return f"{assignment.key} no longer exists: delete it. {_REMOVED[assignment.key]}"
    key = assignment.key if len(assignment.key) <= 100 else f"{assignment.key[:100]}…"
    like = max(_VARIABLES, key=lambda name: _likeness(name, key)) if assignment.place.startswith("$") else nearest(key)
    return f"{key} is not known; the nearest is {like}"


def _likeness(one: str, other: str) -> float:
    from difflib import SequenceMatcher  # noqa: PLC0415 - needed only for errors

    return SequenceMatcher(None, one, other).ratio()


# --- the sources -------------------------------------------------------------------------------------


def _of_program(given: Mapping[str, Any]) -> Iterator[_Assignment]:
    for path, value in _values(given):
        yield _Assignment(".".join(path), value, PROGRAM)


def _of_environment(environment: Mapping[str, str]) -> Iterator[_Assignment]:
    for variable, text in sorted(environment.items()):
        key = _VARIABLES.get(variable)
        if key is not None:
            yield _of_variable(key, text)
        elif variable.startswith(PREFIX) and variable not in _NOT_KEYS and not _OF_KUBERNETES.search(variable):
            yield _Assignment(variable, text, f"${variable}")


def _of_variable(key: Key, text: str) -> _Assignment:
    """Docker's env files keep the quotes around a value. They are removed, unless the value is valid with them."""
    as_written = _parsed(key, text)
    if isinstance(value := as_written.value, str) and (line := value.rstrip("\r\n")) != line.strip():
        _log.warning("the spaces around the value of $%s are kept as part of it", key.variable)
    if isinstance(key.kind, FilePath) or (bare := without_quotes(text)) == text:  # a path has a rule of its own
        return as_written
    try:
        _checked(as_written)
    except _Wrong:
        return _parsed(key, bare)
    _log.warning("the quotes around the value of $%s are kept as part of it", key.variable)
    return as_written


def _parsed(key: Key, text: str) -> _Assignment:
    try:
        value = key.kind.parse(text)
    except InvalidVariable as error:
        value = error
    return _Assignment(key.name, value, f"${key.variable}")


def _of_file(file: Path) -> Iterator[_Assignment]:
    text = _text(file)
    text = text.replace("\r\n", "\n").replace("\r", "\n")
    try:
        content, lines = tomllib.loads(text), lines_of(text)
    except tomllib.TOMLDecodeError as error:
        position = _POSITION.search(str(error))
        line = position[1] if position else text.removesuffix("\n").count("\n") + 1
        written = text.split("\n")[int(line) - 1]
        pasted = _PASTED.search(written)
        hint = f"; the line contains a {unicodedata.name(pasted[0]).lower()}" if pasted else ""
        if not hint and re.search(r'"[^"]*\\', written):
            hint = "; put a path with backslashes in single quotes"
        raise _unreadable(f"{file}:{line}", f"this is no TOML: {_POSITION.sub('', str(error))}{hint}") from None
    except RecursionError:
        raise _unreadable(str(file), "arrays or tables are nested too deeply") from None
    except ValueError:  # Python's limit on the digits of an int
        raise _unreadable(str(file), "a number has too many digits") from None
    for path, value in _values(content):
        name = ".".join(path)
        kind = KEYS[name].kind if name in KEYS else None
        if isinstance(kind, FilePath | MergePatch):
            value = kind.beside(str(file.parent), value)
        elif isinstance(kind, Count | Factor | Span) and isinstance(value, str):
            value = kind.parse(value)  # templates quote numbers
        names = value if isinstance(value, Mapping) else ()
        inner = {f".{one}": f"{file}:{lines.get((*path, one), 1)}" for one in names}
        yield _Assignment(name, value, f"{file}:{lines.get(path, 1)}", inner)


def _text(file: Path) -> str:
    try:
        text = file.read_bytes().decode("utf-8-sig")
    except OSError as error:
        raise _unreadable(str(file), f"the file cannot be read: {error.strerror}") from None
    except UnicodeDecodeError:
        raise _unreadable(str(file), _NOT_UTF8) from None
    if "\0" in text:  # UTF-16 without a byte order mark decodes without an error
        raise _unreadable(str(file), _NOT_UTF8)
    return text


def _unreadable(place: str, text: str) -> ConfigValidationError:
    return ConfigValidationError([ConfigIssue("", text, place)])


def _values(content: Mapping[str, Any]) -> Iterator[tuple[tuple[str, ...], Any]]:
    """Yield the path and value of each key. An unknown section is yielded as one key."""
    for section, inner in content.items():
        if section in SECTIONS and section != PEERS and isinstance(inner, Mapping):
            for name, value in inner.items():
                yield (section, name), value
        else:
            yield (section,), inner


def lines_of(text: str) -> dict[tuple[str, ...], int]:
    """Return the line number of each table and key of a valid TOML file, by path."""
    found: dict[tuple[str, ...], int] = {}
    table: tuple[str, ...] = ()
    line = 1
    for statement in _statements(f"{text}\n"):
        read = tomllib.loads(statement)
        paths = list(_paths(read))
        if statement.lstrip().startswith("[") and paths:
            table = paths[-1]
            paths = [table]
        else:
            paths = [(*table, *path) for path in paths]
        for path in paths:
            found.setdefault(path, line)
        line += statement.count("\n")
    return found


def _statements(text: str) -> Iterator[str]:
    """Split valid TOML at each line end outside brackets and strings. Each part can be parsed alone."""
    start = depth = 0
    for token in _TOKEN.finditer(text):
        if token[0] in ("[", "{"):
            depth += 1
        elif token[0] in ("]", "}"):
            depth -= 1
        elif token[0] == "\n" and not depth:
            yield text[start : token.end()]
            start = token.end()


def _paths(value: Any, depth: int = _DEPTH) -> Iterator[tuple[str, ...]]:
    """Yield the path of each value, each table before its entries."""
    if depth and isinstance(value, dict):
        for name, inner in value.items():
            yield (name,)
            for path in _paths(inner, depth - 1):
                yield (name, *path)
