"""The replicated counters on SQLite stay linearizable under faults, and the procedures of their page work."""

import importlib
import os
import re
import shutil
import socket
import sqlite3
import subprocess
import sys
import time
from collections import defaultdict
from contextlib import AsyncExitStack, asynccontextmanager, closing
from itertools import count
from pathlib import Path
from random import Random

import anyio
import pytest
from grpclib.const import Status
from grpclib.exceptions import GRPCError

import orbit_net
from orbit_net.client import Channel
from orbit_net.errors import StorageError
from orbit_net.raft import DurableStorage, UserCommand
from support import counters_node
from support.certificates import Authority
from support.etcd_server import free_ports
from support.releases import COMMITS, LAST, check_out
from support.simulation.linearizability import Operation, is_linearizable

pytestmark = [pytest.mark.slow, pytest.mark.once, pytest.mark.posix("the page's commands need a shell")]

PAGE = (counters_node.EXAMPLE.parents[1] / "transports" / "running-raft.md").read_text("utf-8")
NAMES = "abcde"
RECOVERY = 40
"""Seconds for any one step: many elections and reconnections."""


@pytest.fixture
def example(monkeypatch, tmp_path):
    """The module ``manage``. Other examples have modules with the same names."""

    def unload():
        roots = {"generated", "database", "replica", "manage"}
        return {name: sys.modules.pop(name) for name in list(sys.modules) if name.partition(".")[0] in roots}

    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(counters_node.EXAMPLE)
    others = unload()
    yield importlib.import_module("manage")
    unload()
    sys.modules.update(others)


async def until(condition):
    with anyio.fail_after(RECOVERY):
        while not condition():
            await anyio.sleep(0.02)


async def retried(call, *arguments):
    deadline = time.monotonic() + RECOVERY
    while True:
        try:
            return await call(*arguments)
        except GRPCError as error:
            if error.status not in (Status.UNAVAILABLE, Status.DEADLINE_EXCEEDED) or time.monotonic() > deadline:
                raise
        await anyio.sleep(0.05)


def rows(name):
    with closing(sqlite3.connect(f"data/{name}/counters.db")) as database:
        return [sorted(database.execute(f"SELECT * FROM {table}")) for table in ("counters", "results")]


