"""The example with SQLite and PostgreSQL keeps its totals when its processes are killed or delayed at each step."""

import importlib
import json
import sqlite3
import subprocess
import sys
import time
from contextlib import closing, contextmanager
from functools import partial

import pytest

from orbit_net.errors import TransactionRefused
from orbit_net.model import AddressableReference, NodeId, StringKey
from orbit_net.transactions import TransactionId, TransactionOperation, TransactionVote
from support import orders_node
from support.certificates import Authority
from support.etcd_server import free_ports
from support.postgres_server import postgres

pytestmark = [pytest.mark.slow, pytest.mark.once, pytest.mark.posix("PostgreSQL is killed by a signal")]

NODES = ("shop", "stock", "bank")
LAMPS, MONEY = 1_000, 100_000
RECOVERY = 45
"""Seconds: several times the longest delay between two queries."""
STEPS = [f"{when} {method}" for method in ("prepare", "commit", "abort") for when in ("before", "after")]


@pytest.fixture(scope="module")
def server():
    with postgres(max_prepared_transactions=100) as running:
        yield running


@pytest.fixture
def example(monkeypatch):
    monkeypatch.syspath_prepend(orders_node.EXAMPLE)
    modules = ("shop", "accounts", "quantities")
    for name in modules:
        monkeypatch.delitem(sys.modules, name, raising=False)
    yield importlib.import_module("shop")
    for name in modules:
        sys.modules.pop(name, None)


class Deployment:
    """The three processes and their databases. PostgreSQL also holds another program's prepared transaction."""

    def __init__(self, folder, server, example):
        self.folder = folder
        self.server = server
        self.price = example.PRICE
        self.database = server.new_database()
        self.url = server.url(self.database)
        accounts = importlib.import_module("accounts")
        accounts.create_postgresql(self.url, "ann", MONEY)
        self.connect = partial(accounts.connect, self.url)
        example.create_sqlite(example.STOCK, folder / "stock.db", "lamp", LAMPS)
        self.bank(f"BEGIN; PREPARE TRANSACTION '{self.database}'")
        self.processes = {}
        self.sold = 0

    def bank(self, statement):
        with self.connect() as database:
            return database.run(statement)

    def stock(self, statement):
        with closing(sqlite3.connect(self.folder / "stock.db")) as database:
            return database.execute(statement).fetchall()

    def logs(self):
        return "".join(path.read_text("utf-8") for path in self.folder.glob("*.log"))

    def wait(self, condition):
        deadline = time.monotonic() + RECOVERY
        while not condition():
            assert time.monotonic() < deadline, self.logs()
            time.sleep(0.1)

    def start(self, *names):
        """Start processes, and PostgreSQL last: a node must start while its database is down."""
        nodes = [name for name in names if name in NODES]
        for name in nodes:
            with (self.folder / f"{name}.log").open("ab") as log:
                pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": log}
                command = [sys.executable, "-P", orders_node.__file__, name]
                self.processes[name] = subprocess.Popen(command, cwd=self.folder, text=True, **pipes)
        for name in nodes:
            assert self.processes[name].stdout.readline() == "ready\n", self.logs()
        if "postgres" in names:
            self.server.start()

    def kill(self, *names):
        for name in names:
            if name == "postgres":
                self.server.kill()
            else:
                with self.processes.pop(name) as process:
                    process.kill()

    def order(self, item="lamp"):
        for path in self.folder.glob("ended *"):
            path.unlink()
        print(item, file=self.processes["shop"].stdin, flush=True)

    def outcome(self):
        outcome = self.processes["shop"].stdout.readline().strip()
        assert outcome, self.logs()
        self.sold += outcome == "committed"
        return outcome

    @contextmanager
    def holding(self, step):
        """Hold a node at a step, and yield a function that waits until it is there."""
        hold, held = self.folder / f"hold {step}", self.folder / f"held {step}"
        hold.touch()
        yield lambda: self.wait(held.exists)
        hold.unlink()
        held.unlink()

    def has_ended(self, method):
        return (self.folder / f"ended {method}").exists()

    def is_settled(self):
        prepared = self.bank("SELECT gid FROM pg_prepared_xacts WHERE database = current_database()")
        return prepared == [[self.database]] and not self.stock("SELECT * FROM reserved")

    def sells(self):
        self.order()
        return self.outcome() == "committed"

    def check(self):
        """Check that a further order commits, that nothing stays prepared, and that each order was paid once."""
        self.wait(self.is_settled)
        self.wait(self.sells)
        self.wait(self.is_settled)
        assert self.stock("SELECT amount FROM quantities") == [(LAMPS - self.sold,)]
        assert self.bank("SELECT amount FROM accounts") == [[MONEY - self.sold * self.price]]

    def kill_at(self, node, step, victims):
        with self.holding(f"{node} {step}") as reached:
            if "abort" in step:
                with self.holding("stock before prepare") as asked:
                    self.order("an item that is not sold")
                    asked()
                    self.wait(lambda: self.has_ended("bank prepare"))
            else:
                self.order()
            reached()
            self.kill(*victims)
        self.start(*victims)
        if "shop" in victims:
            self.sold += "commit" in step
        else:
            self.outcome()
        self.check()

    def delay_at(self, step):
        with self.holding(f"bank {step}") as reached:
            self.order()
            reached()
            assert self.outcome() == ("committed" if "commit" in step else "aborted")
        self.wait(lambda: self.has_ended("bank prepare"))
        self.check()

    def lock_row_past_the_timeout(self):
        with self.connect() as database:
            database.run("BEGIN; SELECT * FROM accounts FOR UPDATE")
            self.order()
            assert self.outcome() == "aborted"
        self.wait(lambda: self.has_ended("bank prepare"))
        self.check()


