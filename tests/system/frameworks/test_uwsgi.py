"""A site under real uWSGI, which imports it in the master and then forks the workers from C."""

import os
import socket
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.client import HTTPConnection
from importlib.util import find_spec

import pytest

from orbit_net.health import GrpcHealthService, HealthRegistry
from orbit_net.sync import Server
from support.timeouts import HANG

pytestmark = [
    pytest.mark.once,
    pytest.mark.slow,
    pytest.mark.posix("uWSGI"),
    pytest.mark.skipif(find_spec("pyuwsgi") is None, reason="pyuwsgi is not installed"),
]

SITE = """
import os
from orbit_net import grpcio, sync
from orbit_net.proto.grpc.health.v1 import HealthCheckRequest
from orbit_net.proto.grpc.health.v1.services_sync import HealthStub

target = os.environ["TARGET"]
shared = sync.Channel(target)
adapter = grpcio.insecure_channel(target)
open_at_exit = []

def call():
    open_at_exit.append(HealthStub(shared).watch(HealthCheckRequest(), timeout=60))
    next(open_at_exit[-1])
    open_at_exit.append(adapter.unary_stream("/grpc.health.v1.Health/Watch")(b"", timeout=60))
    next(open_at_exit[-1])
    adapter.unary_unary("/grpc.health.v1.Health/Check").future(b"", timeout=60).result()
    with sync.Channel(target) as own:
        HealthStub(own).check(HealthCheckRequest(), timeout=60)

call()

def application(environ, start_response):
    call()
    start_response("200 OK", [])
    return [b"ok %d" % os.getpid()]
"""


def get(address):
    with closing(HTTPConnection(*address, timeout=HANG)) as connection:
        connection.request("GET", "/")
        return connection.getresponse().read()


def call_both_workers(address):
    """Return the distinct responses. A worker that has not responded may still be loading, and must not be stopped."""
    responses, deadline = set(), time.monotonic() + HANG
    with ThreadPoolExecutor(8) as pool:
        while len(responses) < 2 and time.monotonic() < deadline:
            responses.update(pool.map(get, [address] * 8))
    return responses


@pytest.mark.parametrize("option", ["--threads=1", "--threads=4", "--lazy-apps", "--py-call-uwsgi-fork-hooks"])
def test_workers_call_after_a_call_at_start_up_and_exit_without_errors(tmp_path, option):
    (tmp_path / "web.py").write_text(SITE)
    log = tmp_path / "log"
    with (
        Server([GrpcHealthService(HealthRegistry())]) as server,
        socket.create_server(("127.0.0.1", 0)) as listener,
        log.open("w") as output,
    ):
        [target] = server.listen("127.0.0.1:0")
        command = [sys.executable, "-c", "import pyuwsgi, sys; pyuwsgi.run(sys.argv[1:])", option]
        command += ["--master", "--processes=2", "--enable-threads", "--need-app", "--die-on-term"]
        command += ["--wsgi-file=web.py", f"--http-socket=fd://{listener.fileno()}", "--worker-reload-mercy=10"]
        with subprocess.Popen(
            command,
            cwd=tmp_path,
            env=os.environ | {"TARGET": target},
            pass_fds=[listener.fileno()],
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
        ) as uwsgi:
            try:
                responses = call_both_workers(listener.getsockname())
            finally:
                uwsgi.terminate()
    assert [response[:2] for response in responses] == [b"ok"] * 2, log.read_text()
    assert "Traceback" not in log.read_text()