class Cluster:
    """The processes, in the current folder, and their clients."""

    def __init__(self, example, loop, *, tls=False):
        self.example, self.loop = example, loop
        self.addresses = {name: f"127.0.0.1:{port}" for name, port in zip(NAMES, free_ports(5), strict=True)}
        self.processes = {}
        self.trees = {}
        """For the nodes that run an earlier release, the folder with its package and its example."""
        self.members = ["a"]
        self.version = "old"
        self.kinds = ["get", "add", "add"]
        self.history = defaultdict(list)
        self.ids = count()
        self.writes = 0
        self.is_loaded = False
        self.tls = None
        if tls:
            authority = Authority()
            for name in (*NAMES, "client"):
                Path(name).mkdir()
                Path(name, "ca.crt").write_bytes(authority.pem)
                authority.issue(name, hosts=[f"orbit://default/{name}", "127.0.0.1"]).write(name)
            self.tls = example.mutual_tls("client")

    def spawn(self, name, arguments):
        with Path(f"{name}.log").open("ab") as log:
            command = [sys.executable, "-P", counters_node.__file__, self.loop, self.version, *arguments]
            environment = dict(os.environ)
            if tree := self.trees.get(name):
                environment |= {"PYTHONPATH": str(tree), "EXAMPLE": str(tree / "docs/examples/counters")}
            self.processes[name] = subprocess.Popen(command, stderr=log, env=environment)

    def start(self, *names):
        for name in names:
            security = f"--tls={name}" if self.tls else "--plaintext"
            self.spawn(name, ["serve", name, f"data/{name}", self.addresses[name], security])

    def kill(self, *names):
        for name in names:
            with self.processes.pop(name) as process:
                process.kill()

    def close(self):
        self.kill(*self.processes)
        for log in sorted(Path().glob("*.log")):
            print(log, log.read_text("utf-8"))

    async def exits(self, name, cause):
        await until(lambda: self.processes[name].poll() is not None)
        assert self.processes.pop(name).returncode == 1
        assert cause in Path(f"{name}.log").read_text("utf-8")

    async def admin(self, name, method, request):
        async with Channel(self.addresses[name], tls=self.tls) as channel:
            return await getattr(self.example.AdminStub(channel), method)(request, timeout=RECOVERY)

    async def ready(self, *names):
        for name in names or self.members:
            status = await retried(self.admin, name, "ready", self.example.Nothing())
        return status

    async def grow(self, *names):
        async def add(name):
            status = await self.ready()
            if name not in status.voters:
                await self.admin(
                    status.leader, "add_node", self.example.Member(name=name, address=self.addresses[name])
                )

        self.start(*names)
        for name in names:
            await retried(add, name)
            self.members.append(name)
        assert (await self.ready()).voters == sorted(self.members)

    async def progress(self):
        goal = self.writes + 15
        await until(lambda: self.writes >= goal)

    async def client(self, stubs, random):
        async def call(kind, request):
            return (await getattr(stubs[random.choice(self.members)], kind)(request, timeout=0.5)).value

        while self.is_loaded:
            kind, key, amount = random.choice(self.kinds), random.choice("xyz"), random.randrange(1, 10**6)
            called = time.monotonic()
            if kind == "get":
                effect = "read", None, await retried(call, kind, self.example.Key(key=key))
            else:
                change = self.example.Change(id=str(next(self.ids)), key=key, amount=amount)
                value = await retried(call, kind, change)
                effect = ("cas", (value - amount, value), True) if kind == "add" else ("write", amount, None)
                self.writes += 1
            self.history[key].append(Operation(*effect, called, time.monotonic()))
            if kind != "get" and random.random() < 0.1:  # as if the response was lost
                assert await retried(call, kind, change) == value
            await anyio.sleep(random.uniform(0, 0.08))  # leaves CPU time for the nodes that are starting

    @asynccontextmanager
    async def under_load(self):
        async with AsyncExitStack() as stack:
            stubs = {}
            for name, address in self.addresses.items():
                stubs[name] = self.example.CountersStub(await stack.enter_async_context(Channel(address, tls=self.tls)))
            self.is_loaded = True
            async with anyio.create_task_group() as tasks:
                for seed in range(5):
                    tasks.start_soon(self.client, stubs, Random(seed))
                yield
                self.is_loaded = False

    async def check(self):
        await self.ready()
        counters, results = rows("a")
        assert all(rows(name) == [counters, results] for name in self.members)
        assert len(results) == self.writes
        for key, history in self.history.items():
            last = Operation("read", None, dict(counters)[key], time.monotonic(), time.monotonic())
            assert is_linearizable([*history, last], initial=0), key


async def killed_leader(cluster):
    leader = (await cluster.ready()).leader
    cluster.kill(leader)
    await cluster.progress()
    cluster.start(leader)


async def all_killed(cluster):
    cluster.kill(*cluster.members)
    cluster.start(*cluster.members)


async def partition(cluster):
    cut = Path(f"cut {(await cluster.ready()).leader}")
    cut.touch()
    await cluster.progress()
    cut.unlink()


async def locked_database(cluster):
    with closing(sqlite3.connect("data/b/counters.db")) as database:
        database.execute("BEGIN IMMEDIATE")
        await cluster.exits("b", "database is locked")
    cluster.start("b")


async def lost_disk(cluster):
    cluster.kill("a")
    shutil.rmtree("data/a")
    cluster.start("a")


async def growth(cluster):
    await cluster.grow("d", "e")


