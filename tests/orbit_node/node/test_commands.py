"""The commands of a node: ``serve``, ``config`` and ``tx``."""

import io
import json
import os
import signal
import socket
import subprocess
import sys
import threading
import tomllib
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import NamedTuple

import anyio
import pytest
from anyio.from_thread import start_blocking_portal

from orbit_net._base.log.escape import printable
from orbit_net._orbit_node.node.configuration.keys import KEYS
from orbit_net._tools.cli.node.program import notify, watchdog_pause
from orbit_net._tools.cli.node.reloader import changes, run_reloading
from orbit_net.cli import main
from orbit_net.errors import InvocationFailed
from orbit_net.model import NodeId
from orbit_net.node import NodeConfig, OrbitNode
from orbit_net.transactions import TransactionId, TransactionOperation
from support.bank_node import Counter, Purse, purse
from support.timeouts import HANG

pytestmark = pytest.mark.once

ROOT = Path(__file__).parents[3]


# --- tx ----------------------------------------------------------------------------------------------


class Operated(NamedTuple):
    """A node that answers operators; ``prepare(actor, identity)`` gives it one more transaction in doubt."""

    address: str
    identities: list
    prepare: Callable


class Parrot:
    """Says what it is told."""

    def __init__(self, reference):
        pass

    async def say(self, text: str) -> str:
        """Say it."""
        return text

    async def complain(self, text: str) -> None:
        """Fail with it."""
        raise InvocationFailed(text)

    async def hang(self) -> None:
        """Never return."""
        await anyio.sleep_forever()


@pytest.fixture(scope="module")
def operated():
    """A node in another thread, with two transactions in doubt; gives its address and their ids."""
    node = OrbitNode(NodeConfig.load(environment={}, node={"name": "a", "listen": "127.0.0.1:0", "data": ":memory:"}))
    node.register_participant("Purse", Purse())
    node.register(Counter)
    node.register(Parrot)
    identities = [TransactionId(f"{n}f2a0000-0000-4000-8000-000000000000", NodeId("lost"), n) for n in (3, 4)]

    async def promise(actor, identity):
        await node.transactions.participants.prepare(actor, identity, [TransactionOperation("1", actor, "x", -10)])

    with start_blocking_portal() as portal, portal.wrap_async_context_manager(node):
        for identity in identities:
            portal.call(promise, purse(f"ann-{identity.created_at}"), identity)
        yield Operated(node.address, [identity.id for identity in identities], partial(portal.call, promise))


def test_tx_command_lists_shows_and_resolves_in_doubt_transactions(operated, capsys):
    address, [first, second], _ = operated
    assert main(["tx", "list", "--plaintext", address, "--in-doubt"]) == 0
    heading, one, other = capsys.readouterr().out.splitlines()
    assert heading.split() == ["ID", "AGE", "PART", "PHASE", "COORDINATOR", "ACTORS"]
    assert (one.split()[0], other.split()[0]) == (first, second)
    assert one.endswith(" participant  in doubt              lost          Purse/ann-3")

    assert main(["tx", "show", "--plaintext", address, "3f2a"]) == 0
    shown = capsys.readouterr().out.splitlines()
    assert shown[0] == f"transaction {first}, coordinated by lost"
    assert shown[-1] == "    Purse/ann-3"

    assert main(["tx", "resolve", "--plaintext", address, "3f2a", "--abort"]) == 0
    assert capsys.readouterr().out == f"{first} is aborted for Purse/ann-3\n"
    assert main(["tx", "list", "--plaintext", address, "--json"]) == 0
    [left] = json.loads(capsys.readouterr().out)
    assert (left["transaction_id"], left["role"], left["actors"]) == (second, "participant", ["Purse/ann-4"])


