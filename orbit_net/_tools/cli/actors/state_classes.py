"""Finds the actor classes of the application that ``orbit-net state check`` names."""

from inspect import isroutine
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import anyio

from orbit_net._actors.actor_type import is_typed, name_of
from orbit_net._actors.classes.definition import ActorDefinition
from orbit_net._actors.classes.schema.schemas import schema_of
from orbit_net._tools.cli.failure import CommandError
from orbit_net._tools.cli.node.application import call_factory, find_application, is_lifespan, members_of, yielded
from orbit_net.errors import ConfigurationError
from orbit_net.node import NodeConfig, OrbitNode


def definitions_of(application: str, config: Path | None) -> dict[str, ActorDefinition]:
    """Import an application, and return the schemas of its classes. A lifespan is entered, but no node is opened."""
    try:
        with TemporaryDirectory() as folder:
            alone = {"name": "check", "listen": "127.0.0.1:0", "data": folder}
            found = find_application(application)
            settings = (
                NodeConfig.load(config) if config and isroutine(found) else NodeConfig.load(environment={}, node=alone)
            )
            found = call_factory(found, settings)
            if is_lifespan(found):
                found = anyio.run(_yielded_by, found)
        if isinstance(found, OrbitNode):
            classes = found.actors._parts.durable().classes  # noqa: SLF001 - not public
        else:
            classes = {name_of(one): one for one in members_of(found) if isinstance(one, type) and is_typed(one)}
        definitions = {name: ActorDefinition.of(one) for name, one in classes.items()}
        schemas = [schema_of(one) for one in definitions.values() if one.stateful]
    except Exception as error:  # from the application's module too, and status 1 would mean that it is incompatible
        cause = error if isinstance(error, ConfigurationError) else f"{type(error).__name__}: {error}"
        hint = "; pass a node's file with --config" * (config is None and "[security]" in str(cause))
        raise CommandError(f"cannot load {application}: {cause}{hint}", 2) from error
    if not schemas:
        raise CommandError(f"{application} has no Actor class with state", 2)
    return definitions


async def _yielded_by(lifespan: Any) -> Any:
    async with lifespan as found:
        return yielded(found)
