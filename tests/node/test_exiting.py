"""``exit_on_failure``: in this process while the node is healthy, and under uvicorn when it fails."""

import subprocess
import sys
from contextlib import ExitStack

import anyio
import pytest

from orbit_net.actors import connect
from orbit_net.errors import ConfigurationError, ConnectionLost, StorageError
from orbit_net.frameworks import lifespan
from orbit_net.node import EmbeddedNode, exit_on_failure
from orbit_net.raft import ReplicatedKeyValue
from support.checkpoints import at_every_checkpoint
from support.embedded_nodes import is_ready, logged, member, peers_named
from support.etcd_server import free_ports
from support.settle import until
from support.timeouts import HANG
from support.web_shops import request, start, wait_until

pytestmark = pytest.mark.anyio

APP = """
from fastapi import FastAPI

from orbit_net.errors import StateMachineFailed
from orbit_net.frameworks import lifespan
from orbit_net.node import EmbeddedNode, exit_on_failure
from orbit_net.raft import KeyValueStore, ReplicatedKeyValue

class Store(KeyValueStore):
    def apply(self, index, command):
        if "fail" in repr(command):
            raise StateMachineFailed("the database is locked")
        return super().apply(index, command)

node = EmbeddedNode("a", {peers}, data="data", state_machine=Store())

async def follow():
    async for _ in ReplicatedKeyValue(node.raft).watch("crash"):
        raise LookupError("a bug in a job")

app = FastAPI(lifespan=lifespan(exit_on_failure(node, background=[follow])))

@app.put("/{{key}}")
async def put(key: str):
    await ReplicatedKeyValue(node.raft).put(key, 1)

@app.post("/bug")
async def bug():
    async def fail():
        raise ZeroDivisionError("an internal error")

    node._tasks.start_soon(fail)
"""

MEMBER = """
import anyio
from anyio.from_thread import start_blocking_portal
from orbit_net.model import NodeId
from orbit_net.node import exit_on_failure
from orbit_net.raft import *

class Full(MemoryStorage):
    def persist(self, hard_state, snapshot, entries):
        if any(entry.command for entry in entries):
            raise OSError("no space left on device")
        super().persist(hard_state, snapshot, entries)

member = RaftMember(NodeId("a"), {{NodeId("a"): "127.0.0.1:1"}}, state_machine=KeyValueStore(), storage=Full())
with start_blocking_portal({backend!r}) as portal, portal.wrap_async_context_manager(exit_on_failure(member)) as member:
    print("running")
    portal.start_task_soon(ReplicatedKeyValue(member.raft).put, "k", 1)
    portal.call(anyio.sleep_forever)
"""


async def test_lifespan_yields_a_new_node_at_each_start_and_closes_it(tmp_path):
    peers = peers_named("a")
    context = lifespan(node=lambda: exit_on_failure(member("a", peers, tmp_path)))
    for number in (1, 2):
        async with context(None) as state:
            assert await ReplicatedKeyValue(state["node"].raft).compare_and_set("k", number - 1 or None, number)
        assert not is_ready(state["node"])


@pytest.mark.parametrize("fails", [False, True], ids=["ends", "raises"])
async def test_open_call_finishes_unless_the_block_has_raised(fails):
    peers, called, results = peers_named("a"), anyio.Event(), []

    async def invoke(request):
        called.set()
        await until(lambda: node.server._draining and not fails)
        return "1"

    async def call():
        try:
            results.append(await client.ref("Account", "ann").invoke("pay"))
        except ConnectionLost:
            results.append("cut")

    async with connect(peers["a"]) as client, anyio.create_task_group() as tasks:
        try:
            async with exit_on_failure(EmbeddedNode("a", peers, invoke=invoke)) as node:
                tasks.start_soon(call)
                await called.wait()
                if fails:
                    raise LookupError
        except LookupError:
            results.append("raised")
    assert set(results) == ({"cut", "raised"} if fails else {1})


