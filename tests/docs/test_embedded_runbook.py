"""Each procedure of the runbook, run by the page's commands against docs/deploy/app.py, with security.

To add a procedure, write its section, and a function with ``@procedure(TITLE)``. They run in the order of this file.
"""

import json
import os
import re
import shutil
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from orbit_net.security import ClusterSecret, ClusterSecurity
from orbit_net.sync import connect
from support.embedded_nodes import peers_named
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

    def run(self, line):
        line = re.sub(r"10\.0\.0\.(\d):7300", lambda found: self._addresses["abcd"[int(found[1]) - 1]], line)
        if exported := re.match(r"export (\w+)=", line):
            self._environment[exported[1]] = self._shell(f'{line}; printf %s "${exported[1]}"')
        elif started := re.fullmatch(r"NODE=(\w) python app\.py", line):
            self.start(started[1])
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
        process = subprocess.Popen([sys.executable, "app.py"], cwd=self.folder, env={**self._environment, "NODE": name})
        self.nodes[name] = self._cleanup.enter_context(process)
        self._cleanup.callback(process.kill)

    def stop(self, name):
        process = self.nodes.pop(name)
        process.terminate()
        assert process.wait(4 * HANG) == 0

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
        with self._connect(min(self.nodes)) as cluster:
            assert cluster.ref("Wallet", key).invoke("deposit", amount=value) == value
        self.values[key] = value
        if self.has_state_machine:
            self.ask("kv put", min(self.nodes), f"{key} {value}")
            self.stored[key] = str(value)
        for name in self.nodes:
            with self._connect(name) as cluster:
                wallets = cluster.scan("Wallet", prefix="check")
                assert {key: sum(state.values()) for key, state in wallets} == self.values  # in either version
            if self.has_state_machine:
                lines = self.ask("kv get", name, "check --prefix").splitlines()
                assert dict(zip(lines[::2], lines[1::2], strict=True)) == self.stored

    def _connect(self, name):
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


def test_each_section_with_commands_has_a_procedure():
    assert {title for title, commands in SECTIONS.items() if commands} <= PROCEDURES.keys() <= SECTIONS.keys()


APART = ["Add a state machine", "Rotate the secret"]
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
