"""The typer application of ``orbit-net``, which imports each command only when it is used."""

from collections.abc import Sequence
from functools import cache
from importlib import import_module
from inspect import Parameter, Signature
from typing import Annotated, Any

import typer
from typer.core import TyperCommand, TyperGroup
from typer.main import get_command, get_group

import orbit_net
from orbit_net._base.extras import install_command
from orbit_net._tools.cli.application import COMMANDS, with_double_dashes
from orbit_net._tools.cli.failure import CommandError, report
from orbit_net._tools.cli.parameters import flat, help_text
from orbit_net._tools.cli.plain import options_of


def run(arguments: Sequence[str]) -> int:
    """Run the command that ``arguments`` name, and return its exit status."""
    try:
        get_command(_application())(list(arguments), prog_name="orbit-net")
    except SystemExit as ending:
        return ending.code if isinstance(ending.code, int) else 0
    except Exception as error:  # noqa: BLE001 - report() re-raises internal errors
        return report(error)
    return 0


def _application() -> typer.Typer:
    # Plain help: importing rich is slow, and its formatting makes the examples hard to copy.
    app = typer.Typer(cls=_CommandGroup, no_args_is_help=True, rich_markup_mode=None, help="Tools of orbit_net.")
    app.callback(context_settings={"help_option_names": ["-h", "--help"]})(_root)
    for name, command in COMMANDS.items():
        app.command(name, help=command.help)(_listed)
    return app


def _listed() -> None:
    """Act as the placeholder of a command that is not loaded."""


def _print_version(is_asked: bool) -> None:
    if is_asked:
        print(f"orbit-net {orbit_net.__version__}")
        raise typer.Exit


def _root(
    *,
    version: Annotated[
        bool, typer.Option("--version", callback=_print_version, is_eager=True, help="Print the version.")
    ] = False,
) -> None:
    """Declare the global options."""


class _CommandGroup(TyperGroup):
    """Lists commands from the table, and imports one only to run or complete it."""

    def resolve_command(self, ctx: Any, args: list[str]) -> Any:
        name, command, rest = super().resolve_command(ctx, args)
        if name in COMMANDS:
            if COMMANDS[name].is_plain and not ctx.resilient_parsing:  # resilient_parsing: shell completion
                raise CommandError(f"no option may precede the command {name}", COMMANDS[name].usage_status)
            command = _outline(name) if COMMANDS[name].is_plain else _loaded(name)
        return name, command, rest


class _Command(TyperCommand):
    """Accepts grpcurl's single-dash spelling of long options, such as ``-plaintext``."""

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        names = {name for parameter in self.params for name in parameter.opts}
        return super().parse_args(ctx, with_double_dashes(args, names))


@cache
def _loaded(name: str) -> Any:
    """Import a command's module and build its command."""
    try:
        module = import_module(COMMANDS[name].module)
    except ModuleNotFoundError as error:  # typer can be installed without the rest of the extra
        raise CommandError(f"the command {name} needs {error.name}: {install_command('cli')}", 1) from None
    app: typer.Typer | None = getattr(module, "app", None)
    if app is not None:
        app.rich_markup_mode = None
        for command in app.registered_commands:
            assert command.callback is not None
            command.cls = _Command
            command.help = command.help or help_text(command.callback)
            command.callback = flat(command.callback)
        return get_group(app)
    app = typer.Typer(add_completion=False, rich_markup_mode=None)
    app.command(name, cls=_Command, help=help_text(module.run))(flat(module.run))
    return get_command(app)


def _outline(name: str) -> Any:
    """Return a placeholder with the options of an argparse command, for shell completion only."""
    parameters = [
        Parameter(
            action.dest,
            Parameter.KEYWORD_ONLY,
            default=None,
            annotation=Annotated[
                bool | None if action.nargs == 0 else str | None, typer.Option(*action.option_strings)
            ],
        )
        for action in options_of(name)
    ]

    def run(**_: Any) -> None:
        """Do nothing; completion never runs the command."""

    run.__annotations__ = {parameter.name: parameter.annotation for parameter in parameters}
    run.__signature__ = Signature(parameters)  # type: ignore[attr-defined]
    app = typer.Typer(add_completion=False, rich_markup_mode=None)
    app.command(name)(run)
    return get_command(app)
