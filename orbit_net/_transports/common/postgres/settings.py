"""Combines a connection string, its service and the ``PG*`` variables, in libpq's order. It needs no driver."""

from __future__ import annotations

import getpass
import logging
import os
import re
import stat
from dataclasses import dataclass, field
from pathlib import Path
from string import whitespace
from typing import TYPE_CHECKING, Final, NamedTuple, Self

from orbit_net._transports.common.postgres.connection_string import (
    PARAMETERS,
    SESSION_VARIABLES,
    SSL_MODES,
    add,
    parse,
    unescape,
)
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator, Mapping, Sequence

_log: Final = logging.getLogger("orbit_net.node")

_SOCKET_FOLDERS: Final = ("/var/run/postgresql", "/run/postgresql", "/tmp")
"""The default folders of the Unix socket in the builds of Debian, of others, and of PostgreSQL itself."""
_SEARCH_PATH: Final = re.compile(r"(?<!\S)(-c\s*|--)search[-_]path=(\\.|\S)*", re.IGNORECASE)
_FIELD: Final = r"((?:\\.|[^\\:])*)"
_ENTRY: Final = re.compile(rf"{_FIELD}:{_FIELD}:{_FIELD}:{_FIELD}:((?:\\.|[^:])*)")


class Host(NamedTuple):
    """One server. ``name`` is a host name, an IP address or the folder of a Unix socket; ``address`` is hostaddr."""

    name: str
    port: int
    address: str = ""

    @property
    def is_socket(self) -> bool:
        """Whether it is reached by a Unix socket."""
        return not self.address and self.name.startswith(("/", "@"))

    def __str__(self) -> str:
        return f"{self.name}:{self.port}"


@dataclass(frozen=True, slots=True)
class PostgresSettings:
    """The effective settings. ``parameters`` has libpq's keywords, without empty values, and always ``sslmode``."""

    hosts: tuple[Host, ...]
    user: str
    database: str
    parameters: Mapping[str, str] = field(repr=False)

    @classmethod
    def load(cls, text: str, environment: Mapping[str, str], password: str | None = None) -> Self:
        """Resolve a connection string. ``password`` overrides all others. Raises :class:`ConfigurationError`."""
        given, is_full_url = parse(text)
        defaults = _defaults(given, environment)
        if is_full_url and "service" not in given:
            _refuse_redirection(given, defaults)
            _keep_tls(given, defaults)
        parameters = {name: value for name, value in (defaults | given).items() if value}
        if password:
            add(parameters, "password", password)
        parameters["sslmode"] = _ssl_mode(parameters)
        if parameters.get("sslsni") == "0" and parameters["sslmode"] == "verify-full":
            raise ConfigurationError("sslsni=0 is not supported with sslmode=verify-full")
        hosts, user = _hosts(parameters), parameters.get("user") or _system_user()
        return cls(hosts, user, parameters.get("dbname", user), parameters)

    def password(self, host: Host) -> str:
        """Return the password for a server, reading the password file if needed. Raises :class:`ConfigurationError`."""
        if password := self.parameters.get("password"):
            return password
        path = self.parameters.get("passfile") or user_file(".pgpass", "pgpass.conf")
        names = [host.name, "localhost"] if host.name in _SOCKET_FOLDERS else [host.name]
        return find_password(Path(path), names, host.port, self.database, self.user)

    def __str__(self) -> str:
        return _encodable(f"the PostgreSQL database {self.database} at {','.join(map(str, self.hosts))}")


def _encodable(text: str) -> str:
    return text.encode(errors="backslashreplace").decode()


def user_file(name: str, on_windows: str = "") -> Path:
    """Return the path of one of libpq's files in the home directory."""
    if os.name == "nt":
        return Path(os.environ.get("APPDATA", ""), "postgresql", on_windows or Path(name).name)
    return Path(os.path.expanduser("~"), name)


def _system_user() -> str:
    try:
        return getpass.getuser()
    except (OSError, KeyError, ImportError):
        raise ConfigurationError("user is missing, and the operating system has no name for this user") from None


