"""A node of 0.14.0 ignores a query and sends all states with the prefix, so the client must filter them."""

import os
import sys
from random import Random

import anyio
import pytest

from orbit_net.actors import connect
from support.embedded_nodes import peers_named
from support.orders import KEYS, Order, change_at_random, check_random_query
from support.releases import COMMITS, ROOT, check_out
from support.timeouts import HANG

pytestmark = [pytest.mark.anyio, pytest.mark.once, pytest.mark.slow]


async def test_random_queries_of_a_node_without_queries_give_the_result_of_plain_python(tmp_path):
    release = check_out(COMMITS["0.14.0"], tmp_path / "release")
    address = peers_named("a")["a"]
    command = [sys.executable, "-m", "support.order_node", address, str(tmp_path / "data")]
    environment = os.environ | {"PYTHONPATH": os.pathsep.join([str(release), str(ROOT / "tests")])}
    async with await anyio.open_process(command, cwd=release, env=environment, stderr=None) as node:
        with anyio.fail_after(HANG):
            assert str(release) in (await node.stdout.receive()).decode()
        random = Random(1)
        orders = {}
        async with connect(address) as client:
            for key in KEYS:
                await change_at_random(random, orders, [(client, Order)], key)
            assert sum([await check_random_query(random, orders, [(client, Order)]) for _ in range(40)]) > 100
            key = list(orders)[-1]
            assert (await anext(client.watch(Order, key=key)))[0] == key
