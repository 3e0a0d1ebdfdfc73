"""The actor types of a node whose data is in a database, beside its built-in participants."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Final

import anyio

from orbit_net._base.aio.gather import gather
from orbit_net._transports.transactions.core.messages import StateKind
from orbit_net._transports.transactions.postgres.database import Database, DatabaseActor
from orbit_net._transports.transactions.postgres.participant import settings_of
from orbit_net.errors import InvocationFailed

if TYPE_CHECKING:
    from collections.abc import Iterator

    from orbit_net._transports.transactions.behaviour import TransactionParticipant
    from orbit_net._transports.transactions.core.messages import TransactionState
    from orbit_net._transports.transactions.participating.participants import DurableParticipants
    from orbit_net._transports.transactions.postgres.participant import PostgresParticipant
    from orbit_net._transports.transactions.transaction_id import TransactionId
    from orbit_net.model import AddressableReference

_TIMEOUT: Final = 5.0
"""Seconds for which a silent database delays the start of its node, or the recovery of the other databases."""


class Databases:
    """All participants of a node that has a database, with the :class:`Participants` interface.

    The exchange stream sees only ``built_in``. So it serves those without a task, and passes the rest to the service.
    """

    def __init__(self, built_in: DurableParticipants) -> None:
        self._built_in = built_in
        self._by_type: dict[str, Database] = {}
        self._databases: dict[PostgresParticipant, Database] = {}

    def register(self, actor_type: str, participant: PostgresParticipant) -> None:
        """Add an actor type. Types with the same participant share its connections."""
        if participant not in self._databases:
            self._databases[participant] = Database(self._built_in.node_id, settings_of(participant))
        database = self._by_type[actor_type] = self._databases[participant]
        database.types.append(actor_type)

    async def check(self) -> None:
        """Raise :class:`ConfigurationError` if a database cannot be used. One that is down does not stop the node."""
        with anyio.move_on_after(_TIMEOUT):
            await gather(Database.check, [(database,) for database in self._databases.values()])

    async def aclose(self) -> None:
        """Close the connections."""
        for database in self._databases.values():
            await database.aclose()

    async def prepared(self) -> list[str]:
        """Return the names of the transactions that these actor types have prepared."""

        async def scan(database: Database) -> None:
            with suppress(InvocationFailed), anyio.move_on_after(_TIMEOUT) as limit:  # an outage is already logged
                await database.scan()
            if limit.cancelled_caught:
                database.on_silence()

        await gather(scan, [(database,) for database in self._databases.values()])
        return [name for database in self._databases.values() for name in database.prepared]

    async def state(self, identity: TransactionId) -> TransactionState | None:
        """Return COMMITTED if any actor has committed a transaction in a database, or else PREPARED or None."""
        found = None
        for database in list(self._databases.values()):
            found = await database.state(identity, None) or found
            if found is not None and found.kind is StateKind.COMMITTED:
                break
        return found

    def actors_of(self, identity: TransactionId) -> list[AddressableReference]:
        """Return the actors that are known to have prepared a transaction in a database."""
        return [actor for database in self._databases.values() for actor in database.actors_of(identity)]

    def find(self, reference: AddressableReference) -> TransactionParticipant | None:
        """Return the participant for an actor, or None if its type is not registered."""
        database = self._by_type.get(reference.addressable_type)
        return self._built_in.find(reference) if database is None else DatabaseActor(database, reference)

    def knowing(self, transaction_id: TransactionId) -> Iterator[TransactionParticipant]:
        """Yield the built-in participants that know a transaction, and the others that have a vote for it."""
        yield from self._built_in.knowing(transaction_id)
        for actor in self.actors_of(transaction_id):
            yield DatabaseActor(self._by_type[actor.addressable_type], actor)

    @property
    def serving(self) -> bool:
        """Whether the node is open. A database's outage fails only its own transactions."""
        return self._built_in.serving
