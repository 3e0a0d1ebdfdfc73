"""Three nodes of the previous release are replaced one by one with the current code under load."""

import io
import json
import random
import subprocess
import tarfile
from collections import Counter
from itertools import count, cycle, permutations
from pathlib import Path

import anyio
import pytest
from demonstration import nodes as demo_nodes
from demonstration.customers import ACCOUNTS, Customers
from demonstration.shop import CARTS, INITIAL

import orbit_net
from orbit_net.directory import EtcdClient, EtcdNodeResolver
from orbit_net.messaging import ActorNode
from orbit_net.model import NodeId
from orbit_net.proto.etcdserverpb import PutRequest, RequestOp, TxnRequest
from support.patience import HANG

pytestmark = [pytest.mark.anyio, pytest.mark.once, pytest.mark.slow]

ROOT = Path(__file__).parents[2]
RELEASE = "3c412de"
SHOP = "scripts/demonstration/shop.py"
CART_COUNT = 12
PAUSE = 0.05
"""Seconds between two calls of one caller, which leaves the nodes enough CPU to start."""


@pytest.fixture
def anyio_backend():
    """The nodes run on both event loops; the test itself needs only one."""
    return "asyncio"


@pytest.fixture
def release(tmp_path):
    """A folder with the package and the demo application of the release."""
    try:
        archive = subprocess.run(["git", "archive", RELEASE, "orbit_net", SHOP], cwd=ROOT, capture_output=True)
    except FileNotFoundError:
        pytest.skip("git is not installed")
    if archive.returncode:
        pytest.skip(f"commit {RELEASE} is not in the git history: {archive.stderr.decode().strip()}")
    with tarfile.open(fileobj=io.BytesIO(archive.stdout)) as files:
        files.extractall(tmp_path / RELEASE, filter="data")
    return tmp_path / RELEASE


class Load:
    """Callers and a ledger of their acknowledged operations. A call that raises fails the test."""

    def __init__(self, actors, store):
        self.items = Counter()
        self.keys = {}
        self.balances = dict.fromkeys(ACCOUNTS, INITIAL)
        self.acknowledged = Counter()
        self.customers = Customers(actors)
        self.stopping = False
        self._actors = actors
        self._store = store
        self._progress = anyio.Event()
        self._callers = {f"cart {cart}": self._fill_cart(cart) for cart in range(CART_COUNT)}
        self._callers |= {"keys": self._write_keys(), "transfers": self._transfer()}

    def start(self, tasks):
        for name in self._callers:
            tasks.start_soon(self._run, name)

    async def wait_for_progress(self):
        """Wait until every caller has had five more operations acknowledged."""
        goal = self.acknowledged + Counter(dict.fromkeys(self._callers, 5))
        while goal - self.acknowledged:
            self._progress = anyio.Event()
            await self._progress.wait()

    async def _run(self, name):
        caller = self._callers[name]
        while not self.stopping:
            self.acknowledged[name] += await anext(caller)
            self._progress.set()
            await anyio.sleep(PAUSE)
        await caller.aclose()

    # Each caller yields after every operation whether it took effect.

    async def _fill_cart(self, cart):
        reference = self._actors.ref("Cart", cart, timeout=HANG, idempotent=["add"])
        for number in count(1):
            await reference.invoke("add", number=number)
            self.items[cart] += 1
            yield True

    async def _write_keys(self):
        for number in count():
            put = PutRequest(key=b"/ledger/%d" % number, value=b"value %d" % number)
            await self._store.transact(TxnRequest(success=[RequestOp(request_put=put)]))
            self.keys[put.key] = put.value
            yield True

    async def _transfer(self):
        amounts = random.Random(1)
        for giver, taker in cycle(permutations(ACCOUNTS, 2)):
            amount = amounts.randrange(1, 10)
            # A transaction aborts while the node of an account is down. It must then leave no trace.
            abort_reason = await self.customers.transfer(giver, taker, amount)
            if not abort_reason:
                self.balances[giver] -= amount
                self.balances[taker] += amount
            yield not abort_reason


async def read_prefix(store, prefix):
    """Return the keys and values below a prefix that ends with a slash."""
    return {pair.key: pair.value for pair in (await store.range(prefix, prefix[:-1] + b"0")).kvs}


async def test_rolling_upgrade_loses_no_call(release, tmp_path, monkeypatch):
    # Loopback addresses of their own, so that the fixed port cannot collide with a demo or another test.
    net = f"127.{random.randrange(1, 255)}.{random.randrange(1, 255)}"
    monkeypatch.setattr(demo_nodes, "_free_addresses", lambda size: [f"{net}.{n + 1}:7300" for n in range(size)])
    nodes = demo_nodes.Nodes(tmp_path)
    # Every node runs the release's application, and logs which package it has imported.
    report = '\nimport orbit_net\nprint("package:", orbit_net.__file__, flush=True)\n'
    (tmp_path / "shop.py").write_text((release / SHOP).read_text("utf-8") + report, "utf-8")

    with anyio.fail_after(2 * HANG):
        async with nodes:
            with monkeypatch.context() as environment:
                environment.setenv("PYTHONPATH", str(release))
                for name in nodes.targets:
                    nodes.start(name)
            for name in nodes.targets:
                await nodes.wait_ready(name)

            async with (
                EtcdNodeResolver(nodes.endpoints) as resolver,
                ActorNode(NodeId("client"), resolver) as actors,
                EtcdClient(nodes.endpoints) as store,
            ):
                load = Load(actors, store)
                async with anyio.create_task_group() as tasks:
                    load.start(tasks)
                    await load.wait_for_progress()
                    for name in nodes.targets:
                        await nodes.leave(name)
                        nodes.start(name)
                        await nodes.wait_ready(name)
                        await load.wait_for_progress()
                    load.stopping = True

                carts = await read_prefix(store, CARTS)
                assert {int(key.removeprefix(CARTS)): json.loads(carts[key])["items"] for key in carts} == load.items
                assert await read_prefix(store, b"/ledger/") == load.keys
                accounts = await load.customers.accounts()
                assert {name: state["money"] for name, state in accounts.items()} == load.balances

    expected = [(release / "orbit_net" / "__init__.py").resolve(), Path(orbit_net.__file__).resolve()]
    for name in nodes.targets:
        log = (tmp_path / f"{name}.log").read_text("utf-8").splitlines()
        packages = [line.removeprefix("package: ") for line in log if line.startswith("package: ")]
        assert [Path(package).resolve() for package in packages] == expected
