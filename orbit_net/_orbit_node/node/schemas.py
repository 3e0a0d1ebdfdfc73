"""Checks a node's actor classes against the stored schemas: at startup, for its status, and before a migration."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import anyio

from orbit_net._orbit_node.node.peer_probe import peer_reports
from orbit_net.model import NodeStatus

if TYPE_CHECKING:
    from orbit_net._actors.classes.schema.guard import SchemaGuard
    from orbit_net._orbit_node.node.parts import NodeParts

_INTERVAL: Final = 2.0
"""Seconds between two checks for types that were registered or saved. An idle node reads nothing."""
_REPORT_TIMEOUT: Final = 0.25
"""Seconds for which a status report waits for the store."""


def schemas_of(parts: NodeParts) -> SchemaGuard | None:
    """Return the schemas of a node's classes, unless it has never used an ``Actor``."""
    registry = parts.actor_parts.registry
    return None if registry is None else registry.schemas


async def check_schemas(parts: NodeParts) -> None:
    """Admit new types if the store works, and follow its records. Raises :class:`ConfigurationError` for a refusal."""
    schemas, store, guard = schemas_of(parts), parts.actors.store, parts.store.guard
    if schemas is not None and store is not None and (guard is None or guard.health.condition in ("ok", "unchecked")):
        await schemas.admit_all(store)
        await schemas.refresh(store, only_written=True)


async def refresh_schemas(parts: NodeParts) -> None:
    """Read the stored schemas for a status report, if the store works."""
    schemas, store, guard = schemas_of(parts), parts.actors.store, parts.store.guard
    if schemas is not None and store is not None and (guard is None or guard.health.condition == "ok"):
        with anyio.move_on_after(_REPORT_TIMEOUT):
            await schemas.refresh(store)


async def watch_schemas(parts: NodeParts) -> None:
    """Repeat :func:`check_schemas` until it raises: a type may be registered late, and the store may come up late."""
    while True:
        await anyio.sleep(_INTERVAL)
        await check_schemas(parts)


def schema_warnings(parts: NodeParts) -> list[str]:
    """Return a message for each type whose state may be stored in another form than its class writes."""
    schemas = schemas_of(parts)
    return [
        f"actors of {name} may be stored in {count} other schema{'s' * (count > 1)}; "
        "'orbit-net state migrate' converts them"
        for name, count in sorted({} if schemas is None else schemas.earlier.items())
        if count
    ]


async def other_writers(parts: NodeParts, actor_type: str, schema: str) -> list[str]:
    """Return a message for each peer that may save actors of a type in another schema."""
    reports = await peer_reports(parts)
    found = [
        f"{node.key} runs another version of the class"
        for node, report in reports.items()
        for one in report.actors
        if one.type == actor_type and one.schema != schema
    ]
    for info in parts.directory.nodes:
        may_host = actor_type in info.capabilities.addressable_types and info.status is not NodeStatus.STOPPED
        if may_host and info.id != parts.node_id and info.id not in reports:
            found.append(f"{info.id.key} does not respond")
    return sorted(found)
