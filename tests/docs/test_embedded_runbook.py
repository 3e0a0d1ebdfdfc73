"""Each procedure of the runbook, run by the page's commands against docs/deploy/app.py, with security.

To add a procedure, write its section, and a function with ``@procedure(TITLE)``. They run in the order of this file.
"""

import json
import os
import re
import shutil
import subprocess
import sys
import time
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

import pytest

from orbit_net.actors import Actor
from orbit_net.security import ClusterSecret, ClusterSecurity
from orbit_net.sync import connect
from support.embedded_nodes import peers_named
from support.postgres_server import postgres
from support.timeouts import HANG

pytestmark = [pytest.mark.once, pytest.mark.slow, pytest.mark.posix("the page's commands are for a POSIX shell")]

PAGES = Path(__file__).parents[2] / "docs" / "operations"
PAGE = (PAGES / "runbook.md").read_text("utf-8")
PROGRAM = (PAGES.parent / "deploy" / "app.py").read_text("utf-8")
SECTIONS = {
    section.partition("\n")[0]: [
        line.strip() for block in re.findall(r"```sh\n(.*?)\n *```", section, re.DOTALL) for line in block.splitlines()
    ]
    for section in re.split(r"\n###? ", PAGE)[1:]
}
PROCEDURES = {}
SECOND_VERSION = """(Actor[Purse]):
    schema_version = 2
    upgrade_steps = {1: lambda data: {"cents": data.pop("balance"), **data}}
"""
WITH_REMINDERS = """(Actor[Purse]):
    async def read(self) -> int:
        return self.state.balance

    async def plan(self, is_for_group: bool) -> None:
        self.set_reminder(f"monthly {is_for_group}", self._bonus, is_for_group, every=30 * 86_400)
        self.set_reminder("bonus", self._bonus, is_for_group, after=0)

    async def _bonus(self, is_for_group: bool) -> None:
        if is_for_group != ("NODE" in os.environ):
            raise InvocationFailed("it is for the other kind of node, and so stays pending")
        self.state.balance += 1_000

"""


@dataclass
class Purse:
    balance: int = 0


class Wallet(Actor[Purse]):
    """The methods of the program's class with ``WITH_REMINDERS``, for a client."""

    async def deposit(self, amount: int) -> int: ...

    async def read(self) -> int: ...

    async def plan(self, is_for_group: bool) -> None: ...


def procedure(title):
    return lambda function: PROCEDURES.setdefault(title, function)


