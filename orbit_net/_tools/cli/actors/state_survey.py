"""Reads the input of ``state check`` from a running cluster: the schemas, and the state of some actors of each type."""

import json
from collections.abc import Mapping
from typing import Any, Final
from urllib.parse import unquote

from orbit_net._actors.classes.definition import ActorDefinition
from orbit_net._actors.classes.records.editable import from_editable
from orbit_net._actors.classes.schema.deployment import Check, Deployed
from orbit_net._actors.classes.schema.history import decode_history
from orbit_net._actors.classes.schema.schemas import schema_of
from orbit_net._actors.state.listing import LAST
from orbit_net._base.aio.gather import gather
from orbit_net._base.strict_json import read_json
from orbit_net.proto.orbit.node import CheckSchemaRequest, GetStateRequest, ListActorsRequest
from orbit_net.proto.orbit.node.services import StateServiceStub

MAX_ACTORS: Final = 1_000
_MAX_BYTES: Final = 16 << 20
_PAGE: Final = 25


async def check_cluster(stub: StateServiceStub, definitions: Mapping[str, ActorDefinition]) -> Check:
    """Check classes against a cluster. Raises :class:`RpcError`."""
    deployed: dict[str, Deployed] = {}
    names, without_history = sorted({*definitions, *await _stored_types(stub)}), []
    option = "--config FILE"
    for name in names:
        facts = await _facts(stub, name)
        option = (facts or {}).get("option", option)
        is_stateful = name in definitions and definitions[name].stateful
        if facts is None:
            deployed[name] = Deployed()
        elif name in definitions or not facts["elsewhere"]:
            deployed[name] = Deployed(decode_history(facts["history"].encode()), facts["interface"], facts["reminders"])
            names += [one for one in facts["types"] if one not in names]
        else:
            continue
        await _read_states(stub, name, deployed[name], MAX_ACTORS if is_stateful else 1)
        if is_stateful and not deployed[name].history.entries:
            without_history.append(name)
    found = Check(definitions, deployed, option)
    for name in without_history:
        response = await stub.check_schema(CheckSchemaRequest(type=name, json=json.dumps(schema_of(definitions[name]))))
        found.errors[name] += response.errors
        found.warnings[name] += response.warnings
    return found


async def _facts(stub: StateServiceStub, name: str) -> Any:
    """Return the facts about a type, or None if the node cannot read the type's schemas."""
    response = await stub.check_schema(CheckSchemaRequest(type=name))
    return read_json(response.deployed or "null")


async def _stored_types(stub: StateServiceStub) -> set[str]:
    """Return the types that have actors, by a skip scan."""
    found, after = set[str](), ""
    while True:
        page = await stub.list_actors(ListActorsRequest(page_size=_PAGE, page_token=after))
        found.update(unquote(one.id.partition("/")[0]) for one in page.actors)
        if not (after := page.next_page_token):
            return found
        prefix, slash, _ = after.partition("/")
        if slash and unquote(prefix) in found:
            after = max(after, f"{prefix}/{LAST}")


async def _read_states(stub: StateServiceStub, name: str, deployed: Deployed, limit: int) -> None:
    states: dict[str, tuple[int, Any]] = {}
    request, size = ListActorsRequest(type=name, page_size=min(_PAGE, limit + 1)), 0

    async def read(actor: str) -> None:
        shown = read_json((await stub.get_state(GetStateRequest(id=actor))).json)
        # A damaged record has no state here. It fails with any class, so it does not count against these.
        states[actor] = shown.get("schema", 0), from_editable(shown.get("state"))

    while len(states) < limit and size < _MAX_BYTES and not deployed.is_complete:
        page = await stub.list_actors(request)
        if page.actors:
            await gather(read, [(one.id,) for one in page.actors])
        size += sum(one.size for one in page.actors)
        request.page_token, deployed.is_complete = page.next_page_token, not page.next_page_token
    deployed.states = dict(sorted(states.items()))
