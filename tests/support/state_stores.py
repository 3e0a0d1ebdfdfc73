"""Each state store on its real database, and a TCP relay that breaks the connection at a chosen request."""

import os
from contextlib import asynccontextmanager, suppress
from functools import partial
from itertools import count

import anyio
import pytest

from orbit_net._orbit_node.node.store.backend import new_store
from orbit_net._orbit_node.stores.batching import BatchedStore
from orbit_net._orbit_node.stores.etcd import EtcdBackend, StateKeys
from orbit_net.directory import EtcdClient
from orbit_net.errors import OrbitError
from orbit_net.node import NodeConfig
from support.etcd_server import BINARY, Etcd, free_ports, needs_etcd
from support.postgres_server import pgbouncer, postgres

_namespaces = count()


@pytest.fixture(scope="session")
def postgres_server(site):
    """One server for all tests; each uses a namespace or a database of its own."""
    # A crash of the process loses nothing without fsync, and recovery would sync every file of every database.
    with postgres(site.server, fsync="off") as server:
        yield server


@pytest.fixture(scope="session")
def pgbouncer_port(postgres_server):
    """The port of a PgBouncer in transaction mode, in front of ``postgres_server``."""
    with pgbouncer(postgres_server) as port:
        yield port


@pytest.fixture(autouse=True)
def no_libpq_defaults(monkeypatch, tmp_path_factory):
    """Hide the developer's own ``PG*`` variables, password file and certificates."""
    for name in [name for name in os.environ if name.startswith("PG")]:
        monkeypatch.delenv(name)
    for name in ("HOME", "APPDATA", "PGSYSCONFDIR"):
        monkeypatch.setenv(name, str(tmp_path_factory.getbasetemp() / "no-home"))


@pytest.fixture(scope="session")
def etcd_member(tmp_path_factory):
    """One etcd for all tests; each uses a namespace of its own."""
    if BINARY is None:
        pytest.skip(needs_etcd.kwargs["reason"])
    client, peer = free_ports(2)
    server = Etcd(tmp_path_factory.mktemp("etcd"), "m", client, {"m": peer})
    server.start()
    try:
        anyio.run(server.ready)
        yield server
    finally:
        server.kill()


def new_namespace():
    return f"test{next(_namespaces)}"


def store_of(namespace="default", *, data=None, **sections):
    """Return the store that a node with this configuration has."""
    node = {"name": "a", "namespace": namespace} | ({} if data is None else {"data": data})
    return new_store(NodeConfig.load(environment={}, node=node, **sections))


def keyspace_store(cluster, *names):
    """Return a store on the members of a :func:`support.keyspace_cluster.keyspace_cluster`."""

    async def new_client():
        return EtcdClient([f"{name}:1" for name in names], connector=cluster.network.connect)

    return BatchedStore(EtcdBackend("the key space", StateKeys("/orbit", "default"), new_client), 10.0)


class Relay:
    """Forwards connections to ``target``, a port on loopback. ``requests`` has what the clients have sent."""

    def __init__(self, target):
        self.target = target
        self.port = 0
        self.requests = []
        self._fault = None
        self._links = []

    def at(self, marker, fault):
        """Break the next request that contains ``marker``: "drop" it, "drop response" to it, or "stall" it.

        A "black hole" is a stall that also hides from the server that the client has closed the connection.
        """
        self._fault = marker, fault

    def reset(self):
        """Close all connections."""
        while self._links:
            self._links.pop().cancel()

    async def serve(self, client):
        async def copy(source, sink, is_request):
            with suppress(anyio.BrokenResourceError, anyio.ClosedResourceError):
                async for data in source:
                    if is_request:
                        self.requests.append(data)
                    if is_request and self._fault and self._fault[0] in data:
                        faults.append(self._fault[1])
                        self._fault = None
                    if "stall" in faults or "black hole" in faults:
                        continue
                    # HTTP/2's control frames may come before the response, and are short.
                    if "drop" in faults or (faults and not is_request and (len(data) > 40 or data[0] != 0)):
                        break
                    await sink.send(data)
            if not (is_request and "black hole" in faults):
                tasks.cancel_scope.cancel()

        faults = []
        async with client, await anyio.connect_tcp("127.0.0.1", self.target) as server:
            async with anyio.create_task_group() as tasks:
                self._links.append(tasks.cancel_scope)
                tasks.start_soon(partial(copy, client, server, is_request=True))
                tasks.start_soon(partial(copy, server, client, is_request=False))


@asynccontextmanager
async def relay(target):
    """Run a :class:`Relay`."""
    made = Relay(target)
    async with await anyio.create_tcp_listener(local_host="127.0.0.1") as listener, anyio.create_task_group() as tasks:
        made.port = listener.extra(anyio.abc.SocketAttribute.local_port)
        tasks.start_soon(listener.serve, made.serve)
        yield made
        tasks.cancel_scope.cancel()


async def outcomes(*commits):
    """Run ``(store, writes)`` pairs concurrently, and return the versions or the type of the error of each."""
    found = [None] * len(commits)

    async def run(index, store, writes):
        try:
            found[index] = list(await store.commit(writes))
        except OrbitError as error:
            found[index] = type(error)

    async with anyio.create_task_group() as tasks:
        for index, commit in enumerate(commits):
            tasks.start_soon(run, index, *commit)
    return found
