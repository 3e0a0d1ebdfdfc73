"""Random histories of an application: each amount keeps its meaning, or its actor fails and stays intact.

The model knows the unit in which each release stores money. An upgrade step changes that unit, and perhaps the name
or the type of the field. ``test_random_changes`` has many more types, but only deployments.
"""

from collections import Counter
from dataclasses import dataclass, make_dataclass, replace
from decimal import Decimal
from functools import cached_property, partial
from random import Random

import pytest

from orbit_net._orbit_node.durable.harness import ActorCluster
from orbit_net._orbit_node.stores.memory import MemoryStore
from orbit_net.errors import ConfigurationError, InvocationFailed
from support.purses import check, migrate, purse

pytestmark = [pytest.mark.anyio, pytest.mark.once]


def convert(old, new, kind, data):
    value = int(data.pop(old)) * 10
    data[new] = value if kind is int else str(value)


@dataclass(frozen=True)
class Release:
    name: str = "amount"
    kind: type = int
    extras: tuple = ()
    argument: str = "count"
    steps: tuple = ()
    deleted: frozenset = frozenset()

    @cached_property
    def request(self):
        return make_dataclass("Request", [(self.argument, int, 0)])

    @cached_property
    def actor(self):
        name, kind, argument, unit = self.name, self.kind, self.argument, 10 ** len(self.steps)

        async def add(self, request: self.request) -> float:
            total = int(getattr(self.state, name) or 0) + getattr(request, argument) * unit
            if getattr(request, argument):
                setattr(self.state, name, kind(total))
            return total / unit

        steps = {version: None if version in self.deleted else one for version, one in enumerate(self.steps, 1)}
        return purse(
            len(self.steps) + 1,
            steps,
            {"add": add},
            **{name: kind},
            **dict.fromkeys(self.extras, bool),
        )

    def edited(self, random, fresh):
        name, kind = random.choice([self.name, fresh]), random.choice([self.kind, self.kind, Decimal, str])
        converted = {"name": name, "kind": kind, "steps": (*self.steps, partial(convert, self.name, name, kind))}
        deleted = {"deleted": self.deleted | {random.randint(1, len(self.steps))}} if self.steps else {}
        others = [{"extras": (*self.extras, fresh)}, {"extras": self.extras[1:]}, {"argument": fresh}]
        return replace(self, **random.choice([converted, converted, deleted, deleted, *others]))


class Application:
    def __init__(self, seed, cluster, store, outcomes):
        self.seed, self.random, self.cluster, self.store, self.outcomes = seed, Random(seed), cluster, store, outcomes
        self.head = self.running = self.previous = Release()
        self.amounts = Counter()

    async def add(self, key, amount, *, must_work, caller=None):
        caller, record = caller or self.running, self.store.records.get(f"Box/{key}")
        try:
            total = await self.cluster.actor(caller.actor, key).add(caller.request(amount))
        except InvocationFailed:
            assert (must_work, self.store.records[f"Box/{key}"]) == (False, record), self.seed
            self.outcomes["failed"] += 1
        else:
            self.amounts[key] += amount
            assert total == self.amounts[key], self.seed

    async def read_all(self, *, must_work):
        for key in self.amounts:
            await self.add(key, 0, must_work=must_work)

    async def deploy(self, new):
        old = self.running
        errors, warnings = await check(self.store, old.actor, new.actor)
        old_works = not (await check(self.store, old.actor, old.actor))[0]
        try:
            await self.cluster.restart(new.actor)
        except ConfigurationError:
            assert errors, self.seed
            self.outcomes["refused"] += 1
            await self.cluster.restart(replace(old, deleted=frozenset()).actor)
            return
        self.previous, self.running = old, new
        await self.read_all(must_work=not errors)
        if not errors and not warnings and old_works:
            self.outcomes["clean"] += 1
            await self.add("busy", 1, must_work=True, caller=old)
            for release in (old, new):
                await self.cluster.restart(release.actor)
                self.running = release
                await self.read_all(must_work=True)

    def backup(self):
        return dict(self.store.records), self.amounts.copy(), self.running

    async def live(self):
        await self.add("idle", 7, must_work=True)
        saved = self.backup()
        for step in range(14):
            action = self.random.choice([*["deploy"] * 5, "skip", "roll back", "migrate", "back up", "restore"])
            if action in ("deploy", "skip"):
                self.head = self.head.edited(self.random, f"n{step}")
            if action == "restore":
                self.store.records, self.amounts = (one.copy() for one in saved[:2])
                self.running = self.previous = saved[2]
                await self.cluster.restart(self.running.actor)
            if action == "migrate":
                await migrate(self.cluster, self.store)
            elif action == "back up":
                saved = self.backup()
            elif action != "skip":
                await self.deploy(self.previous if action == "roll back" else self.head)
            await self.add(self.random.choice(["busy", f"idle{step}"]), 3, must_work=False)
        self.running = replace(self.head, deleted=frozenset(), extras=self.running.extras)
        await self.cluster.restart(self.running.actor)
        await self.read_all(must_work=True)


@pytest.mark.slow
@pytest.mark.parametrize(("anyio_backend", "seeds"), [("trio", range(8)), ("asyncio", range(8, 24))])
async def test_amounts_keep_their_meaning_and_the_complete_steps_recover_all(seeds):
    outcomes = Counter()
    for seed in seeds:
        async with ActorCluster([Release().actor], store=(store := MemoryStore())) as cluster:
            await Application(seed, cluster, store, outcomes).live()
    assert outcomes.keys() >= {"failed", "clean"}
