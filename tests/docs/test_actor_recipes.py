"""The recipes for actors, as printed. A restart of the fixture's group elects a leader in a new term."""

import re
import sys
from dataclasses import replace
from datetime import UTC, datetime
from decimal import Decimal
from functools import partial
from pathlib import Path
from types import ModuleType, SimpleNamespace

import anyio
import pytest

from docs.readme_programs import files_in
from orbit_net import sync
from orbit_net.actors import connect
from orbit_net.errors import InvocationFailed, RpcError
from orbit_net.interceptors import BearerToken
from orbit_net.node import EmbeddedNode
from orbit_net.status import Status
from support.embedded_nodes import peers_named, running
from support.settle import until

pytestmark = pytest.mark.anyio

PAGES = Path(__file__).parents[2] / "docs" / "actors"
MINUTE, HOUR, DAY = 60, 3600, 86400


@pytest.fixture
def recipes(monkeypatch):
    """Return ``load(*titles, **names)``, which runs these sections as a module that also has the reader's names."""

    def module_of(name, code, names):
        module = ModuleType(name)
        vars(module).update(names)
        monkeypatch.setitem(sys.modules, name, module)
        exec(code, vars(module))
        return module

    def load(*titles, **names):
        module_of("wallet", files_in((PAGES / "index.md").read_text("utf-8"))["wallet.py"], {})
        opening, *rest = (PAGES / "recipes.md").read_text("utf-8").split("\n## ")
        sections = dict(section.split("\n", 1) for section in rest)
        text = "\n".join([opening, *(sections[title] for title in titles)])
        return module_of("recipes", "\n".join(re.findall(r"```py\n(.*?)```", text, re.DOTALL)), names)

    return load


async def balances(cluster, page):
    return {key: purse.balance async for key, purse in cluster.scan(page.Wallet)}


async def test_address_has_one_owner_and_a_refused_change_keeps_the_old_one(actor_cluster, recipes):
    page = recipes("A unique e-mail address")
    cluster = await actor_cluster(page.User, page.Address, group=True)
    for user in ("ann", "ann", "bob"):
        await cluster.actor(page.User, user).set_email(f"{user}@example.com")
    await cluster.restart()
    with pytest.raises(InvocationFailed, match="is taken"):
        await cluster.actor(page.User, "bob").set_email("Ann@example.com")
    owners = {key: claim.user async for key, claim in cluster.scan(page.Address)}
    assert owners == {"ann@example.com": "ann", "bob@example.com": "bob"}

    await cluster.actor(page.User, "ann").set_email("new@example.com")
    await cluster.actor(page.User, "bob").set_email("ann@example.com")
    owners = {key: claim.user async for key, claim in cluster.scan(page.Address)}
    assert owners == {"ann@example.com": "bob", "new@example.com": "ann"}


async def test_session_lasts_while_it_is_used_and_is_then_deleted(actor_cluster, recipes):
    page = recipes("A session that expires")
    cluster = await actor_cluster(page.Session, group=True)
    await cluster.actor(page.Session, "token").start("ann")
    for _ in range(3):
        await cluster.restart(downtime=29 * MINUTE)
        assert await cluster.actor(page.Session, "token").use() == "ann"
    await cluster.restart(downtime=31 * MINUTE)
    for token in ("token", "unknown"):
        with pytest.raises(InvocationFailed, match="has expired"):
            await cluster.actor(page.Session, token).use()
    await anyio.sleep(MINUTE)
    assert await cluster.count(page.Session) == 0


async def test_history_has_each_entry_once_and_is_read_in_pages_of_20(actor_cluster, recipes):
    page = recipes("A long history", "My last 20")
    cluster = await actor_cluster(page.Account, page.Entry, group=True)
    await cluster.actor(page.Account, "ann/1").post(Decimal(7))
    for count in (15, 25):
        for number in range(1, count + 1):
            await cluster.actor(page.Account, "ann", idempotency_key=str(number)).post(Decimal(number))
        await cluster.restart()
    first = await page.last_20(cluster, "ann")
    second = await page.last_20(cluster, "ann", before=first[-1].number)
    assert len(first) == 20
    assert first + second == [page.Line("ann", number, Decimal(number)) for number in range(25, 0, -1)]
    assert await cluster.get(page.Account, "ann") == page.Totals(Decimal(325), 25)


