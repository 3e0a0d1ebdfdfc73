"""Releases of one actor type, and the commands ``state check`` and ``migrate`` for a store in memory."""

import json
from dataclasses import make_dataclass
from decimal import Decimal

from orbit_net._actors.actor_type import name_of
from orbit_net._actors.classes.definition import ActorDefinition
from orbit_net._actors.classes.repair import Repair, apply
from orbit_net._actors.classes.schema.deployment import Check, Deployed
from orbit_net._actors.classes.schema.guard import history_in, reminder_methods
from orbit_net._actors.classes.schema.migration import migrate_page, retire
from orbit_net._actors.classes.schema.schemas import interface_of
from orbit_net._actors.state.store import Write
from support.scripted_actors import run, scripted


def purse(version=1, steps=None, methods=(), /, **fields):
    """Return a class with optional fields.

    ``steps`` has functions that change data in place, or None for a retired version. Other versions need no conversion.
    """

    def step_from(earlier):
        change = (steps or {}).get(earlier, lambda data: None)

        def step(data):
            change(data)
            return data

        return change and step

    state = make_dataclass("Purse", [(name, kind | None, None) for name, kind in fields.items()])
    declared = {earlier: step_from(earlier) for earlier in range(1, version)}
    return scripted(state, schema_version=version, upgrade_steps=declared, **dict(methods))


def to_euros(data):
    """Convert cents."""
    data["balance"] = str(Decimal(data["balance"]) / 100)


CENTS, EUROS = purse(balance=int), purse(2, {1: to_euros}, balance=Decimal)


async def put(cluster, kind, key=None, **values):
    """Set fields of an actor."""
    await run(cluster.actor(kind, key), lambda self: vars(self.state).update(values))


async def balance(cluster, kind):
    """Return the field ``balance``."""
    return await run(cluster.actor(kind), lambda self: self.state.balance)


def overwrite(store, name, data):
    """Replace the data of a record."""
    store.apply([Write(name, store.records[name].version, 0, data)])


async def check(store, old, new, *, reads_actors=True):
    """Return the text of the errors and of the warnings for replacing a class."""
    history, interface = history_in(store.records["#schema/Box"], "Box"), interface_of(ActorDefinition.of(old))
    deployed = Deployed(history, interface, await reminder_methods(store, "Box"), {}, reads_actors)
    for name, record in store.records.items():
        if reads_actors and not name.startswith("#"):
            stored = json.loads(record.data)
            deployed.states[name] = stored["schema"], stored["state"]
    found = Check({name_of(new): ActorDefinition.of(new)}, {"Box": deployed}, "--config FILE")
    return "\n".join(found.errors["Box"]), "\n".join(found.warnings["Box"])


async def migrate(cluster, store):
    """Migrate all actors, and return the failures."""
    await cluster.restart()
    guard = cluster._node._parts.durable().schemas

    async def rewrite(actor):
        return (await apply(store, actor, Repair("migrate"), guard.definitions["Box"], None)).reason

    page = await migrate_page(store, "Box", guard.definitions["Box"], "", rewrite)
    if not page.failures:
        epoch = history_in(store.records["#schema/Box"], "Box").epoch
        await retire(store, "Box", guard.schemas["Box"], epoch, has_unknown=page.has_unknown)
    return page.failures
