"""Unmodified packages that were written for grpcio, on the stand-in wheel (``make grpcio``).

Their default hosts are outside this machine. So each client is given a loopback address and no real credentials, its
probes are switched off, and the tests run only in a network namespace with loopback alone.
"""

import os
import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

if [name for _, name in socket.if_nameindex()] != ["lo"]:
    pytest.exit("run these tests through scripts/loopback_only.sh", returncode=69)

for name in [name for name in os.environ if name.startswith(("GOOGLE_", "GCE_", "OTEL_", "PUBSUB_", "QDRANT_"))]:
    del os.environ[name]
os.environ["NO_GCE_CHECK"] = "true"  # google-auth would probe the metadata server


@pytest.fixture
def anyio_backend():
    """These packages import asyncio themselves."""
    return "asyncio"


@pytest.fixture
def serve():
    """Start a thread-pool server that ``register`` adds its services to, and return its address."""
    import grpc

    with ExitStack() as stack:

        def start(register, credentials=None):
            server = grpc.server(stack.enter_context(ThreadPoolExecutor(8)))
            register(server)
            address = "127.0.0.1:0"
            port = server.add_secure_port(address, credentials) if credentials else server.add_insecure_port(address)
            server.start()
            stack.callback(lambda: server.stop(0).wait())
            return f"127.0.0.1:{port}"

        yield start
