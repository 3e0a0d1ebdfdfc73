"""The programs of the manual's pages on actors, as printed, in processes of their own."""

import json
import os
import re
import shutil
import signal
import socketserver
import subprocess
import sys
import threading
from contextlib import ExitStack, closing, suppress
from http.client import HTTPConnection, HTTPException
from uuid import uuid4

import pytest

from support.embedded_nodes import peers_named
from support.etcd_server import free_ports
from support.timeouts import HANG
from support.web_shops import DOCS, load, start, wait_until

pytestmark = [pytest.mark.slow, pytest.mark.once, pytest.mark.posix("nodes are stopped by signals")]


def write_files(folder, page, replacements):
    text = (DOCS / "actors" / page).read_text("utf-8")
    for old, new in replacements.items():
        assert old in text
        text = text.replace(old, new)
    for name, program in re.findall(r"```py\n# (\S+)\n(.*?)```", text, re.DOTALL):
        (folder / name).write_text(program, "utf-8")


def test_order_of_the_first_program_is_paid_once(tmp_path):
    write_files(tmp_path, "index.md", {str(50051 + n): str(port) for n, port in enumerate(free_ports(3))})
    with ExitStack() as stack:
        for name in "abc":
            start(stack, "node.py", name, cwd=tmp_path)
        for _ in range(2):
            printed = subprocess.check_output([sys.executable, "pay.py"], cwd=tmp_path, text=True, timeout=HANG)
            assert printed == "bob 130\nann 70\n"


class Mailbox(socketserver.StreamRequestHandler):
    """Enough of SMTP to take a mail."""

    def handle(self):
        with suppress(OSError):
            self.wfile.write(b"220 ready\r\n")
            for line in self.rfile:
                if line.lower() == b"data\r\n":
                    self.wfile.write(b"354 go on\r\n")
                    while (line := self.rfile.readline()) not in (b".\r\n", b""):
                        self.server.orders.update(re.findall(r"order (\S+) is paid", line.decode()))
                self.wfile.write(b"221 bye\r\n" if line.lower() == b"quit\r\n" else b"250 done\r\n")


class Shop:
    """The page's processes in ``folder``. ``mailed`` has the orders for which a mail has arrived."""

    def __init__(self, stack, folder):
        pytest.importorskip("fastapi")
        edits = {
            "after=600": "after=600 if seats == 1 else 1",
            "= 500": "= 1_000_000",
            "Decimal(100)": "Decimal(10**9)",
        }
        write_files(folder, "web-shop.md", edits)
        mail = stack.enter_context(socketserver.ThreadingTCPServer(("127.0.0.1", 0), Mailbox))
        mail.daemon_threads, mail.orders = True, set()
        threading.Thread(target=mail.serve_forever, daemon=True).start()
        stack.callback(mail.shutdown)
        self.mailed, self.nodes, self.paid = mail.orders, {}, []
        self._stack, self._folder, [self._port] = stack, folder, free_ports(1)
        variables = {"PEERS": json.dumps(peers_named(*"abc")), "CLUSTER_SECRET": "sixteen bytes or more"}
        self._variables = os.environ | variables | {"SMTP": f"127.0.0.1:{mail.server_address[1]}"}
        for name in "abc":
            self.start(name)
        self._run("-m", "uvicorn", "app:app", "--workers", 2, "--no-access-log", "--port", self._port)

    def _run(self, *arguments):
        return start(self._stack, *arguments, cwd=self._folder, env=self._variables)

    def start(self, name):
        self.nodes[name] = self._run("shop_node.py", name)

    def kill(self, name):
        self.nodes[name].kill()
        self.nodes[name].wait(HANG)

    def wait_ready(self, name):
        address = json.loads(self._variables["PEERS"])[name]
        command = [sys.executable, "-m", "orbit_net.cli", "health", "--plaintext", address, "--service", "readiness"]
        wait_until(lambda: subprocess.run(command, capture_output=True, check=False).returncode == 0)

    def open(self, method, path):
        connection = HTTPConnection("127.0.0.1", self._port, timeout=HANG)
        connection.request(method, path, headers={"Connection": "close"})
        return connection.getresponse()

    def request(self, method, path):
        """Repeat a request until it has a final response, and return its status and JSON."""
        found = []

        def attempt():
            with suppress(OSError, HTTPException), closing(self.open(method, path)) as response:
                found[:] = [] if response.status == 503 else [response.status, json.load(response)]
            return found

        wait_until(attempt)
        return tuple(found)

    def buy(self):
        order = uuid4()
        assert self.request("PUT", f"/orders/{order}?customer=ann&show=tonight&seats=1")[0] == 200
        first, second = (self.request("POST", f"/orders/{order}/payment") for _ in range(2))
        assert first == second == (200, {"customer": "ann", "show": "tonight", "seats": 1, "status": "paid"})
        self.paid.append(str(order))
        return True

    def audit(self, expired):
        """Check that each order is charged once and has its mail."""
        wait_until(lambda: self.mailed == set(self.paid))
        wait_until(lambda: self.request("GET", "/report") == (200, {"paid": len(self.paid), **expired}))
        program = "import shop, orbit_net.sync as s\nc = s.connect(list(shop.PEERS.values()), security=shop.SECURITY)\n"
        command = [sys.executable, "-c", f"{program}print(dict(c.scan(shop.Wallet))['ann'].balance)"]
        balance = subprocess.check_output(command, cwd=self._folder, env=self._variables, timeout=HANG)
        assert int(balance) == 10**9 - 30 * len(self.paid)


def test_shop_charges_once_mails_expires_reports_and_feeds_while_a_node_is_killed(tmp_path):
    with ExitStack() as stack:
        shop, unpaid = Shop(stack, tmp_path), f"/orders/{uuid4()}"
        shop.buy()
        with closing(shop.open("GET", "/feed")) as feed:
            with load(shop.buy) as make_progress:
                assert shop.request("PUT", f"{unpaid}?customer=bob&show=tonight&seats=2")[0] == 200
                shop.kill("a")
                make_progress()
            shop.audit({"expired": 2})
            assert shop.request("GET", "/tickets?customer=ann")[1].keys() == set(shop.paid)
            assert shop.request("GET", "/tickets?customer=bob") == (200, {})
            assert shop.request("POST", f"{unpaid}/payment") == (409, {"detail": "the order is expired"})
            assert f'data: {{"tonight": {1_000_000 - len(shop.paid)}}}\n'.encode() in feed


@pytest.mark.release
def test_each_payment_applies_once_through_a_kill_a_pause_and_a_lost_disk_of_each_node(tmp_path):
    with ExitStack() as stack:
        shop = Shop(stack, tmp_path)
        with load(shop.buy) as make_progress:
            for name in "abc":
                make_progress()
                shop.nodes[name].send_signal(signal.SIGSTOP)
                try:
                    make_progress()
                finally:
                    shop.nodes[name].send_signal(signal.SIGCONT)
                for is_lost in (False, True):
                    shop.kill(name)
                    if is_lost:
                        shutil.rmtree(tmp_path / "data" / name)
                    make_progress()
                    shop.start(name)
                    shop.wait_ready(name)
        shop.audit({})
