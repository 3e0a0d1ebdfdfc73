"""Guesses the upgrade steps that a schema history does not record, and discards wrong guesses. No I/O.

A node must notice when a class has lost an *upgrade step*: the part of its ``upgrade_state`` hook that converts a state
of one version to the next. For that purpose the store keeps a *schema history* of each type, which lists the type's
schemas and upgrade steps. :mod:`.upgrade_steps` compares the class with that history.

A history written by the older orbit_net release 0.4.0 contains only schemas, and no upgrade steps. A node that reads
such a history has to guess. Each schema does show whether the class had an ``upgrade_state`` hook. So the node guesses
at most one step: the step that was probably added together with the hook.

Suppose that the class had no hook in version 1, and first had one in version 2. The hook was then probably added to
convert version 1 to version 2. If a later version of the class has no hook, it has probably lost that upgrade step.
:func:`is_suggested` decides from the schemas whether to make such a guess.

A guessed upgrade step may not exist, because a class can have a hook that converts nothing. So the node *probes* the
hook: it calls the hook on a dummy state, and observes which fields the hook uses. The dummy state has placeholder
objects instead of values.

If the hook uses no field for that version, the probe does not show the step. The node then normally discards the guess
and logs a warning.

In three cases, the node keeps the guess although the probe does not show the step, because an earlier version of the
hook may have performed that step. The current hook does not perform it, so the node rejects any stored record that
needs the step. These are the cases:

- The class sets ``strict_upgrades``.
- The class has no hook any more.
- This deployment introduces a new version of the class, and its hook does not touch the old state at all. Suppose that
  the guessed step converts version 1 to 2, and that the class is now going from version 2 to 3. The probe tests only
  the new hook, so the previous hook may still have had the step.

A history written by orbit_net 0.5.0 may contain a guessed step that looks like an observed one. That release also
guesses a step when the history has none, but records the guess as if a probe had shown the step.

So a node newer than 0.5.0 checks whether a recorded step could be such a guess. Suppose that the class first had a hook
in version 2. Release 0.5.0 then guesses only the step from version 1 to 2, and only when it runs version 3 or later. So
that step can be a guess only if the history has version 3 or later.

If a recorded step could be a guess, and the node's own probe does not show it, :func:`is_unfounded` decides whether to
discard the step. The decision depends on whether the hook touches the old state at all, and on how the schemas differ.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit_net._cluster.actors.durable.schema.history import UpgradeStep
from orbit_net._cluster.actors.durable.schema.rules import Verdict, state_changes
from orbit_net._cluster.actors.durable.schema.step_probe import has_step, may_have_step

if TYPE_CHECKING:
    from collections.abc import Iterable

    from orbit_net._cluster.actors.durable.definition import ActorDefinition
    from orbit_net._cluster.actors.durable.schema.history import History
    from orbit_net._cluster.actors.durable.schema.rules import Finding
    from orbit_net._cluster.actors.durable.schema.schemas import ActorSchema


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
    if step.is_certain or not step.converts or definition.is_strict or not definition.has_hook:
        return False
    if has_step(definition, version, step.sample):
        return False
    running = (history.previous or schema)["version"]
    if not history.steps.get(version, UpgradeStep()).converts:  # the guess is new, and not recorded yet
        is_new_version = schema["version"] > running and not history.has(schema)
        return not is_new_version or may_have_step(definition, version)
    if running <= version:  # it was rolled back
        return history.has(schema) and may_have_step(definition, version)
    return _is_unfounded_in_record(history, definition, version)
