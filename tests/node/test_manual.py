"""The ticket shop of docs/transports/embedded-node.md, as printed, under uvicorn and through that page's procedures."""

import json
import os
import re
import shutil
import signal
import subprocess
import sys
from contextlib import ExitStack, closing, suppress
from http.client import HTTPConnection, HTTPException
from itertools import count
from pathlib import Path
from uuid import uuid4

import pytest

from support.embedded_nodes import peers_named
from support.etcd_server import free_ports
from support.timeouts import HANG
from support.web_shops import NODE_FILES, NODE_PAGE, load, start, wait_until

pytestmark = [pytest.mark.slow, pytest.mark.once, pytest.mark.posix("nodes are stopped by signals")]

SECRET = "sixteen bytes or more"


def edited(*replacements):
    """Return the page's program with each ``(old, new)`` replaced."""
    program = NODE_FILES["app.py"]
    for old, new in replacements:
        assert old in program
        program = program.replace(old, new)
    return program


class Shop:
    """The page's processes in ``folder``."""

    def __init__(self, stack, folder, program):
        pytest.importorskip("fastapi")
        self.stack, self.folder, self.processes = stack, folder, {}
        self.addresses, self.ports = peers_named(*"abcd"), dict(zip("abcd", free_ports(4), strict=True))
        self._output = stack.enter_context((folder / "output").open("w"))
        (folder / "app.py").write_text(program, "utf-8")

    @property
    def output(self):
        return (self.folder / "output").read_text("utf-8")

    def start(self, names, peers="abc"):
        listed = json.dumps({peer: self.addresses[peer] for peer in peers})
        for name in names:
            variables = os.environ | {"NODE": name, "PEERS": listed, "CLUSTER_SECRET": SECRET}
            command = "-m", "uvicorn", "app:app", "--no-access-log", "--port", self.ports[name]
            self.processes[name] = start(self.stack, *command, cwd=self.folder, env=variables, stderr=self._output)

    def stop(self, name, number=signal.SIGTERM):
        self.processes[name].send_signal(number)
        self.processes[name].wait(HANG)

    def operate(self, command, name, *arguments):
        """Run an ``orbit-net`` command against a node, and return its output."""
        words = [*command.split(), "--plaintext", "--as-node", name, self.addresses[name], *arguments]
        variables = os.environ | {"ORBIT_NET_SECURITY_SECRETS": SECRET}
        program = [sys.executable, "-m", "orbit_net.cli"]
        return subprocess.check_output([*program, *words], env=variables, text=True, timeout=HANG)

    def request(self, name, method, path, headers=()):
        """Return the status and the JSON of a response. Both are None without one."""
        with closing(HTTPConnection("127.0.0.1", self.ports[name], timeout=HANG)) as connection:
            try:
                connection.request(method, path, headers=dict(headers))
                response = connection.getresponse()
                return response.status, json.load(response)
            except (OSError, HTTPException):
                return None, None

    def wait_ready(self, names):
        wait_until(lambda: all(self.request(name, "GET", "/ready")[0] == 200 for name in names))

    def set_price(self, price, names):
        """Set the price, and wait until the nodes have it. The program needs SHOW_PRICE."""
        self.operate("kv put", names[0], "settings/price", str(price))
        wait_until(lambda: all(self.request(name, "GET", "/price") == (200, price) for name in names))

    def buy(self, name, customer, seat, key=None):
        headers = {"Idempotency-Key": str(key or uuid4())}
        return self.request(name, "POST", f"/customers/{customer}/seats/{seat}", headers)

    def balance(self, name, customer):
        return self.request(name, "GET", f"/customers/{customer}/balance")[1]


SHOW_PRICE = (
    '@app.get("/ready")',
    '@app.get("/price")\nasync def price():\n    return settings.get("settings/price")\n\n\n@app.get("/ready")',
)


