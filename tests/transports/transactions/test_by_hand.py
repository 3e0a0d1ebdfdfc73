"""Applications that drive the transaction sender as Orbit-RS's document does, with a fault at each step."""

from contextlib import AsyncExitStack, suppress
from itertools import count
from random import Random

import anyio
import pytest

from orbit_net import orbit_rs as orbit
from orbit_net.errors import TransactionAborted, TransactionInDoubt
from support.by_hand import (
    APP,
    CHECKING,
    LEDGER,
    SAVINGS,
    Account,
    Ledger,
    is_yes,
    prepare_of,
    run_transaction,
    running,
    under_anyio_scope,
    under_native_scope,
)

pytestmark = [pytest.mark.anyio, pytest.mark.usefixtures("virtual_time"), pytest.mark.slow(all_loops=True)]

CHANGES = {CHECKING: -2, SAVINGS: 1, LEDGER: 1}
TIMEOUT = 10.0
"""Seconds for each message."""
RECOVERY = 120.0
"""Seconds after a fault in which every transaction must have ended."""


class ManualApplication:
    """Sends Prepare to one participant after another, stores its decision, and sends that until all have it."""

    def __init__(self, world, pause):
        self.committed = 0
        self._world = world
        self._pause = pause
        self._open = None
        self._is_commit = False

    @property
    def sender(self):
        return self._world.nodes["app"].sender

    async def start(self):
        await self._world.start("app")

    async def stop(self):
        await self._world.stop("app")

    async def transfer(self):
        prepare = prepare_of(CHANGES)
        self._open = prepare.transaction_id
        self._is_commit = False
        with suppress(orbit.OrbitError):
            votes = []
            for target in CHANGES:
                votes.append(await self._within_timeout(self.sender.send_message, target, prepare))
                await self._pause()
            self._is_commit = all(map(is_yes, votes))
        self.committed += self._is_commit
        await self.recover()

    async def recover(self):
        if self._open is None:
            return
        decision = orbit.Commit(self._open) if self._is_commit else orbit.Abort(self._open)
        missing = list(CHANGES)
        while missing := list((await self._within_timeout(self.sender.broadcast_message, missing, decision)).failed):
            await anyio.sleep(1)
        self._open = None

    @staticmethod
    async def _within_timeout(send, *arguments):
        started = anyio.current_time()
        try:
            return await send(*arguments, timeout=TIMEOUT)
        finally:
            assert anyio.current_time() - started <= TIMEOUT + 0.01


class ApplicationWithoutNode(ManualApplication):
    """Has only a sender, and serves nothing."""

    sender = None

    async def start(self):
        self._stack = AsyncExitStack()
        pool = await self._stack.enter_async_context(self._world.pool())
        sender = orbit.GrpcTransactionMessageSender(APP, self._world.resolver, pool=pool)
        self.sender = await self._stack.enter_async_context(sender)

    async def stop(self):
        await self._stack.aclose()


class CoordinatedApplication:
    """Uses its node's coordinator, and asks it for the outcome after a failure, as the manual advises."""

    def __init__(self, world, pause):
        self.committed = 0
        self._world = world
        self._open = []
        self._aborted = []

    async def start(self):
        await self._world.start("app")

    async def stop(self):
        await self._world.stop("app")

    async def transfer(self):
        try:
            await run_transaction(self._world.nodes["app"], CHANGES, begun=self._open.append)
        except TransactionAborted:
            self._aborted.append(self._open[-1])
        except TransactionInDoubt:
            pass

    async def recover(self):
        """Ask for the outcomes of all transactions so far."""
        coordinator = self._world.nodes["app"].coordinator
        kinds = {each: (await coordinator.get_transaction_state(each)).kind for each in self._open}
        assert all(kind.commits or kind.aborts for kind in kinds.values()), kinds
        assert all(kinds[each].aborts for each in self._aborted)
        self.committed = sum(kind.commits for kind in kinds.values())