@pytest.mark.slow
def test_tx_command_finds_a_transaction_beyond_the_first_page(operated, capsys, monkeypatch):
    monkeypatch.setattr("orbit_net._operations.transactions._MAX_TRANSACTIONS", 1)
    for number in (8, 9):
        identity = TransactionId(f"{number}f2a0000-0000-4000-8000-000000000000", NodeId("lost"), number)
        operated.prepare(purse(f"bob-{number}"), identity)
    for prefix in ("9F2A", "8f2a"):
        assert main(["tx", "show", "--plaintext", operated.address, prefix]) == 0
        assert main(["tx", "resolve", "--plaintext", operated.address, prefix, "--abort"]) == 0
        assert capsys.readouterr().out.endswith(f" is aborted for Purse/bob-{prefix[0]}\n")


@pytest.mark.slow
def test_tx_command_escapes_control_characters_in_actor_names(operated, capsys):
    identity = TransactionId("5f2a0000-0000-4000-8000-000000000000", NodeId("lost"), 5)
    actor, name = purse("eve\x1b[2J\x9b"), r"Purse/eve\x1b[2J\x9b"
    operated.prepare(actor, identity)
    commands = (["list"], ["show", "5f2a"], ["resolve", "5f2a", "--abort"])
    for command, *arguments in commands:
        assert main(["tx", command, "--plaintext", operated[0], *arguments]) == 0
        printed = capsys.readouterr().out
        assert name in printed
        assert printable(printed, "\n") == printed


@pytest.mark.parametrize(
    ("arguments", "status", "text"),
    [
        (["resolve", "4f2a"], 2, "specify --commit or --abort"),
        (["show", "9"], 1, "has no unfinished transaction 9"),
    ],
)
def test_tx_command_reports_a_missing_decision_flag_or_unknown_transaction(arguments, status, text, operated, capsys):
    command, identity = arguments
    assert main(["tx", command, "--plaintext", operated[0], identity]) == status
    assert text in capsys.readouterr().err


# --- invoke ------------------------------------------------------------------------------------------


def test_invoke_command_prints_the_result_for_named_or_positional_arguments(operated, capsys):
    call = ["invoke", "--plaintext", operated[0], "Counter/x", "add"]
    assert main([*call, '{"number": 2}']) == 0
    assert main([*call, "[3]", "--json"]) == 0
    assert capsys.readouterr().out == "2\n5\n"


def test_invoke_command_reads_arguments_from_a_file_or_stdin(operated, capsys, tmp_path, monkeypatch):
    file = tmp_path / "arguments.json"
    file.write_text('{"text": "Zoë"}\n', "utf-8-sig")
    with file.open() as opened:
        monkeypatch.setattr("orbit_net._tools.cli.schema.requests._STANDARD_INPUT", opened.fileno())
        for source in (f"@{file}", "-"):
            assert main(["invoke", "--plaintext", operated.address, "Parrot/x", "say", source]) == 0
            assert capsys.readouterr().out == '"Zoë"\n'


@pytest.mark.parametrize("arguments", ["{" + "x" * 40_000, f'"{"x" * 40_000}"', f'["{"x" * 40_000}"]'], ids=len)
def test_invoke_command_truncates_invalid_arguments_in_its_error(arguments, operated, capsys):
    assert main(["invoke", "--plaintext", operated.address, "Counter/x", "add", arguments]) != 0
    assert 0 < len(capsys.readouterr().err) < 500


def test_invoke_indents_the_lines_of_an_actors_error(operated, capsys):
    assert main(["invoke", "--plaintext", operated.address, "Parrot/x", "complain", r'["a\nforged"]']) == 1
    errors = capsys.readouterr().err
    assert "forged" in errors
    assert "\nforged" not in errors


@pytest.mark.slow
def test_invoke_command_names_the_pending_method_while_waiting_and_on_timeout(operated, capsys, monkeypatch):
    monkeypatch.setattr("orbit_net._tools.cli.actors.invoke._NOTICE_AFTER", 0)
    assert main(["invoke", "--plaintext", operated.address, "Parrot/stuck", "hang", "--max-time=1"]) == 68
    errors = capsys.readouterr().err
    assert "orbit-net: waiting for Parrot/stuck to return from hang" in errors
    assert "Message: timed out waiting for Parrot/stuck to return from hang" in errors