def _defaults(given: Mapping[str, str], environment: Mapping[str, str]) -> dict[str, str]:
    """Return the parameters that the service or a variable sets, and the connection string does not."""
    found: dict[str, str] = {}
    if service := given.get("service", environment.get("PGSERVICE")):
        own = Path(environment.get("PGSERVICEFILE") or user_file(".pg_service.conf"))
        shared = Path(environment.get("PGSYSCONFDIR") or "/etc/postgresql-common", "pg_service.conf")
        found = {name: value for name, value in find_service(service, [own, shared]).items() if name not in given}
    for name, (variable, *_) in PARAMETERS.items():
        # An env file from Windows leaves a CR.
        if name not in given and name not in found and (value := environment.get(variable, "").rstrip("\r")):
            add(found, name, value, source=variable)
    if environment.get("PGREQUIRESSL", "").startswith("1") and "sslmode" not in given:
        found.setdefault("sslmode", "require")
    for name, variable in SESSION_VARIABLES.items():
        value = environment.get(variable, "").rstrip("\r")
        if value.lower() != "default":
            found[name] = value
    return found


def _refuse_redirection(given: Mapping[str, str], defaults: Mapping[str, str]) -> None:
    """Raise if a default would point ``postgresql://user@host`` at other data.

    libpq applies such a default, and releases up to 0.12.0 did not. So either choice would be wrong for some nodes.
    """
    implied = {"hostaddr": given["host"], "port": "5432", "dbname": given["user"]}
    conflicts = [name for name, value in implied.items() if defaults.get(name, value) != value]
    if _SEARCH_PATH.search(defaults.get("options", "")):
        conflicts.append("options")
    if conflicts:
        name = conflicts[0]
        setting = "a search_path" if name == "options" else f"another {name}"
        raise ConfigurationError(
            f"{PARAMETERS[name].variable} or the service in PGSERVICE sets {setting}, which the URL does not name: "
            f"put {name} into the URL, or unset the variable"
        )


def _keep_tls(given: Mapping[str, str], defaults: dict[str, str]) -> None:
    """Remove a default that would weaken the TLS of ``postgresql://user@host``."""
    if "sslmode" in defaults and SSL_MODES.index(defaults["sslmode"]) < SSL_MODES.index(_ssl_mode(given)):
        del defaults["sslmode"]
        _log.warning(
            "sslmode from the environment would weaken TLS, and is not applied: to use it, put it into the URL"
        )


def _ssl_mode(parameters: Mapping[str, str]) -> str:
    """Return the effective mode. Unlike in libpq, naming a certificate or a revocation list makes TLS mandatory."""
    mode = parameters.get("sslmode", "verify-full" if parameters.get("sslrootcert") else "prefer")
    if mode == "disable":
        return mode
    if any(map(parameters.get, ("sslrootcert", "sslcrl", "sslcrldir"))):
        return max(mode, "verify-ca", key=SSL_MODES.index)
    if parameters.get("sslcert") or parameters.get("sslnegotiation") == "direct":
        return max(mode, "require", key=SSL_MODES.index)
    return mode


def _hosts(parameters: Mapping[str, str]) -> tuple[Host, ...]:
    names, addresses, ports = (
        [item.strip() for item in parameters.get(name, "").split(",")] for name in ("host", "hostaddr", "port")
    )
    count = len(addresses if "hostaddr" in parameters else names)
    if "host" in parameters and len(names) != count:
        raise ConfigurationError(f"host has {len(names)} items, but hostaddr has {count}")
    if len(ports) not in (1, count):
        raise ConfigurationError(f"port has {len(ports)} items, but host has {count}")
    if any(int(port or 0) > 65_535 for port in ports):
        raise ConfigurationError("port must be at most 65535")
    default = next(filter(os.path.isdir, _SOCKET_FOLDERS if os.name == "posix" else ()), "localhost")
    items = zip(*(one * (count // len(one)) for one in (names, ports, addresses)), strict=True)
    return tuple(Host(name or address or default, int(port or 0) or 5432, address) for name, port, address in items)


def _lines(path: Path) -> Iterator[tuple[int, str]]:
    """Yield the lines that are neither empty nor comments, with their numbers."""
    try:
        text = path.read_bytes().decode("utf-8-sig", "surrogateescape")
    except OSError as error:
        raise ConfigurationError(f"cannot read {path}: {error.strerror}") from None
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
    missing = f"{' or '.join(hosts)}:{port}:{database}:{user}"
    raise ConfigurationError(_encodable(f"{path} has no entry for {missing}{malformed}"))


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
    name, equals, value = (part.strip(whitespace) for part in line.partition("="))
    if not equals:
        raise ConfigurationError("keyword=value is expected")
    if name == "service":
        raise ConfigurationError("a service cannot refer to another one")
    if name in parameters:  # libpq would use the first, where a connection string uses the last
        raise ConfigurationError(f"{name} is set twice")
    add(parameters, name, value)
