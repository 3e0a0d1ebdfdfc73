"""The argparse entry point for the ``orbit-net`` commands that work without the ``cli`` extra installed."""

from __future__ import annotations

import argparse
import sys
from importlib import import_module
from typing import TYPE_CHECKING

import orbit_net
from orbit_net._base.extras import install_command
from orbit_net._tools.cli.application import COMMANDS, with_double_dashes
from orbit_net._tools.cli.failure import report

if TYPE_CHECKING:
    from collections.abc import Sequence


def run(arguments: Sequence[str]) -> int:
    """Run a command and return its exit status. Raises SystemExit for usage errors and for ``--help``."""
    named = COMMANDS.get(arguments[0]) if arguments else None
    parser = argparse.ArgumentParser(prog="orbit-net", description="Tools of orbit_net.", epilog=_others())
    parser.add_argument("--version", action="version", version=f"orbit-net {orbit_net.__version__}")
    commands = parser.add_subparsers(required=True, metavar="COMMAND")
    for command in COMMANDS.values() if named is None else [named]:
        if command.is_plain:
            import_module(command.module).add_to(commands)
    if named is not None:
        names = {name for action in options_of(arguments[0]) for name in action.option_strings}
        arguments = with_double_dashes(arguments, names)
    try:
        options = parser.parse_args(arguments)
    except SystemExit as ending:
        raise SystemExit(named.usage_status if named and ending.code == 2 else ending.code) from None
    try:
        status: int = options.run(options)
        sys.stdout.flush()  # flush here, where a broken pipe is handled
    except KeyboardInterrupt:
        return 130
    except Exception as error:  # noqa: BLE001 - report() re-raises internal errors
        return report(error)
    return status


def options_of(name: str) -> list[argparse.Action]:
    """Return a command's options, without ``--help``. Only completion and long options with one dash need them."""
    commands = argparse.ArgumentParser().add_subparsers()
    import_module(COMMANDS[name].module).add_to(commands)
    actions = getattr(commands.choices[name], "_actions", ())  # argparse has no public accessor
    return [action for action in actions if action.option_strings and action.dest != "help"]


def _others() -> str:
    names = ", ".join(name for name, command in COMMANDS.items() if not command.is_plain)
    return f"After {install_command('cli')} there are also: {names}."