async def new_command(cluster):
    """A rolling deployment that forgets one node."""
    *upgraded, forgotten = cluster.members
    cluster.version = "new"
    for name in upgraded:
        cluster.kill(name)
        cluster.start(name)
        await cluster.ready()
    cluster.kinds.append("assign")
    await cluster.exits(forgotten, "unknown command 'assign'")
    cluster.start(forgotten)


ALL = [killed_leader, partition, locked_database, lost_disk, growth, new_command, all_killed, partition, lost_disk]


@pytest.mark.parametrize(
    ("loop", "tls", "faults"),
    [
        pytest.param("asyncio", False, [partition, locked_database, new_command], id="asyncio"),
        pytest.param("trio", True, [killed_leader, lost_disk, growth], id="trio-mtls"),
        pytest.param("asyncio", True, ALL, id="asyncio-mtls-all", marks=pytest.mark.release),
        pytest.param("trio", False, ALL, id="trio-all", marks=pytest.mark.release),
    ],
)
@pytest.mark.timeout(300)
def test_history_is_linearizable_and_replicas_end_equal(example, loop, tls, faults):
    async def run(cluster):
        await example.main(["found", "a", "data/a"])
        cluster.start("a")
        await cluster.ready()
        async with cluster.under_load():
            await cluster.progress()
            await cluster.grow("b", "c")
            for fault in faults:
                await fault(cluster)
                await cluster.ready()
                await cluster.progress()
        await cluster.check()

    with closing(Cluster(example, loop, tls=tls)) as cluster:
        anyio.run(run, cluster, backend=loop)


@pytest.mark.timeout(300)
def test_procedures_of_the_page_work_as_written(example, capsys, monkeypatch):
    monkeypatch.setenv("PATH", str(Path(sys.executable).parent), prepend=os.pathsep)
    followed = []

    async def follow(cluster, title):
        block = re.search(rf"## {title}\n.*?```sh\n(.*?)```", PAGE, re.DOTALL)[1]
        block = re.sub(r"127.0.0.1:740(\d)", lambda port: cluster.addresses[NAMES[int(port[1]) - 1]], block)
        for line in block.splitlines():
            command, _, printed = line.partition(" # ")
            arguments = command.split()[2:]
            if not command.startswith("python manage.py"):
                await anyio.run_process(command, stderr=None)
            elif arguments[0] == "serve":
                cluster.spawn(arguments[1], arguments[:-1])
            else:
                await retried(example.main, arguments)
                output = capsys.readouterr().out
                assert not printed or output == f"{printed}\n", line
        followed.append(title)

    async def run(cluster):
        for title in ("Found a cluster", "Readiness", "Grow"):
            await follow(cluster, title)
        with pytest.raises(FileExistsError):
            await example.main(["found", "a", "data/a"])
        await cluster.ready("a", "b", "c")
        cluster.kill("a")
        await follow(cluster, "A lost disk")
        await follow(cluster, "Back up")
        for title, first, second in (("A lost majority", "b", "c"), ("Restore", "d", "a")):
            cluster.kill(*cluster.processes)
            await follow(cluster, title)
            shutil.rmtree(f"data/{second}")
            cluster.members = [first]
            await cluster.grow(second)
            assert rows(second) == rows(first)
        assert rows("a")[0] == [("visits", 6)]

    with closing(Cluster(example, "asyncio")) as cluster:
        anyio.run(run, cluster)
    assert len(followed) == PAGE.partition("## Kubernetes")[0].count("```sh")


def test_snapshot_is_frozen_and_an_overflow_is_refused(example):
    def add(database, index, amount):
        return database.apply(index, UserCommand({"kind": "add", "id": str(index), "key": "x", "amount": amount}))

    with closing(example.replica.Database("1.db")) as source, closing(example.replica.Database("2.db")) as target:
        add(source, 1, 5)
        pieces = source.snapshot_pieces()
        assert add(source, 2, 2**63 - 1) == (None,)
        assert add(source, 3, 1) == (6,)
        for _ in target.restore_pieces(bytes([byte]) for byte in b"".join(pieces)):
            assert target.get("x") == 0
        assert target.get("x") == 5


