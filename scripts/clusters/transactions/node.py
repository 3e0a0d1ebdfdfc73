"""A bank node process. Prints a line when it is ready.

``node.py BACKEND NAME DIRECTORY|- ACCOUNTS NAME=HOST…``
"""

from __future__ import annotations

import logging
import sys
from pathlib import Path

import anyio

sys.path.append(str(Path(__file__).resolve().parents[2]))

from clusters.json_codec import JsonCodec
from clusters.transactions.bank import BankAccount, BankService
from clusters.transactions.crashing_logs import CrashingLog, CrashingVoteLog, CrashPoint
from orbit_net.client import BreakerPolicy, ConnectionPool, TransportConfig
from orbit_net.directory import StaticNodeResolver
from orbit_net.model import NodeCapabilities, NodeId, NodeInfo
from orbit_net.server import Server, ServerSettings
from orbit_net.transactions import MemoryLog, MemoryVoteLog, ParticipantConfig, TransactionConfig, TransactionNode

NODE_PORT, BANK_PORT = 7100, 7101
IMPATIENT = TransactionConfig(timeout=5.0, resend_initial=0.1, resend_max=1.0)
TRANSPORT = TransportConfig(connect_timeout=1.0, request_timeout=5.0)
BREAKER = BreakerPolicy(isolation=0.5, max_isolation=1.0)
"""Nodes are back in a second here; the default would leave them alone for ten."""


def infos(hosts: dict[str, str]) -> list[NodeInfo]:
    """Describe the nodes: each has the accounts of its own type."""
    return [
        NodeInfo(NodeId(name), host, NODE_PORT, NodeCapabilities((f"Account-{name}",))) for name, host in hosts.items()
    ]


async def run(name: str, directory: str, accounts: int, hosts: dict[str, str]) -> None:
    """Serve until killed."""
    fuse = CrashPoint()
    durable = directory != "-"
    pool = ConnectionPool(TRANSPORT, breaker=BREAKER)
    node = TransactionNode(
        NodeId(name),
        StaticNodeResolver(infos(hosts)),
        log=CrashingLog(f"{directory}/decisions", fuse) if durable else MemoryLog(),
        votes=CrashingVoteLog(f"{directory}/votes", fuse) if durable else MemoryVoteLog(),
        config=IMPATIENT,
        participant_config=ParticipantConfig(ask_max=2.0),
        pool=pool,
    )
    node.register(f"Account-{name}", BankAccount())
    settings = ServerSettings(max_concurrent_streams=1_000)
    bank = BankService(name, node, accounts, fuse.arm)
    async with (
        pool,
        node,
        Server([node.service], settings=settings, insecure=True) as server,
        Server([bank], codec=JsonCodec(), settings=settings) as front,
    ):
        await server.listen(f"{hosts[name]}:{NODE_PORT}")
        await front.listen(f"{hosts[name]}:{BANK_PORT}")
        print("ready", flush=True)
        await anyio.sleep_forever()


if __name__ == "__main__":
    backend, name, directory, accounts, *others = sys.argv[1:]
    hosts = dict(other.split("=") for other in others)
    logging.getLogger("orbit_net").setLevel(logging.ERROR)  # injected faults would flood the log
    anyio.run(run, name, directory, int(accounts), hosts, backend=backend)
