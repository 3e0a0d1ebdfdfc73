"""Keeps a node from misreading an actor's state that a caller passes in another schema version. No I/O.

A proxy adds the versions to the root of the arguments' tags, as in ``{"versions": {"Wallet": 2}}``. The tags reach
the node that runs the method on every path, and a reader that does not know this entry ignores it.
"""

from __future__ import annotations

from functools import cache
from typing import TYPE_CHECKING, Any, Final

from orbit_net._actors.classes.definition import ActorDefinition
from orbit_net._actors.classes.schema.schemas import states_in_parameters
from orbit_net._base.strict_json import read_json

if TYPE_CHECKING:
    from collections.abc import Mapping

    from orbit_net._actors.classes.definition import MethodDefinition

_VERSIONS: Final = "versions"


@cache
def parameter_versions(actor_class: type, method: MethodDefinition) -> Mapping[str, int]:
    """Return the name and version of each actor class whose state a method takes."""
    return states_in_parameters(ActorDefinition.of(actor_class), method.parameters.function)


def with_versions(tree: Any, given: list[Any] | dict[str, Any], versions: Mapping[str, int]) -> Any:
    """Return the tags of the JSON arguments ``given`` with ``versions``, unless those are all scalars, such as None."""
    values = given.values() if isinstance(given, dict) else given
    if not any(isinstance(one, (dict, list)) for one in values):
        return tree
    if isinstance(tree, list):
        tree = {"items": tree}
    return {**(tree or {}), _VERSIONS: versions}


def version_conflict(actor_class: type, method: MethodDefinition, tags: str) -> str | None:
    """Return why a method must not run with arguments that have these ``tags``, which are valid JSON, or None."""
    expected = parameter_versions(actor_class, method)
    tree = read_json(tags) if expected else None
    sent = tree.get(_VERSIONS) if isinstance(tree, dict) else None
    if not isinstance(sent, dict):
        return None
    for name, version in expected.items():
        if sent.get(name, version) != version:
            return (
                f"invalid argument: it has the state of {name} in schema version {sent[name]}, and the node's class "
                f"of version {version} would misread it"
            )
    return None
