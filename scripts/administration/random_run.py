"""The procedures of docs/operations/orbit-node.md in random order, with kills at random moments, under load."""

from __future__ import annotations

import json
import random
from collections import Counter
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path
from string import ascii_lowercase

import anyio

from .cluster import PATIENCE, POLL, Cluster, CommandFailed
from .ledger import Ledger, accounts_on

_NAMES_NEEDED = 12
"""New nodes that one round of all procedures may need."""
_COMMAND = 0.5
"""Seconds that a command takes under load, roughly."""


class Operator:
    """Administers a cluster, and repeats each command that a kill has interrupted."""

    def __init__(self, cluster: Cluster, ledger: Ledger, seed: int) -> None:
        self.done: Counter[str] = Counter()
        self._cluster = cluster
        self._ledger = ledger
        self._random = random.Random(seed)
        self._raft = cluster.directory == "raft"
        self._unused = list(ascii_lowercase)
        self._members: list[str] = []
        self._saved_at: int | None = None
        """The ledger's clock when the last backup started."""

    async def found(self) -> None:
        self._members = self._new_names(3)
        self._cluster.configure(self._members, self._members)
        self._cluster.start(self._members)
        await self._cluster.wait_healthy(self._members)

    async def work(self, seconds: float) -> None:
        """Run procedures for some time, each kind once before any repeats, and check the ledger after each."""
        deadline, procedures = anyio.current_time() + seconds, []
        while anyio.current_time() < deadline:
            if not procedures:
                procedures = [self.crash, self.back_up, self.lose_disk, self.move]
                if self._raft:
                    procedures.append(self.replace_under_its_name)
                if len(self._unused) >= _NAMES_NEEDED:
                    procedures += [self.resize, self.replace, self.restore, *[self.lose_majority] * self._raft]
                self._random.shuffle(procedures)
            procedure = procedures.pop()
            print(f"{procedure.__name__} with {', '.join(self._members)}", flush=True)
            await procedure()
            await self._cluster.wait_healthy(self._members)
            if self._raft:
                for name in self._random.sample(self._members, len(self._members)):
                    await self._cluster.lead(name)
            await self._ledger.verify()
            await self._ledger.wait_for_progress(3)
            self.done[procedure.__name__] += 1

    def _new_names(self, count: int) -> list[str]:
        return [self._unused.pop(0) for _ in range(count)]

    def _at(self, name: str | None = None) -> str:
        return f"--plaintext {self._cluster.address(name or self._random.choice(self._members))}"

    async def _insist(self, command: str, *, done: str | None = None) -> str:
        """Run a command until it succeeds, or fails with ``done`` because an earlier run has succeeded."""
        deadline = anyio.current_time() + PATIENCE
        while True:
            try:
                return await self._cluster.run(command)
            except CommandFailed as error:
                if done is not None and done in str(error):
                    return ""
                if anyio.current_time() > deadline:
                    raise
            await anyio.sleep(5 * POLL)

    async def _disturbed(self, command: str, *, done: str | None = None) -> None:
        """Run a command, perhaps kill it or a node in the middle, and run it again if it failed."""
        cluster, succeeded = self._cluster, False
        victim, moment = self._random.choice([*cluster.running, "the command"]), self._random.random()

        async def crash() -> None:
            await anyio.sleep(moment * _COMMAND)
            cluster.kill([victim])
            cluster.start([victim])

        if victim == "the command":
            started = anyio.current_time()
            await cluster.run_process("members --help")  # how long it takes until a command starts to work
            with anyio.move_on_after(anyio.current_time() - started + moment * _COMMAND):
                succeeded = await cluster.run_process(command)
        else:
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(crash)
                try:
                    await cluster.run(command)
                    succeeded = True
                except CommandFailed as error:
                    print(f"  killed {victim}: {' '.join(str(error).split())}", flush=True)
        if not succeeded:
            await self._insist(command, done=done)

    async def _set_members(self, members: list[str]) -> None:
        """Change [peers] everywhere; the static directory needs a restart for that."""
        cluster, staying = self._cluster, [name for name in members if name in self._members]
        self._members = members
        cluster.configure(staying, members)
        if not self._raft:
            await cluster.wait(staying)
            await cluster.stop(staying)
            cluster.start(staying)
            await cluster.wait(staying)

    # --- procedures ------------------------------------------------------------------------------

    async def crash(self) -> None:
        victims = self._random.sample(self._members, self._random.randint(1, len(self._members)))
        self._cluster.kill(victims)
        self._cluster.start(victims)

    async def back_up(self) -> None:
        clock = self._ledger.clock
        await self._disturbed(f"backup {self._at()} cluster.backup")
        self._saved_at = clock

    async def resize(self) -> None:
        await (self.remove() if len(self._members) > 3 else self.add())

    async def replace(self) -> None:
        old = self._random.choice(self._members)
        await self.remove(old, to=await self.add())

    async def move(self) -> None:
        cluster, name = self._cluster, self._random.choice(self._members)
        stopped = [name] if self._raft else self._members
        await cluster.stop(stopped)
        cluster.move(name)
        cluster.configure(self._members, self._members)
        if self._raft:
            await cluster.update_member(name)
        cluster.start(stopped)

    async def replace_under_its_name(self) -> None:
        name = self._random.choice(self._members)
        await self.remove(name)
        self._cluster.wipe([name])
        self._cluster.move(name)
        await self.add(name)

    async def add(self, name: str | None = None) -> str:
        if name is None:
            [name] = self._new_names(1)
        cluster, at = self._cluster, self._at()
        cluster.configure([name], [*self._members, name], joins=True)
        cluster.start([name])
        await cluster.wait([name], lambda report: True)
        if self._raft:
            await self._disturbed(f"members add {at} http://{cluster.address(name)}", done="is already a voter")
        await self._set_members([*self._members, name])
        await cluster.wait_healthy(self._members)
        return name

    async def remove(self, name: str | None = None, to: str | None = None) -> None:
        cluster, name = self._cluster, name or self._random.choice(self._members)
        others = [member for member in self._members if member != name]
        command = f"members remove {self._at(others[0])} {name}" + (f" --to {to}" if to else "")
        await self._disturbed(command, done="there is no member")
        await cluster.wait([name], lambda report: True)
        await cluster.stop([name])
        await self._set_members(others)
        await resolve_in_doubt(cluster, [name])

    async def lose_disk(self) -> None:
        cluster, name = self._cluster, self._random.choice(self._members)
        if self._raft:  # Raft survives the loss of one log only when all others have caught up
            await cluster.wait(self._members, lambda report: report.raft.leader)
        lost = await self._accounts_on([name])
        cluster.kill([name])
        cluster.wipe([name])
        cluster.start([name])
        await cluster.wait([name])
        await resolve_in_doubt(cluster, [name])
        self._ledger.forgive(lost, self._ledger.clock)
        await self._ledger.verify(lost, "has lost the transaction log")
        if (await cluster.report(name)).degraded:
            self._ledger.forgive(lost, self._saved_at or 0)
            await self._disturbed(f"members accept-loss {self._at(name)}{self._backup}")

    async def lose_majority(self) -> None:
        cluster, survivor = self._cluster, self._random.choice(self._members)
        gone = [name for name in self._members if name != survivor]
        lost, clock = await self._accounts_on(gone), self._ledger.clock
        applied = max([(await cluster.report(name)).raft.commit_index for name in self._members])
        await cluster.wait([survivor], lambda report: report.raft.last_index >= applied)
        cluster.kill(self._members)
        self._members = [survivor]
        self._ledger.forget_keys(clock)
        self._ledger.forgive(lost, self._saved_at or 0)
        await cluster.run(f"members force-new-cluster --config {survivor}.toml")
        cluster.configure([survivor], [survivor], joins=True)
        cluster.start([survivor])
        await cluster.wait([survivor])
        await resolve_in_doubt(cluster, gone)
        for name in gone:
            await self._insist(f"members remove {self._at()} {name} --accept-loss{self._backup}", done="there is no")
        for _ in range(2):
            await self.add()

    async def restore(self) -> None:
        cluster = self._cluster
        await self.back_up()
        await cluster.wait(self._members)
        await self._ledger.verify()
        cluster.kill(self._members)
        self._ledger.roll_back(self._saved_at)
        self._members = self._new_names(self._random.choice((3, 4)))
        cluster.configure(self._members, self._members)
        for name in self._members:
            await cluster.run(f"snapshot restore cluster.backup --config {name}.toml")
        cluster.start(self._members)

    @property
    def _backup(self) -> str:
        return "" if self._saved_at is None else " --backup cluster.backup"

    async def _accounts_on(self, names: list[str]) -> list[str | int]:
        return accounts_on(json.loads(await self._insist(f"members homes {self._at()} --json")), names)


