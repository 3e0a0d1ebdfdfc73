"""The service of docs/transports/embedded-node.md, as printed, under uvicorn and through that page's procedures."""

import json
import os
import shutil
from contextlib import ExitStack
from urllib.request import ProxyHandler, build_opener

import pytest

from support.embedded_nodes import peers_named
from support.etcd_server import free_ports
from support.timeouts import HANG
from support.web_shops import NODE_FILES, load, request, start, wait_until

pytestmark = [pytest.mark.slow, pytest.mark.once, pytest.mark.posix("nodes are stopped by signals")]

FAILING = NODE_FILES["app.py"].replace(
    "self.total += command.value", "from orbit_net.errors import StateMachineFailed; raise StateMachineFailed('full')"
)


class Service:
    """The page's processes in ``folder``."""

    def __init__(self, stack, folder, files):
        pytest.importorskip("fastapi")
        self.stack, self.folder, self.processes = stack, folder, {}
        self.addresses, self.ports = peers_named(*"abcd"), dict(zip("abcd", free_ports(4), strict=True))
        self.output = stack.enter_context((folder / "output").open("w"))
        for name, text in files.items():
            (folder / name).write_text(text, "utf-8")

    def start(self, name, peers):
        listed = json.dumps({peer: self.addresses[peer] for peer in peers})
        variables = os.environ | {"NODE": name, "PEERS": listed, "CLUSTER_SECRET": "sixteen bytes or more"}
        command = "-m", "uvicorn", "app:app", "--no-access-log", "--port", self.ports[name]
        self.processes[name] = start(self.stack, *command, cwd=self.folder, env=variables, stderr=self.output)

    def stop(self, name):
        self.processes[name].terminate()
        self.processes[name].wait(HANG)

    def request(self, name, method, path):
        return request(self.ports[name], method, path)

    def wait_ready(self, names):
        wait_until(lambda: all(self.request(name, "GET", "/ready") == 200 for name in names))

    def visit(self, name):
        with build_opener(ProxyHandler({})).open(f"http://127.0.0.1:{self.ports[name]}/visits", b"", HANG) as response:
            return json.load(response)


@pytest.mark.release
def test_no_visit_is_lost_in_a_rolling_restart_a_lost_volume_and_a_fourth_node(tmp_path):
    statuses, serving = [], ["a"]

    def visit():
        statuses.append(status := service.request(serving[0], "POST", "/visits"))
        return status == 200

    with ExitStack() as stack:
        service = Service(stack, tmp_path, NODE_FILES)
        for name in "abc":
            service.start(name, "abc")
        service.wait_ready("abc")
        with load(visit) as make_progress:
            for name, other in zip("abc", "baa", strict=True):
                serving[0] = other
                make_progress()
                service.stop(name)
                if name == "b":
                    shutil.rmtree(tmp_path / "data" / name)
                service.start(name, "abcd")
                service.wait_ready(name)
            service.start("d", "abcd")
            wait_until(lambda: any(service.request(name, "PUT", "/members/d") == 200 for name in "abc"))
            service.wait_ready("d")
            make_progress()
        assert set(statuses) == {200}
        assert [service.visit(name) for name in "abcd"] == [len(statuses) + number for number in (1, 2, 3, 4)]
    assert "Traceback" not in (tmp_path / "output").read_text("utf-8")


def test_process_stops_on_sigterm_without_a_majority_and_exits_with_1_after_a_failure(tmp_path):
    with ExitStack() as stack:
        service = Service(stack, tmp_path, NODE_FILES | {"app.py": FAILING})
        service.start("a", "abc")
        wait_until(lambda: service.request("a", "GET", "/ready") == 503)
        service.stop("a")
        assert "Application shutdown complete" in (tmp_path / "output").read_text("utf-8")

        service.start("a", "a")
        service.wait_ready("a")
        service.request("a", "POST", "/visits")
        assert service.processes["a"].wait(HANG) == 1