@pytest.fixture
def deploy(tmp_path, server, example):
    server.start()
    deployment = Deployment(tmp_path, server, example)

    def start(loop, *, timeout=30, mutual_tls=False):
        tls = None
        if mutual_tls:
            authority = Authority()
            (tmp_path / "ca.crt").write_bytes(authority.pem)
            tls = {name: authority.issue(name, hosts=(name, "127.0.0.1")).write(tmp_path, name) for name in NODES}
        ports = dict(zip(NODES, free_ports(3), strict=True))
        settings = {"loop": loop, "ports": ports, "url": deployment.url, "tls": tls, "timeout": timeout}
        (tmp_path / "settings.json").write_text(json.dumps(settings, default=str), "utf-8")
        deployment.start(*NODES)
        deployment.check()
        return deployment

    yield start
    deployment.kill(*deployment.processes)


@pytest.mark.gate
@pytest.mark.parametrize(
    ("loop", "mutual_tls", "kills"),
    [
        pytest.param("asyncio", False, {"after prepare": "shop", "before commit": "postgres"}, id="on-asyncio"),
        pytest.param("trio", False, {"after prepare": "shop bank stock", "after commit": "bank"}, id="on-trio"),
        pytest.param("asyncio", True, {"after prepare": "shop bank", "before commit": "shop"}, id="mutual-tls"),
    ],
)
def test_orders_are_atomic_across_kills(deploy, loop, mutual_tls, kills):
    deployment = deploy(loop, mutual_tls=mutual_tls)
    assert not deployment.logs()
    for step, victims in kills.items():
        deployment.kill_at("bank", step, victims.split())


@pytest.mark.parametrize(
    "loop", [pytest.param("trio", marks=pytest.mark.gate), pytest.param("asyncio", marks=pytest.mark.release)]
)
def test_row_lock_past_the_timeout_leaves_nothing_prepared(deploy, loop):
    deploy(loop, timeout=2).lock_row_past_the_timeout()


@pytest.mark.release
@pytest.mark.timeout(300)
@pytest.mark.parametrize(
    ("loop", "victims"),
    [
        ("asyncio", "bank"),
        ("trio", "stock"),
        ("trio", "shop"),
        ("asyncio", "shop bank"),
        ("trio", "postgres"),
        ("asyncio", "shop bank postgres"),
    ],
)
def test_orders_are_atomic_with_a_kill_at_each_step(deploy, loop, victims):
    deployment = deploy(loop)
    for step in STEPS:
        node = "stock" if victims == "stock" and "abort" not in step else "bank"
        deployment.kill_at(node, step, victims.split())


@pytest.mark.release
@pytest.mark.timeout(300)
@pytest.mark.parametrize("loop", ["asyncio", "trio"])
def test_orders_are_atomic_with_a_delay_at_each_step(deploy, loop):
    deployment = deploy(loop, timeout=3)
    for step in STEPS[:4]:
        deployment.delay_at(step)


@pytest.mark.anyio
async def test_participants_of_one_transaction_share_a_database_and_ignore_duplicates(example, tmp_path):
    create = example.create_sqlite
    both = [
        create(AddressableReference("A", StringKey(key)), tmp_path / "both.db", key, 10) for key in ("o'hara", ":é%s\\")
    ]
    first, second = (TransactionId.generate(NodeId("n" * 63)) for _ in range(2))

    async def take(participant, identity, amount):
        data = {"key": participant.actor.key.key, "change": -amount}
        return await participant.prepare(identity, [TransactionOperation("1", participant.actor, "change", data)], 5)

    for participant in both * 2:
        assert await take(participant, first, 4) == TransactionVote.yes()
    assert len(await both[0].prepared()) == 2
    for participant in both * 2:
        await participant.commit(first)
        assert await take(participant, first, 4) == TransactionVote.yes()
    assert await both[0].prepared() == []
    assert await take(both[0], second, 7) != TransactionVote.yes()
    assert await take(both[0], second, 6) == TransactionVote.yes()
    await both[0].abort(second, "")
    with pytest.raises(TransactionRefused):
        await both[0].commit(second)


@pytest.mark.release
def test_example_runs_on_postgresql_if_it_is_given_a_url(server):
    database = server.new_database()
    command = [sys.executable, orders_node.EXAMPLE / "shop.py", server.url(database)]
    done = subprocess.run(command, capture_output=True, text=True, check=True)
    assert (done.stdout.count("committed"), done.stderr) == (2, "")
    assert server.sql("SELECT amount FROM accounts", database) == "10"
