"""A real Prometheus, as a process with a folder of its own."""

import json
import os
import shutil
import subprocess
from contextlib import contextmanager
from urllib.error import HTTPError
from urllib.parse import urlencode
from urllib.request import ProxyHandler, build_opener

import anyio
import pytest

from support.timeouts import HANG

BINARY = os.environ.get("PROMETHEUS") or shutil.which("prometheus")
PROMTOOL = os.environ.get("PROMTOOL") or shutil.which("promtool")

needs_prometheus = pytest.mark.skipif(
    BINARY is None, reason="no prometheus here: install it with 'apt-get install prometheus', or name it in $PROMETHEUS"
)
needs_promtool = pytest.mark.skipif(
    PROMTOOL is None, reason="no promtool here: install it with 'apt-get install prometheus', or name it in $PROMTOOL"
)

_open = build_opener(ProxyHandler({})).open


class Prometheus:
    """A blocking client of the Prometheus server at ``address``."""

    def __init__(self, address):
        self.address = address

    def get(self, path, **parameters):
        """Return the data of an answer of its API; None while it does not answer."""
        try:
            with _open(f"http://{self.address}/api/v1/{path}?{urlencode(parameters)}", timeout=10) as answer:
                return json.load(answer)["data"]
        except HTTPError as refusal:  # 503 while it starts
            refusal.close()
            return None
        except OSError:
            return None

    def query(self, text):
        """Return the values of a query, by labels as a frozenset of pairs."""
        data = self.get("query", query=text)
        return {frozenset(one["metric"].items()): float(one["value"][1]) for one in (data or {}).get("result", ())}


async def eventually(ask, *arguments):
    """Poll until there is a result, and return it."""
    with anyio.fail_after(HANG):
        while not (answer := await anyio.to_thread.run_sync(ask, *arguments)):
            await anyio.sleep(0.1)
    return answer


@contextmanager
def prometheus(folder, port, targets, rules=(), *, interval="1s"):
    """Run one that scrapes ``targets`` and has the files ``rules``. A scrape that outlasts ``interval`` fails."""
    config = {
        "global": {"scrape_interval": interval, "evaluation_interval": "1s"},
        "scrape_configs": [{"job_name": "orbit_net", "static_configs": [{"targets": targets}]}],
        "rule_files": [str(rule) for rule in rules],
    }
    (folder / "prometheus.yml").write_text(json.dumps(config))  # which is YAML, too
    address = f"127.0.0.1:{port}"
    command = [
        BINARY,
        f"--config.file={folder}/prometheus.yml",
        f"--storage.tsdb.path={folder}/data",
        f"--web.listen-address={address}",
        "--log.level=error",
    ]
    env = {name: value for name, value in os.environ.items() if not name.lower().endswith("_proxy")}
    process = subprocess.Popen(command, env=env)
    try:
        yield Prometheus(address)
    finally:
        process.kill()
        process.wait()