class Schedule:
    """Injects one fault at a given step of a transfer. Lookups, votes and the own participant's calls are steps."""

    def __init__(self, world, fault, random):
        self.has_fired = False
        self.cancel = None
        self._world = world
        self._fault = fault
        self._random = random
        self._left = None
        self._is_due = False
        self._background = []
        world.resolver.before = self._on_lookup
        world.account = Account(self.step)

    def arm(self, step):
        self.has_fired = False
        self._left = step

    async def disarm(self):
        self._left = None
        self._is_due = False
        while self._background:
            await self._background.pop().wait()

    def step(self):
        if self._left is None:
            return
        self._left -= 1
        if self._left >= 0:
            return
        self._left = None
        self.has_fired = True
        if self._fault == "lost response":
            self._start(self._world.network.cut)
        elif self._fault == "participant restart":
            name = self._random.choice(["b", "c", "own"])
            downtime = self._random.choice([0.0, 3.0, 40.0])
            self._start(lambda: self._world.restart(name, downtime=downtime))
        elif self._fault in ("cancellation", "native cancellation", "sender restart"):
            self.cancel()
        else:
            self._is_due = True

    def _start(self, action):
        async def run(done):
            await action()
            done.set()

        self._background.append(anyio.Event())
        self._world.tasks.start_soon(run, self._background[-1])

    def _take(self, fault):
        is_due = self._is_due and self._fault == fault
        self._is_due = self._is_due and not is_due
        return is_due

    async def _on_lookup(self, subject):
        self.step()
        await anyio.lowlevel.checkpoint()
        if self._take("failing resolver"):
            raise ConnectionRefusedError("the directory is restarting")
        if self._take("hung resolver"):
            await anyio.sleep_forever()

    async def pause(self, *_):
        self.step()
        await anyio.lowlevel.checkpoint()
        if self._take("pause"):
            await self.sleep()

    async def sleep(self):
        """Wait for longer than a participant's first query, or than the Prepare's timeout."""
        await anyio.sleep(self._random.choice([3.0, 45.0]))


@pytest.mark.parametrize(
    "fault",
    [
        "pause",
        "lost response",
        "participant restart",
        "sender restart",
        "failing resolver",
        "hung resolver",
        "cancellation",
        "native cancellation",
    ],
)
@pytest.mark.parametrize("kind", [ManualApplication, ApplicationWithoutNode, CoordinatedApplication])
async def test_transfer_is_atomic_and_truly_reported_with_a_fault_at_each_step(kind, fault):
    async with running() as world:
        schedule = Schedule(world, fault, Random(f"{kind.__name__} {fault}"))
        ledger = Ledger(schedule.pause)
        world.registry.add(LEDGER, ledger)
        for name in ("b", "c", "own"):
            await world.start(name)
        application = kind(world, schedule.pause)
        await application.start()
        under = under_native_scope if fault == "native cancellation" else under_anyio_scope

        async def check():
            """Wait until no lock is left, and compare the balances with the outcomes that the application knows."""
            await application.recover()
            while world.in_doubt() or ledger.prepared:
                await anyio.sleep(1)
            done = application.committed
            assert (world.balance(CHECKING), world.balance(SAVINGS), ledger.balance) == (
                100 - 2 * done,
                100 + done,
                100 + done,
            )

        for step in count():
            schedule.arm(step)
            with anyio.fail_after(RECOVERY):
                is_cancelled = await under(application.transfer, lambda cancel: setattr(schedule, "cancel", cancel))
            await schedule.disarm()
            if is_cancelled and fault == "sender restart":
                await application.stop()
                await application.start()
            if is_cancelled:
                await schedule.sleep()
            with anyio.fail_after(RECOVERY):
                await check()
            if not schedule.has_fired:
                break
        assert step >= 6

        # The fault is over.
        before = application.committed
        await application.transfer()
        await check()
        assert application.committed == before + 1
        await application.stop()
