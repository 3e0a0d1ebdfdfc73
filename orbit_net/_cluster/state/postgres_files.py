"""Reads libpq's password file and connection service file."""

from __future__ import annotations

import codecs
import os
import re
import stat
from typing import TYPE_CHECKING, Final

from orbit_net._cluster.state.postgres_string import add, unescape
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator, Sequence
    from pathlib import Path

_FIELD: Final = r"((?:\\.|[^\\:])*)"
_ENTRY: Final = re.compile(rf"{_FIELD}:{_FIELD}:{_FIELD}:{_FIELD}:((?:\\.|[^:])*)")


def _lines(path: Path) -> Iterator[tuple[int, str]]:
    """Yield the lines that are neither empty nor comments, with their numbers."""
    try:
        data = path.read_bytes()
        text = data.decode("utf-16" if data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)) else "utf-8-sig")
    except OSError as error:
        raise ConfigurationError(f"cannot read {path}: {error.strerror}") from None
    except UnicodeDecodeError:
        raise ConfigurationError(f"{path} is not valid UTF-8") from None
    for number, line in enumerate(re.split(r"\r*\n|\r", text), 1):
        if line.strip() and not line.lstrip().startswith("#"):
            yield number, line.lstrip()


def find_password(path: Path, hosts: Collection[str], port: int, database: str, user: str) -> str:
    """Return the password of the first matching entry. Raises :class:`ConfigurationError` with why there is none."""
    try:
        mode = path.stat().st_mode
    except OSError as error:
        raise ConfigurationError(f"cannot read {path}: {error.strerror}") from None
    if not stat.S_ISREG(mode):
        raise ConfigurationError(f"{path} is not a regular file")
    if os.name == "posix" and mode & (stat.S_IRWXG | stat.S_IRWXO):
        raise ConfigurationError(f"{path} is accessible to other users: change its mode to 600")
    wanted, malformed = (hosts, [str(port)], [database], [user]), ""
    for number, line in _lines(path):
        if (entry := _ENTRY.match(line)) is None:
            malformed = malformed or f", and line {number} is not host:port:database:user:password"
        elif all(one == "*" or unescape(one) in values for one, values in zip(entry.groups(), wanted, strict=False)):
            if not entry[5]:
                raise ConfigurationError(f"{path}:{number} has an empty password")
            return unescape(entry[5])
    raise ConfigurationError(f"{path} has no entry for {' or '.join(hosts)}:{port}:{database}:{user}{malformed}")


def find_service(name: str, paths: Sequence[Path]) -> dict[str, str]:
    """Return a service's parameters from the first file that defines it. Raises :class:`ConfigurationError`."""
    for path in filter(os.path.exists, paths):
        parameters: dict[str, str] | None = None
        for number, line in _lines(path):
            if line.startswith("["):
                if parameters is not None:
                    break
                parameters = {} if line.startswith(f"[{name}]") else None
            elif parameters is not None:
                try:
                    _add_line(parameters, line)
                except ConfigurationError as error:
                    raise ConfigurationError(f"{path}:{number}: {error}") from None
        if parameters is not None:
            return parameters
    raise ConfigurationError(f"the service {name} is not defined in {' or '.join(map(str, paths))}")


def _add_line(parameters: dict[str, str], line: str) -> None:
    name, equals, value = map(str.strip, line.partition("="))
    if not equals:
        raise ConfigurationError("keyword=value is expected")
    if name == "service":
        raise ConfigurationError("a service cannot refer to another one")
    if name in parameters:  # libpq would use the first, where a connection string uses the last
        raise ConfigurationError(f"{name} is set twice")
    add(parameters, name, value)
