"""Random programs over random state classes give the same results and records with and without reloads."""

from copy import deepcopy
from dataclasses import field, is_dataclass, make_dataclass, replace
from datetime import UTC, datetime
from decimal import Decimal
from random import Random
from typing import Any
from zoneinfo import ZoneInfo

import pytest

from orbit_net._actors.classes.turn import Turn
from orbit_net._orbit_node.durable.harness import ActorCluster
from orbit_net.errors import InvocationFailed
from support.mutation import mutate
from support.scripted_actors import run, scripted
from support.wallets import ScriptedStore

pytestmark = pytest.mark.anyio

SCALARS = {
    int: [0, 1, 1_000],
    str: ["", "a", "tea", "é"],
    float: [0.0, 1, 2.5],
    Decimal: [Decimal(0), Decimal("1.50"), 3],
    datetime: [datetime(2027, 1, 1, tzinfo=UTC), datetime(2027, 7, 1, tzinfo=ZoneInfo("Europe/Paris"))],
    Any: [None, 1, "b", {"a": [1]}, {1: 2}, (1, [2]), [[]]],
}


class Model:
    """The outline of a state class. A type is a scalar, or a tuple of its kind and its parts."""

    def __init__(self, random):
        self.random = random
        self.classes = {}
        self.root = self.new_class(depth=2)

    def new_class(self, depth):
        name = f"C{len(self.classes)}"
        self.classes[name] = fields = []
        fields += [self.new_type(depth) for _ in range(self.random.randint(1, 3))]
        return "class", name

    def new_type(self, depth):
        kind = self.random.choice(["scalar", "list", "list", "dict", "class", "union"]) if depth else "scalar"
        if kind == "scalar":
            return self.random.choice(list(SCALARS))
        if kind == "class":
            return self.new_class(depth - 1)
        if kind == "union":
            return "union", self.new_class(0), self.new_class(0)
        return kind, self.new_type(depth - 1)

    def grow(self):
        self.random.choice(list(self.classes.values())).append(self.new_type(0))

    def version(self):
        return Version({name: list(fields) for name, fields in self.classes.items()}, self.root)


class Version:
    """The classes of one deployment. Field ``n`` of any class is ``fn``, so members of a union come to look alike."""

    def __init__(self, outline, root):
        self.outline, self.root, self.classes = outline, root, {}
        self.actor_class = scripted(self.annotation(root))

    def annotation(self, kind):
        if not isinstance(kind, tuple):
            return kind
        if kind[0] == "class" and kind[1] not in self.classes:
            fields = [
                (f"f{index}", self.annotation(one), field(default_factory=lambda one=one: self.default(one)))
                for index, one in enumerate(self.outline[kind[1]])
            ]
            self.classes[kind[1]] = make_dataclass(kind[1], fields)
        if kind[0] == "class":
            return self.classes[kind[1]]
        parts = [self.annotation(one) for one in kind[1:]]
        return {"list": list[parts[0]], "dict": dict[str, parts[0]], "union": parts[0] | parts[-1]}[kind[0]]

    def default(self, kind):
        if not isinstance(kind, tuple):
            return SCALARS[kind][0]
        if kind[0] == "union":
            return self.default(kind[1])
        return self.classes[kind[1]]() if kind[0] == "class" else {"list": [], "dict": {}}[kind[0]]

    def value(self, kind, random):
        if not isinstance(kind, tuple):
            return deepcopy(random.choice(SCALARS[kind]))
        if kind[0] == "union":
            return self.value(random.choice(kind[1:]), random)
        if kind[0] == "class":
            return self.classes[kind[1]](*[self.value(one, random) for one in self.outline[kind[1]]])
        items = [self.value(kind[1], random) for _ in range(random.randint(0, 2))]
        return items if kind[0] == "list" else dict(zip("ab", items, strict=False))

    def places(self, value):
        """Yield each field within a dataclass instance, as its object, name and type."""
        for index, kind in enumerate(self.outline[type(value).__name__]):
            yield value, f"f{index}", kind
            part = getattr(value, f"f{index}")
            inside = part.values() if isinstance(part, dict) else part if isinstance(part, list) else [part]
            for one in inside:
                if is_dataclass(one):
                    yield from self.places(one)


