"""The actors of ``snapshot()``, which may be too many for one step of the event loop."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import islice
from typing import TYPE_CHECKING

from orbit_net._base.aio.slices import for_each
from orbit_net._base.validation import instance, invalid_argument
from orbit_net._transports.transactions.core.texts import check_actor
from orbit_net.errors import TransactionRefused
from orbit_net.model import AddressableReference

if TYPE_CHECKING:
    from collections.abc import Collection


async def distinct_actors(
    given: Iterable[AddressableReference], limit: int, replicated_types: Collection[str]
) -> tuple[Collection[AddressableReference], bool]:
    """Return the actors of a snapshot, and whether they are all replicated. Only then may they exceed ``limit``.

    Raises :class:`ConfigurationError` or :class:`TransactionRefused`.
    """
    if not isinstance(given, Iterable):
        raise invalid_argument("actors", given, "a list of AddressableReference")
    actors: dict[AddressableReference, None] = {}
    is_replicated = True

    def add(actor: AddressableReference) -> None:
        nonlocal is_replicated
        instance("an actor", actor, AddressableReference, optional=False)
        check_actor("an actor", actor)
        actors[actor] = None
        is_replicated = is_replicated and actor.addressable_type in replicated_types
        if len(actors) > limit and not is_replicated:
            raise TransactionRefused(
                f"a snapshot has at most max_operations ({limit}) actors, unless they are all replicated"
            )

    rest = iter(given)
    for first in islice(rest, limit + 1):  # an endless iterator of hosted actors is refused here
        add(first)
    await for_each(list(rest), add)  # a copy, since other tasks may change what the caller has passed
    return actors.keys(), is_replicated
