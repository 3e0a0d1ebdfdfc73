"""Converts every stored actor of one type to the type's current schema, so that earlier schemas can be retired.

A migration skips each record that is already in the current schema. So an interrupted migration needs no saved
position, and simply runs again from the start.

Further rules:

- A migration saves each outdated actor as a repair does, without calling the actor's methods.
- The node to which you send the command must host the type. The command is rejected while another node that hosts the
  type has a different version of the class, or does not respond.
- At the end, the migration *retires* the earlier schemas: it records that no actor is stored in them any more.
  ``orbit-net status`` then no longer reports that actors "may be stored in other schemas".
- No schema is retired if an actor fails to migrate, or if a node with a different version of the class has started
  during the migration.
- A migration leaves two things as they are: the stored values of removed fields, and the arguments of stored reminders.
  If any of these remain, the schema check still needs the earlier schema that describes them. The migration then keeps
  that schema for the check, and reports how many schemas it has kept.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final

import anyio.lowlevel

from orbit_net._actors.classes.encoding.conversion import Mismatch
from orbit_net._actors.classes.encoding.tags import with_tags
from orbit_net._actors.classes.records.inspection import read_parts
from orbit_net._actors.classes.schema.guard import history_in, record_of, reminder_methods, save
from orbit_net._actors.classes.schema.rules import compare
from orbit_net._actors.state.listing import list_actors
from orbit_net._base.aio.gather import gather
from orbit_net._base.strict_json import read_own_json, write_unicode_json

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from orbit_net._actors.classes.definition import ActorDefinition
    from orbit_net._actors.classes.records.inspection import Parts
    from orbit_net._actors.classes.schema.schemas import ActorSchema
    from orbit_net._actors.state.store import StateStore

PAGE: Final = 256
_CONCURRENCY: Final = 16


def converted(parts: Parts, definition: ActorDefinition) -> tuple[dict[str, Any] | None, bool]:
    """Return a record's state fields as the class writes them, or None if they are so, and whether any is unknown.

    Raises :class:`Mismatch`.
    """
    for part, cause in parts.unreadable.items():
        raise Mismatch(f"{part} cannot be read: {cause}")
    if parts.state.get("state") is None:
        return None, False
    before = write_unicode_json(parts.state)
    old = read_own_json(before)  # a copy, which a step may change
    try:
        stored = definition.upgraded(with_tags(old["state"], old.get("tags")), old["schema"])
    except Mismatch:
        raise
    except Exception as error:  # an upgrade step may raise anything
        raise Mismatch(f"an upgrade step raised {type(error).__name__}") from error
    new = {"schema": definition.version, "state": read_own_json(stored.text)}
    if stored.tags:
        new["tags"] = read_own_json(stored.tags)
    has_unknown = False
    try:
        definition.state.read(stored)
    except Mismatch:
        has_unknown = True
    return None if write_unicode_json(new) == before else new, has_unknown


@dataclass(slots=True)
class Page:
    """The outcome for some actors. ``after`` is the ID after which to continue, and empty at the end."""

    after: str
    checked: int
    migrated: int = 0
    has_unknown: bool = False
    failures: list[str] = field(default_factory=list)


async def migrate_page(
    store: StateStore,
    actor_type: str,
    definition: ActorDefinition,
    after: str,
    rewrite: Callable[[str], Awaitable[str]],
) -> Page:
    """Migrate the next actors. ``rewrite`` has an actor's node do that, and returns why it failed, or nothing."""
    actors, after = await list_actors(store, actor_type, "", after, PAGE)
    page, left = Page(after, len(actors)), iter(actors)

    async def work() -> None:
        for actor, *_ in left:
            try:
                new, has_unknown = converted(await read_parts(store, await store.load(actor)), definition)
            except Mismatch as error:
                page.failures.append(f"{actor} was not changed: {error}")
                continue
            page.has_unknown |= has_unknown
            if new is not None:
                if failure := await rewrite(actor):
                    page.failures.append(failure)
                else:
                    page.migrated += 1
            await anyio.lowlevel.checkpoint()

    await gather(work, [()] * _CONCURRENCY)
    page.failures.sort()
    return page


async def retire(
    store: StateStore, actor_type: str, schema: ActorSchema, epoch: int, *, has_unknown: bool
) -> int | None:
    """Retire the schemas that a complete migration has made obsolete, and return how many others stay.

    Returns None if a node with another schema has started since ``epoch``.
    """
    record = await store.load(record_of(actor_type))
    history = history_in(record, actor_type)
    if history.epoch != epoch or not history.has(schema):
        return None
    has_changed_methods = any(one.method for entry in history.entries for one in compare(entry.schema, schema))
    methods = await reminder_methods(store, actor_type) if has_changed_methods else ()
    history = history.migrated(schema, has_unknown=has_unknown, methods=methods)
    return len(history.entries) - 1 if await save(store, actor_type, record, history) else None
