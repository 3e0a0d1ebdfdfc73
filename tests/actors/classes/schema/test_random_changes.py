"""Random classes, values and edits: stored values keep their meaning, or there is an error and they stay intact.

A model of the classes gives each field, enum member and class an ID that survives edits. The meaning of a value is
expressed in these IDs, so it does not depend on names, positions or the rules under test.
"""

from collections import Counter
from copy import deepcopy
from dataclasses import dataclass, field, is_dataclass, make_dataclass
from datetime import date, timedelta
from decimal import Decimal
from enum import Enum
from functools import reduce
from itertools import count
from operator import or_
from random import Random
from types import new_class
from typing import Annotated, NamedTuple

import pytest

from orbit_net._orbit_node.durable.harness import ActorCluster
from orbit_net._orbit_node.stores.memory import MemoryStore
from orbit_net.actors import stored_as
from orbit_net.errors import ConfigurationError, InvocationFailed
from support.scripted_actors import run, scripted

pytestmark = [pytest.mark.anyio, pytest.mark.once]

SAMPLES = {
    int: [1, 7, 1234],
    float: [0.5, 2.0],
    bool: [True, False],
    str: ["1234", "x", "2026-01-02"],
    bytes: [b"abc"],
    Decimal: [Decimal("1.5"), Decimal(1234)],
    date: [date(2026, 1, 2)],
    timedelta: [timedelta(seconds=90)],
}


@dataclass(eq=False)
class Node:
    """A type, or with the kind ``field`` or ``member``, a part of a class."""

    kind: object
    parts: list = field(default_factory=list)
    id: int = 0
    name: str = ""
    stored: str = ""
    has_default: bool = False


class Model:
    def __init__(self, seed):
        self.random, self.ids = Random(seed), count(1)
        self.root = self.new_class("dataclass", 3)

    def named(self, kind, parts=(), name=""):
        number = next(self.ids)
        return Node(kind, list(parts), number, name or f"n{number}")

    def new_class(self, kind, depth):
        names = self.random.sample("abc", self.random.randint(1, 3))
        return self.named(kind, [self.named("field", [self.new_type(depth - 1)], name) for name in names])

    def new_type(self, depth):
        kind = self.random.choice(
            [*["scalar"] * 3, "enum", *["list", "dict", "union", "dataclass", "tuple"] * (depth > 0)]
        )
        if kind == "scalar":
            return Node(self.random.choice(list(SAMPLES)))
        if kind == "enum":
            return self.named(kind, [self.named("member") for _ in range(3)])
        if kind == "union":
            return Node(kind, [self.new_class("dataclass", depth - 1), self.new_class("dataclass", 1)])
        if kind in ("list", "dict"):
            return Node(kind, [*[Node(self.random.choice([int, str]))] * (kind == "dict"), self.new_type(depth - 1)])
        return self.new_class(kind, depth)

    def edit(self):
        """Change the classes; return the name of the edit, and whether the guide calls it safe."""
        random, nodes = self.random, list(walk(self.root))
        while True:
            edit = random.choice(["insert", "reorder", "rename", "stored_as", "retype", "remove", "wrap", "optional"])
            node = random.choice(nodes)
            parts, index = node.parts, random.randrange(len(node.parts) or 1)
            has_members = node.kind in ("dataclass", "tuple", "enum", "union")
            if edit == "insert" and has_members:
                if node.kind == "union":
                    new = self.new_class("dataclass", 1)
                else:
                    new = self.named("member") if node.kind == "enum" else self.named("field", [self.new_type(0)])
                new.has_default, index = True, random.choice([index, len(parts)])
                parts.insert(index, new)
                return edit, node.kind == "dataclass" or parts[-1] is new
            if edit == "reorder" and has_members and len(parts) > 1:
                parts.append(parts.pop(0))
                return edit, node.kind == "dataclass"
            if edit == "remove" and has_members and len(parts) > 1:
                del parts[index]
                return edit, node.kind == "dataclass" and not any(one.has_default for one in parts)  # none was added
            if edit == "rename" and node.name:
                node.name, node.stored = f"n{next(self.ids)}", ""
                return edit, False
            if edit == "stored_as" and node.kind in ("field", "dataclass"):
                node.name, node.stored = f"n{next(self.ids)}", node.stored or node.name
                return edit, True
            if edit == "retype" and node.kind in SAMPLES:
                node.kind = random.choice(list(SAMPLES))
                return edit, False
            if edit == "retype" and node.kind == "list" and parts[0].kind in SAMPLES:
                node.kind = "set"
                return edit, False
            if edit in ("wrap", "optional") and node.kind == "field" and parts[0].kind != "union":
                other = Node(None) if edit == "optional" else self.new_type(1)
                members = [parts[0], *(other.parts if other.kind == "union" else [other])]
                parts[0] = Node("union", random.sample(members, len(members)))
                return edit, edit == "optional"


def walk(node):
    yield node
    for part in node.parts:
        yield from walk(part)


