"""Fake nodes that serve status reports defined by a test."""

from contextlib import asynccontextmanager

import anyio

from orbit_net.proto.orbit.node import (
    ActorReport,
    GetReportResponse,
    LatencyReport,
    LinkReport,
    ListTransactionsResponse,
    MemberReport,
    MethodReport,
    NodePhase,
    OpenTransactionReport,
    RaftMemberReport,
    RaftReport,
    TransactionReport,
)
from orbit_net.proto.orbit.node.services import OperatorServiceBase
from orbit_net.server import Server

__all__ = ["FakeNode", "fake_cluster", "report"]

BOUNDS = [0.001, 0.01, 0.1]


def report(name="node-1", *, calls=0, errors=0, leader="node-1", nodes=("node-1", "node-2", "node-3"), **fields):
    """Return the report of a node of three, of which ``leader`` leads; ``fields`` replace what is in it."""
    leads = name == leader
    usual = {
        "node_id": name,
        "namespace": "test",
        "version": "1.2.3",
        "address": f"10.0.0.{name[-1]}:7001",
        "uptime": 10.0,
        "phase": NodePhase.SERVING,
        "raft": RaftReport(
            role="leader" if leads else "follower",
            term=4,
            leader=leader,
            last_index=100,
            commit_index=100,
            applied_index=98,
            members=[RaftMemberReport(node_id=one, votes=True, match_index=95 if leads else 0) for one in nodes],
        ),
        "members": [MemberReport(node_id=one, address=f"10.0.0.{one[-1]}:7001", status="ACTIVE") for one in nodes],
        "links": [
            LinkReport(target=f"10.0.0.{one[-1]}:7001", state="ready", breaker="closed", calls=calls, errors=errors)
            for one in nodes
            if one != name
        ],
        "methods": [
            MethodReport(
                method="/shop.Shop/Buy",
                calls={"OK": calls - errors, "UNAVAILABLE": errors},
                latency=LatencyReport(bounds=BOUNDS, counts=[0, calls, 0, 0]),
            ),
            MethodReport(method="/orbit.node.OperatorService/GetReport", calls={"OK": 1_000_000}),
        ],
        "actors": [ActorReport(type="Account", active=5, invocations={"value": calls, "failure": errors})],
        "transactions": TransactionReport(coordinated=1, committed=7, aborted=2),
    }
    return GetReportResponse(**usual | fields)


class FakeNode(OperatorServiceBase):
    """Answers with ``fields`` of :func:`report`, its uptime growing by a second each time, or waits for ``silence``."""

    def __init__(self, name, **fields):
        self.name = name
        self.fields = fields
        self.asked = 0
        self.silence = None
        self.listed = None

    async def list_transactions(self, request):
        self.listed = request
        doubt = OpenTransactionReport(
            transaction_id="tx-17", coordinator="node-9", phase="prepared", age=75.0, actors=["Account/7", "Account/9"]
        )
        return ListTransactionsResponse(transactions=[doubt])

    async def get_report(self, request):
        self.asked += 1
        if self.silence is not None:
            await self.silence.wait()
        return report(self.name, **{"uptime": 10.0 + self.asked, "calls": 100 * self.asked} | self.fields)


@asynccontextmanager
async def fake_cluster(*names):
    """Serve nodes that know each other; give their servers and themselves by name."""
    nodes = {name: FakeNode(name, nodes=names, leader=names[0]) for name in names}
    async with anyio.create_task_group() as tasks:
        servers = {}
        for name, node in nodes.items():
            servers[name] = await tasks.start(_serve, node)
        members = [
            MemberReport(node_id=name, address=server.address, status="ACTIVE") for name, server in servers.items()
        ]
        for name, node in nodes.items():
            node.fields |= {"address": servers[name].address, "members": members}
        yield servers, nodes
        tasks.cancel_scope.cancel()


async def _serve(node, *, task_status):
    async with Server([node]) as server:
        [server.address] = await server.listen("127.0.0.1:0")
        task_status.started(server)
        await server.wait_closed()
