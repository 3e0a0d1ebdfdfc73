"""Transactions across durable actors."""

from contextlib import suppress
from decimal import Decimal

import anyio
import pytest

from orbit_net._actors.classes.header import Header
from orbit_net._actors.state.store import CommitFailed, CommitUnknown
from orbit_net._base.aio.gather import gather
from orbit_net._transports.common.model.message import RELEASE, REMIND, DurableInvocation
from orbit_net.actors import Actor, reentrant, transactional
from orbit_net.errors import InvocationFailed, OrbitTimeout, SaveFailed, SaveInDoubt, TransactionAborted
from orbit_net.model import AddressableReference, Invocation, NodeCapabilities, NodeInfo, key_of
from orbit_net.security import ClusterSecurity
from support.wallets import ScriptedStore, Wallet, nodes

pytestmark = pytest.mark.anyio

ONE = Decimal(1)


class Bank(Actor):
    @transactional
    async def total(self, names: list[str]) -> Decimal:
        return sum([await self.actor(Wallet, name).balance() for name in names])

    @transactional
    async def chain(self, *, fail: bool) -> Decimal:
        await self.actor(Wallet, "ann").pay(["bob"], ONE)
        seen = await self.actor(Wallet, "bob").deposit(ONE)
        if fail:
            raise InvocationFailed("changed my mind")
        return seen

    @transactional
    async def impatient(self) -> None:
        with anyio.move_on_after(0.1):
            await self.actor(Wallet, "ann").deposit(ONE, 0.5)


@pytest.fixture
def store():
    return ScriptedStore()


@pytest.fixture
def funded(actor_cluster, store):
    async def start():
        cluster = await actor_cluster(Wallet, Bank, store=store)
        for name in ("ann", "bob"):
            await cluster.actor(Wallet, name).deposit(Decimal(10))
        store.commits.clear()
        return cluster

    return start


async def balances(cluster, names=("ann", "bob")):
    return [await cluster.actor(Wallet, name).balance() for name in names]


async def test_multi_actor_transaction_is_one_store_commit_and_is_visible_when_acknowledged(funded, store):
    cluster = await funded()
    started = anyio.current_time()
    await cluster.actor(Wallet, "ann").pay(["bob", "bob", "cy"], ONE)
    assert await cluster.actor(Wallet, "bob").peek() == 12
    assert await balances(cluster, ["ann", "bob", "cy"]) == [7, 12, 1]
    assert [len(writes) for writes in store.commits] == [3]
    assert anyio.current_time() == started  # no lock had to expire


async def test_nested_transaction_joins_the_outer_one_and_sees_its_writes(funded):
    cluster = await funded()
    with pytest.raises(InvocationFailed, match="changed my mind"):
        await cluster.actor(Bank).chain(fail=True)
    assert await balances(cluster) == [10, 10]
    assert await cluster.actor(Bank).chain(fail=False) == 12
    await cluster.restart()
    assert await balances(cluster) == [9, 12]


async def test_participant_error_aborts_the_transaction_even_if_caught(funded):
    cluster = await funded()
    with pytest.raises(TransactionAborted, match="insufficient funds") as caught:
        await cluster.actor(Wallet, "ann").pay(["bob", "cy"], -ONE, catch=True)
    assert not caught.value.retryable
    assert await balances(cluster) == [10, 10]


async def test_cancelled_participant_call_aborts_the_transaction(funded):
    cluster = await funded()
    with pytest.raises(TransactionAborted, match="cancelled"):
        await cluster.actor(Bank).impatient()
    assert await balances(cluster) == [10, 10]


async def test_opposite_transfers_all_succeed_and_readers_see_a_constant_total(funded):
    cluster = await funded()

    async def step(source, target):
        if source is None:
            assert await cluster.actor(Bank, target).total(["ann", "bob"]) == 20
        else:
            await cluster.actor(Wallet, source).pay([target], ONE, 0.003)

    started = anyio.current_time()
    await gather(step, [("ann", "bob"), ("bob", "ann"), (None, "x"), ("ann", "bob")] * 4)
    assert anyio.current_time() - started < 1
    assert await balances(cluster) == [6, 14]