@pytest.mark.parametrize("loop", ["asyncio", pytest.param("trio", marks=pytest.mark.release)])
@pytest.mark.timeout(300)
def test_rolling_restart_fails_no_call(example, loop):
    async def write(stub):
        while cluster.is_loaded:
            change = example.Change(id=str(next(cluster.ids)), key="x", amount=1)
            await stub.add(change, timeout=RECOVERY)
            cluster.writes += 1
            await anyio.sleep(0.005)

    async def run():
        await example.main(["found", "a", "data/a"])
        cluster.start("a")
        await cluster.grow("b", "c")
        target = "ipv4:" + ",".join(cluster.addresses[name] for name in "abc")
        cluster.is_loaded = True
        async with Channel(target) as channel, anyio.create_task_group() as tasks:
            for _ in range(3):
                tasks.start_soon(write, example.CountersStub(channel))
            for name in "abc":
                await cluster.progress()
                cluster.processes[name].terminate()
                assert await anyio.to_thread.run_sync(cluster.processes.pop(name).wait, RECOVERY) == 0
                await cluster.progress()
                cluster.start(name)
                await cluster.ready()
            cluster.is_loaded = False
        await cluster.ready()
        assert rows("a")[0] == [("x", cluster.writes)]

    with closing(Cluster(example, loop)) as cluster:
        anyio.run(run, backend=loop)


@pytest.mark.anyio
@pytest.mark.parametrize("log", ["none", "another"])
async def test_database_that_another_log_has_filled_is_refused_and_kept(example, log):
    with closing(example.replica.Database("backup.db")) as database:
        database.apply(1, UserCommand({"kind": "add", "id": "1", "key": "x", "amount": 5}))
    await example.main(["restore", "a", "data/a", "backup.db"])
    await example.main(["found", "a", "data/b"])
    shutil.rmtree("data/a/raft")
    if log == "another":
        shutil.move("data/b/raft", "data/a/raft")
    with pytest.raises(StorageError, match="written from another Raft log"), anyio.fail_after(RECOVERY):
        await example.main(["serve", "a", "data/a", "127.0.0.1:0", "--plaintext"])
    assert rows("a")[0] == [("x", 5)]


@pytest.mark.anyio
async def test_restored_cluster_continues_above_the_terms_of_the_old_one(example):
    await example.main(["found", "a", "data/a"])
    await example.main(["backup", "data/a", "backup.db"])
    await example.main(["restore", "a", "data/b", "backup.db"])
    terms = []
    for name in "ab":
        with closing(DurableStorage(f"data/{name}/raft")) as storage:
            terms.append(storage.load().hard_state.term)
    assert terms[1] > terms[0] + 1_000_000


@pytest.mark.anyio
async def test_backup_and_restored_folder_are_synced_when_their_commands_end(example, monkeypatch):
    synced, fsync = [], os.fsync

    def record(descriptor):
        synced.append((os.fstat(descriptor).st_ino, sorted(map(str, Path().glob("out/*")))))
        fsync(descriptor)

    await example.main(["found", "a", "data/a"])
    await anyio.Path("out").mkdir()
    monkeypatch.setattr(os, "fsync", record)
    await example.main(["backup", "data/a", "out/backup"])
    assert synced == [(os.stat(path).st_ino, ["out/backup"]) for path in ("out/backup", "out")]
    await example.main(["restore", "d", "out/d", "out/backup"])
    assert synced[-1] == (os.stat("out").st_ino, ["out/backup", "out/d"])


def test_node_listens_at_another_address_than_it_advertises(example):
    async def run():
        await example.main(["found", "a", "data/a"])
        taken = f"127.0.0.1:{other.getsockname()[1]}"  # like a pod's previous address, it cannot be bound
        cluster.spawn("a", ["serve", "a", "data/a", taken, "--listen", cluster.addresses["a"], "--plaintext"])
        assert (await cluster.ready()).leader == "a"

    with socket.create_server(("127.0.0.1", 0)) as other, closing(Cluster(example, "asyncio")) as cluster:
        anyio.run(run)


