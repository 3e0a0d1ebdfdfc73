"""Command-line options declared once, as dataclass fields, for both typer and argparse.

The commands that containers run as probes use argparse, because typer is slow to import.
"""

from __future__ import annotations

import argparse
from dataclasses import field, fields
from inspect import signature
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, TypeVar

if TYPE_CHECKING:
    from collections.abc import Sequence


Kind = TypeVar("Kind")

_VALUES: Final[dict[Any, dict[str, Any]]] = {
    bool: {"action": "store_true"},
    int: {"type": int},
    float: {"type": float},
    float | None: {"type": float},
    str: {},
    str | None: {},
    Path | None: {"type": Path},
    list[str] | None: {"action": "append"},
}
"""The argparse keywords for each field type."""


def option(default: Any, about: str, *names: str, metavar: str | None = None) -> Any:
    """Return a dataclass field for an option with the help text ``about``. ``names`` default to the field's name."""
    return field(default=default, metadata={"help": about, "names": names, "metavar": metavar})


def names_of(name: str, metadata: Any) -> Sequence[str]:
    """Return the command-line spellings of a field's option."""
    names: Sequence[str] = metadata["names"] or (f"--{name.replace('_', '-')}",)
    return names


def add_options(parser: argparse.ArgumentParser, kind: type[Any]) -> None:
    """Add the options that a dataclass declares to a parser of argparse."""
    types = {name: parameter.annotation for name, parameter in signature(kind, eval_str=True).parameters.items()}
    for one in fields(kind):
        keywords = _VALUES[types[one.name]]
        if one.metadata["metavar"]:
            keywords = keywords | {"metavar": one.metadata["metavar"]}
        names = names_of(one.name, one.metadata)
        parser.add_argument(*names, dest=one.name, default=one.default, help=one.metadata["help"], **keywords)


def options_in(given: argparse.Namespace, kind: type[Kind]) -> Kind:
    """Build the dataclass from argparse's result."""
    return kind(**{one.name: getattr(given, one.name) for one in fields(kind)})  # type: ignore[arg-type]


def output_folder(given: str) -> Path:
    """Convert the argument that names an output directory."""
    if not given:  # it would mean the working directory, and is usually an unset variable
        raise argparse.ArgumentTypeError("the output directory must not be an empty string")
    return Path(given)
