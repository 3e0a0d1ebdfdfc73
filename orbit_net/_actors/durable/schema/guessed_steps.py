"""Guesses the upgrade steps that a schema history does not record, and discards wrong guesses. No I/O.

The problem
-----------

An *upgrade step* is the part of a class's ``upgrade_state`` hook that converts a state of one version to the next. A
node must notice if such a step is deleted. So the store keeps a *history* of each type's schemas and steps
(:mod:`.upgrade_steps`).

orbit_net 0.4.0 records only the schemas, and no steps. When a newer node reads a history from that release, it has to
guess which steps the class once had.

The idea
--------

Each recorded schema shows whether the class had a hook. Suppose that version 1 had none, and version 2 had one. The
hook was probably added to convert version 1 to version 2, so that step probably exists. A node guesses no other step
from such a history, and guesses this one only if the schemas call for it (:func:`is_suggested`).

A guess can be wrong, because a hook may convert nothing. So the node tests the guess with a *probe*: it calls the hook
on a dummy state, and watches which fields the hook uses. If the hook uses none, the node normally discards the guess
and logs a warning.

In two cases the node keeps the guess anyway, and assumes that the step was deleted. It then does not read the records
that need the step:

- The class has no hook any more.
- The class is being deployed with a higher version, and the new hook returns the old state untouched. The step may have
  been deleted in this very deployment.

Guesses by orbit_net 0.5.0
--------------------------

orbit_net 0.5.0 makes the same guess without testing it, and records it like a step that it has observed. So a history
from that release may list a step that never existed. Such an entry would make the node reject good records.

A recorded step can be such a guess only if both of these hold:

- It converts to the first version that had a hook. If the hook was added in version 2, that is the step from 1 to 2.
- The history also has a later version of the class, such as 3. orbit_net 0.5.0 makes no guess while the class is still
  at version 2.

If both hold, the node probes the hook. If the probe finds no such step, the step was either never there or has been
deleted. :func:`is_unfounded` decides which to assume, from the hook and from the differences between the schemas.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit_net._actors.durable.schema.history import UpgradeStep
from orbit_net._actors.durable.schema.rules import Verdict, state_changes
from orbit_net._actors.durable.schema.step_probe import has_step, may_have_step

if TYPE_CHECKING:
    from collections.abc import Iterable

    from orbit_net._actors.durable.definition import ActorDefinition
    from orbit_net._actors.durable.schema.history import History
    from orbit_net._actors.durable.schema.rules import Finding
    from orbit_net._actors.durable.schema.schemas import ActorSchema


def _first_hook_changes(history: History, version: int) -> list[Finding] | None:
    """Return the changes from a version to the next, or None unless the next was the first one with a hook."""
    hooked = [one.schema for one in history.entries if one.schema["version"] > 1 and "hook" not in one.schema]
    first = min(hooked, key=lambda one: one["version"], default=None)
    if first is None or first["version"] != version + 1:
        return None
    return state_changes(history.last_schema(version) or first, first)


def _retypings(changes: Iterable[Finding]) -> list[Finding]:
    """Drop the changes for which a hook may only have filled in defaults."""
    return [one for one in changes if one.rule not in ("added", "removed")]


def is_suggested(history: History, version: int, schema: ActorSchema) -> bool:
    """Return whether the schemas suggest a step that is not recorded, as none is under 0.4.0."""
    changes = _first_hook_changes(history, version)
    if changes is None:
        return False
    previous = history.previous or schema
    is_retyped = bool(_retypings(changes))
    if "hook" in schema:  # the mark of a class without one
        return "hook" not in previous or is_retyped or not changes
    is_raised = schema["version"] > previous["version"]
    return schema["version"] > version + 1 and (is_retyped or (is_raised and not changes))


def _is_unfounded_in_record(history: History, definition: ActorDefinition, version: int) -> bool:
    """Return whether a step that 0.5.0 has recorded may be its guess, and nothing else speaks for a refusal."""
    changes = _first_hook_changes(history, version)
    if changes is None or all(one.schema["version"] <= version + 1 for one in history.entries):
        return False  # 0.5.0 has guessed only the first step, and only for a later version
    if may_have_step(definition, version):
        return True
    # The step never existed, or it is deleted. Keep the refusal if that could turn cents into euros: a step for a
    # float is recorded with its path, and an unreadable value fails by itself, but Decimal() leaves an opaque step.
    retypings = _retypings(changes)
    return bool(retypings) and all(one.verdict is Verdict.FAILURE or one.wider == "float" for one in retypings)


def is_unfounded(
    history: History, definition: ActorDefinition, schema: ActorSchema, version: int, step: UpgradeStep
) -> bool:
    """Return whether a step that the probe does not see is only a guess, which must not fail a record."""
    if step.is_certain or not step.converts or not definition.has_hook:
        return False
    if has_step(definition, version, step.sample):
        return False
    running = (history.previous or schema)["version"]
    if not history.steps.get(version, UpgradeStep()).converts:  # the guess is new, and not recorded yet
        is_new_version = schema["version"] > running and not history.has(schema)
        return not is_new_version or may_have_step(definition, version)
    return _is_unfounded_in_record(history, definition, version)
