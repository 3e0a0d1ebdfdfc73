"""``orbit-net config``: validate a node's configuration, and show its effective values."""

import json as json_format
import os
import re
import sys
from collections.abc import Iterator, Mapping
from dataclasses import replace
from enum import Enum
from pathlib import Path
from typing import Annotated, Any

import typer

from orbit_net._base.switches import FILE_VARIABLE, check_load_control
from orbit_net._orbit_node.node.configuration.keys import KEYS, PEERS, Key
from orbit_net._orbit_node.node.configuration.kinds import FilePath
from orbit_net._orbit_node.node.configuration.sources import Setting, Settings, read_settings
from orbit_net._orbit_node.node.configuration.unused import unused_keys, unused_settings
from orbit_net._tools.cli.parameters import Json
from orbit_net._transports.common.auth.cluster_security import check_uses_ca
from orbit_net.errors import ConfigurationError
from orbit_net.net import Credentials
from orbit_net.node import ConfigIssue, ConfigValidationError, NodeConfig

app = typer.Typer(no_args_is_help=True)

_HIDDEN = "***"
_BARE = re.compile(r"[\w-]+", re.ASCII)

File = Annotated[Path, typer.Argument(metavar="FILE", help="The configuration of a node, in TOML.")]
AnyFile = Annotated[
    Path | None,
    typer.Argument(
        metavar="FILE", envvar=FILE_VARIABLE, show_default=False, help="The configuration of a node, in TOML."
    ),
]


@app.command()
def check(file: File, *, json: Json = False) -> int:
    """Validate a configuration. Prints every error with its line, and exits with 1 if there are any.

    Environment variables are applied, and certificates and keys are loaded.

    Example::

      orbit-net config check a.toml
    """
    try:
        settings = read_settings(file, os.environ, {})
        issues = (*settings.mistakes, *_unreadable(settings), *_invalid_switches())
        config = NodeConfig.of(replace(settings, mistakes=issues))
        _check_certificates(config)
        _check_ca(config)
    except ConfigValidationError as error:
        if not json:
            raise
        mistakes = [{"key": one.key, "place": one.place, "text": one.text} for one in error.mistakes]
        print(json_format.dumps({"valid": False, "mistakes": mistakes}, indent=2))
        return 1
    for text in (*unused_keys(settings), *unused_settings(config, serves_keyspace=config.has_raft)):
        print(f"warning: {text}", file=sys.stderr)
    print(json_format.dumps({"valid": True, "mistakes": []}, indent=2) if json else f"{file}: valid")
    return 0


def _check_ca(config: NodeConfig) -> None:
    try:
        check_uses_ca(config.security)
    except ConfigurationError as error:
        raise ConfigValidationError([ConfigIssue("security.ca", str(error))]) from None


def _invalid_switches() -> Iterator[ConfigIssue]:
    """Yield an error for a variable that is no key, but would keep the node from starting."""
    try:
        check_load_control()
    except ConfigurationError as error:
        yield ConfigIssue("ORBIT_NET_LOAD_CONTROL", str(error), "$ORBIT_NET_LOAD_CONTROL")


def _unreadable(settings: Settings) -> Iterator[ConfigIssue]:
    """Yield an error for each certificate or key file that cannot be opened."""
    for name, setting in settings.keys.items():
        # The data folder is created at the first start. PEM text is no path, and must not be printed.
        if isinstance(KEYS[name].kind, FilePath) and name != "node.data" and "-----" not in (setting.value or "-----"):
            try:
                Path(setting.value).open("rb").close()
            except OSError as error:
                text = f"{name}: cannot read {setting.value}: {error.strerror}"
                yield ConfigIssue(name, text, setting.place)


def _check_certificates(config: NodeConfig) -> None:
    """Load certificates and keys as the node would. Raises :class:`ConfigValidationError`."""
    mistakes = []
    for section in ("security", "directory"):
        try:
            if tls := getattr(getattr(config, section), "tls", None):
                Credentials.for_client(tls)
                if section == "security":
                    Credentials(tls, server=True)
        except ConfigurationError as error:
            mistakes.append(ConfigIssue(section, f"{section}: {error}"))
    if mistakes:
        raise ConfigValidationError(mistakes)


@app.command()
def show(file: AnyFile = None, *, json: Json = False) -> None:
    """Print a node's effective configuration, and the source of each value: file, variable or default.

    The output is itself a valid configuration. Secrets are redacted.

    Example::

      orbit-net config show a.toml
    """
    settings = read_settings(file, os.environ, {})
    if json:
        rows = [
            {"key": name, "value": _shown(KEYS[name], one), "from": one.place, "overruled": list(one.overruled)}
            for name, one in settings.keys.items()
        ]
        print(json_format.dumps(rows, indent=2))
    else:
        print("\n".join(_lines(settings.keys)))
    NodeConfig.of(settings)  # raises if the configuration is invalid


def _shown(key: Key, setting: Setting) -> Any:
    return _HIDDEN if key.secret and setting.value else _plain(setting.value)


def _plain(value: Any) -> Any:
    if isinstance(value, Enum):
        return value.name
    return dict(value) if isinstance(value, Mapping) else list(value) if isinstance(value, tuple) else value


def _lines(settings: Mapping[str, Setting]) -> Iterator[str]:
    """Yield the lines of a TOML file, each with its source as a comment."""
    section = None
    # TOML requires top-level keys before the first section.
    for name in sorted(settings, key=lambda name: name != PEERS):
        of, _, last = name.rpartition(".")
        if of != section and of:
            yield f"\n[{of}]"
        section = of
        setting = settings[name]
        value = _shown(KEYS[name], setting)
        text = f"# {last} is not set" if value is None else f"{last} = {_toml(value)}"
        overruled = f", not {' or '.join(setting.overruled)}" if setting.overruled else ""
        yield text if setting.place == "default" and value is None else f"{text:<47} # {setting.place}{overruled}"


def _toml(value: Any) -> str:
    """Format a value as TOML."""
    if isinstance(value, dict):
        pairs = [f"{name if _BARE.fullmatch(name) else _toml(name)} = {_toml(inner)}" for name, inner in value.items()]
        return f"{{ {', '.join(pairs)} }}" if pairs else "{}"
    if isinstance(value, list):
        return f"[{', '.join(map(_toml, value))}]"
    return json_format.dumps(value, ensure_ascii=False)
