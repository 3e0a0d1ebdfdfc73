"""The frame of the command line: what is listed, what is loaded, and how a mistake is told."""

import os
import subprocess
import sys
import types
from pathlib import Path

import pytest
import typer

from orbit_net._tools.cli import command_group
from orbit_net._tools.cli.application import COMMANDS, Command
from orbit_net._tools.cli.connection import ConnectionOptions
from orbit_net._tools.cli.failure import Failure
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


def test_all_commands_are_listed(capsys):
    """``--help`` has a line for each, and has loaded none."""
    assert main(["--help"]) == 0
    printed = capsys.readouterr().out
    for name, command in COMMANDS.items():
        assert f"  {name} " in printed
        assert command.help[:40] in printed


def test_the_version(capsys):
    """``--version`` needs no command."""
    assert main(["--version"]) == 0
    assert capsys.readouterr().out.startswith("orbit-net ")


def test_an_unknown_command_names_the_nearest(capsys):
    """Exit status 2, and a suggestion."""
    assert main(["healt"]) == 2
    assert "Did you mean 'health'?" in capsys.readouterr().err


def test_nothing_before_a_plain_command(capsys):
    """A probe that was not run has not succeeded."""
    assert main(["--", "health", "localhost:1"]) == 1
    assert "no option may precede the command health" in capsys.readouterr().err


@pytest.mark.slow
def test_without_the_extra():
    """Some commands work without typer; of the others, one line says what to install."""
    done = without_typer("--help")
    assert (done.returncode, done.stderr) == (0, "")
    assert "health" in done.stdout
    others = [name for name, one in COMMANDS.items() if not one.is_plain]
    for name in others:
        done = without_typer(name)
        assert (done.returncode, done.stdout) == (1, "")
        assert done.stderr == f"orbit-net {name}: typer is missing: pip install '/path/to/orbit_net[cli]'\n"


def test_a_dataclass_stands_for_its_options(command, capsys):
    """So all commands have the same options for the connection; the docstring is the help, examples as they stand."""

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


def test_a_command_with_commands(command, capsys):
    """A module with an app has several, with the same conveniences."""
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
        (Failure("no such thing\x1b[2J", 9), 9, "orbit-net: no such thing\\x1b[2J\n"),
        (ConfigurationError("a bad one"), 1, "orbit-net: a bad one\n"),
        (RpcError(Status.NOT_FOUND, "nobody"), 69, "ERROR:\n  Code: NotFound\n  Message: nobody\n"),
        (ExceptionGroup("", [ExceptionGroup("", [Failure("inside")])]), 1, "orbit-net: inside\n"),
    ],
    ids=lambda value: type(value).__name__,
)
def test_what_ends_a_command(error, status, text, command, capsys):
    """Lines on standard error that no terminal obeys, and an exit status; no traceback."""

    def run() -> None:
        raise error

    command(run)
    assert main(["try"]) == status
    assert capsys.readouterr() == ("", text)


def test_an_error_of_the_program_is_raised(command):
    """What is nobody's mistake but ours keeps its traceback."""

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
def test_completion(words, expected):
    """A shell is told the names of commands and of their options."""
    variables = {"COMP_WORDS": " ".join(["orbit-net", *words]), "COMP_CWORD": str(len(words))}
    assert asked_by_a_shell(_ORBIT_NET_COMPLETE="complete_bash", **variables).split() == expected


@pytest.mark.slow
@pytest.mark.parametrize("shell", ["bash", "zsh", "fish"])
def test_the_script_of_a_shell(shell):
    """That is what ``--install-completion`` installs."""
    assert "_ORBIT_NET_COMPLETE=complete" in asked_by_a_shell(_ORBIT_NET_COMPLETE=f"source_{shell}")