@pytest.mark.parametrize("encoding", ["ascii", "cp1252"])
@pytest.mark.slow
def test_invoke_and_status_commands_write_utf8_whatever_the_locale(encoding, operated, monkeypatch):
    monkeypatch.setattr(sys, "stdout", output := io.TextIOWrapper(io.BytesIO(), encoding))
    as_in_an_ascii_locale = '["Zoë 文"]'.encode().decode("ascii", "surrogateescape")
    assert main(["invoke", "--plaintext", operated.address, "Parrot/x", "say", as_in_an_ascii_locale]) == 0
    assert output.buffer.getvalue() == '"Zoë 文"\n'.encode()
    main(["status", "--plaintext", operated.address])
    assert operated.address.encode() in output.buffer.getvalue()


def test_invoke_command_escapes_control_characters_but_not_letters(operated, capsys):
    for text in ("Grüße", "\x9b2J"):
        assert main(["invoke", "--plaintext", operated[0], "Parrot/x", "say", json.dumps([text])]) == 0
    assert capsys.readouterr().out == '"Grüße"\n"\\u009b2J"\n'


@pytest.mark.parametrize(
    ("actor", "arguments", "status", "text"),
    [
        ("Counter/x", "5", 2, "the arguments are 5; they must be an object or an array: '[5]'"),
        ("Counter/x", "{", 2, "the arguments '{' are not valid JSON"),
        ("Counter/x", "[1, 2]", 1, "the arguments do not fit"),
        ("Nobody/x", "[]", 1, "Nobody"),
    ],
)
def test_invoke_command_reports_bad_input_in_one_line(actor, arguments, status, text, operated, capsys):
    assert main(["invoke", "--plaintext", operated[0], actor, "add", arguments]) == status
    errors = capsys.readouterr().err
    assert text in errors
    assert len(errors.splitlines()) == 1


# --- config ------------------------------------------------------------------------------------------

FILE = """\
peers = { a = "10.0.0.1:1", "b c" = "10.0.0.2:1" }
[node]
name = "a"
tags = { zone = "x" }
[security]
secrets = ["sixteen bytes or more"]
[transport]
tcp_keepalive = "1m"
"""


def test_config_show_prints_reloadable_toml_with_sources_and_no_secrets(tmp_path, capsys, monkeypatch):
    monkeypatch.setenv("ORBIT_NET_NODE_NAME", "z")
    monkeypatch.setenv("ORBIT_NET_ACTORS_IDLE", "60")
    file = tmp_path / "a.toml"
    file.write_text(FILE, "utf-8")
    assert main(["config", "show", str(file)]) == 0
    printed = capsys.readouterr().out
    lines = {line.partition(" = ")[0]: line for line in printed.splitlines()}
    assert lines["name"].endswith(f"# {file}:3, not $ORBIT_NET_NODE_NAME")
    assert lines["idle"].endswith("# $ORBIT_NET_ACTORS_IDLE")
    assert lines["max_actors"].endswith("# default")
    assert "sixteen" not in printed
    again = tomllib.loads(printed.replace('"***"', '["sixteen bytes or more"]'))
    plain = [
        replace(config, security=None) for config in (NodeConfig.load(environment={}, **again), NodeConfig.load(file))
    ]
    assert plain[0] == plain[1]

    assert main(["config", "show", str(file), "--json"]) == 0
    rows = {row["key"]: row for row in json.loads(capsys.readouterr().out)}
    assert rows.keys() == KEYS.keys()
    assert (rows["security.secrets"]["value"], rows["transport.tcp_keepalive"]["value"]) == ("***", 60.0)


def test_config_check_rejects_an_invalid_switch_for_load_control(tmp_path, capsys, monkeypatch):
    file = tmp_path / "a.toml"
    file.write_text(FILE, "utf-8")
    monkeypatch.setenv("ORBIT_NET_LOAD_CONTROL", "disabled")
    assert main(["config", "check", str(file)]) == 1
    assert "ORBIT_NET_LOAD_CONTROL is 'disabled'" in capsys.readouterr().err


