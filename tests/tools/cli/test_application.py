"""The command line application: help, option parsing, errors and completion."""

import os
import re
import subprocess
import sys
import types
from pathlib import Path

import pytest
import typer

from orbit_net._tools.cli import command_group
from orbit_net._tools.cli.application import COMMANDS, Command
from orbit_net._tools.cli.connection import ConnectionOptions
from orbit_net._tools.cli.failure import CommandError
from orbit_net.cli import main
from orbit_net.errors import ConfigurationError, RpcError
from orbit_net.status import Status

WITHOUT = """
import sys
sys.modules["typer"] = None
from orbit_net.cli import main
sys.exit(main(sys.argv[1:]))
"""


@pytest.fixture
def command(monkeypatch):
    """Give a function that makes a module of a function, or of an app, the command ``try``."""

    def install(run=None, app=None):
        module = types.ModuleType("tried_command")
        module.run = run
        if app is not None:
            module.app = app
        monkeypatch.setitem(sys.modules, "tried_command", module)
        monkeypatch.setitem(COMMANDS, "try", Command("tried_command", "try something"))
        command_group._loaded.cache_clear()

    return install


def without_typer(*arguments):
    """Run ``orbit-net`` in a process that has no typer."""
    command = [sys.executable, "-c", WITHOUT, *arguments]
    return subprocess.run(command, capture_output=True, text=True, check=False)


def test_help_lists_every_command(capsys):
    assert main(["--help"]) == 0
    printed = capsys.readouterr().out
    for name, command in COMMANDS.items():
        assert f"  {name} " in printed
        assert command.help[:40] in printed


def test_version_flag_prints_the_version(capsys):
    assert main(["--version"]) == 0
    assert capsys.readouterr().out.startswith("orbit-net ")


def test_unknown_command_exits_2_with_a_suggestion(capsys):
    assert main(["healt"]) == 2
    assert "Did you mean 'health'?" in capsys.readouterr().err


def test_option_before_the_health_command_exits_1(capsys):
    """A probe that was not run has not succeeded."""
    assert main(["--", "health", "localhost:1"]) == 1
    assert "no option may precede the command health" in capsys.readouterr().err


@pytest.mark.release
def test_without_typer_help_works_and_other_commands_say_what_to_install():
    done = without_typer("--help")
    assert (done.returncode, done.stderr) == (0, "")
    assert "health" in done.stdout
    others = [name for name, one in COMMANDS.items() if not one.is_plain]
    for name in others:
        done = without_typer(name)
        assert (done.returncode, done.stdout) == (1, "")
        assert re.fullmatch(rf"orbit-net {name}: typer .*pip install .*\[cli\].*\n", done.stderr)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "missing"),
    [("call", "google.rpc"), ("list", "google.protobuf"), ("bench", "rich"), ("status", "rich")],
)
def test_command_without_another_package_of_the_extra_says_what_to_install(name, missing):
    command = [sys.executable, "-c", WITHOUT.replace("typer", missing), name]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout) == (1, "")
    assert re.fullmatch(rf"orbit-net: the command {name} needs {missing}.*pip install .*\[cli\].*\n", done.stderr)


def test_dataclass_parameter_expands_into_command_line_options(command, capsys):
    def run(target: str, connection: ConnectionOptions, *, much: int = 1) -> int:
        """Try it.

        Example::

            orbit-net try here
            orbit-net try there
        """
        assert connection == ConnectionOptions(plaintext=True, header=["a: b"], key=Path("k"), max_time=2.5)
        assert target == "here"
        return much

    command(run)
    assert main(["try", "here", "--plaintext", "-H", "a: b", "--key=k", "--max-time", "2.5", "--much", "7"]) == 7
    assert main(["try", "--help"]) == 0
    printed = capsys.readouterr().out
    assert "  Example:\n\n      orbit-net try here\n      orbit-net try there\n" in printed
    assert "--connect-timeout" in printed


def test_subcommands_get_shared_options_and_help(command, capsys):
    app = typer.Typer()

    @app.command()
    def get(connection: ConnectionOptions) -> None:
        """Get it."""
        print(connection.insecure)

    command(app=app)
    assert main(["try", "get", "--insecure"]) == 0
    assert capsys.readouterr().out == "True\n"
    assert main(["try", "--help"]) == 0
    assert "Get it." in capsys.readouterr().out


@pytest.mark.parametrize(
    ("error", "status", "text"),
    [
        (CommandError("no such thing\x1b[2J", 9), 9, "orbit-net: no such thing\\x1b[2J\n"),
        (ConfigurationError("a bad one"), 1, "orbit-net: a bad one\n"),
        (RpcError(Status.NOT_FOUND, "nobody"), 69, "ERROR:\n  Code: NotFound\n  Message: nobody\n"),
        (ExceptionGroup("", [ExceptionGroup("", [CommandError("inside")])]), 1, "orbit-net: inside\n"),
    ],
    ids=lambda value: type(value).__name__,
)
def test_expected_error_ends_a_command_with_escaped_text_and_an_exit_status(error, status, text, command, capsys):
    def run() -> None:
        raise error

    command(run)
    assert main(["try"]) == status
    assert capsys.readouterr() == ("", text)


def test_unexpected_exception_in_a_command_propagates(command):
    def run() -> None:
        raise ZeroDivisionError

    command(run)
    with pytest.raises(ZeroDivisionError):
        main(["try"])


def asked_by_a_shell(**variables):
    """Return what ``orbit-net`` answers the completion of a shell."""
    program = "import sys; from orbit_net.cli import main; sys.exit(main([]))"
    env = {**os.environ, **variables}
    command = [sys.executable, "-c", program]
    return subprocess.run(command, env=env, capture_output=True, text=True, check=True).stdout


@pytest.mark.slow
@pytest.mark.parametrize(
    ("words", "expected"),
    [
        (["hea"], ["health"]),
        (["call", "--pl"], ["--plaintext"]),
        (["health", "--plaintext", "--w"], ["--watch"]),
        (["gen", "--pru"], ["--prune"]),
    ],
    ids=" ".join,
)
def test_shell_completion_offers_commands_and_options(words, expected):
    variables = {"COMP_WORDS": " ".join(["orbit-net", *words]), "COMP_CWORD": str(len(words))}
    assert asked_by_a_shell(_ORBIT_NET_COMPLETE="complete_bash", **variables).split() == expected


@pytest.mark.slow
@pytest.mark.parametrize("shell", ["bash", "zsh", "fish"])
def test_completion_script_is_generated_for_each_shell(shell):
    assert "_ORBIT_NET_COMPLETE=complete" in asked_by_a_shell(_ORBIT_NET_COMPLETE=f"source_{shell}")


def test_missing_argument_is_a_usage_error(capsys):
    """typer before 0.18 passes None for it with click 8.3. ``make oldest`` runs this with the oldest allowed typer."""
    assert main(["call"]) == 2
    assert "missing argument" in capsys.readouterr().err.lower()


def test_state_commands_start_without_importing_orbit_node():
    """That would double the time of ``state show`` and ``state list``."""
    program = "import sys, orbit_net._tools.cli.actors.state; sys.exit('orbit_net.node' in sys.modules)"
    assert subprocess.run([sys.executable, "-c", program], check=False).returncode == 0
