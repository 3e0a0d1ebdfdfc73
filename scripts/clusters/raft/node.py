"""A Raft node process: ``node.py BACKEND NAME DIRECTORY|- NAME=HOST… [--forward]``. Prints a line when ready."""

from __future__ import annotations

import logging
import signal
import sys
from contextlib import suppress
from functools import partial
from pathlib import Path

import anyio

sys.path.append(str(Path(__file__).resolve().parents[2]))

from clusters.json_codec import JsonCodec
from clusters.raft.store import StoreService
from orbit_net.errors import RaftError
from orbit_net.model import NodeId
from orbit_net.raft import (
    DurableStorage,
    GrpcRaftTransport,
    KeyValueStore,
    MemoryStorage,
    RaftConfig,
    RaftConsensus,
    Storage,
    start_raft_server,
)
from orbit_net.server import Server, ServerSettings

RAFT_PORT, STORE_PORT = 7000, 7001


async def run(
    name: str, hosts: dict[str, str], entry: str, storage: Storage, store: KeyValueStore, config: RaftConfig | None
) -> None:
    """Serve until SIGTERM; clients come to the address ``entry``."""
    addresses = {NodeId(peer): f"{host}:{RAFT_PORT}" for peer, host in hosts.items()}
    consensus = RaftConsensus(NodeId(name), list(addresses), config, state_machine=store, storage=storage)
    services = [StoreService(consensus, store)]
    async with (
        consensus,
        Server(services, codec=JsonCodec(), settings=ServerSettings(max_concurrent_streams=1_000)) as server,
        anyio.create_task_group() as tasks,
    ):
        await consensus.start(GrpcRaftTransport(NodeId(name), addresses))
        await tasks.start(partial(start_raft_server, consensus, f"{hosts[name]}:{RAFT_PORT}", insecure=True))
        await server.listen(entry)
        with anyio.open_signal_receiver(signal.SIGTERM) as signals:  # the Raft server raises the node's failure
            print("ready", flush=True)
            await anext(signals)
        with suppress(RaftError):
            await consensus.transfer_leadership()
        tasks.cancel_scope.cancel()


if __name__ == "__main__":
    backend, name, directory, *others = sys.argv[1:]
    logging.getLogger("orbit_net").setLevel(logging.ERROR)  # injected faults would flood the log
    hosts = dict(other.split("=") for other in others if other != "--forward")
    config = RaftConfig(forward=True) if "--forward" in others else None
    storage = MemoryStorage() if directory == "-" else DurableStorage(directory)
    entry = f"{hosts[name]}:{STORE_PORT}"
    anyio.run(run, name, hosts, entry, storage, KeyValueStore(), config, backend=backend)
