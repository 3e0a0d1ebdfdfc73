"""Stores the batches of a load in a state store. Each row is a repair, which goes through its actor's mailbox."""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit_net._actors.classes.loader import Loader
from orbit_net._actors.classes.repair import Outcome
from orbit_net._actors.state.ids import reference_of
from orbit_net._base.strict_json import read_json
from orbit_net._orbit_node.durable.turns.repair_turns import INVALID, invocation_of
from orbit_net.errors import ConfigurationError, InvocationFailed, OrbitError, StorageError

if TYPE_CHECKING:
    from orbit_net._actors.classes.definition import ActorDefinition
    from orbit_net._actors.classes.incoming import Incoming
    from orbit_net._actors.classes.repair import Repair
    from orbit_net._actors.state.store import StateStore
    from orbit_net._orbit_node.durable.turns.host import Host


class StoreLoader(Loader):
    """The loader of the node that has ``host``."""

    def __init__(self, host: Host) -> None:
        self._host = host

    async def _admitted(self, actor_type: str) -> ActorDefinition | None:
        schemas = self._host.schemas
        if actor_type not in schemas.definitions:
            return None
        await schemas.admit(self._host.store, actor_type)
        schemas.written.add(actor_type)
        return schemas.definitions[actor_type]

    def _store(self) -> StateStore:
        return self._host.store

    async def _repair(self, row: Incoming, repair: Repair) -> Outcome:
        try:
            invocation = invocation_of(reference_of(row.actor), repair)
            return Outcome(*read_json(await self._host.node.sender.invoke(invocation)))
        except InvocationFailed as error:
            if error.retryable:
                raise StorageError(f"{row.actor} was not changed: {error.reason}") from error
            reason = error.reason
            if INVALID in reason:
                reason = "its node runs orbit_net 0.14, which cannot load actors; upgrade all nodes first"
            raise ConfigurationError(f"{row.actor} was not changed: {reason}") from error
        except ConfigurationError as error:  # too large for a message
            raise ConfigurationError(f"{row.actor} was not changed: {error}") from error
        except OrbitError as error:
            raise StorageError(f"{row.actor} may or may not have been changed: {error}") from error
