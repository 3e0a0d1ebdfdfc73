"""Command lines in the style of grpcurl."""

import pytest

from orbit_net._tools.cli.application import _SWITCHES, COMMANDS, command_first
from orbit_net._tools.cli.command_group import _loaded, _outline
from orbit_net.cli import main
from orbit_net.health import GrpcHealthService, HealthRegistry
from orbit_net.sync import Server


@pytest.mark.parametrize(
    ("line", "printed"),
    [
        ("-plaintext list {}", "library.v1.Library"),
        ("-plaintext -authority describe {} list", "library.v1.Library"),
        ("--plaintext {} describe library.v1.Book", "message Book"),
        ("-plaintext -max-time=60 health {}", "SERVING"),
        ("-plaintext -d {{}} {} grpc.health.v1.Health/Check", "SERVING"),
    ],
)
def test_options_and_a_bare_port_may_precede_the_command(foreign, capsys, line, printed):
    assert main(line.format(foreign[foreign.rindex(":") :]).split()) == 0
    assert printed in capsys.readouterr().out


def test_cli_moves_leading_options_after_the_subcommand_and_before_the_double_dash():
    given = ["-plaintext", "kv", "put", ":1", "--", "-json"]
    assert command_first(given) == ["kv", "put", ":1", "-plaintext", "--", "-json"]


@pytest.mark.slow
def test_table_of_switches_agrees_with_the_options_of_the_commands():
    grpcurl_flags, with_value = set(), set()
    for name, entry in COMMANDS.items():
        group = _outline(name) if entry.is_plain else _loaded(name)
        for command in getattr(group, "commands", {name: group}).values():
            for option in command.params:
                names = {spelling.lstrip("-") for spelling in option.opts if spelling.startswith("-")}
                if not getattr(option, "is_flag", False):
                    with_value |= names
                elif name in ("call", "describe", "health", "list"):
                    grpcurl_flags |= names
    assert grpcurl_flags | {"vv", "format-error", "use-reflection"} == _SWITCHES
    assert not with_value & _SWITCHES


def test_misspelled_command_is_not_taken_for_a_target(capsys):
    assert main(["lst", "localhost:1"]) == 2
    assert "'list'" in capsys.readouterr().err


@pytest.mark.parametrize("command", [["list"], ["health"], ["members", "list"], ["status"]], ids=" ".join)
def test_forgotten_plaintext_option_is_named_in_the_error(foreign, capsys, command):
    assert main([*command, foreign]) != 0
    assert "--plaintext" in "".join(capsys.readouterr())


@pytest.mark.posix("Unix sockets")
def test_unix_option_takes_the_target_as_a_socket_path(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    with Server([GrpcHealthService(HealthRegistry())]) as server:
        server.listen("unix:health.sock")
        assert main(["-plaintext", "-unix", "health.sock", "health"]) == 0
    assert "SERVING" in capsys.readouterr().out


@pytest.mark.parametrize("option", ["-format-error", "-user-agent=a", "-vv"])
def test_unsupported_grpcurl_option_is_named_in_the_error(foreign, capsys, option):
    assert main(["-plaintext=true", "-insecure=false", option, foreign, "list"]) == 2
    assert option.partition("=")[0] in capsys.readouterr().err
