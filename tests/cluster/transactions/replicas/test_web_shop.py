"""The example ``web_shop`` and the guide's programs, under uvicorn and under load."""

import json
import os
import re
import signal
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from http.client import HTTPConnection, HTTPException
from itertools import cycle
from pathlib import Path
from threading import Event
from urllib.parse import parse_qs, urlsplit
from uuid import uuid4

import pytest

from support.certificates import Authority
from support.etcd_server import free_ports
from support.shared_log import connect
from support.timeouts import HANG

pytestmark = [pytest.mark.release, pytest.mark.once, pytest.mark.posix("workers are killed by signals")]

DOCS = Path(__file__).parents[4] / "docs"
CALLERS = 6


@pytest.fixture(autouse=True)
def _frameworks():
    for name in ("fastapi", "uvicorn"):
        pytest.importorskip(name, reason=f"{name} is not installed")


def wait_until(condition):
    deadline = time.monotonic() + HANG
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.05)


def request(port, method, path, body=None):
    """Return the status of a request, or None without a response."""
    with closing(HTTPConnection("127.0.0.1", port, timeout=HANG)) as connection:
        try:
            connection.request(method, path, json.dumps(body), {"content-type": "application/json"})
            return connection.getresponse().status
        except (OSError, HTTPException):
            return None


def start(stack, *arguments, **options):
    process = stack.enter_context(subprocess.Popen([sys.executable, *map(str, arguments)], **options))
    stack.callback(process.terminate)
    return process


@contextmanager
def load(call):
    """Repeat a call in several threads. Yield a function that waits for 50 more of them to succeed."""
    is_over, successes = Event(), []

    def repeat():
        while not is_over.is_set():
            if call():
                successes.append(None)

    def make_progress():
        goal = len(successes) + 50
        wait_until(lambda: len(successes) >= goal or any(caller.done() for caller in callers))

    with ThreadPoolExecutor(CALLERS) as threads:
        callers = [threads.submit(repeat) for _ in range(CALLERS)]
        try:
            yield make_progress
        finally:
            is_over.set()
    for caller in callers:
        caller.result()


def connect_to(url):
    from pg8000.native import Connection

    parts = urlsplit(url)
    [folder] = parse_qs(parts.query)["host"]
    return closing(Connection("app", unix_sock=f"{folder}/.s.PGSQL.5432", database=parts.path[1:]))


@pytest.mark.parametrize("has_tls", [False, True], ids=["plaintext", "mutual TLS"])
def test_no_order_is_partial_or_repeated_when_workers_are_killed(server, tmp_path, has_tls):
    port, shop_port, bank_port = free_ports(3)
    environment = os.environ | {"SHOP_ADDRESS": f"127.0.0.1:{shop_port}", "BANK_ADDRESS": f"127.0.0.1:{bank_port}"}
    if has_tls:
        authority = Authority()
        (tmp_path / "ca.crt").write_bytes(authority.pem)
        for name in ("shop", "bank"):
            authority.issue(name, hosts=["127.0.0.1", f"orbit://default/{name}"]).write(tmp_path, name)
        environment["CERTIFICATES"] = str(tmp_path)
    output, placed, customers = tmp_path / "output", set(), cycle(["ann", "bob"])

    def put(order_id, **changes):
        return request(port, "PUT", f"/orders/{order_id}", {"customer": "ann", "item": "lamp", "quantity": 1} | changes)

    def place_order():
        order_id, customer = uuid4(), next(customers)
        wait_until(lambda: put(order_id, customer=customer) == 200)
        placed.add(order_id)
        return True

    def workers():
        return [int(pid) for pid in re.findall(r"Started server process \[(\d+)\]", output.read_text("utf-8"))]

    with ExitStack() as stack:
        file = stack.enter_context(output.open("w"))
        arguments = DOCS / "examples" / "web_shop" / "run.py", "--port", port, "--no-access-log"
        launcher = start(stack, *arguments, env=environment, stdout=file, stderr=file)
        wait_until(lambda: len(workers()) == 3 or launcher.poll() is not None)
        assert launcher.poll() is None, output.read_text("utf-8")
        wait_until(lambda: request(port, "GET", "/health") == 200)
        urls = re.findall(r"_DATABASE='(.*)'", output.read_text("utf-8"))
        shop, bank = (stack.enter_context(connect_to(url)) for url in urls)

        with load(place_order) as make_progress:
            for number in range(3):
                make_progress()
                os.kill(workers()[number], signal.SIGKILL)
            make_progress()
        repeated = uuid4()
        assert [put(repeated), put(repeated), put(repeated, quantity=2), put(repeated, customer="bob")] == [
            200,
            200,
            409,
            409,
        ]
        assert [put(uuid4(), customer="cyd", item="desk"), put(uuid4(), quantity=-1)] == [409, 422]
        placed.add(repeated)

        wait_until(lambda: not shop.run("TABLE pg_prepared_xacts"))
        assert {order_id for [order_id] in shop.run("SELECT id FROM orders")} == placed
        assert {order_id for [order_id] in bank.run("SELECT id FROM payments")} == placed
        assert shop.run("SELECT sum(quantity) FROM stock") == [[101_000 - len(placed)]]
        assert bank.run("SELECT sum(balance) FROM accounts") == [[2_000_100 - 30 * len(placed)]]
    assert launcher.returncode == 0
    assert not re.findall(r".*(?:Traceback|PANIC).*", output.read_text("utf-8"))
    assert not Path(parse_qs(urlsplit(urls[0]).query)["host"][0]).exists()


def test_service_of_the_guide_scales_from_one_worker_to_four_and_back(server, tmp_path):
    guide = (DOCS / "transports" / "shared-log.md").read_text("utf-8")
    shop_port, bank_port, *ports = free_ports(6)
    for name, program in re.findall(r"```py\n# (\S+)\n(.*?)```", guide, re.DOTALL):
        (tmp_path / name).write_text(program.replace("50051", str(shop_port)).replace("50052", str(bank_port)), "utf-8")
    names = [server.new_database(), server.new_database()]
    environment = os.environ | {"SHOP_DATABASE": server.url(names[0]), "BANK_DATABASE": server.url(names[1])}
    serving, statuses = ports[:1], []

    def buy():
        status = request(serving[len(statuses) % len(serving)], "POST", "/vouchers/ann")
        statuses.append(status)
        return status == 200

    with ExitStack() as stack:
        shop, bank = (stack.enter_context(connect(server, name)) for name in names)
        for database in (shop, bank):
            database.run(re.search(r"```sql\n(.*?)```", guide, re.DOTALL)[1])

        def start_worker(port):
            options = "--port", port, "--log-level", "warning"
            worker = start(stack, "-m", "uvicorn", "shop:app", *options, cwd=tmp_path, env=environment)
            wait_until(lambda: request(port, "GET", "/") == 404)
            return worker

        start(stack, "bank.py", cwd=tmp_path, env=environment)
        start_worker(ports[0])
        with load(buy) as make_progress:
            make_progress()
            added = [start_worker(port) for port in ports[1:]]
            serving[:] = ports
            make_progress()
            for worker in added:
                worker.terminate()  # with requests in progress
            serving[:] = ports[:1] * len(ports)
            wait_until(lambda: all(worker.poll() is not None for worker in added))
            make_progress()

        wait_until(lambda: not shop.run("TABLE pg_prepared_xacts"))
        assert set(statuses) <= {200, None}  # a stopped worker refuses the connection
        bought = 10 * statuses.count(200)
        assert shop.run("SELECT amount FROM accounts") == [[100_000 + bought]]
        assert bank.run("SELECT amount FROM accounts") == [[100_000 - bought]]
