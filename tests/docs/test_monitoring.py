"""The monitoring recipes and the profiles example, with the real SDKs in a network namespace."""

import json
import os
import re
import shutil
import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path

import pytest

pytestmark = [pytest.mark.slow, pytest.mark.once, pytest.mark.posix("network namespaces")]

ROOT = Path(__file__).parents[2]
PAGE = (ROOT / "docs/operations/observability.md").read_text("utf-8")
SPAN = re.compile(r"^\{\n.*?^\}\n", re.DOTALL | re.MULTILINE)
CALLS = """
import anyio, contextlib, logging
from orbit_net.errors import RpcError
from orbit_net.server import current_call
from support.echo import Echo, running

class Failing(Echo):
    async def unary(self, request):
        return 1 / 0 if request else current_call().abort(5)

async def main():
    async with running(Failing()) as (_, _, stub):
        for request in (b"", b"secret".upper()):
            with contextlib.suppress(RpcError):
                await stub.unary(request)

logging.getLogger("orbit_net").addHandler(logging.NullHandler())
"""
NODE = """
from orbit_net.node import NodeConfig, OrbitNode

async def on_node():
    node = {"name": "a", "listen": "127.0.0.1:0", "data": ":memory:"}
    async with OrbitNode(NodeConfig.load(environment={}, node=node, telemetry={"traces": True})):
        await main()

anyio.run(on_node)
"""


def recipe(title):
    return re.search(rf"\n## {title}\n.*?```py\n(.*?)```", PAGE, re.DOTALL)[1] + CALLS + "anyio.run(main)\n"


def monitored(*arguments, needs=(), path=(), **env):
    if not all(map(find_spec, needs)):
        pytest.skip(f"needs {needs}: run make release-tier")
    env |= {"PATH": os.environ["PATH"], "PYTHONPATH": os.pathsep.join(map(str, [ROOT / "tests", *path]))}
    command = ["sh", ROOT / "scripts/loopback_only.sh", sys.executable, "-m", "support.monitored", *arguments]
    done = subprocess.run(command, env=env, capture_output=True, text=True, check=False)
    if done.returncode == 69:
        pytest.skip("needs a network namespace")
    assert (done.returncode, done.stderr) == (0, ""), done.stderr
    return json.loads(done.stdout)


@pytest.mark.release
@pytest.mark.parametrize("backend", ["asyncio", "trio"])
def test_example_gives_linked_spans_and_exits_on_sigterm(backend, tmp_path):
    folder = shutil.copytree(ROOT / "docs/examples/profiles", tmp_path / "profiles")
    for program in folder.glob("*.py"):
        program.write_text(program.read_text().replace("run(main)", f"run(main, backend={backend!r})"))
    client, server, status = monitored("example", folder, needs=["protovalidate", "opentelemetry.distro"])
    assert f"```text\n{SPAN.sub('', client)}```" in (ROOT / "docs/examples/README.md").read_text("utf-8")
    assert SPAN.sub("", server) == "mail goes to ada@example.com\nmail goes to ada@example.org\nstopped\n"
    assert status == 0
    sent = {span["context"]["span_id"]: span for span in map(json.loads, SPAN.findall(client))}
    callers = [sent[sent[json.loads(span)["parent_id"]]["parent_id"]] for span in SPAN.findall(server)]
    assert sorted(span["attributes"]["rpc.grpc.status_code"] for span in callers) == [0, 3, 7]
    assert len(sent) == 6


@pytest.mark.release
def test_node_configures_the_sdk_from_the_environment():
    assert monitored("console", "-c", CALLS + NODE, needs=["opentelemetry.distro"]).count("Recv.test.Echo.Unary") == 2


@pytest.mark.release
def test_sentry_receives_a_handlers_exception_without_the_request():
    sent = monitored("collect", "-c", recipe("Sentry") + "sentry_sdk.flush(60)", needs=["sentry_sdk"])
    [event] = [json.loads(line) for line in sent.splitlines() if '"exception"' in line]
    assert event["exception"]["values"][-1]["type"] == "ZeroDivisionError"
    assert event["logentry"]["params"] == ["/test.Echo/Unary"]
    assert "SECRET" not in sent


@pytest.mark.release
def test_datadog_receives_the_spans(tmp_path):
    tools = ROOT / ".tools/datadog"
    if not (tools / "installed").exists():
        pytest.skip("needs ddtrace: run make slow")
    (tmp_path / "program.py").write_text(recipe("Datadog"))
    command = [tools / "bin/ddtrace-run", sys.executable, tmp_path / "program.py"]
    sent = monitored("collect", *command, path=[tools], **dict(re.findall(r"(DD_\w+)=(\w+)", PAGE)))
    assert set(re.findall(r"(Sent|Attempt|Recv)\.test\.Echo\.Unary", sent)) == {"Sent", "Attempt", "Recv"}
