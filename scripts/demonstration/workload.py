"""The demo's clients, and their record of the acknowledged payments."""

from __future__ import annotations

import random
from typing import Final, NamedTuple
from uuid import uuid4

import anyio

from orbit_net.actors import ClusterClient
from orbit_net.errors import InvocationFailed, OrbitError

from .bank import INITIAL, Account, Receipt
from .checks import TIMEOUT, DemoError, check, waiting_for

CLIENTS: Final = 30
ACCOUNTS: Final = ("ann", "ben", "cat", "dan", "eve", "fay")
_PAUSE: Final = 0.2
"""Mean seconds between a response and the client's next payment."""
_REPEATED: Final = 0.1
"""The share of payments that are sent again after their response."""


class Payment(NamedTuple):
    """A request. Its ``id`` is the idempotency key."""

    id: str
    payer: str
    payee: str
    amount: int


async def send(bank: ClusterClient, payment: Payment) -> None:
    """Send a payment. The client repeats it through a lost connection or leader."""
    payer = bank.actor(Account, payment.payer, timeout=TIMEOUT, idempotency_key=payment.id)
    await payer.pay(payment.id, payment.payee, payment.amount)


async def rejection_of(bank: ClusterClient, payment: Payment) -> str | None:
    """Send a payment, and return the reason if it is rejected."""
    try:
        await send(bank, payment)
    except InvocationFailed as error:
        return error.reason
    return None


async def balances(bank: ClusterClient) -> dict[str, int]:
    """Return the balance of each account that has changed, from the replica of the client's node."""
    return {key: funds.balance async for key, funds in bank.scan(Account)}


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
        counts = {key: applied.times async for key, applied in bank.scan(Receipt)}
        lost = sum(payment.id not in counts for payment in self.acknowledged)
        doubled = sum(count > 1 for count in counts.values())
        check(lost == doubled == 0, f"node {name} has lost {lost} payments, and applied {doubled} more than once")
        expected = dict.fromkeys(ACCOUNTS, INITIAL)
        for payment in self.acknowledged:
            expected[payment.payer] -= payment.amount
            expected[payment.payee] += payment.amount
        found = await balances(bank)
        check(found == expected, f"expected the balances {expected} on node {name}, got {found}")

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
            await send(self._bank, payment)
        except OrbitError as error:
            raise DemoError(f"a payment failed: {error}") from error
        self.max_latency = max(self.max_latency, anyio.current_time() - started)
