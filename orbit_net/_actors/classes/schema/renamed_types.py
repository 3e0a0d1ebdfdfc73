"""Keeps a renamed actor class from starting empty beside the actors of its old name.

The name of a class is part of each actor's ID. So after ``Wallet`` becomes ``Account``, the new type has no records,
and the old one has no host. If the two also share the name of a field, the new type's calls are refused, until the
old class is back, or an operator accepts the change. Unrelated classes too often share a method such as ``add``.

A Raft group also knows which classes its voters have last started with. So it refuses any new class in the deployment
that drops one with actors: their fields may have been renamed too.

The check runs at a type's first call, and not when the node starts, because a program may register its classes late. A
refusal is not cached, since the old type's node may only be down.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Final
from urllib.parse import unquote

from orbit_net._actors.classes.schema.guard import Incompatible, has_actors, how_to_accept
from orbit_net._actors.classes.schema.history import code_of_failures, decode_history, text_of
from orbit_net._actors.classes.schema.rules import Finding
from orbit_net._actors.classes.schema.schemas import field_names
from orbit_net._actors.state.listing import has_records
from orbit_net._actors.state.store import SCHEMAS

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit_net._actors.classes.schema.history import History
    from orbit_net._actors.classes.schema.schemas import ActorSchema
    from orbit_net._actors.state.store import StateStore

_PAGE: Final = 32
"""Histories per read. If each has the largest size, that is 16 MiB."""


def renaming(old: str, new: str) -> Finding:
    """Return the finding that one type may have been renamed to another."""
    return Finding("renamed-type", old, f"its actors would be left behind, and those of {new} would start empty")


async def check_new_type(
    store: StateStore,
    name: str,
    schema: ActorSchema,
    is_hosted: Callable[[str], bool],
    option: str = "--config FILE",
    was_deployed_last: Callable[[str], bool] = lambda old: False,
) -> None:
    """Raise :class:`Incompatible` if a type without records may be a renamed one. Raises the errors of the store."""
    if await has_records(store, name):
        return
    for old, history in (await _unhosted_histories(store, is_hosted)).items():
        shares_field = history.previous is not None and bool(field_names(history.previous) & field_names(schema))
        if not (shares_field or was_deployed_last(old)):
            continue
        finding = renaming(old, name)
        code = code_of_failures([finding])
        if code not in history.approved and await has_actors(store, old):
            raise Incompatible(
                f"{name} does not run, because no node hosts the stored type {text_of(old, finding)}. "
                f"If the two are unrelated, run: {how_to_accept(old, code, option)}"
            )


async def _unhosted_histories(store: StateStore, is_hosted: Callable[[str], bool]) -> dict[str, History]:
    found: dict[str, History] = {}
    after = SCHEMAS
    while (page := await store.scan(after=after, limit=_PAGE)) and page[-1].actor != after:
        for record in page:
            if not record.actor.startswith(SCHEMAS):
                return found
            name = unquote(record.actor.removeprefix(SCHEMAS))
            if not is_hosted(name):
                with suppress(ValueError):  # a damaged history stops only its own type
                    found[name] = decode_history(record.data)
        after = page[-1].actor
    return found