def test_config_check_exits_nonzero_and_locates_each_error(tmp_path, capsys):
    file = tmp_path / "a.toml"
    file.write_text(FILE, "utf-8")
    assert main(["config", "check", str(file)]) == 0
    assert capsys.readouterr() == (f"{file}: valid\n", "")
    file.write_text("[node]\nnmae = 'a'\n", "utf-8")
    assert main(["config", "check", str(file)]) == 1
    assert f"{file}:2: node.nmae is not known; the nearest is node.name" in capsys.readouterr().err
    assert main(["config", "check", str(file), "--json"]) == 1
    found = json.loads(capsys.readouterr().out)
    assert (found["valid"], len(found["mistakes"]), found["mistakes"][1]["place"]) == (False, 2, f"{file}:2")


def test_config_check_reports_missing_or_invalid_certificate_files(tmp_path, capsys):
    file = tmp_path / "a.toml"
    file.write_text("[node]\nname = 'a'\n[security]\ncertificate = 'a.pem'\nprivate_key = 'a.key'\n", "utf-8")
    assert main(["config", "check", str(file)]) == 1
    errors = capsys.readouterr().err
    assert f"{file}:4: security.certificate: cannot read {tmp_path / 'a.pem'}: No such file" in errors
    assert f"{file}:5: security.private_key: cannot read" in errors
    for name in ("a.pem", "a.key"):
        (tmp_path / name).write_text("not PEM")
    assert main(["config", "check", str(file)]) == 1
    assert "a.pem" in capsys.readouterr().err


# --- serve -------------------------------------------------------------------------------------------


@pytest.fixture
def notices(socket_folder, monkeypatch):
    """A socket such as systemd's, of which processes are told; gives what returns the next notice."""
    path = socket_folder / "notify"
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as line:
        line.bind(str(path))
        line.settimeout(HANG)
        monkeypatch.setenv("NOTIFY_SOCKET", str(path))
        yield lambda: line.recv(4_096).decode().split("\n")


@pytest.mark.release
@pytest.mark.parametrize(
    "arguments",
    [
        ["orbit_net._operations.service:OperatorServiceBase", "--listen=127.0.0.1:0"],
        ["support.bank_node:new_node", "--config=a.toml", "--json"],
        ["support.bank_node:new_node", "--config=a.toml", "--json", "--loop=trio"],
    ],
    ids=["services", "node", "node on trio"],
)
def test_serve_notifies_systemd_and_exits_cleanly_on_sigterm(arguments, tmp_path, notices):
    (tmp_path / "a.toml").write_text("[node]\nname = 'a'\nlisten = '127.0.0.1:0'\ndata = ':memory:'\n", "utf-8")
    path = f"{ROOT}{os.pathsep}{ROOT / 'tests'}"
    environment = {**os.environ, "PYTHONPATH": path, "WATCHDOG_USEC": "400000"}
    command = [sys.executable, "-m", "orbit_net.cli", "serve", *arguments]
    with subprocess.Popen(command, cwd=tmp_path, env=environment, stderr=subprocess.PIPE, text=True) as process:
        ready, status = notices()
        assert ready == "READY=1"
        assert "serving on 127.0.0.1:" in status
        if "--json" in arguments:
            assert notices() == ["WATCHDOG=1"]
        process.send_signal(signal.SIGTERM)
        notice = notices()[0]
        while notice == "WATCHDOG=1":
            notice = notices()[0]
        assert notice == "STOPPING=1"
        _, errors = process.communicate(timeout=HANG)
        assert process.returncode == 0
    assert "Traceback" not in errors
    if "--json" in arguments:
        assert json.loads(errors.splitlines()[-1])["message"] == "default:a has stopped"