@pytest.fixture
def broker():
    """A Celery application whose broker is in memory, and its queue."""
    celery = pytest.importorskip("celery")
    with celery.Celery(broker="memory://", set_as_current=False) as app, app.connection() as connection:
        with connection.SimpleQueue(app.amqp.queues["celery"]) as queue:
            queue.clear()
            app.task = partial(app.task, shared=False)  # or each later application would get these tasks
            yield SimpleNamespace(app=app, queue=queue)


async def test_job_is_queued_again_until_its_first_result_arrives(actor_cluster, recipes, broker):
    page = recipes("A job for Celery", app=broker.app)

    async def run_inline(function, *arguments):
        function(*arguments)

    # Virtual time does not wait for a thread. The next test uses a real one.
    page.anyio = SimpleNamespace(to_thread=SimpleNamespace(run_sync=run_inline))
    cluster = await actor_cluster(page.Report, group=True)
    for _ in range(2):
        await cluster.actor(page.Report, "r1").request("sales")
    await anyio.sleep(MINUTE)
    assert broker.queue.qsize() == 1
    await cluster.restart()
    await anyio.sleep(10 * MINUTE)
    assert broker.queue.qsize() == 2
    for url in ("first.pdf", "second.pdf"):
        await cluster.actor(page.Report, "r1").finish(url)
    await anyio.sleep(HOUR)
    assert broker.queue.qsize() == 2
    assert await cluster.get(page.Report, "r1") == page.Job("sales", "first.pdf")


async def test_queued_task_reports_its_result_through_a_blocking_client(recipes, broker, tmp_path):
    page = recipes("A job for Celery", app=broker.app, make_pdf=lambda text: f"{text}.pdf")
    peers = peers_named("a")

    def work():
        message = broker.queue.get_nowait()
        message.ack()
        arguments, _, _ = message.payload
        with sync.connect(peers["a"]) as page.cluster:
            broker.app.tasks[message.headers["task"]].apply(arguments, throw=True)

    raft = replace(EmbeddedNode.DEFAULT_RAFT, election_timeout=(0.3, 0.4), heartbeat_interval=0.05)
    async with running([EmbeddedNode("a", peers, data=tmp_path / "a", actors=[page.Report], raft=raft)]) as [node]:
        await node.actor(page.Report, "r1").request("sales")
        await until(broker.queue.qsize)
        await anyio.to_thread.run_sync(work)
        assert await node.get(page.Report, "r1") == page.Job("sales", "sales.pdf")


class Bank:
    """An outside API with the contract that the recipe states. ``fault`` is what happens to each payment."""

    def __init__(self, fault):
        self.fault, self.attempts = fault, 0
        self.paid, self.cancelled = {}, set()
        self.can_cancel = True

    async def pay(self, wallet, amount, *, key):
        self.attempts += 1
        if self.fault == "request is lost" or key in self.cancelled:
            raise ConnectionError
        self.paid.setdefault(key, (wallet, amount))
        if self.fault == "response is lost":
            await anyio.sleep_forever()

    async def cancel(self, *, key):
        if not self.can_cancel:
            raise ConnectionError
        self.cancelled.add(key)
        return key not in self.paid