async def test_transaction_and_ordinary_actor_call_that_wait_for_each_other_both_finish(funded):
    cluster = await funded()
    async with anyio.create_task_group() as group:
        group.start_soon(cluster.actor(Wallet, "ann").pay, ["cy", "bob"], ONE, 0.1)
        await anyio.sleep(0.05)
        await cluster.actor(Wallet, "bob").tip("cy", ONE)
    assert await balances(cluster, ["ann", "bob", "cy"]) == [8, 10, 2]


async def test_read_only_transaction_validates_versions_without_writing(funded, store):
    assert await (await funded()).actor(Bank).total(["ann", "bob"]) == 20
    assert [write.data for write in store.commits[0]] == [None, None]


@pytest.mark.parametrize("payees", [["bob"], ["bob", "bob"]])
async def test_transaction_that_outlasts_its_lock_is_retried(funded, payees):
    cluster = await funded()
    async with anyio.create_task_group() as group:
        group.start_soon(cluster.actor(Wallet, "ann").pay, payees, ONE, 3)
        await anyio.sleep(1)
        if len(payees) == 1:  # otherwise the version stays the same, and only the lock shows the loss
            assert await cluster.actor(Wallet, "bob").deposit(Decimal(100)) == 110
    assert await balances(cluster) == ([9, 111] if len(payees) == 1 else [8, 12])


@pytest.mark.parametrize(("error", "raised"), [(CommitFailed(), SaveFailed), (CommitUnknown(), SaveInDoubt)])
async def test_actor_transaction_reports_a_failed_commit_and_a_delayed_commit_applies_atomically(
    funded, store, error, raised
):
    cluster = await funded()
    store.script = [error]
    with pytest.raises(raised, match="Wallet/bob, Wallet/ann" if raised is SaveFailed else None):
        await cluster.actor(Wallet, "ann").pay(["bob"], ONE)
    assert await balances(cluster) == [10, 10]
    if raised is SaveInDoubt:
        store.apply(store.commits[0])
        assert await balances(cluster) == [9, 11]


@pytest.mark.slow(all_loops=True)
async def test_transaction_with_more_than_32_actors_is_rejected(funded):
    with pytest.raises(InvocationFailed, match="33 actors; the limit is 32"):
        await (await funded()).actor(Bank).total([str(number) for number in range(33)])


async def test_transaction_that_calls_its_own_actor_is_rejected_as_reentrant(funded):
    with pytest.raises(InvocationFailed, match="not re-entrant"):
        await (await funded()).actor(Wallet, "ann").pay(["ann"], ONE)


async def test_non_member_client_cannot_coordinate_an_actor_transaction(virtual_time):
    reference = AddressableReference("Wallet", key_of("ann"))
    async with nodes() as both:
        with pytest.raises(OrbitTimeout, match="only a node of the cluster"):
            await both.client.invoke(
                DurableInvocation(reference, "balance", header=Header(transaction="t").text()), timeout=0.3
            )
        with pytest.raises(InvocationFailed, match="invalid header"):
            await both.client.invoke(DurableInvocation(reference, "balance", header="[1]"))


async def test_peer_that_joins_after_connecting_may_run_transactions(virtual_time):
    call = DurableInvocation(
        AddressableReference("Wallet", key_of("ann")), "balance", header=Header(transaction="t").text()
    )
    async with nodes() as both:
        await both.client.actor(Wallet, "ann").balance()
        both.host.directory.add(NodeInfo(both.client.node_id, "client", 1, NodeCapabilities(())))
        assert "Wallet/ann" in await both.client.invoke(call, timeout=1)


async def test_internal_actor_methods_bypass_authorization_only_when_a_cluster_node_calls_them(virtual_time):
    reference = AddressableReference("Wallet", key_of("ann"))
    remind, release = Invocation(reference, REMIND, "[]"), DurableInvocation(reference, RELEASE, "[]", header="[]")
    security = ClusterSecurity(identify=lambda peer: both.client.node_id, authorize=lambda what: "denied")
    async with nodes(security=security) as both:
        for call in (remind, release):
            with pytest.raises(InvocationFailed, match="denied"):
                await both.client.invoke(call)
        both.host.directory.add(NodeInfo(both.client.node_id, "client", 1, NodeCapabilities(())))
        assert [await both.client.invoke(call) for call in (remind, release)] == ["false", "null"]
        with pytest.raises(InvocationFailed, match="denied"):
            await both.client.actor(Wallet, "ann").balance()


