"""An idempotency key holds through deployments and beside large results, in a Raft group and on a node with a store."""

from dataclasses import dataclass
from decimal import Decimal

import anyio
import pytest

from orbit_net.actors import Actor, stored_as
from orbit_net.errors import InvocationFailed, SaveInDoubt

pytestmark = pytest.mark.anyio


@dataclass
class Purse:
    balance: int = 100


@dataclass
class OldPayment:
    amount: int
    tip: Decimal = Decimal(0)


@dataclass
class Payment:
    amount: int
    tip: Decimal = Decimal(0)
    note: str = ""


@stored_as("Wallet")
class OldWallet(Actor[Purse]):
    async def pay(self, payment: OldPayment) -> int:
        self.state.balance -= payment.amount
        return self.state.balance


class Wallet(Actor[Purse]):
    async def pay(self, payment: Payment) -> int:
        self.state.balance -= payment.amount
        return self.state.balance

    async def export(self, text: str, times: int = 1) -> str:
        self.state.balance -= 1
        return text * times


@pytest.fixture(params=[True, False], ids=["group", "store"])
def start(request, actor_cluster):
    return lambda actor_class: actor_cluster(actor_class, group=request.param)


async def balance(cluster, key="ann"):
    return await cluster.actor(Wallet, key).pay(Payment(0))


@pytest.mark.parametrize("classes", [(OldWallet, Wallet), (Wallet, OldWallet)], ids=["upgrade", "rollback"])
@pytest.mark.parametrize("payers", [["ann"], ["ann", "bob", "eve"]], ids=["alone", "at once"])
async def test_repetition_returns_the_first_result_whichever_node_knows_a_field(start, classes, payers):
    results = []

    async def pay(payer):
        results.append(await cluster.actor(Wallet, payer, idempotency_key="order").pay(Payment(30)))

    async def pay_all():
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(balance, cluster, "without a key")
            for payer in payers:
                tasks.start_soon(pay, payer)

    cluster = await start(classes[0])
    await pay_all()
    await cluster.restart(classes[1])
    await pay_all()
    assert results == [70] * 2 * len(payers)
    assert [await balance(cluster, payer) for payer in payers] == [70] * len(payers)


async def test_upgraded_client_repeats_the_call_of_an_old_one(start):
    cluster = await start(OldWallet)
    assert await cluster.actor(OldWallet, "ann", idempotency_key="order").pay(OldPayment(30, Decimal("1.50"))) == 70
    await cluster.restart(Wallet)
    assert await cluster.actor(Wallet, "ann", idempotency_key="order").pay(Payment(30, Decimal("1.5"))) == 70
    assert await balance(cluster) == 70


@pytest.mark.parametrize("other", [Payment(31), Payment(30, note="rent"), Payment(30, Decimal(1))], ids=str)
async def test_key_with_other_arguments_is_refused_after_a_deployment(start, other):
    cluster = await start(OldWallet)
    await cluster.actor(Wallet, "ann", idempotency_key="order").pay(Payment(30))
    await cluster.restart(Wallet)
    with pytest.raises(InvocationFailed, match="already used"):
        await cluster.actor(Wallet, "ann", idempotency_key="order").pay(other)
    assert await balance(cluster) == 70


@pytest.mark.parametrize("text", ["ж中😀", "\ud800 \\\udfff", "\ndigests 1 00"], ids=ascii)
async def test_repetition_returns_any_text_as_it_was(start, text):
    cluster = await start(Wallet)
    for _ in range(2):
        assert await cluster.actor(Wallet, "ann", idempotency_key="order").export(text) == text
        await cluster.restart()
    assert await balance(cluster) == 99


async def test_repetition_whose_result_cannot_be_sent_again_is_in_doubt(start):
    """Each quote takes four bytes in the group's first entry, and would take eight in that of a repetition."""
    cluster = await start(Wallet)
    wallet = cluster.actor(Wallet, "ann", idempotency_key="order")
    assert await wallet.export('"', 200_000) == '"' * 200_000
    with pytest.raises(SaveInDoubt):
        await wallet.export('"', 200_000)
    assert await balance(cluster) == 99


async def test_keys_hold_for_a_day_beside_large_results(start, monkeypatch):
    monkeypatch.setattr("orbit_net._transports.group.receipts.MAX_RESULTS", 100_000)
    cluster = await start(Wallet)
    assert await cluster.actor(Wallet, "ann", idempotency_key="order").pay(Payment(30)) == 70
    for hour in range(8):
        await cluster.actor(Wallet, "bob", idempotency_key=f"export {hour}").export("x", 30_000)
        await anyio.sleep(3_600)
    for _ in range(2):
        assert await cluster.actor(Wallet, "ann", idempotency_key="order").pay(Payment(30)) == 70
        with pytest.raises(SaveInDoubt):
            await cluster.actor(Wallet, "bob", idempotency_key="export 0").export("x", 30_000)
        with pytest.raises(InvocationFailed, match="already used"):
            await cluster.actor(Wallet, "bob", idempotency_key="export 0").export("y", 30_000)
        await cluster.restart()
    assert [await balance(cluster), await balance(cluster, "bob")] == [70, 92]
