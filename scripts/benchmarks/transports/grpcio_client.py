"""A plain client on grpc.aio. For each call it looks up the node, builds the message from tuples and sets a timeout."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from itertools import cycle
from types import SimpleNamespace
from typing import Any
from uuid import uuid4

import grpc
from orbit.consensus import consensus_pb2, consensus_pb2_grpc
from orbit.shared import addressable_pb2, connection_pb2_grpc, health_pb2, health_pb2_grpc, messages_pb2
from orbit.transactions import transaction_pb2 as tx
from orbit.transactions import transaction_pb2_grpc

from ..echo import Duplex
from ..workloads import Workloads, check
from .load import ACTORS, COMMAND, DATA, HOSTS, UNDO, Call, workloads

_Actor = tuple[str, str]

_ME = "default:client"
_ACTORS = [("Account", f"account-{n}") for n in range(ACTORS)]
_HOMES = dict(zip(_ACTORS, cycle(range(HOSTS))))
_ENVELOPE = {"sender_node_id": _ME, "timeout_ms": 30_000, "inline_reply": True, "accepts_agreed": True}
_IDENTITY = {"id": str(uuid4()), "coordinator_node": _ME, "created_at": 1_800_000_000_000}


async def _resolve(actor: _Actor) -> int:
    return _HOMES[actor]


def _prepare(operations: Sequence[tuple[str, _Actor]]) -> Any:
    rows = [
        tx.TransactionOperationProto(
            operation_id=name,
            target_actor_type=kind,
            target_actor_key=key,
            operation_type="debit",
            operation_data=DATA,
            compensation_data=UNDO,
        )
        for name, (kind, key) in operations
    ]
    prepare = tx.PrepareMessage(transaction_id=tx.TransactionIdProto(**_IDENTITY), operations=rows, timeout_ms=30_000)
    return tx.TransactionMessageProto(prepare=prepare)


async def _append(stub: Any, last: int = 0, entries: Sequence[tuple[int, int, bytes]] = ()) -> None:
    rows = [consensus_pb2.LogEntryProto(term=term, index=index, command=data.decode()) for term, index, data in entries]
    request = consensus_pb2.AppendEntriesRequestProto(
        term=1, leader_id=_ME, prev_log_index=last, prev_log_term=min(last, 1), entries=rows, leader_commit=last
    )
    response = await stub.AppendEntries(request, timeout=10)
    check(response.success, True)


class _Client:
    shared = SimpleNamespace(**vars(addressable_pb2) | vars(messages_pb2))

    def __init__(self, channels: Sequence[grpc.aio.Channel]) -> None:
        self._connections = connection_pb2_grpc.ConnectionServiceStub(channels[0])
        self._health = health_pb2_grpc.HealthServiceStub(channels[0])
        self._transactions = [transaction_pb2_grpc.TransactionServiceStub(channel) for channel in channels]
        self._followers = [consensus_pb2_grpc.RaftConsensusStub(channel) for channel in channels]
        self._last_index = 0

    @asynccontextmanager
    async def stream(self) -> AsyncGenerator[Duplex, None]:
        call = self._connections.OpenStream()
        yield Duplex(call.write, call.done_writing, call.read, call)
        call.cancel()

    async def check(self) -> None:
        response = await self._health.Check(health_pb2.HealthCheckRequest(service="orbit"), timeout=30)
        check(response.status, 1)

    def prepare(self, operations: int) -> Call:
        async def send() -> None:
            request = tx.TransactionMessageRequest(
                target_actor_type=actor[0], target_actor_key=actor[1], message=_prepare(rows), **_ENVELOPE
            )
            response = await self._transactions[await _resolve(actor)].SendTransactionMessage(request, timeout=30)
            check(response.agreed, True)

        actor = _ACTORS[0]
        rows = [(f"op-{n}", actor) for n in range(operations)]
        return send

    def commit(self, actors: range) -> Call:
        async def broadcast() -> None:
            groups: dict[int, list[_Actor]] = {}
            for actor in targets:
                groups.setdefault(await _resolve(actor), []).append(actor)
            results = {}
            for part in await asyncio.gather(*map(self._commit_on, groups, groups.values())):
                results.update(part)
            check(all(results[actor][0] for actor in targets), True)

        targets = [_ACTORS[n] for n in actors]
        return broadcast

    async def _commit_on(self, node: int, actors: list[_Actor]) -> dict[_Actor, tuple[bool, bool, int]]:
        targets = [tx.Target(actor_type=kind, actor_key=key) for kind, key in actors]
        message = tx.TransactionMessageProto(commit=tx.CommitMessage(transaction_id=tx.TransactionIdProto(**_IDENTITY)))
        request = tx.BroadcastMessageRequest(targets=targets, message=message, **_ENVELOPE)
        response = await self._transactions[node].BroadcastTransactionMessage(request, timeout=30)
        results = [(row.success, row.agreed, row.processing_time_ms) for row in response.results]
        return dict(zip(actors, results, strict=True))

    async def append(self, entries: int) -> None:
        last = self._last_index
        self._last_index += entries
        await _append(self._followers[0], last, [(1, last + n + 1, COMMAND) for n in range(entries)])

    async def heartbeat(self) -> None:
        await asyncio.gather(*map(_append, self._followers))


@asynccontextmanager
async def connect(address: str) -> AsyncGenerator[Workloads, None]:
    async with AsyncExitStack() as stack:
        channels = [await stack.enter_async_context(grpc.aio.insecure_channel(each)) for each in address.split(",")]
        yield workloads(_Client(channels))