class Operator:
    """Runs commands in ``folder``, with loopback ports for the page's addresses. Nodes b and d run on trio."""

    def __init__(self, folder, cleanup):
        self.folder = folder
        self.nodes = {}
        self.commands = []
        self.values = {}
        """What the group has acknowledged, by key."""
        self.has_state_machine = False
        self.stored = {}
        """The same for the state machine."""
        self._cleanup = cleanup
        self._addresses = peers_named(*"abcd")
        self._environment = {**os.environ, "PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"}
        on_backend = "anyio.run(main, backend='trio' if os.environ['NODE'] in 'bd' else 'asyncio')"
        (folder / "app.py").write_text(PROGRAM.replace("anyio.run(main)", on_backend), "utf-8")

    def next(self, count=1):
        """Run the next commands of the section, and return the output of the last."""
        return [self.run(self.commands.pop(0)) for _ in range(count)][-1]

    def _with_ports(self, text):
        return re.sub(r"10\.0\.0\.(\d):7300", lambda found: self._addresses["abcd"[int(found[1]) - 1]], text)

    def configure_orbit_nodes(self):
        """Write the page's file for each node, with a new database."""
        server = self._cleanup.enter_context(postgres(fsync="off"))
        text = self._with_ports(re.search(r"```toml\n(.*?)```", PAGE, re.DOTALL)[1])
        text = text.replace("postgresql://orbit@db.example.com/bank", server.url(server.new_database()))
        for name in "abc":
            (self.folder / f"{name}.toml").write_text(text.replace('a"\n', f'{name}"\n', 2), "utf-8")

    def run(self, line):
        line = self._with_ports(line)
        if exported := re.match(r"export (\w+)=", line):
            self._environment[exported[1]] = self._shell(f'{line}; printf %s "${exported[1]}"')
        elif started := re.fullmatch(r"NODE=(\w) python app\.py", line):
            self.start(started[1])
        elif started := re.fullmatch(r"orbit-net serve \S+ --config (\w)\.toml", line):
            self._launch(started[1], line.split(), self._environment)
        else:
            return self._shell(line)
        return ""

    def _shell(self, line):
        options = {"cwd": self.folder, "env": self._environment, "capture_output": True, "encoding": "utf-8"}
        done = subprocess.run(["sh", "-c", line], timeout=4 * HANG, check=False, **options)
        if done.returncode:
            raise RuntimeError(f"{line} exited with {done.returncode}: {done.stdout}{done.stderr}")
        return done.stdout

    def ask(self, command, name, arguments=""):
        return self.run(f"orbit-net {command} --plaintext --as-node {name} {self._addresses[name]} {arguments}")

    def start(self, name):
        self._launch(name, [sys.executable, "app.py"], {**self._environment, "NODE": name})

    def _launch(self, name, command, environment):
        process = subprocess.Popen(command, cwd=self.folder, env=environment)
        self.nodes[name] = self._cleanup.enter_context(process)
        self._cleanup.callback(process.kill)

    def stop(self, names):
        processes = [self.nodes.pop(name) for name in names]
        for process in processes:
            process.terminate()
        assert [process.wait(4 * HANG) for process in processes] == [0] * len(names)

    def restart(self, name):
        self.stop(name)
        self.start(name)
        self.run(f"until orbit-net health --plaintext {self._addresses[name]} --service readiness; do sleep 1; done")

    def edit_program(self, old, new):
        app = self.folder / "app.py"
        program = app.read_text("utf-8")
        assert old in program
        app.write_text(program.replace(old, new), "utf-8")

    def lose_disk(self, name):
        process = self.nodes.pop(name)
        process.kill()
        process.wait()
        shutil.rmtree(self.folder / "data" / name)

    def verify(self):
        """Check that the group accepts a write, and that each node has all values."""
        value = len(self.values) + 1
        key = f"check{value}"
        with self.connect(min(self.nodes)) as cluster:
            assert cluster.ref("Wallet", key).invoke("deposit", amount=value) == value
        self.values[key] = value
        if self.has_state_machine:
            self.ask("kv put", min(self.nodes), f"{key} {value}")
            self.stored[key] = str(value)
        for name in self.nodes:
            with self.connect(name) as cluster:
                wallets = cluster.scan("Wallet", prefix="check")
                assert {key: sum(state.values()) for key, state in wallets} == self.values  # in either version
            if self.has_state_machine:
                lines = self.ask("kv get", name, "check --prefix").splitlines()
                assert dict(zip(lines[::2], lines[1::2], strict=True)) == self.stored

    def connect(self, name):
        secret = ClusterSecret(*self._environment["ORBIT_NET_SECURITY_SECRETS"].split(","))
        return connect(self._addresses[name], security=ClusterSecurity(secret=secret))


def states(status):
    """Return the state and the role of each node in the output of ``orbit-net status``."""
    return {row[0]: row[1:] for row in re.findall(r"^(\w) +(serving) +(\w+)", status, re.MULTILINE)}


@procedure("Start a new group")
def start(operator):
    assert operator.next(7) == "5\n"


@procedure("Check the group")
def check(operator):
    assert sorted(states(operator.next()).values()) == [("serving", "follower")] * 2 + [("serving", "leader")]
    with pytest.raises(RuntimeError, match="only its operators"):
        operator.run("orbit-net members list --plaintext 10.0.0.1:7300")