@pytest.mark.parametrize(
    ("microseconds", "process", "pause"),
    [("3000000", "", 1.5), ("3000000", "own", 1.5), ("3000000", "1", None), ("0", "", None), ("", "", None)],
)
def test_watchdog_interval_is_half_the_systemd_timeout_for_this_process_only(microseconds, process, pause, monkeypatch):
    monkeypatch.setenv("WATCHDOG_USEC", microseconds)
    monkeypatch.setenv("WATCHDOG_PID", str(os.getpid()) if process == "own" else process)
    assert watchdog_pause() == pause


@pytest.mark.posix("systemd")
def test_systemd_notify_is_silent_without_a_socket_and_logs_a_dead_one(monkeypatch, caplog, tmp_path):
    monkeypatch.delenv("NOTIFY_SOCKET", raising=False)
    notify("READY=1")
    monkeypatch.setenv("NOTIFY_SOCKET", f"@{tmp_path}")
    assert caplog.messages == []
    notify("READY=1")
    assert "failed to notify systemd" in caplog.text


@pytest.mark.parametrize(
    ("arguments", "text"),
    [
        ([], "there is nothing to serve"),
        (["--config=a.toml", "--workers=2"], "a cluster node is one process"),
        (["shop:node", "--threads"], "--threads needs the number of threads"),
        (["shop:node", "--config=a.toml"], "shop:node is an OrbitNode with its own configuration"),
    ],
)
def test_serve_command_rejects_missing_or_conflicting_arguments(arguments, text, tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    Path("a.toml").write_text("[node]\nname = 'a'\n", "utf-8")
    text_of_shop = "from orbit_net.node import *\nnode = OrbitNode(NodeConfig(node=NodeSettings('a')))\n"
    Path("shop.py").write_text(text_of_shop, "utf-8")
    monkeypatch.setattr(sys, "path", list(sys.path))
    assert main(["serve", *arguments]) == 2
    assert text in capsys.readouterr().err


TELLING = """
import anyio

class Server:
    async def __aenter__(self):
        return self

    async def __aexit__(self, *details):
        pass

    async def serve(self, address, task_status):
        print(anyio.get_cancelled_exc_class().__module__.partition(".")[0])

server = Server()
"""


@pytest.mark.parametrize("loop", ["asyncio", "trio"])
def test_serve_command_runs_on_the_event_loop_given_by_its_option(loop, tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    Path("telling.py").write_text(TELLING, "utf-8")
    monkeypatch.setattr(sys, "path", list(sys.path))
    monkeypatch.delitem(sys.modules, "telling", raising=False)
    assert main(["serve", "telling:server", f"--loop={loop}"]) == 0
    assert capsys.readouterr().out == f"{loop}\n"


PROGRAM = """
import socket, sys
with socket.create_connection(("127.0.0.1", int(sys.argv[1]))) as line:
    line.recv(1)
"""


def test_reloader_restarts_on_a_file_change_and_stops_on_a_clean_exit(tmp_path):
    program = tmp_path / "program.py"
    program.write_text(PROGRAM, "utf-8")
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(HANG)
        statuses = []
        port = str(server.getsockname()[1])
        command = [sys.executable, str(program), port]
        thread = threading.Thread(target=lambda: statuses.append(run_reloading(command, str(tmp_path))))
        thread.start()
        with server.accept()[0]:
            program.write_text(f"{PROGRAM}\n# changed\n", "utf-8")
            with server.accept()[0] as second:
                second.send(b".")
                thread.join(HANG)
    assert statuses == [0]


def test_reloader_watches_sources_but_not_hidden_folders_or_virtualenvs(tmp_path):
    for name in ("a.py", "b.txt", "c.toml", ".git/d.py", "env/pyvenv.cfg", "env/lib/e.py", "inner/f.py"):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).touch()
    found = {
        Path(name).relative_to(tmp_path).as_posix() for name, _ in changes(str(tmp_path), [str(tmp_path / "b.txt")])
    }
    assert found == {"a.py", "b.txt", "c.toml", "inner/f.py"}