def test_commands_of_the_page_charge_one_order_once(tmp_path):
    pytest.importorskip("fastapi")
    if shutil.which("curl") is None:
        pytest.skip("needs curl")
    script = re.search(r"```sh\n(.*?)```", NODE_PAGE, re.DOTALL)[1]
    ports = dict(zip(("50051", "50052", "50053", "8001", "8002", "8003"), free_ports(6), strict=True))
    script = re.sub("|".join(ports), lambda found: str(ports[found[0]]), script)
    (tmp_path / "app.py").write_text(NODE_FILES["app.py"], "utf-8")
    variables = {name: value for name, value in os.environ.items() if not name.lower().endswith("_proxy")}
    variables["PATH"] = f"{Path(sys.executable).parent}{os.pathsep}{variables['PATH']}"
    variables["UVICORN_ACCESS_LOG"] = "false"
    with (tmp_path / "output").open("w") as output:
        options = {"cwd": tmp_path, "env": variables, "stdout": output, "start_new_session": True}
        with subprocess.Popen(["sh", "-ec", script], **options) as shell:
            try:
                assert shell.wait(HANG) == 0
            finally:
                with suppress(ProcessLookupError):
                    os.killpg(shell.pid, signal.SIGKILL)
    printed = (tmp_path / "output").read_text("utf-8")
    assert printed.count('{"customer":"ann","seat":7,"price":30}') == 2
    assert printed.endswith("}70")


def test_shop_charges_once_follows_its_price_and_reports_daily_also_after_a_kill(tmp_path):
    program = edited(
        SHOW_PRICE,
        ("datetime.now(UTC).date()", "os.readlink('today')"),
        ("sleep(60)", "sleep(0.2)"),
        ('lock("nightly")', 'lock("nightly", ttl=5)'),
        ("owners.values()))\n", "owners.values()))\n                    logging.warning('reported %s.', key)\n"),
    )
    (tmp_path / "today").symlink_to("monday")
    with ExitStack() as stack:
        shop = Shop(stack, tmp_path, program)
        shop.start("abc")
        shop.wait_ready("abc")
        wait_until(lambda: "reported sold/monday." in shop.output)
        assert shop.buy("a", "ann", 7) == (503, {"detail": "there is no price yet"})
        shop.set_price(30, "abc")
        key, sold = uuid4(), (200, {"customer": "ann", "seat": 7, "price": 30})
        assert [shop.buy(name, "ann", 7, key) for name in "abc"] == [sold] * 3
        assert shop.buy("b", "bob", 7) == (409, {"detail": "the seat is sold"})
        assert shop.buy("b", "bob", 501)[0] == 404
        assert shop.buy("b", "bob", 8, "no UUID")[0] == 422
        assert shop.request("b", "POST", "/customers/bob/seats/8")[0] == 422

        shop.operate("move-leader", "a", "a")
        shop.stop("a", signal.SIGKILL)
        assert shop.buy("b", "ann", 7, key) == sold
        shop.set_price(80, "bc")
        assert shop.buy("c", "ann", 7, key) == sold
        assert shop.buy("c", "ann", 8) == (409, {"detail": "not enough money"})
        assert shop.buy("c", "bob", 8) == (200, {"customer": "bob", "seat": 8, "price": 80})
        (tmp_path / "tomorrow").symlink_to("tuesday")
        (tmp_path / "tomorrow").replace(tmp_path / "today")
        wait_until(lambda: "reported sold/tuesday." in shop.output)

        shop.stop("b", signal.SIGKILL)
        key = uuid4()
        status, body = shop.buy("c", "cat", 9, key)
        assert (status, "repeat the request" in body["detail"]) == (503, True)
        shop.start("ab")
        shop.wait_ready("abc")
        wait_until(lambda: shop.buy("a", "cat", 9, key) == (200, {"customer": "cat", "seat": 9, "price": 80}))
        assert [shop.balance("a", customer) for customer in ("ann", "bob", "cat")] == [70, 20, 20]
        assert shop.operate("kv get", "a", "sold/", "--prefix").split() == ["sold/monday", "0", "sold/tuesday", "2"]
        assert shop.output.count("reported sold/") == 2
    assert "Traceback" not in shop.output