@procedure("Restart a node")
def restart(operator):
    operator.next()
    operator.stop("a")
    operator.next(2)
    assert states(operator.ask("status", "a", "--interval 0"))["b"] == ("serving", "leader")


@procedure("Deploy a new version")
def deploy_second_version(operator):
    operator.edit_program("balance", "cents")
    with pytest.raises(RuntimeError, match="exited with 1"):
        operator.run(operator.commands[0])
    operator.edit_program("(Actor[Purse]):\n", SECOND_VERSION)
    operator.next(2)
    for name in "abc":
        operator.restart(name)
    operator.next()
    assert json.loads(operator.ask("state show", "a", "Wallet/ann --json"))["state"] == {"cents": 5}


@procedure("Add a node")
def add(operator):
    members = [line.split(", ") for line in operator.next(5).splitlines()]
    assert [(member[2], member[-1]) for member in members] == [(name, "false") for name in "abcd"]


@procedure("Replace a dead disk")
def replace_disk(operator):
    operator.ask("move-leader", "a", "c")
    operator.lose_disk("c")
    with pytest.raises(RuntimeError, match="1 not responding"):
        operator.ask("status", "a", "--interval 0")
    assert states(operator.next(3)).keys() == set("abcd")
    operator.ask("move-leader", "a", "c")  # only a node whose vote counts can take over


@procedure("Remove a node")
def remove(operator):
    operator.next()
    operator.stop("d")
    assert states(operator.ask("status", "a", "--interval 0 --strict")).keys() == set("abc")


@procedure("Continue from one survivor")
def continue_from_survivor(operator):
    operator.run(SECTIONS["Start a new group"][1])  # without the node that was removed
    for name in "ac":
        operator.lose_disk(name)
    operator.stop("b")
    operator.next(7)
    assert states(operator.ask("status", "a", "--interval 0 --strict")).keys() == set("abc")


@procedure("Back up")
def back_up(operator):
    assert operator.next(2).startswith("nodes ")


@procedure("Restore")
def restore(operator):
    operator.values.popitem()  # it was written after the backup
    for name in "abc":
        operator.lose_disk(name)
    operator.next(7)
    operator.verify()
    operator.values.popitem()  # the second restore takes it back
    restore_again_and_miss_a_node(operator)


def restore_again_and_miss_a_node(operator):
    *restores, _, _, _, wait = SECTIONS["Restore"]
    operator.stop("c")
    for name, command in zip("ab", restores, strict=False):
        operator.lose_disk(name)
        operator.run(command)
    for name in "abc":
        operator.start(name)
    assert operator.nodes["c"].wait(4 * HANG) != 0
    operator.lose_disk("c")
    operator.run(restores[-1])
    operator.start("c")
    operator.run(wait)


@procedure("Grow from one node")
def grow(operator):
    for name in "abc":
        operator.lose_disk(name)
    operator.values.clear()
    operator.run("""export PEERS='{"a": "10.0.0.1:7300"}'""")
    operator.start("a")
    operator.run("until orbit-net health --plaintext 10.0.0.1:7300 --service readiness; do sleep 1; done")
    operator.verify()
    operator.stop("a")
    operator.next(2)
    operator.run("until orbit-net health --plaintext 10.0.0.1:7300 --service readiness; do sleep 1; done")
    with pytest.raises(RuntimeError, match="the only voter"):
        operator.ask("status", "a", "--interval 0")
    operator.next(4)
    operator.lose_disk("a")
    operator.start("a")
    operator.run("until orbit-net health --plaintext 10.0.0.1:7300 --service readiness; do sleep 1; done")


@procedure("Add a state machine")
def add_state_machine(operator):
    operator.edit_program("import anyio\n", "import anyio\nfrom orbit_net.raft import KeyValueStore\n")
    operator.edit_program("security=", "state_machine=KeyValueStore(), security=")
    operator.restart("a")
    with pytest.raises(RuntimeError, match="none on default:b, default:c"):
        operator.ask("kv put", "a", "early 1")
    for name in "bc":
        operator.restart(name)
    operator.has_state_machine = True
    operator.verify()
    operator.lose_disk("c")
    for command in (*SECTIONS["Replace a dead disk"], *SECTIONS["Back up"]):
        operator.run(command)
    for name in "abc":
        operator.lose_disk(name)
    for command in SECTIONS["Restore"]:
        operator.run(command)


