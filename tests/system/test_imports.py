"""Lazy imports. The tests check module names, since import time depends on the machine."""

import importlib
import pkgutil
import re
import sys

import pytest

import orbit_net
from support.imports import loaded_by, loaded_by_dependencies

pytestmark = pytest.mark.once

# What only few programs use, and what betterproto2 brings with it.
FEW = [
    *("betterproto2", "csv", "dateutil", "email", "importlib.metadata", "json", "zipfile"),
    *("grpclib.client", "grpclib.server", "orbit_net.grpclib", "orbit_net.proto", "orbit_net.telemetry"),
    *("orbit_net._actors", "orbit_net._node", "orbit_net._orbit_node", "orbit_net._transports", "orbit_net._tools"),
    *("orbit_net._base.observe.calls", "orbit_net._base.observe.connections", "orbit_net._base.observe.observation"),
    *(
        "orbit_net._rpc.codec.generators.compilation",
        "orbit_net._rpc.details",
        "orbit_net._rpc.services",
        "orbit_net._rpc.sync",
    ),
    "orbit_net._rpc.client.balancer.balancer",
    "orbit_net._rpc.client.balancer.config",
    "orbit_net._rpc.client.call_stats",
    "orbit_net._rpc.client.config.retry_policy",
    "orbit_net._rpc.client.config.parser",
    "orbit_net._rpc.client.load",
    "orbit_net._rpc.client.pool",
    "orbit_net._rpc.client.retry.hedging",
    "orbit_net._rpc.client.state_stats",
    "orbit_net._rpc.client.web",
    "orbit_net._rpc.server.call_stats",
    "orbit_net._rpc.server.load",
    "orbit_net._rpc.transport.connection_stats",
    "orbit_net._rpc.transport.security.credentials",
    "orbit_net._rpc.transport.meter",
    "orbit_net._rpc.transport.security.tls_stream",
]

# What a node uses, but not a client of the transports.
NODE_PARTS = [
    "orbit_net._actors",
    "orbit_net._orbit_node",
    "orbit_net._transports.streams",
    "orbit_net._transports.raft.consensus",
    "orbit_net._transports.transactions.coordinating.coordinator",
    "orbit_net._transports.common.wal",
]

CALL = """
import anyio
from grpclib.const import Cardinality, Handler
from orbit_net.client import Channel, Stub
from orbit_net.server import Server, Service

class Bytes:
    def encode(self, message, kind): return message
    def decode(self, data, kind): return data

class Echo(Service):
    async def say(self, request): return request
    def __mapping__(self):
        return {"/a.Echo/Say": Handler(self._unary_unary(self.say), Cardinality.UNARY_UNARY, bytes, bytes)}

async def main():
    async with Server([Echo()], codec=Bytes()) as server:
        [target] = await server.listen("127.0.0.1:0")
        async with Channel(target, codec=Bytes()) as channel:
            assert await Stub(channel)._unary_unary("/a.Echo/Say", b"x", bytes, timeout=60) == b"x"

anyio.run(main)
"""


def optional_among(modules, names):
    """Like :func:`among`, but without the standard modules that a dependency loads anyway."""
    unavoidable = {module for module in loaded_by_dependencies() if module.partition(".")[0] in sys.stdlib_module_names}
    return among(modules - unavoidable, names)


def among(modules, names):
    """Return which of ``modules`` are one of ``names``, or within one."""
    return sorted(module for module in modules if any(f"{module}.".startswith(f"{name}.") for name in names))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("program", "others"),
    [
        ("import orbit_net.client, orbit_net.server", ["anyio", "orbit_net._rpc"]),
        ("from orbit_net.client import Channel, Stub; Channel('localhost:1')", ["orbit_net._rpc.server.server"]),
        ("from orbit_net.server import Server, Service; Server([])", ["orbit_net._rpc.client"]),
        (CALL, []),
    ],
    ids=["packages", "client", "server", "call"],
)
def test_plain_client_or_server_imports_no_optional_modules(program, others):
    loaded = loaded_by(program)
    assert "orbit_net" in loaded
    assert optional_among(loaded, [*FEW, *others]) == []


@pytest.mark.slow
def test_grpcio_client_imports_no_server_and_aio_only_on_access():
    program = "from orbit_net import grpcio; grpcio.install(); import grpc; grpc.insecure_channel('localhost:1')"
    unused = ["orbit_net._rpc.server", *(name for name in FEW if name != "orbit_net._rpc.sync")]
    assert optional_among(loaded_by(program), [*unused, "orbit_net.grpcio.aio"]) == []
    assert optional_among(loaded_by(f"{program}; grpc.aio.Channel"), unused) == []
    assert among(loaded_by(f"{program}; grpc._server, grpc.experimental.aio.server"), ["orbit_net._rpc.server"])


@pytest.mark.slow
def test_importing_a_node_loads_no_optional_dependency():
    optional = ["typer", "rich", "prometheus_client", "trio"]
    assert among(loaded_by("from orbit_net.node import NodeConfig, OrbitNode"), [*optional, "orbit_net._tools"]) == []
    assert among(loaded_by("import orbit_net._tools.cli.node.program"), optional) == []


@pytest.mark.slow
@pytest.mark.parametrize(
    ("names", "others"),
    [
        (
            "ConnectionPool, HealthServiceStub",
            [f"orbit_net._transports.{name}.grpc_transport" for name in ("raft", "transactions")],
        ),
        ("ConnectionServiceStub, GrpcRaftTransport, GrpcTransactionMessageSender, NodeResolver, VoteRequest", []),
    ],
    ids=["pool", "senders"],
)
def test_client_of_the_transports_imports_no_actor_host_and_no_etcd_client(names, others):
    loaded = loaded_by(f"from orbit_net.orbit_rs import {names}")
    assert "orbit_net.orbit_rs" in loaded
    assert among(loaded, [*NODE_PARTS, *others]) == []


def test_modules_listed_as_lazily_loaded_exist():
    """Otherwise a renamed module would pass the checks above unnoticed."""
    for name in [*FEW, *NODE_PARTS]:
        importlib.import_module(name)


def test_all_public_names_can_be_loaded():
    """Each name of ``__all__`` is found in its package, by ``dir()`` too, whether it was loaded before or not."""
    packages = [
        module.name
        for module in pkgutil.walk_packages(orbit_net.__path__, "orbit_net.")
        if (module.ispkg or module.name.count(".") == 1) and not re.search(r"\.proto|\._", module.name)
    ]
    assert "orbit_net.client" in packages
    for name in packages:
        package = importlib.import_module(name)
        assert set(package.__all__) <= set(dir(package)), name
        for public in package.__all__:
            getattr(package, public)


def test_unknown_name_in_a_lazy_module_raises_the_usual_error():
    with pytest.raises(ImportError, match="Chanel"):
        from orbit_net.client import Chanel  # noqa: F401
    with pytest.raises(AttributeError, match=r"module 'orbit_net.server' has no attribute 'Sever'"):
        _ = importlib.import_module("orbit_net.server").Sever