@pytest.mark.release
@pytest.mark.timeout(400)
def test_cluster_survives_an_upgrade_and_a_rollback_with_lost_disks(example, tmp_path):
    old = check_out(COMMITS[LAST], tmp_path / LAST, "docs/examples/counters")

    async def restart(name, tree, *, loses_disk=False):
        cluster.kill(name)
        if loses_disk:
            shutil.rmtree(f"data/{name}")
        cluster.trees[name] = tree
        await cluster.progress()
        cluster.start(name)
        await cluster.ready()
        versions = re.findall(r"^orbit_net (\S+)", Path(f"{name}.log").read_text("utf-8"), re.MULTILINE)
        assert versions[-1] == (LAST if tree else orbit_net.__version__)

    async def run():
        cluster.trees = dict.fromkeys("abc", old)
        cluster.spawn("a", ["found", "a", "data/a"])
        assert await anyio.to_thread.run_sync(cluster.processes.pop("a").wait, RECOVERY) == 0
        cluster.start("a")
        await cluster.grow("b", "c")
        async with cluster.under_load():
            await restart("a", None)
            await restart("a", None, loses_disk=True)  # copies from an old leader
            await restart("b", None)
            await restart("c", old, loses_disk=True)  # copies from a new leader
            await restart("c", None)
            for name in "cba":
                await restart(name, old)
            await cluster.progress()
        await cluster.check()

    with closing(Cluster(example, "asyncio")) as cluster:
        anyio.run(run)


@pytest.mark.timeout(300)
def test_commands_of_the_kubernetes_manifests_form_a_cluster(example):
    yaml, schemas = pytest.importorskip("yaml"), pytest.importorskip("kubernetes_validate")
    objects = {}
    for file in counters_node.EXAMPLE.glob("kubernetes*.yaml"):
        for one in yaml.safe_load_all(file.read_text("utf-8")):
            schemas.validate(one, schemas.latest_version(), strict=True)
            objects[one["kind"]] = one
    [found], [node] = (objects[kind]["spec"]["template"]["spec"]["containers"] for kind in ("Job", "StatefulSet"))
    assert objects["PersistentVolumeClaim"]["metadata"]["name"] == f"data-{found['command'][3]}"
    # The kubelet empties a mount with a subPath when one of its Secrets is renewed.
    assert not [mount for mount in node["volumeMounts"] if {"subPath", "subPathExpr"} & mount.keys()]
    assert "--listen=0.0.0.0:7401" in node["command"]

    def arguments(command, name):
        """Return a pod's arguments with the test's names, folders and addresses."""
        command = re.sub(r"\$\(?POD\)?", name, command.partition("manage.py ")[2])
        command = command.replace("0.0.0.0:7401", cluster.addresses[name])
        command = re.sub(r"counters-(\d)", lambda pod: NAMES[int(pod[1])], command)
        command = re.sub(r"(\w)\.counters-nodes:7401", lambda pod: cluster.addresses[pod[1]], command)
        return command.replace("/data/node", f"data/{name}").replace("/tls/", "").split()

    async def run():
        await example.main(arguments(" ".join(found["command"]), "a"))
        for name in "abc":
            cluster.spawn(name, arguments(" ".join(node["command"]), name))
        for command in re.findall(r"^kubectl exec counters-0 -- (.*)", PAGE, re.MULTILINE):
            await retried(example.main, arguments(command, "a"))
        for name in "abc":
            await retried(example.main, arguments(node["readinessProbe"]["exec"]["command"][-1], name))
        assert (await cluster.ready("c")).voters == ["a", "b", "c"]

    with closing(Cluster(example, "asyncio", tls=True)) as cluster:
        anyio.run(run)
