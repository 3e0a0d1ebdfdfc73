"""``connect()`` is the client of a bare ``OrbitConnectionService``: also over TLS, behind a proxy, and blocking."""

import json
from collections import Counter
from contextlib import asynccontextmanager
from itertools import count

import anyio
import pytest

from orbit_net import sync
from orbit_net.actors import OrbitConnectionService, connect
from orbit_net.errors import ConnectionLost, InvocationFailed, OrbitTimeout
from orbit_net.model import NodeId
from orbit_net.server import Server
from support.etcd_server import free_ports
from support.nginx import needs_nginx, nginx
from support.settle import until

pytestmark = pytest.mark.anyio

NGINX = """
daemon off;
worker_processes 2;
pid {root}/nginx.pid;
error_log {root}/error.log notice;
events {{}}
http {{
    access_log off;
    client_body_temp_path {root}/body;
    client_max_body_size 0;
    server {{
        listen {address} http2;
        location / {{ grpc_pass grpc://{upstream}; }}
    }}
}}
"""


class Calculator:
    """Counts the runs of each invocation. ``wait`` returns once ``release`` is set."""

    def __init__(self):
        self.runs = Counter()
        self.release = anyio.Event()

    async def invoke(self, request):
        arguments = json.loads(request.arguments)
        self.runs[request.method, *arguments] += 1
        if request.method == "wait":
            await self.release.wait()
        elif request.method != "add":
            raise InvocationFailed("there is no such method")
        return json.dumps(sum(arguments))

    @asynccontextmanager
    async def served(self, address="127.0.0.1:0", **options):
        async with Server([OrbitConnectionService(NodeId("a"), self.invoke)], **options) as server:
            await server.listen(address)
            yield server


async def check_results_and_errors(client, calculator):
    actor, results = client.ref("Calculator", "1"), []

    async def wait():
        results.append(await actor.invoke("wait", 7))

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(wait)
        await until(lambda: calculator.runs)
        results.append(await actor.invoke("add", 2, 3))  # overtakes the first
        with pytest.raises(InvocationFailed, match="no such method"):
            await actor.invoke("divide")
        calculator.release.set()
    assert results == [5, 7]
    assert set(calculator.runs.values()) == {1}


@pytest.mark.parametrize("tls", ["none", "server", "mutual"])
async def test_replies_are_matched_in_any_order(site, tls):
    server_tls = {"none": None, "server": site.for_server(), "mutual": site.for_mtls()}[tls]
    client_tls = {"none": None, "server": site.for_client(), "mutual": site.with_certificate()}[tls]
    calculator = Calculator()
    async with calculator.served(tls=server_tls) as server, connect(server.addresses[0], tls=client_tls) as client:
        await check_results_and_errors(client, calculator)


@pytest.mark.slow
@needs_nginx
async def test_client_works_behind_a_proxy_and_through_its_reload(tmp_path):
    calculator, address = Calculator(), f"127.0.0.1:{free_ports(1)[0]}"
    async with (
        calculator.served() as server,
        nginx(tmp_path, NGINX, address=address, upstream=server.addresses[0]) as reload,
        connect(address) as client,
    ):
        await check_results_and_errors(client, calculator)
        await reload()
        assert await client.ref("Calculator", "1").invoke("add", 4, 4) == 8


async def test_blocking_client_gets_results_and_errors(site):
    def call(address):
        with sync.connect(address, tls=site.for_client()) as client:
            actor = client.ref("Calculator", "1")
            with pytest.raises(InvocationFailed, match="no such method"):
                actor.invoke("divide")
            return actor.invoke("add", 2, 3)

    async with Calculator().served(tls=site.for_server()) as server:
        assert await anyio.to_thread.run_sync(call, server.addresses[0]) == 5


async def test_invocation_without_a_reply_times_out_and_is_not_repeated():
    calculator = Calculator()
    async with calculator.served() as server, connect(server.addresses[0]) as client:
        await client.ref("Calculator", "1").invoke("add")
        with pytest.raises(OrbitTimeout):
            await client.ref("Calculator", "1", timeout=0.2).invoke("wait")
    assert calculator.runs["wait",] <= 1


@pytest.mark.parametrize(("idempotent", "expected"), [([], ("lost", 1)), (["wait"], (7, 2))])
async def test_crash_repeats_only_an_idempotent_invocation(idempotent, expected):
    calculator, address, outcomes = Calculator(), f"127.0.0.1:{free_ports(1)[0]}", []

    async def call(actor):
        try:
            outcomes.append(await actor.invoke("wait", 7))
        except ConnectionLost:
            outcomes.append("lost")

    async with connect(address) as client, anyio.create_task_group() as tasks:
        async with calculator.served(address):
            tasks.start_soon(call, client.ref("Calculator", "1", idempotent=idempotent))
            await until(lambda: calculator.runs)
        calculator.release.set()
        async with calculator.served(address):
            await until(lambda: outcomes)
    assert (*outcomes, calculator.runs["wait", 7]) == expected


@pytest.mark.slow
async def test_drains_under_load_fail_and_repeat_no_invocation():
    calculator, numbers, stopping = Calculator(), count(), anyio.Event()
    address = f"127.0.0.1:{free_ports(1)[0]}"

    async def call(actor):
        while not stopping.is_set():
            number = next(numbers)
            assert await actor.invoke("add", number) == number

    async with connect(address) as client, anyio.create_task_group() as tasks:
        for key in "abcd":
            tasks.start_soon(call, client.ref("Calculator", key))
        for total in (100, 200, 300):
            async with calculator.served(address) as server:
                await until(lambda total=total: len(calculator.runs) >= total)
                await server.drain()
        stopping.set()
        async with calculator.served(address):
            sent = next(numbers)
            await until(lambda: len(calculator.runs) == sent and len(tasks_of(call)) == 0)
    assert set(calculator.runs.values()) == {1}


def tasks_of(function):
    return [task for task in anyio.get_running_tasks() if task.name.endswith(function.__qualname__)]