@pytest.mark.parametrize(
    ("fault", "attempts", "status", "balance"),
    [(None, 1, "paid", 70), ("response is lost", 5, "paid", 70), ("request is lost", 5, "refunded", 100)],
)
async def test_payout_is_either_paid_or_refunded(actor_cluster, recipes, fault, attempts, status, balance):
    bank = Bank(fault)
    bank.can_cancel = False
    page = recipes("A payment that gives up and refunds", bank=bank)
    cluster = await actor_cluster(page.Payout, page.Wallet, group=True)
    await cluster.actor(page.Payout, "p1").start("ann", Decimal(30))
    await anyio.sleep(2)
    await cluster.restart()
    await anyio.sleep(HOUR)
    assert (await balances(cluster, page))["ann"] == 70

    bank.can_cancel = True
    await cluster.restart()
    await anyio.sleep(HOUR)
    with pytest.raises(InvocationFailed, match="exists"):
        await cluster.actor(page.Payout, "p1").start("ann", Decimal(30))
    assert (await cluster.get(page.Payout, "p1")).status == status
    assert await balances(cluster, page) == {"ann": balance, "payouts": 200 - balance}
    assert bank.attempts == attempts
    assert bank.paid == ({"p1": ("ann", 30)} if status == "paid" else {})


async def test_each_month_has_one_invoice_even_after_downtime(actor_cluster, recipes):
    page = recipes("An invoice on the first of each month")
    assert page.next_first(datetime(2027, 12, 31, 23, tzinfo=UTC)) == datetime(2028, 1, 1, tzinfo=UTC)
    assert page.next_first(datetime(2028, 2, 1, tzinfo=UTC)) == datetime(2028, 3, 1, tzinfo=UTC)

    class Clock(page.Actor[page.Price]):
        async def read(self) -> datetime:
            return self.now()

    cluster = await actor_cluster(page.Subscription, page.Invoice, Clock, group=True)
    await cluster.actor(page.Subscription, "ann").subscribe(Decimal(9))
    now = await cluster.actor(Clock, "clock").read()
    firsts = [page.next_first(now)]
    while len(firsts) < 4:
        firsts.append(page.next_first(firsts[-1]))
    await anyio.sleep((firsts[0] - now).total_seconds() - 1)
    assert await cluster.count(page.Invoice) == 0
    await anyio.sleep(MINUTE)
    assert await cluster.count(page.Invoice) == 1

    await cluster.restart(downtime=(firsts[-1] - firsts[0]).total_seconds() + DAY)
    await cluster.actor(page.Subscription, "ann").subscribe(Decimal(9))
    await anyio.sleep(MINUTE)
    invoices = {key: price.amount async for key, price in cluster.scan(page.Invoice)}
    assert invoices == {f"ann/{first:%Y-%m}": 9 for first in firsts}


@pytest.mark.slow
async def test_user_may_only_pay_from_their_own_wallet_on_each_node(recipes, tmp_path):
    page = recipes("A user who may call only their own actor")
    peers = peers_named(*"abc")

    async def verify(token):
        return {"token-of-ann": "ann"}.get(token)

    nodes = [page.secured_node(name, peers, tmp_path / name, ["sixteen bytes or more"], verify) for name in peers]
    async with running(nodes):
        for address in peers.values():
            async with connect(address, interceptors=[BearerToken("token-of-ann", allow_plaintext=True)]) as cluster:
                await cluster.actor(page.Wallet, "ann").pay("bob", Decimal(10))
                with pytest.raises(InvocationFailed, match="their own wallet"):
                    await cluster.actor(page.Wallet, "bob").pay("ann", Decimal(10))
                with pytest.raises(InvocationFailed, match="their own wallet"):
                    await cluster.actor(page.Wallet, "ann").deposit(Decimal(10))
                with pytest.raises(InvocationFailed, match="negative"):
                    await cluster.actor(page.Wallet, "ann").pay("bob", Decimal(-10))
                with pytest.raises(RpcError) as caught:
                    await cluster.get(page.Wallet, "bob")
                assert caught.value.status in (Status.PERMISSION_DENIED, Status.UNAUTHENTICATED)
        for node in nodes:
            await node.actor(page.Wallet, "bob").deposit(Decimal(1))
        assert await balances(nodes[0], page) == {"ann": 70, "bob": 133}