@pytest.mark.release
def test_each_order_is_charged_once_in_a_kill_a_rolling_restart_a_lost_volume_and_a_fourth_node(tmp_path):
    seats, statuses, serving = count(1), [], ["a"]

    def buy():
        """Send an order until it has a final response."""
        seat, key = next(seats), uuid4()
        while (status := shop.buy(serving[0], "ann", seat, key)[0]) in (None, 503):
            assert shop.processes[serving[0]].poll() is None
        statuses.append(status)
        return status == 200

    program = edited(SHOW_PRICE, ("range(1, 501)", "range(1, 200_000)"), ("return 100", "return 1_000_000"))
    with ExitStack() as stack:
        shop = Shop(stack, tmp_path, program.replace(", report_nightly]", "]"))
        shop.start("abc")
        shop.wait_ready("abc")
        shop.set_price(1, "abc")
        shop.operate("move-leader", "a", "a")
        with load(buy) as make_progress:
            make_progress()
            serving[0] = "b"
            shop.stop("a", signal.SIGKILL)
            make_progress()
            shop.start("a")
            shop.wait_ready("a")
            for name, other in zip("abc", "baa", strict=True):
                serving[0] = other
                make_progress()
                shop.stop(name)
                if name == "b":
                    shutil.rmtree(tmp_path / "data" / name)
                shop.start(name, "abcd")
                shop.wait_ready(name)
            shop.start("d", "abcd")
            wait_until(lambda: shop.request("d", "GET", "/ready")[0] == 503)
            shop.operate("members add", "a", f"http://{shop.addresses['d']}")
            shop.wait_ready("d")
            serving[0] = "d"
            make_progress()
        assert set(statuses) == {200}
        assert [shop.balance(name, "ann") for name in "abcd"] == [1_000_000 - len(statuses)] * 4
    assert "Traceback" not in shop.output


OWN_LIFESPAN = (
    "app = FastAPI(lifespan=lifespan(exit_on_failure(node, background=[follow_settings, report_nightly])))",
    """
from contextlib import asynccontextmanager

@asynccontextmanager
async def own_lifespan(app):
    async with exit_on_failure(node), anyio.create_task_group() as tasks:
        tasks.start_soon(follow_settings)
        tasks.start_soon(report_nightly)
        yield
        tasks.cancel_scope.cancel()

app = FastAPI(lifespan=own_lifespan)""",
)


def test_process_stops_on_sigterm_without_a_majority_and_exits_with_1_after_a_failure(tmp_path):
    """The shop's watch sees the failure first, and its error ends the block of ``exit_on_failure``."""
    failing_store = """
class FailingStore(KeyValueStore):
    def apply(self, index, command):
        if os.path.exists("full"):
            from orbit_net.errors import StateMachineFailed
            raise StateMachineFailed("the disk is full")
        return super().apply(index, command)


node = """
    store = ("\nnode = ", failing_store), ("=KeyValueStore()", "=FailingStore()")
    program = edited(*store, ("sleep(60)", "sleep(0.2)"), OWN_LIFESPAN)
    with ExitStack() as stack:
        shop = Shop(stack, tmp_path, program)
        shop.start("a")
        wait_until(lambda: shop.request("a", "GET", "/ready")[0] == 503)
        shop.stop("a")
        assert "Application shutdown complete" in shop.output

        shutil.rmtree(tmp_path / "data")
        shop.start("a", peers="a")
        shop.wait_ready("a")
        (tmp_path / "full").touch()
        assert shop.processes["a"].wait(HANG) == 1
        assert "the disk is full" in shop.output
