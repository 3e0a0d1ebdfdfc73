"""The identity of a state store, which is its record ``#store``::

    {"format":1,"id":"5f0c…","generation":7,"replaces":{"93ab…":4},"incomplete":false}

When a store is copied, this record is left out. The new store gets an ID of its own, so that nodes can distinguish it
from the outdated original.
"""

from __future__ import annotations

import re
from dataclasses import asdict, dataclass, field, replace
from secrets import token_hex
from typing import TYPE_CHECKING, Final

from orbit_net._actors.state.store import Conflict, Write
from orbit_net._base.strict_json import read_json, write_json
from orbit_net._orbit_node.stores.backend import Unusable
from orbit_net.errors import StorageError

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from orbit_net._actors.state.store import Record
    from orbit_net._orbit_node.stores.batching import BatchedStore

IDENTITY: Final = "#store"
ID_FORM: Final = re.compile("[0-9a-f]{16}")
_FORMAT: Final = 1
_MOVED_FORMAT: Final = 2
"""That of an identity with ``moved_to``. A release that lacks the field must not use the store, or drop the mark."""
_OPTIONAL: Final = ("copied", "moved_to")
_MAX_REPLACED: Final = 32
_ATTEMPTS: Final = 16


@dataclass(frozen=True, slots=True)
class Identity:
    """The identity of a store.

    Attributes:
        id: A random ID. It changes when an operator fills the store, or accepts it in place of another.
        generation: A counter that each node raises before its first save after a start, and when it finds that a store
            to which it has saved was copied.
        replaces: The IDs of the stores from which nodes may move to this one, the oldest first. Each has the generation
            at which it was copied, or None if an operator has accepted the change.
        incomplete: Whether a copy or a restore into the store has started and not finished.
        copied: Whether the store was copied in this generation. It is written only if true.
        moved_to: The ID of the verified copy that has replaced the store, so that no node may use it. It is written
            only if there is one.
    """

    id: str = field(default_factory=lambda: token_hex(8))
    generation: int = 0
    replaces: Mapping[str, int | None] = field(default_factory=dict)
    incomplete: bool = False
    copied: bool = False
    moved_to: str = ""

    def encode(self) -> bytes:
        """Return the stored form."""
        fields = {name: one for name, one in asdict(self).items() if one or name not in _OPTIONAL}
        number = _MOVED_FORMAT if self.moved_to else _FORMAT
        return write_json({"format": number, **fields}).encode()

    def replacing(self, others: Mapping[str, int | None]) -> Identity:
        """Return this identity with more replaced stores."""
        kept = [item for item in self.replaces.items() if item[0] not in others]
        return replace(self, replaces=dict([*kept, *others.items()][-_MAX_REPLACED:]))


def decode_identity(data: bytes, where: str) -> Identity:
    """Parse the stored form, which is in ``where``. Raises :class:`Unusable`."""
    try:
        stored = read_json(data.decode("utf-8-sig"))
        if stored["format"] > _MOVED_FORMAT:
            raise Unusable(f"{where} has a newer format: use the version of orbit_net that wrote it")
        found = Identity(
            stored["id"],
            stored["generation"],
            stored["replaces"],
            stored["incomplete"],
            "copied" in stored,
            str(stored.get("moved_to", "")),
        )
        generations = [found.generation, *(one for one in found.replaces.values() if one is not None)]
        if ID_FORM.fullmatch(found.id) and all(type(one) is int for one in generations):
            return found
    except (ValueError, TypeError, KeyError, AttributeError):
        pass
    raise Unusable(f"{where} is damaged: check that the configuration selects the right state store, and delete it")


def identity_in(store: BatchedStore, record: Record | None) -> Identity | None:
    """Return the identity in a store's record, if it has one. Raises :class:`Unusable`."""
    return None if record is None else decode_identity(record.data, f"the record {IDENTITY} in {store.backend.name}")


async def read_identity(store: BatchedStore) -> Identity | None:
    """Return a store's identity, if it has one, even while it takes no writes. Raises :class:`StorageError`."""
    return identity_in(store, await store.peek(IDENTITY))


async def update_identity(store: BatchedStore, change: Callable[[Identity | None], Identity]) -> Identity:
    """Apply ``change`` atomically, and return the result. Raises :class:`StorageError`."""
    for _ in range(_ATTEMPTS):
        record = await store.load(IDENTITY)
        old = identity_in(store, record)
        new = change(old)
        try:
            if new != old:
                await store.commit([Write(IDENTITY, 0 if record is None else record.version, 0, new.encode())])
        except Conflict:
            continue
        return new
    raise StorageError(f"failed to update the identity of {store.backend.name}: other nodes keep changing it")


def renewed(old: Identity | None) -> Identity:
    """Return an identity with a new ID. Nodes follow it, and an earlier copy of the store does not replace it."""
    return Identity() if old is None else Identity(replaces=old.replaces).replacing({old.id: None})


async def accept_store(store: BatchedStore, replaced: str) -> Identity:
    """Let the nodes that have recorded the ID ``replaced`` use ``store`` as it is. Raises :class:`StorageError`."""

    def change(old: Identity | None) -> Identity:
        if old is not None and not old.incomplete and (old.id == replaced or old.replaces.get(replaced, 0) is None):
            return replace(old, moved_to="")
        return renewed(old).replacing({replaced: None})

    return await update_identity(store, change)