async def test_error_at_the_start_is_raised_and_a_requested_stop_ends_no_process(tmp_path, monkeypatch):
    monkeypatch.setattr("orbit_net._node.predecessor._WAIT", 0.01)
    async with exit_on_failure(member("a", peers_named("a"), tmp_path)) as node:
        with pytest.raises(StorageError, match="in use"):
            await exit_on_failure(member("a", peers_named("a"), tmp_path)).open()
        await node.aclose()
    assert not is_ready(node)
    with pytest.raises(ConfigurationError, match="an EmbeddedNode or a RaftMember"):
        exit_on_failure(lambda: node)


@pytest.mark.parametrize("closes_itself", [False, True])
async def test_background_jobs_end_before_the_node_closes(tmp_path, closes_itself):
    peers, is_held = peers_named("a"), anyio.Event()
    node = member("a", peers, tmp_path)

    async def lead():
        async with ReplicatedKeyValue(node.raft).lock("job"):
            is_held.set()
            await anyio.sleep_forever()

    async def follow():
        async for _ in ReplicatedKeyValue(node.raft).watch("other"):
            pass

    async with exit_on_failure(node, background=[lead, follow, anyio.lowlevel.checkpoint]):
        await is_held.wait()
        if closes_itself:
            await node.aclose()
    async with member("a", peers, tmp_path) as again:
        assert closes_itself or await ReplicatedKeyValue(again.raft).get("job") is None
    with pytest.raises(ConfigurationError, match="a list of async functions"):
        await exit_on_failure(member("a", peers, tmp_path), background=lead).open()


@pytest.mark.slow
async def test_cancellation_at_any_checkpoint_frees_the_port():
    async def use():
        async with exit_on_failure(EmbeddedNode("a", peers)):
            pass

    async def scenario(cancel):
        await cancel(use)
        await use()

    peers = peers_named("a")
    await at_every_checkpoint(scenario, least=3, stride=1.2)


@pytest.mark.slow
@pytest.mark.posix("uvicorn is stopped by a signal")
@pytest.mark.parametrize(
    ("method", "path", "cause"),
    [
        ("PUT", "/fail", "the database is locked"),
        ("POST", "/bug", "an internal error"),
        ("PUT", "/crash", "the background job follow has failed: a bug in a job"),
    ],
    ids=["state machine", "internal error", "job"],
)
def test_uvicorn_stops_gracefully_on_sigterm_and_exits_with_1_when_its_node_fails(tmp_path, method, path, cause):
    pytest.importorskip("fastapi")
    (tmp_path / "app.py").write_text(APP.format(peers=peers_named("a")), "utf-8")
    [port] = free_ports(1)

    def serve():
        command = "-m", "uvicorn", "app:app", "--no-access-log", "--port", port
        process = start(stack, *command, cwd=tmp_path, stderr=subprocess.PIPE, text=True)
        wait_until(lambda: request(port, "PUT", "/key") == 200)
        return process

    with ExitStack() as stack:
        process = serve()
        process.terminate()
        output = process.communicate(timeout=HANG)[1]
        assert "Application shutdown complete" in output
        assert "exiting" not in output

        process = serve()
        request(port, method, path)
        output = process.communicate(timeout=HANG)[1]
        assert process.returncode == 1
        assert any("exiting with status 1" in line and cause in line for line in output.splitlines())


@pytest.mark.slow
@pytest.mark.parametrize("backend", ["asyncio", "trio"])
def test_blocking_program_exits_with_1_when_the_storage_of_its_member_fails(backend):
    command = [sys.executable, "-c", MEMBER.format(backend=backend)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=HANG, check=False)
    assert (done.returncode, done.stdout) == (1, "running\n")
    assert "exiting with status 1" in done.stderr
    assert "no space left" in done.stderr


@pytest.mark.slow
async def test_node_waits_for_the_one_that_still_has_its_folder(tmp_path, caplog):
    peers, found = peers_named("a"), []

    async def follow():
        async with exit_on_failure(member("a", peers, tmp_path)) as node:
            found.append(await ReplicatedKeyValue(node.raft).get("worker"))

    async with anyio.create_task_group() as tasks, member("a", peers, tmp_path) as old:
        tasks.start_soon(follow)
        await logged(caplog, "is in use by another process")
        await ReplicatedKeyValue(old.raft).put("worker", "old")
    assert found == ["old"]