class Version:
    """The Python classes of a model as it is now."""

    def __init__(self, model):
        self.root, self.classes, self.nodes = deepcopy(model.root), {}, {}
        self.actor = scripted(self.annotation(self.root))

    def annotation(self, node):
        if node.kind in ("dataclass", "tuple", "enum"):
            kind = self.classes[node.id] = self.new_class(node)
            self.nodes[kind] = node
            return kind
        parts = [self.annotation(part) for part in node.parts]
        if node.kind == "field":
            return Annotated[parts[0], stored_as(node.stored)] if node.stored else parts[0]
        if node.kind == "union":
            return reduce(or_, parts)
        return {"list": list, "set": set, "dict": dict}[node.kind][tuple(parts)] if parts else node.kind

    def new_class(self, node):
        if node.kind == "enum":
            return Enum(node.name, [part.name for part in node.parts])
        hints = {part.name: self.annotation(part) for part in node.parts}
        if node.kind == "tuple":
            first = next((index for index, part in enumerate(node.parts) if part.has_default), len(hints))
            body = {part.name: self.default(part) for part in node.parts[first:]}
            body |= {"__annotations__": hints, "__module__": __name__}
            return new_class(node.name, (NamedTuple,), exec_body=lambda namespace: namespace.update(body))
        fields = [
            (part.name, hints[part.name], field(default_factory=lambda part=part: self.default(part)))
            if part.has_default or node is self.root
            else (part.name, hints[part.name])
            for part in node.parts
        ]
        kind = make_dataclass(node.name, fields, kw_only=True)
        return stored_as(node.stored)(kind) if node.stored else kind

    def default(self, part):
        return self.value(part.parts[0], Random(part.id))

    def value(self, node, random):
        if node.kind is None or node.kind in SAMPLES:
            return node.kind and random.choice(SAMPLES[node.kind])
        if node.kind == "enum":
            return random.choice(list(self.classes[node.id]))
        if node.kind == "union":
            return self.value(random.choice(node.parts), random)
        if node.kind == "dict":
            return {self.value(node.parts[0], random): self.value(node.parts[1], random) for _ in range(2)}
        if node.kind in ("list", "set"):
            return (list if node.kind == "list" else set)(self.value(node.parts[0], random) for _ in range(3))
        return self.classes[node.id](**{part.name: self.value(part.parts[0], random) for part in node.parts})

    def meaning(self, value):
        node = self.nodes.get(type(value))
        if isinstance(value, Enum):
            return next(f"member {part.id}" for part in node.parts if part.name == value.name)
        if is_dataclass(value) or isinstance(value, tuple):
            fields = {part.id: self.meaning(getattr(value, part.name)) for part in node.parts}
            return Object(node.id, fields, {part.id: self.meaning(self.default(part)) for part in node.parts})
        if isinstance(value, dict):
            return {key: self.meaning(one) for key, one in value.items()}
        return [self.meaning(one) for one in value] if isinstance(value, list) else value


class Object(NamedTuple):
    kind: int
    fields: dict
    defaults: dict


def is_same(saved, read):
    """A field may have been removed, and a new one must have its default."""
    if isinstance(saved, Object) and isinstance(read, Object):
        expected = read.defaults | saved.fields
        return saved.kind == read.kind and all(is_same(expected[key], one) for key, one in read.fields.items())
    if isinstance(saved, dict) and isinstance(read, dict):
        return saved.keys() == read.keys() and all(is_same(saved[key], read[key]) for key in saved)
    if type(saved) is type(read) is list:
        return len(saved) == len(read) and all(map(is_same, saved, read))
    return saved == read


async def check(seed, outcomes):
    model, store, saved, are_safe = Model(seed), MemoryStore(), {}, True
    version = Version(model)
    async with ActorCluster([version.actor], store=store) as cluster:
        for step in range(4):
            for key in (f"{step}a", f"{step}b"):  # these actors then stay idle
                value = version.value(version.root, model.random)
                try:
                    await run(
                        cluster.actor(version.actor, key), lambda self, value=value: setattr(self, "state", value)
                    )
                    saved[key] = version.meaning(value)
                except InvocationFailed:  # it would be read as another member of a union
                    assert not are_safe
            before, records = deepcopy(model.root), dict(store.records)
            edit, is_safe = model.edit()
            new = Version(model)
            try:
                await cluster.restart(new.actor)
            except ConfigurationError:
                assert not (is_safe and are_safe), f"seed {seed}: {edit} is refused"
                assert store.records == records
                outcomes[edit, "refused"] += 1
                model.root = before
                await cluster.restart()
            else:
                version, are_safe = new, are_safe and is_safe
                outcomes[edit, "started"] += 1
            for key, meaning in saved.items():
                try:
                    read = version.meaning(await run(cluster.actor(version.actor, key), lambda self: self.state))
                except InvocationFailed:
                    assert not are_safe, f"seed {seed}: {edit} fails"
                    assert store.records[f"Box/{key}"] == records[f"Box/{key}"]
                    outcomes[edit, "failed"] += 1
                else:
                    assert is_same(meaning, read), f"seed {seed}: after {edit}, {meaning} is read as {read}"


@pytest.mark.release
@pytest.mark.slow(all_loops=True)
@pytest.mark.parametrize(
    ("anyio_backend", "seeds"),
    [("trio", range(2)), pytest.param("asyncio", range(2, 60), marks=pytest.mark.slow)],
    ids=["few", "many"],
)
async def test_random_edit_keeps_the_meaning_of_stored_values_or_leaves_them_intact(seeds):
    outcomes = Counter()
    for seed in seeds:
        await check(seed, outcomes)
    assert outcomes.total() >= len(seeds)
    if len(seeds) > 50:
        for edit in ("insert", "reorder", "rename", "retype", "remove", "wrap"):
            assert outcomes[edit, "refused"]
            assert outcomes[edit, "started"]
