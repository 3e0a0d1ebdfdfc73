"""``orbit-net grpcio-which``: print which implementation ``import grpc`` loads in this environment."""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING

import orbit_net
from orbit_net._base.log.escape import printable
from orbit_net._tools.cli.application import COMMANDS

if TYPE_CHECKING:
    import argparse
    from argparse import _SubParsersAction

_DESCRIPTION = """\
Import grpc and show which implementation it is. The exit status is 0 for orbit_net, and 1 for grpcio or for none.
"""


def add_to(commands: _SubParsersAction[argparse.ArgumentParser]) -> None:
    """Add the subcommand to the parser of ``orbit-net``."""
    parser = commands.add_parser("grpcio-which", help=COMMANDS["grpcio-which"].help, description=_DESCRIPTION)
    parser.set_defaults(run=run)


def run(options: argparse.Namespace) -> int:
    """Run the subcommand and return its exit status."""
    from importlib.metadata import distributions  # noqa: PLC0415 - slow to load, and --help loads this module

    try:
        grpc = import_module("grpc")
    except ImportError as error:
        print(printable(f"none: 'import grpc' fails: {error}"))
        return 1
    if grpc.__name__ == "orbit_net.grpcio":
        wheels = [f", installed as grpcio {each.version}" for each in distributions(name="grpcio")]
        print(printable(f"orbit_net {orbit_net.__version__}{''.join(wheels[:1])}"))
        return 0
    version = getattr(grpc, "__version__", None)
    print(printable(f"grpcio {version} in {grpc.__path__[0]}" if version else f"none: {grpc!r} is not grpcio"))
    return 1
