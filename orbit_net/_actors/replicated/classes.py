"""Checks the argument ``actors`` of an ``EmbeddedNode``."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any

from orbit_net._actors.actor_type import is_typed, name_of
from orbit_net._actors.classes.actor_class import ActorClass
from orbit_net._base.validation import invalid_argument
from orbit_net.errors import ConfigurationError


def classes_of(actors: Any, other_types: Collection[str]) -> dict[str, ActorClass]:
    """Return the classes by name. ``other_types`` are those of participants. Raises :class:`ConfigurationError`."""
    if not isinstance(actors, Collection) or not all(isinstance(each, type) for each in actors):
        raise invalid_argument("actors", actors, "a list of Actor classes, or a dict of such classes and factories")
    classes: dict[str, ActorClass] = {}
    for actor_class in actors:
        name = name_of(actor_class)
        factory = actors[actor_class] if isinstance(actors, Mapping) else None
        if not (factory is None or callable(factory)):
            raise invalid_argument(f"actors[{name}]", factory, "a function that takes a reference, or None")
        if name in classes:
            raise ConfigurationError(f"actors has two classes of the type {name!r}")
        if name in other_types:
            raise ConfigurationError(f"{name!r} is an actor class, and also in participants or hosts: rename one")
        classes[name] = _checked(actor_class, name, factory)
    return classes


def _checked(actor_class: type, name: str, factory: Any) -> ActorClass:
    checked = None
    if is_typed(actor_class):
        checked = ActorClass(actor_class, name, factory)
    if checked is None or not checked.definition.stateful:
        raise ConfigurationError(
            f"{name} has no state for the Raft group to store: declare it as 'class {name}(Actor[State])', serve it "
            "with invoke=, or run it on an OrbitNode"
        )
    if checked.has_on_activate or checked.has_on_deactivate:
        raise ConfigurationError(
            f"{name} has on_activate or on_deactivate, but in a Raft group each call gets a new instance: pass what "
            f"it needs through a factory, as in actors={{{name}: factory}}, or run it on an OrbitNode"
        )
    return checked
