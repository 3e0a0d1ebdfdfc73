"""Seeded histories of a correct application, which any release since 0.4.0 can continue.

The application changes its actor class between deployments, and that always has every step. A history is plain
JSON, with the records of the store in it. Run as a program, this module continues the histories on its standard input
with the orbit_net that it finds, so it may use only what those releases have.
"""

import json
import logging
import sys
from contextlib import suppress
from copy import deepcopy
from dataclasses import make_dataclass
from decimal import Decimal
from functools import partial
from importlib import import_module
from importlib.util import find_spec
from random import Random

import anyio

import orbit_net
from orbit_net.actors import Actor
from orbit_net.errors import ConfigurationError, InvocationFailed

# The private packages have these names today, up to 0.12.0, in 0.14.0, and in 0.13.0.
_ROOT = "orbit_net._actors" if find_spec("orbit_net._actors") else "orbit_net._cluster"
if find_spec("orbit_net._orbit_node"):
    _HARNESS, _MEMORY = "orbit_net._orbit_node.durable.harness", "orbit_net._orbit_node.stores.memory"
elif _ROOT.endswith("_cluster"):
    _HARNESS, _MEMORY = f"{_ROOT}.actors.durable.harness", f"{_ROOT}.state.memory"
elif find_spec(f"{_ROOT}.sharded"):
    _HARNESS, _MEMORY = f"{_ROOT}.sharded.durable.harness", f"{_ROOT}.sharded.stores.memory"
else:
    _HARNESS, _MEMORY = f"{_ROOT}.durable.harness", f"{_ROOT}.state.memory"
ActorCluster = import_module(_HARNESS).ActorCluster
MemoryStore = import_module(_MEMORY).MemoryStore
Record = import_module(f"{_ROOT}.state.store").Record

TYPES = {"int": int, "float": float, "Decimal": Decimal, "str": str}
DEPLOYMENTS = 4
"""For each release. Three suffice for an idle actor that passes two steps; the fourth adds a change between them."""
FACTOR = 10
"""A conversion changes the unit of the amount by this factor, so a step that is skipped or repeated shows."""
HAS_ONE_HOOK = hasattr(Actor, "upgrade_state")
"""Up to 0.12.0, a class had one hook for all its steps."""


def new_history(seed):
    """Return a history without any deployment."""
    design = {"name": "amount", "type": "int", "unit": 1, "nullable": True, "extras": [], "steps": []}
    return {"seed": seed, "design": design, "records": [], "actors": {}, "releases": []}


# --- changes of the class, which is described by a design --------------------------------------------


def convert_amount(design, random, fresh):
    name = random.choice([design["name"], fresh])
    kind = random.choice(list(TYPES))
    design["steps"].append(["convert", design["name"], name, kind])
    design.update(name=name, type=kind, unit=design["unit"] * FACTOR)


def widen_amount(design, random, fresh):
    if design["type"] == "int":
        design["type"] = random.choice(["float", "Decimal"])


def widen_amount_in_a_new_version(design, random, fresh):
    widen_amount(design, random, fresh)
    design["steps"].append(["none"])


def forbid_null(design, random, fresh):
    design["steps"].append([random.choice(["drop nulls", "replace null"])])
    design["nullable"] = False


def add_field(design, random, fresh):
    design["extras"].append(fresh)


def add_field_with_a_step(design, random, fresh):
    design["extras"].append(fresh)
    design["steps"].append(["fill", fresh])


def remove_field(design, random, fresh):
    if design["extras"] and not HAS_ONE_HOOK:  # without a step, a field that was added later looks like its successor
        design["steps"].append(["drop", design["extras"][0]])
    del design["extras"][:1]


CHANGES = (
    convert_amount,
    widen_amount,
    widen_amount_in_a_new_version,
    forbid_null,
    add_field,
    add_field_with_a_step,
    remove_field,
)


def upgraded(data, step):
    """Return the state after one upgrade step."""
    match step:
        case ["convert", old, new, kind]:
            value = int(Decimal(data.pop(old))) * FACTOR
            data[new] = value if kind in ("int", "float") else str(value)
        case ["drop nulls"]:
            return {name: value for name, value in data.items() if value is not None}
        case ["replace null"]:
            data["owner"] = data.get("owner") or ""
        case ["drop", name]:
            data.pop(name, None)
        case ["fill", name]:
            data.setdefault(name, True)
    return data


