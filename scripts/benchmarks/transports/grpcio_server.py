"""A plain server on grpc.aio. It parses the JSON, awaits each participant in turn, and appends entries to a queue."""
# ruff: noqa: N802 - the names of grpcio's servicers

from __future__ import annotations

import asyncio
import json
import time
from collections import deque
from collections.abc import AsyncGenerator, Awaitable
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from types import SimpleNamespace
from typing import Any

import grpc
from orbit.consensus import consensus_pb2, consensus_pb2_grpc
from orbit.shared import connection_pb2_grpc, health_pb2, health_pb2_grpc, messages_pb2, node_pb2
from orbit.transactions import transaction_pb2, transaction_pb2_grpc

from .load import ACTORS, MANY_NODES, NODES, Participant, echo

_PARTICIPANTS = {("Account", f"account-{n}"): Participant(True) for n in range(ACTORS)}
_STATUSES = {"orbit": 1}


def _identity(message: Any) -> tuple[str, str, int]:
    identity = message.transaction_id
    return identity.id, identity.coordinator_node, identity.created_at


async def _result(work: Awaitable[object]) -> Any:
    began = time.monotonic()
    await work
    elapsed = int((time.monotonic() - began) * 1_000)
    return transaction_pb2.TransactionMessageResponse(success=True, processing_time_ms=elapsed, agreed=True)


class _Node(
    connection_pb2_grpc.ConnectionServiceServicer,
    health_pb2_grpc.HealthServiceServicer,
    transaction_pb2_grpc.TransactionServiceServicer,
    consensus_pb2_grpc.RaftConsensusServicer,
):
    def __init__(self, name: str) -> None:
        self._name = name
        self._log: deque[tuple[Any, ...]] = deque([(0,)], maxlen=10_000)

    async def OpenStream(self, requests: Any, context: Any) -> None:
        async def invoke(message: Any) -> None:
            response = messages_pb2.InvocationResponseProto(value=await echo(message.content.invocation_request))
            content = messages_pb2.MessageContentProto(invocation_response=response)
            source = node_pb2.NodeIdProto(key=self._name, namespace="default")
            replies.put_nowait(messages_pb2.MessageProto(message_id=message.message_id, source=source, content=content))

        async def write() -> None:
            while True:
                await context.write(await replies.get())

        replies: asyncio.Queue[Any] = asyncio.Queue()
        writer = asyncio.create_task(write())
        try:
            async for message in requests:
                asyncio.create_task(invoke(message))  # noqa: RUF006 - it never waits
        finally:
            writer.cancel()

    async def Check(self, request: Any, context: Any) -> Any:
        return health_pb2.HealthCheckResponse(status=_STATUSES[request.service])

    async def SendTransactionMessage(self, request: Any, context: Any) -> Any:
        prepare = request.message.prepare
        operations: dict[tuple[str, str], list[Any]] = {}
        for row in prepare.operations:
            own = operations.setdefault((row.target_actor_type, row.target_actor_key), [])
            data, undo = json.loads(row.operation_data), json.loads(row.compensation_data)
            own.append((row.operation_id, row.operation_type, data, undo))
        actor = request.target_actor_type, request.target_actor_key
        return await _result(_PARTICIPANTS[actor].prepare(_identity(prepare), operations[actor], prepare.timeout_ms))

    async def BroadcastTransactionMessage(self, request: Any, context: Any) -> Any:
        identity = _identity(request.message.commit)
        results = [
            await _result(_PARTICIPANTS[target.actor_type, target.actor_key].commit(identity))
            for target in request.targets
        ]
        return transaction_pb2.BroadcastMessageResponse(successful_sends=len(results), results=results)

    async def AppendEntries(self, request: Any, context: Any) -> Any:
        follows = request.prev_log_index <= self._log[-1][0]
        self._log.extend([(row.index, row.term, json.loads(row.command), row.timestamp) for row in request.entries])
        return consensus_pb2.AppendEntriesResponseProto(
            term=request.term, success=follows, follower_id=self._name, last_log_index=self._log[-1][0]
        )


@asynccontextmanager
async def serve(nodes: int = NODES) -> AsyncGenerator[str, None]:
    ports = []
    async with AsyncExitStack() as stack:
        for number in range(nodes):
            node, server = _Node(f"node-{number}"), grpc.aio.server()
            connection_pb2_grpc.add_ConnectionServiceServicer_to_server(node, server)
            health_pb2_grpc.add_HealthServiceServicer_to_server(node, server)
            transaction_pb2_grpc.add_TransactionServiceServicer_to_server(node, server)
            consensus_pb2_grpc.add_RaftConsensusServicer_to_server(node, server)
            ports.append(server.add_insecure_port("127.0.0.1:0"))
            await server.start()
            stack.push_async_callback(server.stop, None)
        yield ",".join(f"127.0.0.1:{port}" for port in ports)


MANY = SimpleNamespace(serve=partial(serve, MANY_NODES))
