"""The benchmark of two-phase commit. This process coordinates, and each participant has a process of its own."""

from __future__ import annotations

import tempfile
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from functools import partial
from itertools import cycle
from pathlib import Path

import sniffio
from benchmarks.workloads import Workloads, check, repeat

from clusters.transactions.bank import account, move
from clusters.transactions.cluster import Cluster
from clusters.transactions.node import NODE_PORT, infos
from orbit_net.client import TransportConfig
from orbit_net.directory import StaticNodeResolver
from orbit_net.model import NodeId
from orbit_net.server import Server
from orbit_net.transactions import DiskLog, TransactionConfig, TransactionNode

_CALLERS = 64


@asynccontextmanager
async def connect(participants: str) -> AsyncGenerator[Workloads, None]:
    async def transfer(number: int) -> None:
        payer = next(payers[number])
        amounts = [(account(name, number), 1 - size if name == payer else 1) for name in cluster.hosts]
        check(await move(node, "", amounts), "COMMITTED")

    size, loop = int(participants), sniffio.current_async_library()
    with tempfile.TemporaryDirectory() as folder:
        async with (
            Cluster(size, Path(folder), loop, accounts=_CALLERS, remember=0, guest="coordinator") as cluster,
            TransactionNode(
                NodeId("coordinator"),
                StaticNodeResolver(infos(cluster.hosts)),
                log=DiskLog(Path(folder, "decisions")),
                config=TransactionConfig(timeout=20.0),
                transport=TransportConfig(),
            ) as node,
            Server([node.service]) as server,
        ):
            await server.listen(f"{cluster.guest['coordinator']}:{NODE_PORT}")
            payers = [cycle(cluster.hosts) for _ in range(_CALLERS)]  # round-robin, so that no account is drained
            yield {"one": partial(repeat, transfer, 1), "many": partial(repeat, transfer, _CALLERS)}
