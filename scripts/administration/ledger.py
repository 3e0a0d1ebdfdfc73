"""Load on a cluster, and a record, kept outside it, of what it has acknowledged."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import AsyncIterator, Collection
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from typing import Any, Final

import anyio

from orbit_net._tools.cli.failure import CommandError
from orbit_net._transports.common.directory.placement import choose
from orbit_net.errors import OrbitError
from orbit_net.model import NodeId

from .app import book
from .cluster import PATIENCE, POLL

ACCOUNTS: Final = (*(f"n{number}" for number in range(8)), 1, 2, 3, 4)
"""Keys of both kinds, which are hashed differently."""
_KEYS: Final = b"/ledger/"
_PAUSE: Final = 0.05
_NO_ANSWER: Final = (OrbitError, CommandError, TimeoutError)


@dataclass
class _Operation:
    accounts: list[str | int]
    outcome: str = "unknown"
    acknowledged_at: int = 0
    forgiven: set[str | int] = field(default_factory=set)
    """Accounts in which an operator has accepted its loss."""


class Ledger:
    """Runs operations through ``client``, which has the methods ``invoke``, ``put`` and ``keys`` of a ``Cluster``."""

    def __init__(self, client: Any, *, keys: bool, seed: int = 1) -> None:
        self.clock = 0
        """The number of acknowledgements so far."""
        self.unanswered: list[Exception] = []
        self._client = client
        self._has_keys = keys
        self._random = random.Random(seed)
        self._operations: list[_Operation] = []
        self._keys: dict[bytes, int] = {}
        self._revision = 0
        # A response that was on its way when the nodes were killed arrives later, for work that is lost with them.
        self._rollbacks = self._key_losses = 0
        self._stopping = False

    @property
    def outcomes(self) -> Counter[str]:
        return Counter(operation.outcome for operation in self._operations) + Counter(keys=len(self._keys))

    @asynccontextmanager
    async def load(self, callers: int = 3) -> AsyncIterator[None]:
        """Run operations during the block."""
        self._stopping = False
        async with anyio.create_task_group() as tasks:
            for action in [self._enter] * callers + [self._put] * self._has_keys:
                tasks.start_soon(self._repeat, action)
            yield
            self._stopping = True

    async def _repeat(self, action) -> None:
        while not self._stopping:
            try:
                await action()
            except _NO_ANSWER as error:
                self.unanswered.append(error)
                await anyio.sleep(5 * _PAUSE)
            await anyio.sleep(_PAUSE)

    async def _enter(self) -> None:
        operation = _Operation(self._random.sample(ACCOUNTS, 2))
        self._operations.append(operation)
        rollbacks = self._rollbacks
        if await self._client.invoke("enter", operation.accounts, len(self._operations) - 1):
            operation.outcome = "aborted"
        elif rollbacks == self._rollbacks:
            self.clock += 1
            operation.outcome, operation.acknowledged_at = "acknowledged", self.clock

    async def _put(self) -> None:
        key = _KEYS + self._random.randbytes(8).hex().encode()
        losses = self._key_losses
        await self._client.put(key)
        if losses == self._key_losses:
            self.clock += 1
            self._keys[key] = self.clock

    async def wait_for_progress(self, operations: int = 10) -> None:
        """Wait until more transactions are acknowledged."""
        goal = self.outcomes["acknowledged"] + operations
        with anyio.fail_after(PATIENCE):
            while self.outcomes["acknowledged"] < goal:
                await anyio.sleep(POLL)

    # --- losses that an operator has accepted ----------------------------------------------------

    def roll_back(self, clock: int) -> None:
        """Accept the loss of whole operations and keys that were acknowledged after ``clock``."""
        self._rollbacks += 1
        for operation in self._operations:
            if operation.acknowledged_at > clock:
                operation.outcome = "unknown"
        self.forget_keys(clock)

    def forget_keys(self, clock: int) -> None:
        self._key_losses += 1
        self._keys = {key: at for key, at in self._keys.items() if at <= clock}

    def forgive(self, accounts: Collection[str | int], clock: int) -> None:
        """Accept that some accounts lack what was not acknowledged by ``clock``."""
        for operation in self._operations:
            if not (operation.outcome == "acknowledged" and operation.acknowledged_at <= clock):
                operation.forgiven.update(accounts)

    # --- checks ----------------------------------------------------------------------------------

    async def verify(self, refused: Collection[str | int] = (), reason: str = "") -> None:
        """Check that each operation is there exactly once or not at all, as the cluster has answered.

        The accounts ``refused`` must be refused with an error that contains ``reason``. It may run under load.
        """
        settled = [(number, each, each.outcome) for number, each in enumerate(self._operations)]
        found: dict[str | int, Counter[int]] = {}

        async def read(account: str | int) -> None:
            state = await _insist(
                lambda: self._client.invoke("read", account),
                lambda answer: isinstance(answer, list) or (account in refused and reason in answer),
            )
            assert isinstance(state, str) == (account in refused), f"account {account} is not refused: {state}"
            if isinstance(state, list):
                found[account] = Counter(state)

        async with anyio.create_task_group() as tasks:
            for account in ACCOUNTS:
                tasks.start_soon(read, account)
        for account, numbers in found.items():
            wrong = [n for n, times in numbers.items() if times > 1 or account not in self._operations[n].accounts]
            assert not wrong, f"account {account} has operations twice, or of other accounts: {wrong}"
        for number, operation, outcome in settled:
            times = {found[each][number] for each in operation.accounts if each in found.keys() - operation.forgiven}
            allowed = {"acknowledged": [{1}], "aborted": [{0}], "unknown": [{0}, {1}]}[outcome]
            # Under load, an operation without an answer may commit between two reads.
            if times and (outcome != "unknown" or self._stopping):
                assert times in allowed, f"operation {number} on {operation.accounts} is {outcome}, but found {times}"
        if self._has_keys:
            expected = set(self._keys)
            keys, revision = await _insist(lambda: self._client.keys(_KEYS), lambda answer: True)
            assert expected <= keys, f"{len(expected - keys)} acknowledged keys are missing"
            assert revision >= self._revision, f"the revision went from {self._revision} down to {revision}"
            self._revision = revision


async def _insist(ask, is_final) -> Any:
    """Repeat a read until it has a final answer."""
    deadline = anyio.current_time() + PATIENCE
    while True:
        try:
            if is_final(answer := await ask()):
                return answer
        except _NO_ANSWER as error:
            answer = error
        assert anyio.current_time() < deadline, f"no answer: {answer!r}"
        await anyio.sleep(POLL)


def accounts_on(homes: list[dict[str, str]], nodes: Collection[str]) -> list[str | int]:
    """Return the accounts that some nodes store, given the JSON of ``orbit-net members homes``."""
    shards = {NodeId(row["shard"]): row["node"] for row in homes}
    return [account for account in ACCOUNTS if shards[choose(book(account), shards)] in nodes]
