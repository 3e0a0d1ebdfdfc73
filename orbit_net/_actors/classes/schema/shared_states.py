"""Finds what else a raised ``schema_version`` concerns: other actors' states, and methods, that contain the state.

The upgrade steps of a class convert only its own records. No I/O.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit_net._actors.classes.definition import state_type_of
from orbit_net._actors.classes.schema.rules import Finding
from orbit_net._actors.classes.schema.schemas import (
    STATE_SHAPE,
    shape_of_result,
    states_in,
    states_in_parameters,
    states_in_result,
)

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Mapping

    from orbit_net._actors.classes.definition import ActorDefinition
    from orbit_net._actors.classes.schema.history import History


def is_raised(history: History, version: int) -> bool:
    """Return whether a type has been deployed before, but only in versions below this one."""
    return bool(history.entries) and all(one.schema["version"] < version for one in history.entries)


def contained_states(name: str, definitions: Mapping[str, ActorDefinition]) -> dict[str, int]:
    """Return the ``schema_version`` of each other actor class whose state is a part of that of the type ``name``."""
    definition = definitions[name]
    imported = states_in(definition, [state_type_of(definition.actor_class)])
    return {
        other: definitions[other].version if other in definitions else version
        for other, version in imported.items()
        if other != name
    }


def unconverted_copies(
    history: History, version: int, contained: Mapping[str, int], raised: Collection[str]
) -> list[Finding]:
    """Return a finding for each ``contained`` state that a type's actors of this ``version`` have in an earlier one.

    A schema file does not record those versions, and neither did 0.14.0. Then the states count that this deployment
    has ``raised``.
    """
    recorded = history.contained.get(version)
    if recorded is not None:
        stale = [name for name, current in contained.items() if recorded.get(name, current) < current]
    elif history.last_schema(version) is not None:
        stale = [name for name in contained if name in raised]
    else:
        stale = []
    text = "its stored copies of the state of {} would be read as version {} without a conversion"
    return [Finding("copied", "state", text.format(name, contained[name])) for name in sorted(stale)]


def refused_calls(definition: ActorDefinition, methods: Iterable[str], raised: Collection[str]) -> list[Finding]:
    """Return a finding for each of ``methods`` that fails while its caller and its node differ in a raised version."""
    found = []
    for method in sorted(methods):
        function = definition.method(method).parameters.function
        names = set(states_in_parameters(definition, function))
        if shape_of_result(definition, function) != STATE_SHAPE:  # which a newer caller upgrades
            names.update(states_in_result(definition, function))
        for name in sorted(names.intersection(raised)):
            example = f"it takes or returns the state of {name}, so it fails while callers and nodes differ in version"
            found.append(Finding("caller", f"{method}()", example))
    return found
