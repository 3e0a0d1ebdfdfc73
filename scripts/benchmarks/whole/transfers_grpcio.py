"""A node with a plain two-phase commit between databases, on grpc.aio. It syncs its decisions, but never recovers."""

from __future__ import annotations

import asyncio
import os
import uuid
from collections import defaultdict
from collections.abc import AsyncGenerator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from queue import Empty, SimpleQueue
from typing import Any

from bank_pb2 import Order, Reply
from bank_pb2_grpc import BankStub, add_BankServicer_to_server
from grpc import aio

from benchmarks.workloads import Workloads

from .bank import PAYEE, PAYER, TIMEOUT
from .bank_grpcio import Log
from .nodes import Place
from .transfers import UPDATE, commands, open_connection


class _Participant:
    """It has as many connections as a ``PostgresParticipant``, and likewise separate threads for the commits."""

    def __init__(self, place: Place) -> None:
        self._place = place
        self._idle: SimpleQueue[Any] = SimpleQueue()
        self._preparing, self._deciding = ThreadPoolExecutor(10), ThreadPoolExecutor(4)

    def _run(self, *statements: tuple[Any, ...]) -> Reply:
        try:
            connection = self._idle.get_nowait()
        except Empty:
            connection = open_connection(self._place)
            connection.autocommit = True
        cursor = connection.cursor()
        for statement in statements:
            cursor.execute(*statement)
        self._idle.put(connection)
        return Reply(ok=True)

    async def Prepare(self, order: Order, context: object) -> Reply:  # noqa: N802
        change = UPDATE, [int(order.data), order.account]
        statements = ("BEGIN",), change, (f"PREPARE TRANSACTION '{order.id}{self._place.name}'",)
        return await asyncio.get_running_loop().run_in_executor(self._preparing, self._run, *statements)

    async def Commit(self, order: Order, context: object) -> Reply:  # noqa: N802
        statement = (f"COMMIT PREPARED '{order.id}{self._place.name}'",)
        return await asyncio.get_running_loop().run_in_executor(self._deciding, self._run, statement)


@asynccontextmanager
async def connect(argument: str) -> AsyncGenerator[Workloads, None]:
    async def transfer(account: str) -> None:
        identity = uuid.uuid4().hex
        async with locks[account]:  # or two transfers would deadlock across the databases
            votes = [
                stub.Prepare(Order(id=identity, account=account, data=amount), timeout=TIMEOUT)
                for stub, amount in zip(stubs, ("-1", "1"), strict=True)
            ]
            for vote in votes:
                await vote
            log.add("decided", identity)
            await log.sync()
            commits = [stub.Commit(Order(id=identity), timeout=TIMEOUT) for stub in stubs]
            for commit in commits:
                await commit

    place = Place.parse(argument)
    locks: defaultdict[str, asyncio.Lock] = defaultdict(asyncio.Lock)
    async with AsyncExitStack() as stack:
        file = os.open(Path(place.folder, "log"), os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
        stack.callback(os.close, file)
        log, server = Log(file), aio.server()
        add_BankServicer_to_server(_Participant(place), server)
        server.add_insecure_port(place.address())
        await server.start()
        stack.push_async_callback(server.stop, None)
        channels = [aio.insecure_channel(f"ipv4:{place.address(name)}") for name in (PAYER, PAYEE)]
        stubs = [BankStub(await stack.enter_async_context(channel)) for channel in channels]
        yield commands(transfer)
