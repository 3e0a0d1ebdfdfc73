"""gRPC's interop cases between real grpcio and the same programs on ``orbit_net.grpcio``, in both directions.

The adapter runs in another process: on this interpreter, or on the one that TEST_ORBIT_NET_ADAPTER_PYTHON names.
"""

import json
import os
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from support.grpcio_peer import in_thread
from support.timeouts import HANG
from testservice import cases
from testservice.cache import caching_proxy
from testservice.generated import generated as generate
from testservice.grpcio_client import GrpcioClient
from testservice.grpcio_server import grpcio_server
from testservice.security import Plain, Tls

pytestmark = [pytest.mark.anyio, pytest.mark.slow]

PYTHON = os.environ.get("TEST_ORBIT_NET_ADAPTER_PYTHON", sys.executable)
# The API of grpcio cannot compress only some requests of a call.
CASES = [case for case in cases.CASES if case != "client_compressed_streaming"]


@pytest.fixture
def anyio_backend():
    """The loop of the caching proxy; the adapter's is a parameter of its process."""
    return "asyncio"


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    return tmp_path_factory.mktemp("testservice")


@pytest.fixture(scope="module")
def theirs(folder):
    with generate(folder) as found:
        yield found.theirs


@pytest.fixture(scope="module")
def security(tmp_path_factory):
    return {"plain": Plain(), "tls": Tls(tmp_path_factory.mktemp("certificates"))}


@pytest.fixture(scope="module")
def grpcio_ports(theirs, security):
    with ExitStack() as stack:
        yield {name: stack.enter_context(grpcio_server(theirs, each.grpcio_server)) for name, each in security.items()}


@pytest.fixture(scope="module", params=["blocking", "asyncio", "trio"])
def adapter(request, folder, theirs, security):
    """The adapter's process, with the ``ports`` of its servers."""
    tls, pipe = security["tls"], subprocess.PIPE
    command = [PYTHON, "-P", "-m", "testservice.adapter_peer", request.param, tls.ca, tls.certificate, tls.key]
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join(map(str, (Path(__file__).parent, folder)))}
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True, env=environment) as process:
        try:
            process.ports = json.loads(process.stdout.readline())
            yield process
            process.stdin.close()
            assert process.wait(HANG) == 0
        finally:
            process.kill()


@pytest.mark.parametrize("case", CASES)
@pytest.mark.parametrize("transport", ["plain", "tls"])
@pytest.mark.parametrize("role", ["client", "server"])
async def test_grpc_interop_case_passes_between_the_grpcio_shim_and_grpcio(
    adapter, role, transport, case, theirs, security, grpcio_ports
):
    secure = security[transport]

    def run(target):
        if role == "server":
            GrpcioClient(theirs, target, credentials=secure.grpcio_channel, soak=cases.Soak()).run(case)
            return
        print(json.dumps([case, target, transport]), file=adapter.stdin, flush=True)
        if failure := json.loads(adapter.stdout.readline()):
            raise AssertionError(failure)

    target = f"127.0.0.1:{(adapter.ports if role == 'server' else grpcio_ports)[transport]}"
    if case != "cacheable_unary":
        await in_thread(run, target)
        return
    async with caching_proxy(target, channel=secure.channel(), server=secure.server()) as (proxy, front):
        await in_thread(run, front)
        assert proxy.forwarded == 1
