"""A bank node with a plain two-phase commit on grpc.aio. It syncs the same records as orbit_net, but never recovers."""

from __future__ import annotations

import asyncio
import json
import os
import uuid
import zlib
from collections import Counter, defaultdict
from collections.abc import AsyncGenerator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

from bank_pb2 import Order, Reply
from bank_pb2_grpc import BankStub, add_BankServicer_to_server
from grpc import aio

from benchmarks.workloads import Workloads, check

from .bank import PAYEE, PAYER, TIMEOUT, commands
from .nodes import Place


class Log:
    """A file with group commit: the records that arrive during a write form the next batch."""

    def __init__(self, file: int) -> None:
        self._file = file
        self._records: list[object] = []
        self._waiters: list[asyncio.Future[None]] = []
        self._flushing: asyncio.Task[None] | None = None

    def add(self, *record: object) -> None:
        self._records.append(record)

    def sync(self) -> asyncio.Future[None]:
        self._waiters.append(asyncio.get_running_loop().create_future())
        if self._flushing is None:
            self._flushing = asyncio.create_task(self._flush())
        return self._waiters[-1]

    async def _flush(self) -> None:
        while self._waiters:
            records, self._records = self._records, []
            waiters, self._waiters = self._waiters, []
            await asyncio.to_thread(self._write, records)
            for waiter in waiters:
                waiter.set_result(None)
        self._flushing = None

    def _write(self, records: list[object]) -> None:
        data = json.dumps(records).encode()
        os.write(self._file, b"%08x %s\n" % (zlib.crc32(data), data))
        os.fdatasync(self._file)


class _Participant:
    def __init__(self, log: Log) -> None:
        self.balances: Counter[str] = Counter()
        self._log = log
        self._locks: defaultdict[str, asyncio.Lock] = defaultdict(asyncio.Lock)
        self._votes: dict[str, tuple[str, int]] = {}

    async def Prepare(self, order: Order, context: object) -> Reply:  # noqa: N802
        await self._locks[order.account].acquire()
        balance = self.balances[order.account] + json.loads(order.data)["amount"]
        self._votes[order.id] = order.account, balance
        self._log.add("voted", order.id, order.account, balance)
        await self._log.sync()
        return Reply(ok=True)

    async def Commit(self, order: Order, context: object) -> Reply:  # noqa: N802
        account, balance = self._votes.pop(order.id)
        self.balances[account] = balance
        self._log.add("applied", order.id)
        self._locks[account].release()  # safe before the sync, since the next vote follows in the same log
        await self._log.sync()
        return Reply(ok=True)


@asynccontextmanager
async def connect(argument: str) -> AsyncGenerator[Workloads, None]:
    async def transfer(payer: str, payee: str) -> None:
        identity = str(uuid.uuid4())
        votes = [
            stub.Prepare(Order(id=identity, account=account, data=json.dumps({"amount": amount})), timeout=TIMEOUT)
            for stub, account, amount in zip(stubs, (payer, payee), (-1, 1), strict=True)
        ]
        check([(await vote).ok for vote in votes], [True, True])
        log.add("decided", identity, payer, payee)
        await log.sync()
        commits = [stub.Commit(Order(id=identity), timeout=TIMEOUT) for stub in stubs]
        check([(await commit).ok for commit in commits], [True, True])
        log.add("finished", identity)

    place = Place.parse(argument)
    async with AsyncExitStack() as stack:
        file = os.open(Path(place.folder, "log"), os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
        stack.callback(os.close, file)
        log = Log(file)
        participant, server = _Participant(log), aio.server()
        add_BankServicer_to_server(participant, server)
        server.add_insecure_port(place.address())
        await server.start()
        stack.push_async_callback(server.stop, None)
        channels = [aio.insecure_channel(f"ipv4:{place.address(name)}") for name in (PAYER, PAYEE)]
        stubs = [BankStub(await stack.enter_async_context(channel)) for channel in channels]
        yield commands(transfer, lambda account: participant.balances[account])