class Bell(Actor):
    rings = 0

    async def arm(self) -> None:
        self.set_timer("ring", self._ring, after=1)

    async def _ring(self) -> None:
        self.rings += 1

    async def count(self) -> int:
        return self.rings


class Ringer(Actor):
    @transactional
    async def ring(self, pay: bool, fail: bool) -> None:
        await self.actor(Bell).arm()
        await self.actor(Bell).count()
        if pay:
            await self.actor(Wallet, "ann").deposit(ONE)
        if fail:
            raise InvocationFailed("changed my mind")


@pytest.mark.parametrize("pay", [False, True])
async def test_timer_set_on_a_stateless_actor_in_a_transaction_starts_only_on_commit(actor_cluster, store, pay):
    cluster = await actor_cluster(Wallet, Bell, Ringer, store=store)
    with pytest.raises(InvocationFailed):
        await cluster.actor(Ringer).ring(pay, fail=True)
    await anyio.sleep(1.5)
    assert await cluster.actor(Bell).count() == 0
    await cluster.actor(Ringer).ring(pay, fail=False)
    await anyio.sleep(1.5)
    assert await cluster.actor(Bell).count() == 1
    assert [[write.actor for write in writes] for writes in store.commits] == [["Wallet/ann"]] * pay


class Payer(Wallet):
    tasks = None
    is_down = False

    @transactional
    async def give(self, amount: int) -> None:
        if amount < 0:
            raise InvocationFailed("negative")
        self.state.balance -= amount
        await self.actor(Wallet, "bob").deposit(Decimal(amount))
        if self.state.balance < 0:
            raise InvocationFailed("overdrawn")

    async def check_out(self, amount: int, *, catch: bool = False) -> None:
        with suppress(*[InvocationFailed] * catch):
            await self.give(amount)

    @reentrant
    async def peek(self) -> None:
        await self.give(0)

    async def leave_task(self) -> None:
        async def deposit():
            await anyio.sleep(1)
            with suppress(TransactionAborted):
                await self.actor(Wallet, "bob").deposit(ONE)

        if Payer.is_down:  # as asyncio.gather does when another of its tasks fails
            self.tasks.start_soon(deposit)
            raise InvocationFailed("try later")
        await deposit()

    @transactional
    async def leave_task_atomically(self) -> None:
        await self.leave_task()


@pytest.fixture
async def payers(actor_cluster):
    cluster = await actor_cluster(Payer, Wallet)
    for name in ("ann", "cy"):
        await cluster.actor(Payer, name).deposit(Decimal(10))
    return cluster


async def test_transactional_method_is_atomic_when_its_own_actor_calls_it(payers):
    ann, bob = payers.actor(Payer, "ann"), payers.actor(Wallet, "bob")
    with pytest.raises(InvocationFailed, match="overdrawn"):
        await ann.check_out(11)
    with pytest.raises(TransactionAborted, match="overdrawn"):
        await ann.check_out(11, catch=True)
    await ann.check_out(-1, catch=True)  # it had called nobody
    with pytest.raises(InvocationFailed, match="ConfigurationError"):
        await ann.peek()
    assert [await ann.balance(), await bob.balance()] == [10, 0]
    await gather(lambda name: payers.actor(Payer, name).check_out(2), [("ann",), ("cy",)] * 3)
    assert [await ann.balance(), await bob.balance()] == [4, 12]


@pytest.mark.parametrize("method", ["leave_task", "leave_task_atomically"])
async def test_call_from_a_background_task_of_a_failed_actor_method_applies_once_on_retry(payers, monkeypatch, method):
    call = getattr(payers.actor(Payer, "ann", idempotency_key="k"), method)
    async with anyio.create_task_group() as tasks:
        monkeypatch.setattr(Payer, "tasks", tasks)
        monkeypatch.setattr(Payer, "is_down", True)
        with pytest.raises(InvocationFailed, match="try later"):
            await call()
        await anyio.sleep(2)
        monkeypatch.setattr(Payer, "is_down", False)
        await call()
    assert await payers.actor(Wallet, "bob").balance() == 1