async def resolve_in_doubt(cluster: Cluster, coordinators: Collection[str]) -> None:
    """End the transactions whose coordinators have lost their decisions."""
    for name in cluster.running:
        at = f"--plaintext {cluster.address(name)}"
        await cluster.wait([name], lambda report: True)
        for row in json.loads(await cluster.run(f"tx list {at} --in-doubt --json")):
            if row["coordinator"] in coordinators:
                # It may end by itself meanwhile. Otherwise its accounts stay locked, and the ledger's check fails.
                with suppress(CommandFailed):
                    states = json.loads(await cluster.run(f"tx outcome {at} {row['transaction_id']} --json"))
                    word = "--commit" if "committed" in states.values() else "--abort"
                    await cluster.run(f"tx resolve {at} {row['transaction_id']} {word}")
                    print(f"  resolved {word} on {name}: {states}", flush=True)


async def run(folder: Path, directory: str, seed: int, seconds: float) -> Counter[str]:
    """Run the test, and return what was done. Raises if an acknowledged operation is missing."""
    with Cluster(folder, directory) as cluster:
        ledger = Ledger(cluster, keys=directory == "raft", seed=seed)
        operator = Operator(cluster, ledger, seed)
        await operator.found()
        async with ledger.load():
            await ledger.wait_for_progress()
            await operator.work(seconds)
        await ledger.verify()
    return operator.done + ledger.outcomes
