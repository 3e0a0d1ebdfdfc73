"""The web server of docs/transports/embedded-node.md, as printed, under uvicorn through kills and restarts."""

import json
import os
import re
import shutil
import signal
import subprocess
import sys
from contextlib import ExitStack, closing, suppress
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from uuid import uuid4

import pytest

from support.embedded_nodes import peers_named
from support.etcd_server import free_ports
from support.timeouts import HANG
from support.web_shops import DOCS, NODE_FILES, NODE_PAGE, load, start, wait_until

pytestmark = [pytest.mark.slow, pytest.mark.once, pytest.mark.posix("nodes are stopped by signals")]

SECRET = "sixteen bytes or more"
REFUSED = 409, {"detail": "the payment was refused"}
WALLET = re.search(r"```py\n# wallet.py\n(.*?)```", (DOCS / "actors" / "index.md").read_text("utf-8"), re.DOTALL)[1]


def edited(*replacements):
    """Return the page's program with each ``(old, new)`` replaced."""
    program = NODE_FILES["app.py"]
    for old, new in replacements:
        assert old in program
        program = program.replace(old, new)
    return program


class Shop:
    """The page's processes in ``folder``."""

    def __init__(self, stack, folder, program, wallet=WALLET):
        pytest.importorskip("fastapi")
        self.stack, self.folder, self.processes = stack, folder, {}
        self.addresses, self.ports = peers_named(*"abcd"), dict(zip("abcd", free_ports(4), strict=True))
        self._output = stack.enter_context((folder / "output").open("w"))
        (folder / "app.py").write_text(program, "utf-8")
        (folder / "wallet.py").write_text(wallet, "utf-8")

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

    def set_banner(self, text, names):
        """Set the banner, and wait until the nodes have it."""
        self.operate("kv put", names[0], "settings/banner", json.dumps(text))
        wait_until(lambda: all(self.request(name, "GET", "/banner") == (200, text) for name in names))

    def pay(self, name, payer, amount, key=None):
        headers = {"Idempotency-Key": str(key or uuid4())}
        return self.request(name, "POST", f"/wallets/{payer}/payments?to=shop&amount={amount}", headers)

    def balance(self, name, owner):
        return int(json.loads(self.operate("state show", name, f"Wallet/{owner}", "--json"))["state"]["balance"])


def test_commands_of_the_page_make_one_payment_once(tmp_path):
    pytest.importorskip("fastapi")
    if shutil.which("curl") is None:
        pytest.skip("needs curl")
    script = re.search(r"```sh\n(.*?)```", NODE_PAGE, re.DOTALL)[1]
    ports = dict(zip(("50051", "50052", "50053", "8001", "8002", "8003"), free_ports(6), strict=True))
    script = re.sub("|".join(ports), lambda found: str(ports[found[0]]), script)
    (tmp_path / "app.py").write_text(NODE_FILES["app.py"], "utf-8")
    (tmp_path / "wallet.py").write_text(WALLET, "utf-8")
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
    assert printed.endswith('{"balance":"70"}{"balance":"70"}"No fees today"')


def test_server_pays_once_follows_its_setting_and_reports_daily_also_after_a_kill(tmp_path):
    program = edited(
        ("datetime.now(UTC).date()", "os.readlink('today')"),
        ("sleep(60)", "sleep(0.2)"),
        ('lock("nightly")', 'lock("nightly", ttl=5)'),
        ("keys(Wallet)]))\n", "keys(Wallet)]))\n                    logging.warning('reported %s.', key)\n"),
    )
    (tmp_path / "today").symlink_to("monday")
    with ExitStack() as stack:
        shop = Shop(stack, tmp_path, program)
        shop.start("abc")
        shop.wait_ready("abc")
        wait_until(lambda: "reported wallets/monday." in shop.output)
        assert shop.request("a", "GET", "/banner") == (200, None)
        shop.set_banner("open", "abc")
        key, paid = uuid4(), (200, {"balance": "70"})
        assert [shop.pay(name, "ann", 30, key) for name in "abc"] == [paid] * 3
        assert shop.pay("b", "ann", 31, key) == REFUSED
        assert shop.pay("b", "bob", -1)[0] == 422
        assert shop.pay("b", "bob", 1, "no UUID")[0] == 422
        assert shop.request("b", "POST", "/wallets/bob/payments?to=shop&amount=1")[0] == 422

        shop.operate("move-leader", "a", "a")
        shop.stop("a", signal.SIGKILL)
        wait_until(lambda: shop.pay("b", "ann", 30, key) == paid)
        shop.set_banner("busy", "bc")
        assert shop.pay("c", "ann", 80) == REFUSED
        assert shop.pay("c", "bob", 80) == (200, {"balance": "20"})
        (tmp_path / "tomorrow").symlink_to("tuesday")
        (tmp_path / "tomorrow").replace(tmp_path / "today")
        wait_until(lambda: "reported wallets/tuesday." in shop.output)

        shop.stop("b", signal.SIGKILL)
        key = uuid4()
        status, body = shop.pay("c", "cat", 80, key)
        assert (status, "repeat the request" in body["detail"]) == (503, True)
        shop.start("ab")
        shop.wait_ready("abc")
        wait_until(lambda: shop.pay("a", "cat", 80, key) == (200, {"balance": "20"}))
        assert [shop.balance("a", customer) for customer in ("ann", "bob", "cat")] == [70, 20, 20]
        reports = shop.operate("kv get", "a", "wallets/", "--prefix").split()
        assert reports == ["wallets/monday", "0", "wallets/tuesday", "3"]
        assert shop.output.count("reported wallets/") == 2
    assert "Traceback" not in shop.output


@pytest.mark.release
def test_each_payment_is_made_once_in_a_kill_a_rolling_restart_a_lost_volume_and_a_fourth_node(tmp_path):
    statuses, serving = [], ["a"]

    def pay():
        """Send a payment until it has a final response."""
        key = uuid4()
        while (status := shop.pay(serving[0], "ann", 1, key)[0]) in (None, 503):
            assert shop.processes[serving[0]].poll() is None
        statuses.append(status)
        return status == 200

    program = edited((", report_nightly]", "]"))
    with ExitStack() as stack:
        shop = Shop(stack, tmp_path, program, WALLET.replace("Decimal(100)", "Decimal(1_000_000)"))
        shop.start("abc")
        shop.wait_ready("abc")
        shop.operate("move-leader", "a", "a")
        with load(pay) as make_progress:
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
    """The program's watch sees the failure first, and its error ends the block of ``exit_on_failure``."""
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