def actor_class(design):
    """Return the class that a design describes."""
    name, unit, steps = design["name"], design["unit"], design["steps"]
    kind = TYPES[design["type"]]
    owner = ("owner", str | None, None) if design["nullable"] else ("owner", str, "")
    extras = [(extra, bool, False) for extra in design["extras"]]
    state = make_dataclass("Purse", [(name, kind, kind(0)), owner, *extras])

    class Base(Actor[state]):
        async def put(self, amount: int, owner: str) -> None:
            setattr(self.state, name, kind(amount * unit))
            if owner:
                self.state.owner = owner

        async def get(self) -> tuple[float, str]:
            return float(getattr(self.state, name)) / unit, self.state.owner or ""

    def upgrade_state(cls, data, version):
        return upgraded(data, steps[version - 1]) if version <= len(steps) else data

    members = {"schema_version": len(steps) + 1}
    if not HAS_ONE_HOOK:
        members["upgrade_steps"] = {version: partial(upgraded, step=one) for version, one in enumerate(steps, 1)}
    elif steps:
        members["upgrade_state"] = classmethod(upgrade_state)
    return type("Box", (Base,), members)


# --- deployments -------------------------------------------------------------------------------------


def store_of(records):
    """Return a store with the records of a history."""
    store = MemoryStore()
    for actor, version, fence, text in records:
        store.records[actor] = Record(actor, version, fence, text.encode())
    return store


def records_of(store):
    """Return the records of a store as JSON values."""
    return [[*record[:3], record.data.decode()] for record in store.records.values()]


async def values_of(actor):
    """Return the amount and the owner of an actor, or the text of its error."""
    try:
        return list(await actor.get())
    except InvocationFailed as error:
        return str(error)


class Application:
    """Continues a history in place, and collects in ``faults`` each actor that does not have its values."""

    def __init__(self, history):
        self.faults = []
        self._history = history
        self._random = Random(f"{history['seed']} {len(history['releases'])}")
        self._class = actor_class(history["design"])

    async def run(self):
        """Start the class unchanged, as in an upgrade of orbit_net, and then deploy changes."""
        history = self._history
        store = store_of(history["records"])
        async with ActorCluster([self._class], store=store) as cluster:
            await self._read_all(cluster, "unchanged class")
            for number in range(DEPLOYMENTS):
                fresh = f"n{len(history['releases'])}_{number}"
                await self._write(cluster, fresh)
                await self._deploy(cluster, fresh)
                await self._read_all(cluster, f"deployment {number}")
        history["records"] = records_of(store)
        history["releases"].append(orbit_net.__version__)

    async def _write(self, cluster, fresh):
        """Save a new actor, which then stays idle, and the one that is saved in every deployment."""
        for key in (fresh, "busy"):
            amount = self._random.randint(1, 99)
            owner = "Ann" if key == "busy" else self._random.choice(["", "Bob"])
            with suppress(InvocationFailed):  # _read_all has reported an actor that cannot be loaded
                await cluster.actor(self._class, key).put(amount, owner)
                self._history["actors"][key] = [amount, owner]

    async def _deploy(self, cluster, fresh):
        design = deepcopy(self._history["design"])
        change = self._random.choice(CHANGES)
        change(design, self._random, fresh)
        changed = actor_class(design)
        try:
            await cluster.restart(changed)
        except ConfigurationError as error:
            self.faults.append(f"{change.__name__} is refused: {error}")
            await cluster.restart(self._class)
        else:
            self._class = changed
            self._history["design"] = design

    async def _read_all(self, cluster, occasion):
        for key, expected in self._history["actors"].items():
            found = await values_of(cluster.actor(self._class, key))
            if found != expected:
                self.faults.append(f"{occasion}: {key} should be {expected}: {found}")


async def main():
    logging.disable()
    histories = json.load(sys.stdin)
    for history in histories:
        await Application(history).run()  # the faults of a release are history
    json.dump(histories, sys.stdout)


if __name__ == "__main__":
    anyio.run(main)
