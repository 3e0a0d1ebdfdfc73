"""Simulated clients that transfer money and report each outcome to the ledger."""

from __future__ import annotations

from contextlib import suppress

import anyio

from orbit_net.errors import (
    ClusterError,
    ConfigurationError,
    NetworkError,
    OrbitTimeout,
    StorageError,
    TransactionAborted,
    TransactionError,
    TransactionInDoubt,
    TransactionRefused,
)
from support.simulation.violation import InvariantViolation

__all__ = ["Clients"]

_FAILURES = (
    TransactionAborted,
    TransactionInDoubt,
    TransactionRefused,
    StorageError,
    NetworkError,
    OrbitTimeout,
    ClusterError,  # from the last attempt's read, in an outage of the resolver
)
"""How a transaction may end for its owner: what it means is compared before."""


class Clients:
    """A transaction every ``every`` seconds on average, until :meth:`end`."""

    def __init__(self, bank, every):
        self._bank = bank
        self._ledger = bank.ledger
        self._random = bank.world.random
        self._every = every
        self._over = False
        self._open = {}
        self.begun = self.committed = self.aborted = self.snapshots = 0
        self._kinds = (
            self.transfer,
            self.transfer,
            self.transfer,
            self.share,
            self.share,
            self.there_and_back,
            self.snapshot,
            self.look,
            self.leave,
        )
        self._next()

    def _next(self):
        self._bank.world.after(self._random.expovariate(1 / self._every), self._ask)

    def end(self):
        """Stop issuing operations."""
        self._over = True

    def _ask(self):
        if self._over:
            return
        self._next()
        members = [member for member in self._bank.members.values() if member.serving and member.host.up]
        if members:
            member = self._random.choice(members)
            member.host.spawn(self.run, member, self._random.choice(self._kinds))

    async def run(self, member, kind):
        """Run an operation and check its outcome."""
        self.begun += 1
        number, name = self.begun, getattr(kind, "__name__", "crowd")
        self._open[number] = f"{name} on {member.host.name}"
        try:
            await kind(member)
        except ConfigurationError:
            if member.host.up and member.serving:  # else it has stopped meanwhile
                raise
        except _FAILURES as error:
            if isinstance(error, ClusterError) and not error.retryable:  # every actor exists
                raise
            self._bank.world.say(f"{member.host.name}: {name} ends with", error)
        except TransactionError as error:
            raise InvariantViolation(f"{member.host.name}: {name} ends with {error!r}") from error
        finally:
            del self._open[number]

    def check(self):
        """Check that no request is still pending."""
        if self._open:
            raise InvariantViolation(f"requests are stuck: {self._open}")

    # --- transactions ----------------------------------------------------------------------------

    async def _attempt(self, member, plan, within=None):
        """Retry a transaction, checking the outcome of each attempt."""
        identity, within = None, within or self._random.choice([0.001, 1.0, 5.0])

        async def work(transaction):
            nonlocal identity
            if identity is not None:
                self._given_up(identity)
            identity = transaction.id
            await plan(transaction)
            return transaction

        try:
            transaction = await member.coordinator.transact(work, within=within)
            self._ledger.committed(identity, transaction.state)
            self.committed += 1
        except TransactionInDoubt:
            if member.host.up and member.serving and not member.decisions.was_slow:
                raise InvariantViolation(f"{member.host.name} does not know how {identity} ends") from None
            raise
        except _FAILURES:
            if identity is not None and member.host.up:  # a killed process reports no outcome
                self._given_up(identity)
            raise

    def _given_up(self, identity):
        self.aborted += 1
        self._ledger.given_up(identity)

    async def _add(self, transaction, account, amount):
        self._ledger.operations.setdefault(transaction.id, []).append((account, amount))
        await transaction.add_operation(account, "add", amount)

    async def _read(self, transaction, account):
        since = self._ledger.reached[account]
        state = await transaction.read(account)
        self._ledger.read(account, state, since, durable=True)
        self._ledger.reads.setdefault(transaction.id, {})[account] = state
        return state

    def _accounts(self, most):
        accounts = self._bank.accounts
        return self._random.sample(accounts, min(self._random.randrange(2, most + 1), len(accounts)))

    async def transfer(self, member):
        """Move money to one account, or to several."""
        source, *targets = self._accounts(4)
        amount = self._random.choice([1, 5, 30])

        async def plan(transaction):
            for target in targets:
                await self._add(transaction, target, amount)
            await self._add(transaction, source, -amount * len(targets))

        await self._attempt(member, plan)

    async def share(self, member):
        """Transfer half of a balance, conditional on a third account."""
        source, target, *others = self._accounts(3)

        async def plan(transaction):
            balance, _ = await self._read(transaction, source)
            for other in others:
                await self._read(transaction, other)
            await self._add(transaction, source, -(balance // 2))
            await self._add(transaction, target, balance // 2)

        await self._attempt(member, plan)

    async def there_and_back(self, member, amount=5, accounts=None):
        """Change an account several times in one transaction."""
        source, target = accounts or self._accounts(2)

        async def plan(transaction):
            for one, other in ((source, target), (target, source), (source, target)):
                await self._add(transaction, one, -amount)
                await self._add(transaction, other, amount)

        await self._attempt(member, plan, accounts and 20.0)

    async def touch(self, member, accounts=None):
        """Write two accounts without changing their balances, so that only a lock can prevent the commit."""
        await self.there_and_back(member, amount=0, accounts=accounts)

    async def leave(self, member):
        """Start a transfer and abandon it, before or during the commit."""
        if self._random.random() < 0.3:
            with suppress(LookupError):
                async with member.coordinator.transaction() as transaction:
                    source, *_ = self._accounts(2)
                    await self._add(transaction, source, -1)
                    raise LookupError
            self._given_up(transaction.id)
        else:
            with anyio.move_on_after(self._random.choice([0.001, 0.01, 0.1, 0.5])):
                await self.transfer(member)

    # --- reading ---------------------------------------------------------------------------------

    def add_kind(self, kind):
        """Make half of the further operations of this kind."""
        self._kinds += (kind,) * len(self._kinds)

    async def snapshot_of_one_host(self, member):
        """Read all accounts of one node atomically."""
        await self.snapshot(member, self._random.choice(list(self._bank.members.values())).accounts)

    async def snapshot(self, member, accounts=None):
        """Read several accounts atomically."""
        accounts = accounts or self._accounts(len(self._bank.accounts))
        since = len(self._ledger.decisions)
        states = await member.coordinator.snapshot(accounts, within=self._random.choice([0.001, 5.0]))
        self._ledger.snapshot(states, since)
        self.snapshots += 1

    async def look(self, member):
        """Read a local account outside any transaction."""
        account = self._random.choice(member.accounts)
        since = self._ledger.reached[account]
        self._ledger.read(account, member.participants.state(account), since, durable=False)
