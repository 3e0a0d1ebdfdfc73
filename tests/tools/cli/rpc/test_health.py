"""``orbit-net health``: answers and exit statuses of grpc_health_probe."""

import json
import subprocess
import sys

import pytest

from orbit_net import sync
from orbit_net._tools.cli.rpc import health
from orbit_net.cli import main
from orbit_net.health import GrpcHealthService, HealthRegistry, ServingStatus
from orbit_net.testing import virtual_time
from support.imports import loaded_by_dependencies
from support.settle import stand_still
from support.timeouts import HANG

HEAVY = ["betterproto2", "click", "google", "json", "orbit_net.proto", "orbit_net.server", "pydantic", "rich", "typer"]
"""What would take a probe more time than it has."""
PROGRAM = """
import sys
from orbit_net.cli import main
status = main(sys.argv[1:])
print("loaded:", *sys.modules)
sys.exit(status)
"""


@pytest.fixture(scope="module")
def ours():
    """The target of a server of ours."""
    registry = HealthRegistry()
    registry.set("a.Down", ServingStatus.NOT_SERVING)
    with sync.Server([GrpcHealthService(registry)]) as server:
        [target] = server.listen("127.0.0.1:0")
        yield target


@pytest.fixture(params=["ours", "grpclib", pytest.param("grpcio", marks=pytest.mark.slow)])
def target(request, server_of):
    """The target of a server that serves as a whole, whereas its ``a.Down`` does not."""
    return request.getfixturevalue("ours") if request.param == "ours" else server_of(request.param)


def exit_status(*arguments):
    """Run ``orbit-net``, and return what the shell would see."""
    try:
        return main(arguments)
    except SystemExit as ending:
        return ending.code


@pytest.mark.parametrize(
    ("options", "status", "out", "err"),
    [
        ([], 0, "status: SERVING\n", ""),
        (["--service", "a.Down"], 4, "status: NOT_SERVING\n", ""),
        (["--service", "b.Unknown"], 3, "", "no health status for the service 'b.Unknown'"),
        (["--service", "x" * 300], 3, "", "no health status"),
        (["--nonsense"], 1, "", "unrecognized arguments: --nonsense"),
        (["--max-time", "soon"], 1, "", "invalid float value: 'soon'"),
        (["--key", "k"], 1, "", "--key is a TLS option"),
    ],
    ids=lambda value: "" if isinstance(value, (str, int)) else " ".join(value)[:30],
)
def test_health_command_exits_with_the_codes_of_grpc_health_probe(options, status, out, err, target, capsys):
    assert exit_status("health", "--plaintext", target, *options) == status
    printed = capsys.readouterr()
    assert printed.out == out
    assert err in printed.err
    assert "Traceback" not in printed.err


def test_health_watch_exits_at_max_time_with_the_last_status(target, capsys, monkeypatch):
    watch, show = health._watch, health._print

    async def watch_in_virtual_time(*arguments):
        async with virtual_time(patience=HANG):
            return await watch(*arguments)

    def show_slowly(*arguments):
        stand_still(HANG)
        return show(*arguments)

    monkeypatch.setattr(health, "_watch", watch_in_virtual_time)
    monkeypatch.setattr(health, "_print", show_slowly)
    assert exit_status("health", "--plaintext", target, "--watch", f"--max-time={HANG}", "--service=a.Down") == 4
    printed = capsys.readouterr()
    assert printed.out == "status: NOT_SERVING\n"
    assert "Traceback" not in printed.err


def test_health_command_exits_2_when_the_connection_is_refused(capsys):
    assert main(["health", "--plaintext", "127.0.0.1:1"]) == 2
    assert "Connection refused" in capsys.readouterr().err


def test_health_command_with_json_prints_service_and_status(target, capsys):
    assert main(["health", "--plaintext", target, "--json"]) == 0
    assert json.loads(capsys.readouterr().out) == {"service": "", "status": "SERVING"}


@pytest.mark.slow
def test_health_command_imports_no_heavy_modules(target):
    """It has 0.3 s for everything, Python's start included, and most of them go into loading modules."""
    command = [sys.executable, "-c", PROGRAM, "health", "--plaintext", target]
    done = subprocess.run(command, capture_output=True, text=True, check=True)
    loaded = done.stdout.rpartition("loaded:")[2].split()
    assert [name for name in loaded if name.partition(".")[0] in HEAVY or name in HEAVY] == []
    assert len(set(loaded) - loaded_by_dependencies()) < 260
