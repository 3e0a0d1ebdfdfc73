"""The syntax and the parameters of libpq's connection strings (PostgreSQL manual, "Connection Strings").

This module's error messages never quote a parameter's value. The reason is that a wrongly escaped password can be
split, so that a piece of it is parsed as the value of any other parameter.
"""

from __future__ import annotations

import re
from string import whitespace
from typing import TYPE_CHECKING, Final, NamedTuple
from urllib.parse import unquote

from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator


class Parameter(NamedTuple):
    """A parameter's environment variable, and its supported values as a regular expression and in words."""

    variable: str = ""
    pattern: str = r"[^\0]*"
    allowed: str = "text without NUL characters"


def _choice(variable: str, *values: str, because: str = "") -> Parameter:
    listed = " or ".join(filter(None, (", ".join(values[:-1]), values[-1])))
    return Parameter(variable, "|".join(map(re.escape, values)), f"{listed} ({because})" if because else listed)


def _integer(variable: str = "") -> Parameter:
    return Parameter(variable, r"\s*[-+]?[0-9]{1,9}\s*", "an integer")


SSL_MODES: Final = ("disable", "allow", "prefer", "require", "verify-ca", "verify-full")
"""From the weakest to the strongest."""
_METHOD: Final = "(password|md5|scram-sha-256|none|gss|sspi|oauth)"
PARAMETERS: Final = {
    "host": Parameter("PGHOST"),
    "hostaddr": Parameter("PGHOSTADDR", r"[0-9A-Fa-f.:,]*(%\w+[0-9A-Fa-f.:,]*)*", "numeric IP addresses"),
    "port": Parameter("PGPORT", r" *[0-9]{0,9} *(, *[0-9]{0,9} *)*", "a number, or one for each host"),
    "dbname": Parameter("PGDATABASE"),
    "user": Parameter("PGUSER"),
    "password": Parameter("PGPASSWORD"),
    "passfile": Parameter("PGPASSFILE"),
    "service": Parameter("PGSERVICE"),
    "options": Parameter("PGOPTIONS"),
    "application_name": Parameter("PGAPPNAME"),
    "fallback_application_name": Parameter(),
    "connect_timeout": _integer("PGCONNECT_TIMEOUT"),
    "target_session_attrs": _choice(
        "PGTARGETSESSIONATTRS", "any", "primary", "read-write", because="the state store needs the primary"
    ),
    "keepalives": _integer(),
    "keepalives_idle": _integer(),
    "keepalives_interval": _integer(),
    "keepalives_count": _integer(),
    "tcp_user_timeout": _integer(),
    "sslmode": _choice("PGSSLMODE", *SSL_MODES),
    "sslnegotiation": _choice("PGSSLNEGOTIATION", "postgres", "direct"),
    "sslrootcert": Parameter("PGSSLROOTCERT"),
    "sslcrl": Parameter("PGSSLCRL"),
    "sslcrldir": Parameter("PGSSLCRLDIR"),
    "sslcert": Parameter("PGSSLCERT"),
    "sslkey": Parameter("PGSSLKEY"),
    "sslpassword": Parameter(),
    "sslcertmode": _choice("PGSSLCERTMODE", "disable", "allow", because="require is not supported"),
    "sslsni": _choice("PGSSLSNI", "0", "1"),
    "ssl_min_protocol_version": Parameter("PGSSLMINPROTOCOLVERSION", r"(?i:TLSv1(\.[123])?)?", "TLSv1 to TLSv1.3"),
    "ssl_max_protocol_version": Parameter("PGSSLMAXPROTOCOLVERSION", r"(?i:TLSv1\.[23])?", "TLSv1.2 or TLSv1.3"),
    "channel_binding": _choice("PGCHANNELBINDING", "disable", "prefer", "require"),
    "require_auth": Parameter(
        "PGREQUIREAUTH",
        f"({_METHOD}(,{_METHOD})*|!{_METHOD}(,!{_METHOD})*)?",
        "a list of password, md5, scram-sha-256 and none, all or none of them negated with '!'",
    ),
    "requirepeer": Parameter("PGREQUIREPEER"),
    "gssencmode": _choice("PGGSSENCMODE", "disable", "prefer", because="GSSAPI is not supported"),
    "min_protocol_version": _choice("PGMINPROTOCOLVERSION", "3.0"),
    "replication": _choice("", "false", "off", "no", "0"),
    # These have no effect: the store uses UTF-8, one primary and protocol 3.0, and neither compression nor GSSAPI.
    **dict.fromkeys(("client_encoding", "load_balance_hosts", "max_protocol_version", "sslcompression"), Parameter()),
    **dict.fromkeys(("krbsrvname", "gsslib", "gssdelegation"), Parameter()),
    # Not libpq's: Supabase marks the URLs of its pooler with them.
    **dict.fromkeys(("pgbouncer", "supa"), Parameter()),
}
SESSION_VARIABLES: Final = {"TimeZone": "PGTZ", "DateStyle": "PGDATESTYLE"}
"""The server's settings that libpq takes from a variable. A connection string has no parameters for them."""
_ALIASES: Final = {("ssl", "true"): "require", ("requiressl", "1"): "require", ("requiressl", "0"): "prefer"}
"""Other spellings of ``sslmode``."""

