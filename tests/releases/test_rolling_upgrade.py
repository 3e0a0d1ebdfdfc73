"""Three nodes of release 0.1.0 are replaced one by one with the current code under load."""

import json
from collections import Counter
from itertools import cycle
from pathlib import Path

import anyio
import pytest
from administration.cluster import Cluster
from administration.ledger import Ledger

import orbit_net
from orbit_net.actors import ActorNode
from orbit_net.directory import EtcdClient, EtcdNodeResolver
from orbit_net.model import NodeId
from orbit_net.proto.etcdserverpb import PutRequest, RequestOp, TxnRequest
from support.releases import check_out
from support.timeouts import HANG

pytestmark = [pytest.mark.anyio, pytest.mark.once, pytest.mark.slow]

RELEASE = "3c412de"
SHOP = "scripts/demonstration/shop.py"
CARTS = b"/carts/"
"""The prefix of the keys under which the release's application stores its carts."""
CART_COUNT = 12
PAUSE = 0.05
"""Seconds between two calls of one caller, which leaves the nodes enough CPU to start."""
PROGRAM = """
import orbit_net
from app import equip

print("package:", orbit_net.__file__, flush=True)


def equipped(config):
    return equip(new_node(config))
"""
"""Follows the release's application: adds the ledger's accounts, and logs which package the node has imported."""


@pytest.fixture
def anyio_backend():
    """The nodes run on both event loops; the test itself needs only one."""
    return "asyncio"


@pytest.fixture
def release(tmp_path):
    """A folder with the package and the demo application of the release."""
    return check_out(RELEASE, tmp_path / RELEASE, SHOP)


class Client:
    """Makes the ledger's calls through clients that ride out a node's drain, and fills carts. No call may fail."""

    def __init__(self, actors, store):
        self.items = Counter()
        self.stopping = False
        self._actors = actors
        self._store = store
        self._clerks = cycle(range(10))

    async def invoke(self, method, *arguments):
        return await self._actors.ref("Clerk", next(self._clerks), timeout=HANG).invoke(method, *arguments)

    async def put(self, key):
        await self._store.transact(TxnRequest(success=[RequestOp(request_put=PutRequest(key=key, value=key))]))

    async def keys(self, prefix):
        found = await self.read(prefix)
        assert all(pair.value == pair.key for pair in found.kvs)
        return {pair.key for pair in found.kvs}, found.header.revision

    async def read(self, prefix):
        return await self._store.range(prefix, prefix[:-1] + b"0")

    async def fill_cart(self, cart):
        reference = self._actors.ref("Cart", cart, timeout=HANG, idempotent=["add"])
        while not self.stopping:
            await reference.invoke("add", number=self.items[cart] + 1)
            self.items[cart] += 1
            await anyio.sleep(PAUSE)

    async def wait_for_progress(self):
        """Wait until every cart has five more items."""
        goal = self.items + Counter(dict.fromkeys(range(CART_COUNT), 5))
        while goal - self.items:
            await anyio.sleep(PAUSE)


async def test_rolling_upgrade_loses_no_call(release, tmp_path):
    (tmp_path / "shop.py").write_text((release / SHOP).read_text("utf-8") + PROGRAM, "utf-8")
    with Cluster(tmp_path, application="shop:equipped", lease=5) as cluster, anyio.fail_after(2 * HANG):
        cluster.configure("abc", "abc")
        cluster.start("abc", release=release)
        await cluster.wait("abc")
        endpoints = list(map(cluster.address, "abc"))
        async with (
            EtcdNodeResolver(endpoints) as resolver,
            ActorNode(NodeId("client"), resolver) as actors,
            EtcdClient(endpoints) as store,
        ):
            client = Client(actors, store)
            ledger = Ledger(client, keys=True)
            async with anyio.create_task_group() as tasks, ledger.load(1):
                for cart in range(CART_COUNT):
                    tasks.start_soon(client.fill_cart, cart)
                for name in ("", *"abc"):
                    await cluster.stop(name)
                    cluster.start(name)
                    await cluster.wait_healthy(name)
                    await client.wait_for_progress()
                    await ledger.wait_for_progress(5)
                client.stopping = True

            assert ledger.unanswered == []
            await ledger.verify()
            carts = (await client.read(CARTS)).kvs
            assert {
                int(each.key.removeprefix(CARTS)): json.loads(each.value)["items"] for each in carts
            } == client.items

        # The upgraded nodes have recorded each other's logs, without any command.
        for address in endpoints:
            homes = json.loads(await cluster.run(f"members homes --plaintext {address} --json"))
            assert [(home["node"], home["log"] != "unknown") for home in homes] == [(name, True) for name in "abc"]

    expected = [(release / "orbit_net" / "__init__.py").resolve(), Path(orbit_net.__file__).resolve()]
    for name in "abc":
        lines = cluster.log(name).splitlines()
        packages = [line.removeprefix("package: ") for line in lines if line.startswith("package: ")]
        assert [Path(package).resolve() for package in packages] == expected
