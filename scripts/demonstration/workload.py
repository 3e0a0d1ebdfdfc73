"""The demo's clients, and their record of the acknowledged payments."""

from __future__ import annotations

import random
from typing import Final, NamedTuple
from uuid import uuid4

import anyio

from orbit_net.actors import ClusterClient
from orbit_net.errors import OrbitError

from .bank import INITIAL
from .checks import TIMEOUT, DemoError, check, waiting_for

CLIENTS: Final = 30
ACCOUNTS: Final = ("ann", "ben", "cat", "dan", "eve", "fay")
_PAUSE: Final = 0.2
"""Mean seconds between a response and the client's next payment."""
_REPEATED: Final = 0.1
"""The share of payments that are sent again after their response."""
_BATCH: Final = 500
"""Actors in one read, below a transaction's limit."""


class Payment(NamedTuple):
    """A request. Its ``id`` is the idempotency key."""

    id: str
    payer: str
    payee: str
    amount: int


async def send(bank: ClusterClient, payment: Payment) -> str | None:
    """Send a payment, and again if its connection breaks. Return the reason if it is rejected."""
    teller = bank.ref("Teller", payment.id, timeout=TIMEOUT, idempotent=["pay"])
    rejection: str | None = await teller.invoke("pay", *payment)
    return rejection


async def read(bank: ClusterClient, actor_type: str, keys: list[str]) -> dict[str, int]:
    """Return the states of actors by their keys."""
    auditor = bank.ref("Auditor", "1", timeout=TIMEOUT)
    states: dict[str, int] = {}
    for first in range(0, len(keys), _BATCH):
        states |= await auditor.invoke("read", actor_type, keys[first : first + _BATCH])
    return states


class Workload:
    """Clients that send payments between random accounts."""

    def __init__(self, bank: ClusterClient) -> None:
        self.acknowledged: list[Payment] = []
        self.repeated = 0
        """The number of payments that were sent twice on purpose."""
        self.max_latency = 0.0
        """The latency of the slowest payment, in seconds. Callers may reset it."""
        self._bank = bank
        self._stopped = anyio.Event()

    async def run(self) -> None:
        """Run the clients until :meth:`stop`. Raises :class:`DemoError` if a payment fails."""
        async with anyio.create_task_group() as tasks:
            for _ in range(CLIENTS):
                tasks.start_soon(self._run_client)

    def stop(self) -> None:
        """Stop each client after its current payment."""
        self._stopped.set()

    async def wait_for_progress(self, payments: int) -> None:
        """Wait until a number of further payments are acknowledged."""
        goal = len(self.acknowledged) + payments
        with waiting_for(f"{payments} more payments"):
            while len(self.acknowledged) < goal:
                await anyio.sleep(0.05)

    async def audit(self, name: str, bank: ClusterClient) -> None:
        """Raise :class:`DemoError` unless the node ``name`` has each acknowledged payment once, and no other."""
        counts = await read(bank, "Payment", [payment.id for payment in self.acknowledged])
        lost = sum(count == 0 for count in counts.values())
        doubled = sum(count > 1 for count in counts.values())
        check(lost == doubled == 0, f"node {name} has lost {lost} payments, and applied {doubled} more than once")
        expected = dict.fromkeys(ACCOUNTS, INITIAL)
        for payment in self.acknowledged:
            expected[payment.payer] -= payment.amount
            expected[payment.payee] += payment.amount
        balances = await read(bank, "Account", list(ACCOUNTS))
        check(balances == expected, f"expected the balances {expected} on node {name}, got {balances}")

    async def _run_client(self) -> None:
        while not self._stopped.is_set():
            payer, payee = random.sample(ACCOUNTS, 2)
            payment = Payment(str(uuid4()), payer, payee, random.randrange(1, 10))
            await self._pay(payment)
            self.acknowledged.append(payment)
            with anyio.move_on_after(random.uniform(0.5, 1.5) * _PAUSE):
                await self._stopped.wait()
            if random.random() < _REPEATED:
                await self._pay(payment)
                self.repeated += 1

    async def _pay(self, payment: Payment) -> None:
        started = anyio.current_time()
        try:
            rejection = await send(self._bank, payment)
        except OrbitError as error:
            raise DemoError(f"a payment failed: {error}") from error
        check(rejection is None, f"a payment was rejected: {rejection}")
        self.max_latency = max(self.max_latency, anyio.current_time() - started)