def step(version, seed, kept):
    """Return one turn. ``kept`` has references from earlier turns of any actor, each with its type."""

    def turn(actor):
        random = Random(seed)
        for _ in range(random.randint(0, 3)):
            owner, name, kind = random.choice(list(version.places(actor.state)))
            current, action = getattr(owner, name), random.randrange(9)
            same = [one for one, its_kind in kept if its_kind == kind]
            if action == 0:
                kept.append((current, kind))
            elif action == 1 and same:
                setattr(owner, name, random.choice(same))
            elif action == 2 and kept:
                change(version, *random.choice(kept), random)
            elif action == 3:
                change(version, current, kind, random)
            elif action == 4:
                setattr(owner, name, replace(current) if is_dataclass(current) else current)
            elif action == 5 and random.random() < 0.3:
                owner.extra = 1
            elif action == 6 and random.random() < 0.2:
                actor.delete_state()
            else:
                setattr(owner, name, version.value(kind, random))
        if random.random() < 0.25:
            raise InvocationFailed("on purpose")
        return repr(actor.state)

    return turn


def change(version, value, kind, random):
    """Change a value in place, if it is mutable."""
    if is_dataclass(value):
        value.f0 = version.value(version.outline[type(value).__name__][0], random)
    elif isinstance(value, list):
        value.append(1 if kind is Any else version.value(kind[1], random))
    elif isinstance(value, dict):
        value["c"] = 1 if kind is Any else version.value(kind[1], random)


async def history(seed, *, reloading):
    """Run a program, and return each turn's result with the stored documents after it."""
    random, store, found = Random(seed), ScriptedStore(), []
    model = Model(random)
    versions = [model.version()]
    for _ in range(4):
        version, kept = random.choice(versions[-2:]), []  # a deployment or a rollback
        async with ActorCluster([version.actor_class], store=store) as cluster:
            for _ in range(10):
                actor = cluster.actor(version.actor_class, random.randrange(2))
                try:
                    result = await run(actor, step(version, random.random(), kept))
                except InvocationFailed as error:
                    result = error.reason
                documents = {name: store.document(name) for name in store.records if not name.startswith("#")}
                found.append((result, {name: (one["state"], one.get("tags")) for name, one in documents.items()}))
                if reloading:
                    await cluster.restart()
        model.grow()
        versions.append(model.version())
    return found, len(store.commits)


async def check(seed):
    usual = await history(seed, reloading=False)
    assert usual == await history(seed, reloading=True)
    assert not [result for result, _ in usual[0] if "cannot be read" in result or "see the log" in result]
    return usual[1]


@pytest.mark.release
@pytest.mark.slow(all_loops=True)
@pytest.mark.parametrize("seeds", [range(3), pytest.param(range(3, 40), marks=pytest.mark.slow)], ids=["few", "many"])
async def test_reloading_actor_state_after_every_call_changes_no_result_or_stored_record(virtual_time, seeds):
    assert sum([await check(seed) for seed in seeds]) > 5 * len(seeds)


CACHE = """
    key, cache = self.document.state, vars(self.owner._actor)
    if "cached" in cache and cache["cached"][0] == key:
        state.value = state._original = cache["cached"][1]
    cache.pop("cached", None)
    self.unknown = state.unknown"""


@pytest.mark.release
@pytest.mark.once
async def test_random_actor_programs_detect_an_injected_state_caching_bug(virtual_time, monkeypatch):
    """The cache is dropped by a turn that reads the state and fails, and so only kept references show it."""
    mutate(monkeypatch, Turn, "_read_state", "self.unknown = state.unknown", CACHE.lstrip())
    keep = "vars(actor)['cached'] = changed or document.state, state.value\n    return document if"
    mutate(monkeypatch, Turn, "finish", "return document if", keep)
    differing = [
        seed for seed in range(20) if await history(seed, reloading=False) != await history(seed, reloading=True)
    ]
    assert differing
