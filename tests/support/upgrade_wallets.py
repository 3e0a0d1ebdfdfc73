"""Wallets and their ``connect()`` client, for ``embedded_processes``. The last release runs them too."""

from collections import Counter
from dataclasses import dataclass, field

import anyio

from orbit_net.actors import Actor, connect, transactional
from orbit_net.errors import InvocationFailed, RpcError
from orbit_net.interceptors import BearerToken
from orbit_net.model import Invocation
from orbit_net.security import ClusterSecret, ClusterSecurity
from orbit_net.server import current_call

TOKEN = "token-of-the-test"
CALLERS = 8
_INITIAL = 1_000_000
_SECRET = "sixteen bytes or more"


@dataclass
class Purse:
    balance: int = _INITIAL
    orders: list[str] = field(default_factory=list)


class Wallet(Actor[Purse]):
    @transactional
    async def pay(self, order: str, to: str, amount: int) -> int:
        await self.actor(Wallet, to).enter(order, amount)
        return await self.enter(order, -amount)

    async def enter(self, order: str, amount: int) -> int:
        self.state.balance += amount
        self.state.orders.append(order)
        if self.state.balance < 0:
            raise InvocationFailed("not enough money")
        return self.state.balance

    async def read(self) -> Purse:
        return self.state

    async def reset(self) -> None:
        self.delete_state()


def _forbid_reset(what):
    return "reset is not allowed" if isinstance(what, Invocation) and what.method == "reset" else None


def _require_token(what):
    if current_call().metadata.get("authorization") != f"Bearer {TOKEN}":
        return "the token is missing"
    return _forbid_reset(what)


def node_security(*, checks_tokens):
    return ClusterSecurity(secret=ClusterSecret(_SECRET), authorize=_require_token if checks_tokens else _forbid_reset)


class ClientCommands:
    """What a test can ask of a client. ``credentials`` is "token", "secret" or None."""

    def __init__(self, peers):
        self._peers = peers
        self._is_stopping = False
        self._rounds = 0
        self._progress = anyio.Event()

    def _connect(self, names, credentials):
        options = {
            None: {},
            "token": {"interceptors": [BearerToken(TOKEN, allow_plaintext=True)]},
            "secret": {"security": ClusterSecurity(secret=ClusterSecret(_SECRET))},
        }
        return connect([self._peers[name] for name in names], **options[credentials])

    async def invoke(self, names, method, credentials=None):
        """Call a method on a new client, and return "OK" or the status of an ``RpcError``."""
        async with self._connect(names, credentials) as cluster:
            try:
                await getattr(cluster.actor(Wallet, "any"), method)()
            except RpcError as error:
                return error.status.name
        return "OK"

    async def trade(self, names, payer):
        """Make a round of calls through the nodes ``names``, and return the results of its keyed payments."""
        async with self._connect(names, None) as cluster:
            return await _trade(cluster, payer)

    async def repeat(self, names, payer):
        """Repeat the keyed payments of a round, and return their results."""
        async with self._connect(names, None) as cluster:
            results = await _concurrently(lambda number: _pay_with_key(cluster, payer, number))
            await _verify(cluster, payer)
            return results

    async def keep_trading(self, prefix, credentials):
        """Make rounds on one client until ``stop()``, and then verify them all. No call may fail."""
        async with self._connect(self._peers, credentials) as cluster:
            while not self._is_stopping:
                await _trade(cluster, f"{prefix} {self._rounds}")
                self._rounds += 1
                self._progress.set()
                self._progress = anyio.Event()
            for number in range(self._rounds):
                await _verify(cluster, f"{prefix} {number}")

    async def progress(self):
        """Wait for a round that starts after this call."""
        for _ in range(2):
            await self._progress.wait()

    async def stop(self):
        self._is_stopping = True


async def _concurrently(call):
    results = [None] * CALLERS

    async def run(number):
        results[number] = await call(number)

    async with anyio.create_task_group() as tasks:
        for number in range(CALLERS):
            tasks.start_soon(run, number)
    return results


async def _pay_with_key(cluster, payer, number):
    order = f"keyed é{number}"
    return await cluster.actor(Wallet, payer, idempotency_key=order).pay(order, f"payee of {payer}", 1)


async def _trade(cluster, payer):
    wallet, payee = cluster.actor(Wallet, payer), f"payee of {payer}"

    async def call(number):
        result = await _pay_with_key(cluster, payer, number)
        assert f"keyed é{number}" in (await cluster.actor(Wallet, payee).read()).orders
        await wallet.pay(f"plain {number}", payee, 1)
        try:
            await wallet.pay("overdraft", payee, 2 * _INITIAL)
        except InvocationFailed as error:
            if "not enough money" not in error.reason:
                raise
        return result

    results = await _concurrently(call)
    await _concurrently(lambda number: _verify(cluster, payer))  # only reads, which may get no entry
    return results


async def _verify(cluster, payer):
    orders = Counter(f"{kind}{number}" for kind in ("keyed é", "plain ") for number in range(CALLERS))
    for key, change in (payer, -len(orders)), (f"payee of {payer}", len(orders)):
        purse = await cluster.actor(Wallet, key).read()
        assert (purse.balance, Counter(purse.orders)) == (_INITIAL + change, orders), purse
