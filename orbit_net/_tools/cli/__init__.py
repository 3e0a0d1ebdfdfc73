"""The ``orbit-net`` command line."""

from __future__ import annotations

import os
import sys
from typing import TYPE_CHECKING

from orbit_net._base.extras import install_command
from orbit_net._base.termination import exit_on_sigterm
from orbit_net._tools.cli.application import COMMANDS, command_first
from orbit_net._tools.cli.encoding import use_utf8_output

if TYPE_CHECKING:
    from collections.abc import Sequence

__all__ = ["main"]


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the command line with ``arguments`` (default: ``sys.argv[1:]``) and return the exit status.

    0 is success, 1 a failure with the reason on standard error, and 2 a usage error (``gen`` and ``codec`` raise it as
    SystemExit). A command's help lists its other statuses.
    """
    if arguments is None:
        exit_on_sigterm()
        _leave_out_directory()
        arguments = sys.argv[1:]
    use_utf8_output()
    arguments = command_first(arguments)
    command = COMMANDS.get(arguments[0]) if arguments else None
    if command is None or not command.is_plain:
        try:
            from orbit_net._tools.cli.command_group import run  # noqa: PLC0415 - it needs the extra, and generators do not
        except ModuleNotFoundError as error:
            if command is not None:
                text = f"orbit-net {arguments[0]}: {error.name} is missing: {install_command('cli')}"
                print(text, file=sys.stderr)
                return 1
        else:
            return run(arguments)
    from orbit_net._tools.cli.plain import run as run_plain  # noqa: PLC0415 - keeps the health probe's start-up fast

    return run_plain(arguments)


def _leave_out_directory() -> None:
    """Remove the working directory, which ``python -m`` adds and others may have written to, from ``sys.path``."""
    try:
        here = os.getcwd()
    except FileNotFoundError:  # the working directory was deleted
        return
    sys.path[:] = [path for path in sys.path if path and os.path.realpath(path) != here]
