"""The example ``web_shop``, under uvicorn and under load."""

import os
import re
import signal
from contextlib import ExitStack, closing
from itertools import cycle
from pathlib import Path
from urllib.parse import parse_qs, urlsplit
from uuid import uuid4

import pytest

from support.certificates import Authority
from support.etcd_server import free_ports
from support.web_shops import DOCS, load, request, start, wait_until

pytestmark = [pytest.mark.release, pytest.mark.once, pytest.mark.posix("workers are killed by signals")]


@pytest.fixture(autouse=True)
def _frameworks():
    for name in ("fastapi", "uvicorn"):
        pytest.importorskip(name, reason=f"{name} is not installed")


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


def test_repeated_order_is_not_reported_as_rejected_while_the_bank_is_silent(server):
    port, shop_port, bank_port = free_ports(3)
    folder, order_id = DOCS / "examples" / "web_shop", uuid4()
    environment = os.environ | {"SHOP_ADDRESS": f"127.0.0.1:{shop_port}", "BANK_ADDRESS": f"127.0.0.1:{bank_port}"}
    for side in ("shop", "bank"):
        name = server.new_database()
        server.sql((folder / f"{side}.sql").read_text("utf-8"), name)
        environment[f"{side.upper()}_DATABASE"] = server.url(name)

    def put():
        return request(port, "PUT", f"/orders/{order_id}", {"customer": "ann", "item": "lamp", "quantity": 1})

    with ExitStack() as stack:
        bank = start(stack, "bank.py", cwd=folder, env=environment)
        start(stack, "-m", "uvicorn", "shop:app", "--port", port, cwd=folder, env=environment)
        wait_until(lambda: put() == 200)
        bank.send_signal(signal.SIGSTOP)
        try:
            assert put() == 503
        finally:
            bank.send_signal(signal.SIGCONT)
        wait_until(lambda: put() == 200)
    assert server.sql("SELECT balance FROM accounts WHERE customer = 'ann'", name) == "999970"