_URL: Final = re.compile(r"postgres(?:ql)?://([^/?]*)/?([^?]*)\??(.*)", re.IGNORECASE | re.DOTALL)
_HOST: Final = re.compile(r"(?:\[([^\]]+)\]|([^:\[\]]*))(?::([0-9]*))?")
_PAIR: Final = re.compile(r"([^\s=]+)\s*=\s*(?:'((?:\\.|[^\\'])*)'|(?!')((?:\\.|[^\\\s])*))\s*", re.DOTALL | re.ASCII)
_SWALLOWED: Final = re.compile(r"(?:=\s+|;)(\w+)=")
_ESCAPE: Final = "percent-encode special characters in the user name and password"


class ConnectionString(NamedTuple):
    """The parameters of a connection string. ``is_full_url`` means that it starts ``postgresql://user@host``."""

    parameters: dict[str, str]
    is_full_url: bool


def parse(text: str) -> ConnectionString:
    """Parse a URL or a keyword/value string. Raises :class:`ConfigurationError` with the cause."""
    text = text.strip(whitespace)
    if url := _URL.fullmatch(re.sub(r"[\t\r\n]", "", text)):
        return _parse_url(*url.groups())
    if driver := re.match(r"postgres(?:ql)?(\+\w+)://", text):
        raise ConfigurationError(f"it does not start with postgresql://; remove SQLAlchemy's {driver[1]}")
    if re.match(r"[\w+:]+://", text) or "=" not in text:
        raise ConfigurationError("it neither starts with postgresql:// nor consists of keyword=value pairs")
    parameters: dict[str, str] = {}
    _add_all(parameters, _pairs(text))
    return ConnectionString(parameters, is_full_url=False)


def _pairs(text: str) -> Iterator[tuple[str, str]]:
    position = 0
    while position < len(text):
        if (pair := _PAIR.match(text, position)) is None:
            raise ConfigurationError(
                f"keyword=value is expected at character {position + 1}: put single quotes around a value with spaces"
            )
        # libpq would take the next setting for part of this value: it would be lost, and a password might be shown.
        if (swallowed := _SWALLOWED.search(text, pair.end(1), pair.end(3))) and swallowed[1].lower() in PARAMETERS:
            raise ConfigurationError(
                f"{swallowed[1]} is part of the value before it: separate settings with spaces, and write '' for an "
                "empty value"
            )
        position = pair.end()
        yield pair[1], unescape(pair[2] or pair[3] or "")


def _parse_url(authority: str, path: str, query: str) -> ConnectionString:
    credentials, _, servers = authority.rpartition("@")
    user, _, password = credentials.partition(":")
    hosts = [host for server in servers.split(",") if (host := _HOST.fullmatch(server))]
    # An unescaped "/" or "?" in the password would move its rest into parts that messages show.
    if "@" in path or "#" in servers + path + query:
        raise ConfigurationError(f"there is an '@' or '#' after the host: {_ESCAPE}")
    if len(hosts) <= servers.count(","):
        raise ConfigurationError(f"a host or port is invalid: put an IPv6 address in brackets, and {_ESCAPE}")
    names, ports = ",".join(host[1] or host[2] for host in hosts), ",".join(host[3] or "" for host in hosts)
    parameters: dict[str, str] = {}
    for name, value in {"user": user, "password": password, "host": names, "port": ports, "dbname": path}.items():
        if value:
            add(parameters, name, _decoded(value))
    pairs = [pair.partition("=") for pair in query.split("&") if pair]
    given = [(unquote(name), _decoded(value)) for name, _, value in pairs if value or name not in parameters]
    _add_all(parameters, given, may_be_secret="@" in query)
    return ConnectionString(parameters, is_full_url=bool(user and parameters.get("host")))


def _decoded(text: str) -> str:
    return unquote(text, errors="surrogateescape")


def raw(text: str) -> bytes:
    """Return the bytes that a value was given as. To libpq, names and passwords need not be UTF-8."""
    return text.encode(errors="surrogateescape")


def _add_all(parameters: dict[str, str], pairs: Iterable[tuple[str, str]], *, may_be_secret: bool = False) -> None:
    for name, value in pairs:
        add(parameters, name, value, may_be_secret=may_be_secret)
        may_be_secret = may_be_secret or name.endswith("password")


def unescape(text: str) -> str:
    """Remove the backslash from each escaped character."""
    return re.sub(r"\\(.)", r"\1", text, flags=re.DOTALL)


def add(parameters: dict[str, str], name: str, value: str, *, source: str = "", may_be_secret: bool = False) -> None:
    """Validate a parameter and add it. ``source`` is what an error calls it, by default its name."""
    if (name, value) in _ALIASES:
        # An alias must not weaken an sslmode beside it.
        parameters["sslmode"] = max(parameters.get("sslmode", "disable"), _ALIASES[name, value], key=SSL_MODES.index)
        return
    if name not in PARAMETERS:
        if may_be_secret or not re.fullmatch(r"\w{1,40}", name):
            raise ConfigurationError("a parameter is not supported, or a password is not quoted or percent-encoded")
        raise ConfigurationError(f"the parameter {name} is not supported")
    if not re.fullmatch(PARAMETERS[name].pattern, value):
        raise ConfigurationError(f"{source or name} must be {PARAMETERS[name].allowed}")
    parameters[name] = value
