"""Compares actor classes with the schemas of a cluster or of a file, and reads and writes that file."""

import os
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path

from orbit_net._actors.classes.definition import ActorDefinition
from orbit_net._actors.classes.schema.deployment import Check, Deployed
from orbit_net._actors.classes.schema.file import Schemas, read_schemas, with_current, write_schemas
from orbit_net._actors.classes.schema.history import History
from orbit_net._actors.classes.schema.schemas import interface_of, schema_of
from orbit_net._tools.cli.actors.state_errors import NO_STATES
from orbit_net._tools.cli.actors.state_survey import check_cluster
from orbit_net._tools.cli.connection import ConnectionOptions
from orbit_net._tools.cli.etcd.session import any_member
from orbit_net._tools.cli.failure import CommandError
from orbit_net.errors import RpcError
from orbit_net.proto.orbit.node.services import StateServiceStub
from orbit_net.status import Status


async def check_target(target: str, connection: ConnectionOptions, definitions: Mapping[str, ActorDefinition]) -> Check:
    """Compare classes with a running cluster. Raises :class:`CommandError` and :class:`RpcError`."""
    try:
        async with any_member(target, connection) as channel:
            return await check_cluster(StateServiceStub(channel, **connection.for_calls()), definitions)
    except CommandError as error:
        raise CommandError(str(error), 2) from error
    except RpcError as error:
        if error.status is Status.UNIMPLEMENTED:
            raise CommandError(f"{target} {NO_STATES}", 2) from error
        raise


def check_file(file: Path, definitions: Mapping[str, ActorDefinition], *, write: bool, strict: bool) -> Check:
    """Compare classes with a schema file, and update it if ``write`` is set and they pass."""
    types, interfaces = Schemas({}, {}) if write and not file.exists() else read_file(file)
    deployed = {name: Deployed(types.get(name, History()), interfaces.get(name)) for name in {*types, *interfaces}}
    found = Check(definitions, deployed, f"--file {file}")
    updated = Schemas(dict(types), {name: one for name, one in interfaces.items() if name in types})
    outdated = []
    for name, definition in sorted(definitions.items()):
        interface = updated.interfaces[name] = interface_of(definition)
        if definition.stateful:
            schema = schema_of(definition)
            updated.types[name] = with_current(found.histories[name], schema)
        old, new = types.get(name, History()), updated.types.get(name, History())
        # A file of 0.4.0 gains interfaces and steps with its next change, so that an upgrade fails no build.
        is_extended = (interfaces.get(name), old.steps) != (interface, new.steps) and bool(interfaces or strict)
        if is_extended or replace(new, steps=old.steps) != old:
            outdated.append(name)
    if write and not found.at_fault(strict=strict) and (outdated or interfaces.keys() - updated.interfaces.keys()):
        write_file(file, updated)
    elif outdated and not write and not found.at_fault(strict=False):
        for name in outdated:
            text = f"{file} is out of date for {name}, so later changes may go unnoticed; update it with --write"
            found.warnings[name].append(text)
    return found


def read_file(file: Path) -> Schemas:
    """Return the content of a schema file. Raises :class:`CommandError`."""
    try:
        return read_schemas(file.read_bytes())
    except FileNotFoundError:
        raise CommandError(f"{file} does not exist; create it with 'state check --write'", 2) from None
    except OSError as error:
        raise CommandError(f"cannot read {file}: {error.strerror}", 2) from None
    except ValueError as error:
        raise CommandError(f"cannot read {file}: {error}", 2) from None


def write_file(file: Path, schemas: Schemas) -> None:
    """Replace a schema file atomically. Raises :class:`CommandError`."""
    real = file.resolve()
    temporary = real.with_name(f".{real.name}.{os.getpid()}")
    try:
        temporary.write_bytes(write_schemas(schemas).encode())
        temporary.replace(real)
    except OSError as error:
        temporary.unlink(missing_ok=True)
        raise CommandError(f"cannot write {file}: {error.strerror}", 2) from None