@procedure("Rotate the secret")
def rotate(operator):
    old, new = operator.run('printf %s "$ORBIT_NET_SECURITY_SECRETS"'), "the-secret-that-replaces-it"
    for secrets in re.findall(r"^\| \d \| `([A-Z,]+)` \|", PAGE, re.MULTILINE):
        operator.run(f"export ORBIT_NET_SECURITY_SECRETS={secrets.replace('OLD', old).replace('NEW', new)}")
        for name in "abc":
            operator.restart(name)
    with pytest.raises(RuntimeError, match="secret"):
        operator.run(f"ORBIT_NET_SECURITY_SECRETS={old} orbit-net members list --plaintext --as-node a 10.0.0.1:7300")


@procedure("Move to OrbitNodes, and back")
def move(operator):
    def pay():
        with operator.connect("b") as cluster:
            return [cluster.actor(Wallet, key, idempotency_key=order).deposit(7) for key, order in payments]

    def balances():
        with operator.connect("c") as cluster:
            return {key: cluster.actor(Wallet, key).read() for key in (*payers, *operator.values)}

    def stored():
        return [json.loads(line)["id"] for line in operator.ask("state list", "a", "Wallet --json").splitlines()]

    def monthly():
        reminders = json.loads(operator.ask("state show", "a", "Wallet/ann --json"))["reminders"]
        return {name: one for name, one in reminders.items() if name != "bonus"}

    operator.edit_program("(Actor[Purse]):\n", WITH_REMINDERS)
    for name in "abc":
        operator.restart(name)
    operator.configure_orbit_nodes()
    payers = "ann", "zoë & co", 7
    payments = []
    for is_for_group in (False, True):
        payments += [(key, f"order {len(payments) + number}") for key in payers for number in range(5)]
        results = pay()
        with operator.connect("a") as cluster:
            cluster.actor(Wallet, "ann").plan(is_for_group)
        expected, schedules, actors = balances(), monthly(), stored()
        assert len(actors) == len(expected)
        expected["ann"] += 1_000
        operator.next()
        operator.stop("abc")
        operator.next(6)
        deadline = time.monotonic() + 4 * HANG
        while balances()["ann"] < expected["ann"] and time.monotonic() < deadline:
            time.sleep(0.2)
        assert pay() == results
        with pytest.raises(RuntimeError, match="only authenticated callers"):
            operator.run("env -u ORBIT_NET_SECURITY_SECRETS orbit-net invoke --plaintext 10.0.0.1:7300 Wallet/ann read")
        assert (balances(), monthly(), stored()) == (expected, schedules, actors)


def test_each_section_with_commands_has_a_procedure():
    assert {title for title, commands in SECTIONS.items() if commands} <= PROCEDURES.keys() <= SECTIONS.keys()


APART = ["Add a state machine", "Rotate the secret", "Move to OrbitNodes, and back"]
"""Each runs on a new group, to keep the other run short."""
RUNS = {
    "in order": [title for title in PROCEDURES if title not in APART],
    **{title: ["Start a new group", title] for title in APART},
}


@pytest.mark.release
@pytest.mark.timeout(600)
@pytest.mark.parametrize("titles", RUNS.values(), ids=RUNS)
def test_procedures_run_all_commands_of_the_page_and_lose_no_value(titles, tmp_path):
    with ExitStack() as cleanup:
        operator = Operator(tmp_path, cleanup)
        for title in titles:
            operator.commands = list(SECTIONS[title])
            PROCEDURES[title](operator)
            assert operator.commands == [], title
            operator.verify()
