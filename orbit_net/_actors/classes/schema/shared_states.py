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


def holders_of(name: str, definitions: Mapping[str, ActorDefinition]) -> list[str]:
    """Return the other types whose state contains that of the type ``name``."""
    return [
        other
        for other, one in sorted(definitions.items())
        if other != name and name in states_in(one, [state_type_of(one.actor_class)])
    ]


def unconverted_copies(holder: str) -> Finding:
    """Return the finding that the type ``holder`` keeps its version, although a state within its own does not."""
    return Finding("copied", "state", f"the copies that the actors of {holder} have stored would not be converted")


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
