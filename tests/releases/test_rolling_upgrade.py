"""Three nodes of the last release are replaced one by one with the current code, and then rolled back, under load.

The load uses all four transports: calls to durable actors, two-phase commit, and writes to the key space on Raft.
"""

import shutil
from collections import defaultdict
from datetime import datetime, timedelta
from itertools import count, pairwise
from random import Random

import anyio
import pytest
from administration.cluster import Cluster
from administration.ledger import Ledger

import orbit_net
from orbit_net._base.aio.gather import gather
from orbit_net._orbit_node.node.store.record import recorded_identity
from orbit_net.actors import connect
from support import upgrade_app
from support.releases import COMMITS, LAST, check_out
from support.timeouts import HANG
from support.upgrade_app import TEXT, ZONE, Account, Charge, Refund

pytestmark = [pytest.mark.anyio, pytest.mark.once, pytest.mark.slow]

NEW = orbit_net.__version__
PAYERS = [f"payer é{number}" for number in range(8)]
PAYEES = [f"payee 中{number}" for number in range(8)]
CALLERS = 4
PAUSE = 0.25
"""Seconds between two calls of one caller, and between two reads of one account. It leaves the nodes CPU to start."""


@pytest.fixture
def anyio_backend():
    """The nodes run on both event loops; the test itself needs only one."""
    return "asyncio"


class DurableLedger:
    """Makes the calls, and records outside the cluster what each account must hold. Any failed call fails the test.

    Accounts are checked concurrently: the books grow with time, so each second of waiting slows all later calls.
    """

    def __init__(self, client):
        self.stopping = False
        self._client = client
        self._numbers = count()
        self._entries = defaultdict(list)
        self._results = []
        self._keyed = []

    def account(self, name, key=None):
        return self._client.actor(Account, name, timeout=HANG, idempotency_key=key)

    async def call_until_stopped(self, random):
        while not self.stopping:
            number = next(self._numbers)
            payer, payee = PAYERS[number % len(PAYERS)], random.choice(PAYEES)
            at = datetime(2026, 1, 1, 12, tzinfo=ZONE) + timedelta(days=7 * number)  # with and without DST
            entry = random.choice([Charge, Refund])(number, at, TEXT)
            method = random.choice(["enter", "forward", "transfer"])
            key = random.choice([None, f"{TEXT} {number}"])
            arguments = (entry,) if method == "enter" else (payee, entry)
            position = await getattr(self.account(payer, key), method)(*arguments)
            for name in (payer, *arguments[:-1]):
                self._entries[name].append(entry)
            self._results.append((payer, position, number))
            if key is not None:
                self._keyed.append((payer, key, method, arguments, position))
            await anyio.sleep(PAUSE)

    async def repeat_keyed_calls(self, last=None):
        """Repeat the ``last`` calls that had an idempotency key, or all of them."""
        calls = self._keyed[-(last or 0) :]

        async def repeat(name):
            for payer, key, method, arguments, position in calls:
                if payer == name:
                    assert await getattr(self.account(payer, key), method)(*arguments) == position

        await gather(repeat, zip(PAYERS))

    async def read(self, names):
        """Return the books of some accounts, by name."""
        books = {}

        async def read_one(name):
            books[name] = await self.account(name).read()

        await gather(read_one, zip(names))
        return books

    async def wait_for_progress(self):
        """Wait until every payer has another entry, and its reminder has fired again."""

        async def wait(name):
            book = before = await self.account(name).read()
            while len(book.entries) <= len(before.entries) or len(book.ticks) <= len(before.ticks):
                await anyio.sleep(PAUSE)
                book = await self.account(name).read()

        await gather(wait, zip(PAYERS))

    async def wait_for_handover(self, earlier, later):
        """Wait until a payer and a payee have each been saved by one release, and next by the other."""
        for names in (PAYERS, PAYEES):
            while not any((earlier, later) in pairwise(book.versions) for book in (await self.read(names)).values()):
                await anyio.sleep(PAUSE)

    async def verify(self):
        def comparable(entries):
            return [(entry, entry.at.utcoffset()) for entry in sorted(entries, key=lambda entry: entry.number)]

        books = await self.read(PAYERS + PAYEES)
        for name, book in books.items():
            assert comparable(book.entries) == comparable(self._entries[name])
            assert book.changed.isoformat() == "2026-07-01T12:00:00+02:00"
            assert (book.versions[0], book.versions[-1]) == (LAST, LAST)
            assert NEW in book.versions
        for payer, position, number in self._results:
            assert books[payer].entries[position].number == number
        for payer, payee in zip(PAYERS, PAYEES, strict=True):
            ticks = books[payer].ticks
            assert books[payee].ticks == ticks == [f"{TEXT} {number}" for number in range(len(ticks))]


@pytest.mark.timeout(600)
async def test_rolling_upgrade_and_rollback_apply_every_acknowledged_call_once(tmp_path):
    release = check_out(COMMITS[LAST], tmp_path / LAST)
    shutil.copy(upgrade_app.__file__, tmp_path)
    with Cluster(tmp_path, application="upgrade_app:new_node", lease=5) as cluster, anyio.fail_after(2 * HANG) as scope:
        cluster.configure("abc", "abc")
        cluster.start("abc", release=release)
        await cluster.wait("abc")
        async with connect(list(map(cluster.address, "abc"))) as client:
            ledger, transfers = DurableLedger(client), Ledger(cluster, keys=True)

            async def settle():
                scope.deadline = anyio.current_time() + 2 * HANG  # for each step: the whole is long on a busy machine
                await ledger.repeat_keyed_calls(last=16)
                await ledger.wait_for_progress()
                await transfers.wait_for_progress(5)

            for payer, payee in zip(PAYERS, PAYEES, strict=True):
                await ledger.account(payer).subscribe(payee)
            async with transfers.load(1), anyio.create_task_group() as tasks:
                for seed in range(CALLERS):
                    tasks.start_soon(ledger.call_until_stopped, Random(seed))
                await settle()
                for step, name in enumerate("aabc"):
                    await cluster.stop(name)
                    if step == 1:  # the old nodes get a's actors back, but only while it is down
                        await ledger.wait_for_handover(NEW, LAST)
                    cluster.start(name)
                    await settle()
                    await cluster.wait_healthy(name)
                    if step == 0:
                        await ledger.wait_for_handover(LAST, NEW)
                    await settle()
                for name in "abc":
                    await cluster.stop(name)
                    cluster.start(name, release=release)
                    await cluster.wait_healthy(name)
                    await cluster.lead(name)
                    await settle()
                ledger.stopping = True

            assert all([await ledger.account(payer).unsubscribe() for payer in PAYERS])
            await ledger.repeat_keyed_calls()
            await ledger.verify()
            await transfers.verify()
    assert len({recorded_identity(path.parent).id for path in tmp_path.rglob("store.json")}) == 1
    assert [cluster.log(name).count("has adopted the key space") for name in "abc"] == [1, 1, 1]
    assert [name for name in "abc" if "no node hosts" in cluster.log(name) or "Traceback" in cluster.log(name)] == []
