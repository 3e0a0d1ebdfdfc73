"""orbit_net: the transaction sender, which sends a Commit to idle actors and reads their acknowledgements."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Any

from orbit_net.directory import StaticNodeResolver
from orbit_net.model import AddressableReference, NodeCapabilities, NodeId, NodeInfo, StringKey
from orbit_net.server import Server
from orbit_net.transactions import (
    Commit,
    GrpcTransactionMessageSender,
    ParticipantRegistry,
    TransactionId,
    TransactionService,
)

from ..echo import Connection

_NODE, _CALLER = NodeId("node"), NodeId("caller")


class _Idle:
    async def commit(self, transaction_id: TransactionId) -> None:
        pass


@dataclass(frozen=True, slots=True)
class _Sender:
    targets: int

    @property
    def _actors(self) -> list[AddressableReference]:
        return [AddressableReference("Account", StringKey(f"account-{number}")) for number in range(self.targets)]

    @asynccontextmanager
    async def serve(self) -> AsyncGenerator[str, None]:
        participants = ParticipantRegistry()
        for actor in self._actors:
            participants.add(actor, _Idle())  # type: ignore[arg-type]
        async with Server([TransactionService(_NODE, participants)]) as server:
            yield (await server.listen("127.0.0.1:0"))[0]

    @asynccontextmanager
    async def connect(self, address: str) -> AsyncGenerator[Connection, None]:
        info = NodeInfo(_NODE, "127.0.0.1", int(address.rpartition(":")[2]), NodeCapabilities(("Account",)))
        actors, commit = self._actors, Commit(TransactionId.generate(_CALLER, log_id=1, number=1))

        async def send(payload: Any) -> Any:
            return payload if await sender.send_message(actors[0], commit) is not None else None

        async def broadcast(payload: Any) -> Any:
            (await sender.broadcast_message(actors, commit)).raise_for_failures()
            return payload

        async with GrpcTransactionMessageSender(_CALLER, StaticNodeResolver([info], local=_CALLER)) as sender:
            yield Connection(send if self.targets == 1 else broadcast)


SEND = _Sender(1)
BROADCAST = _Sender(30)
