"""Finds the conversions that a class's ``upgrade_state`` lacks. No I/O.

The problem
-----------

A class converts old states in its ``upgrade_state`` hook. An *upgrade step* is the part of that hook that converts a
state of one version to the next. Upgrade step 1 converts version 1 to version 2.

Suppose that a step converts a balance from cents to euros, and that a later release of the class drops this step. A
node must notice the loss, or it would read old balances as euros.

Comparing types does not reveal the loss, because cents and euros may both be integers. Nor can the node require that
the hook changes every old record, because even the correct step leaves a balance of zero unchanged.

The idea
--------

A node finds out which fields each step converts, and records them in the store, in the type's *history*. If a later
version of the class no longer converts one of those fields, the missing conversion is called a *gap*. The node does not
read a record that needs it.

To find the fields, the node *probes* the step: it calls the hook with placeholders instead of values, and watches which
ones the hook uses (:mod:`.step_probe`). A node never runs the hook on sample values. Only the command ``orbit-net state
check`` does.

An example
----------

Version 2 of a class stores euros instead of cents, and version 3 replaces each null by its default::

    if version == 1:
        data["balance"] = data["balance"] / 100
    if version == 2:
        data = {name: value for name, value in data.items() if value is not None}

1. A node starts with version 2, and probes step 1. The hook uses the placeholder for ``balance``, so the node records
   that step 1 converts ``balance``.
2. A node starts with version 3, and probes step 2. No placeholder is None, so the hook drops nothing, and the node
   records no field for step 2. The step still runs on every old record.
3. Suppose that a later release deletes step 1. The hook no longer uses ``balance``, so the node finds a gap. Records of
   version 1 cannot be read until the step is back, or an operator accepts the gap. They are left unchanged, and newer
   records stay readable.
4. Suppose that a later release deletes step 2. No field was recorded for that step, so the loss goes unnoticed.

What a probe shows
------------------

A probe can miss a step that exists, such as one that only drops null values. So a probe has three possible outcomes:

- It *sees* a step if the hook uses a field.
- It *rules out* a step if the hook returns the state without touching it.
- In any other case it is inconclusive.

A probe ends at the first field that the hook computes with, and the node then assumes that the rest of the step is
intact. Suppose that a step divides both ``balance`` and ``limit``. Deleting both divisions is a gap. Deleting only one
goes unnoticed, because the probe ends at the other, as it would if the two lines had only been swapped.

Two changes do not count as conversions, because the class would make them without the hook. One is giving a new field
its default value. The other is removing a stored field that the class no longer has.

Which steps are required
------------------------

A deployment that raises the version needs a step for each version that it passes. So does a class on a store without a
history, since the records may be of any version. A step that an earlier deployment has done without stays optional.

orbit_net 0.4.0 records no steps in the history. For a type that was stored by that release, a node has to guess them:
see :mod:`.guessed_steps`.

When an old record fails
------------------------

If an upgrade step is deleted while an idle actor still needs it, the class would misread that actor's record. So the
record is not read: a call, a repair or a migration of that actor fails, and the record stays as it is.

A record of an older version fails in this way only in the following cases:

- The current class lacks an upgrade step that an earlier class had. Nodes notice this because they keep a list of the
  class's steps in the store, even after a migration. A step is listed if it works with a field's old value, as a
  division of a balance does. A step is also listed if it sets a field to something other than its default.
- The hook has no step for a required version. That includes a step that tests for the wrong number: the argument
  ``version`` is the version to convert *from*, so version 2 of a class must test ``if version == 1``.
- The hook leaves the value of a renamed field under its old name.

The probe has these limits:

- Any use of a value counts as an upgrade step, even in an ``assert``, a formatted log line or ``json.dumps``. The
  reason is that the probe ends at the first use, so the node cannot see whether the hook would go on to convert
  anything.
- Suppose that you remove a step's only use of a value, or move that code into another upgrade step. The node then
  concludes that a step was deleted, and does not read the old records that need the step. So migrate the stored actors
  first.

A line outside the version branches looks like a step for every version, and so hides the deletion of a real step. A
DEBUG log line is not formatted at a higher log level. If it was the only use of a value in a step, that step can then
count as deleted.
"""

from __future__ import annotations

import re
from copy import deepcopy
from dataclasses import replace
from typing import TYPE_CHECKING, Any, NamedTuple

from orbit_net._actors.durable.definition import GapCheck, state_type_of
from orbit_net._actors.durable.encoding.classes import is_message
from orbit_net._actors.durable.encoding.conversion import Mismatch
from orbit_net._actors.durable.encoding.leaves import differences, leaves_of
from orbit_net._actors.durable.schema.guessed_steps import is_suggested, is_unfounded
from orbit_net._actors.durable.schema.history import MAX_SCHEMAS, UpgradeStep
from orbit_net._actors.durable.schema.rules import Finding, Verdict, state_changes
from orbit_net._actors.durable.schema.samples import sample_of
from orbit_net._actors.durable.schema.schemas import digest, field_names
from orbit_net._actors.durable.schema.step_probe import (
    WHOLE,
    effect_of,
    has_step,
    has_unused_step,
    may_have_step,
)

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable

    from orbit_net._actors.durable.definition import ActorDefinition
    from orbit_net._actors.durable.encoding.leaves import Leaves
    from orbit_net._actors.durable.schema.history import History
    from orbit_net._actors.durable.schema.schemas import ActorSchema


class Gap(NamedTuple):
    """The values of a version that are not converted.

    Attributes:
        version: The version whose step is at fault.
        paths: The values.
        changes: Their renames, if the step exists and each record must show whether it is affected.
    """

    version: int
    paths: tuple[str, ...]
    changes: tuple[Finding, ...] = ()

    @property
    def code(self) -> str:
        """The code with which an operator declares that they need no conversion."""
        return digest(self[:2])

    @property
    def finding(self) -> Finding:
        """The gap as a finding."""
        cause = self.changes[0].example if self.changes else "the step for it is missing"
        return Finding("step", ", ".join(self.paths[:5]), f"it is left as in version {self.version}, and {cause}")

    def check(self, message: str) -> GapCheck:
        """Return the check that a class applies to each record that it upgrades."""
        return GapCheck(self.version, self.affects, waits_for_last_step=bool(self.changes), message=message)

    def affects(self, before: Leaves, after: Leaves) -> bool:
        """Return whether a record is unconverted, given its values at this version and after the last step.

        Without ``changes``, ``after`` has the values after the step at fault.
        """
        if not self.changes:
            return not any(_has(differences(before, after), _names(path)) for path in self.paths)
        # A step may leave a zero to the new field's default.
        before = {path: values for path, values in before.items() if any(value for _, value in values)}
        return any(_is_left(one, before, after) for one in self.changes)


class StepReview(NamedTuple):
    """The steps of a class, compared with those of a history.

    Attributes:
        history: The history with the steps of the class.
        gaps: The gaps that no operator has accepted.
        warnings: A finding for each guessed step that the probe does not see. The history no longer has those.
    """

    history: History
    gaps: list[Gap]
    warnings: list[Finding]


def _names(path: str) -> list[str]:
    return re.sub(r"\[\w*\]", "", path).split(".")


def _has(paths: Iterable[str], names: Collection[str]) -> bool:
    return any(set(names) <= set(path.split(".")) for path in paths)


def _is_left(change: Finding, before: Leaves, after: Leaves) -> bool:
    """Return whether a state has the value that a change concerns, and the hook has neither changed nor copied it."""
    changed, names = differences(before, after), _names(change.path)
    while len(names) > 2 and not _has(before, names):  # the fields of a tuple have no names in JSON
        names.pop()
    is_copied = change.target and _has(changed, _names(change.target))
    values = (value for path in before if _has([path], names) for _, value in before[path])
    return any(one is not None for one in values) and not _has(changed, names) and not is_copied


def _tried(definition: ActorDefinition, sample: Any, versions: Iterable[int]) -> Any:
    """Return a sample after some steps, or the error of one."""
    data = deepcopy(sample)
    try:
        for version in versions if definition.has_hook else ():
            data = definition.upgrade_step(data, version)
    except Exception as error:  # noqa: BLE001 - the hook may raise anything
        return error
    except SystemExit as error:
        return RuntimeError(error)
    return data


def _read(definition: ActorDefinition, sample: Any, version: int) -> Leaves | Exception:
    """Return the values that the class gets from a sample of a version, or the error."""
    data = _tried(definition, sample, range(version, definition.version))
    try:
        return data if isinstance(data, Exception) else leaves_of(definition.state.known(data))
    except Exception as error:  # noqa: BLE001 - so may a constructor
        return error


def _renames(history: History, version: int, schema: ActorSchema) -> list[Finding]:
    schemas = (one.schema for one in history.entries if one.schema["version"] == version)
    return [one for old in schemas for one in state_changes(old, schema) if one.verdict is Verdict.ERROR and one.target]


def _unambiguous(renames: list[Finding]) -> list[Finding]:
    """Drop each target that several fields share: setting it does not show which of them was converted."""
    example = "its stored values would be hidden; once they are converted, remove the old key"
    return [
        one._replace(target="", example=example)
        if any(other.target == one.target and other.path != one.path for other in renames)
        else one
        for one in renames
    ]


def _first_step(history: History, version: int, schema: ActorSchema) -> UpgradeStep:
    """Return what the schemas show of a step that is not recorded, or was rolled back."""
    own = history.last_schema(version)
    sample = None if own is None else sample_of(own)
    step = history.steps.get(version, UpgradeStep())._replace(sample=sample, suspects=())
    if history.previous is not None and history.previous["version"] > version:  # deployed, but without a record
        return step._replace(converts=(WHOLE,), is_certain=False) if is_suggested(history, version, schema) else step
    latest = [] if own is None or history.previous is None else state_changes(own, schema)
    renamed = {one.path for one in _renames(history, version, schema) if one in latest}
    converts = set(step.converts)
    if renamed or not converts:
        converts.add(WHOLE)
    return step._replace(converts=tuple(sorted(converts)), suspects=tuple(sorted(renamed)), is_certain=True)


def _may_have_steps(history: History, definition: ActorDefinition, version: int, sample: Any) -> bool:
    """Return whether the hook may have all steps from a version to the next one that was deployed."""
    later = [one.schema["version"] for one in history.entries if one.schema["version"] > version]
    skipped = range(version + 1, min([definition.version, *later]))
    is_required = bool(history.steps.get(version, UpgradeStep()).converts)
    has_first = has_step(definition, version, sample) if is_required else may_have_step(definition, version)
    return has_first and all(may_have_step(definition, one) for one in skipped)


def _gap(
    history: History, definition: ActorDefinition, schema: ActorSchema, version: int, step: UpgradeStep
) -> Gap | None:
    used, _, is_complete, _ = effect_of(definition, version, step.sample)
    lost = set(step.converts) - used if is_complete else set()
    if used and (WHOLE in lost or lost != set(step.converts)):  # the step stays, perhaps for fewer fields
        lost &= {f"state.{name}" for name in field_names(schema)}
    if lost:
        return Gap(version, tuple(sorted(lost)))
    changes = [one for one in _renames(history, version, schema) if one.path in step.suspects]
    if WHOLE not in step.converts:  # an earlier deployment has settled which of them the step converts
        changes = [one for one in changes if one.path in step.converts and one.path not in used]
    changes = _unambiguous(changes)
    return Gap(version, tuple(sorted({one.path for one in changes})), tuple(changes)) if changes else None


def review_steps(history: History, definition: ActorDefinition, schema: ActorSchema) -> StepReview:
    """Probe the steps of a class, and compare them with those of a history."""
    steps, approved = dict(history.steps), history.approved
    gaps: list[Gap] = []
    warnings: list[Finding] = []
    recent = range(max(1, definition.version - MAX_SCHEMAS), definition.version)
    for version in sorted({*steps, *recent, *(one.schema["version"] for one in history.entries)}):
        if version >= definition.version:
            continue
        was_deployed = (history.previous or schema)["version"] > version or history.has(schema)
        is_known = version in steps and was_deployed
        step = steps[version] if is_known else _first_step(history, version, schema)
        if is_unfounded(history, definition, schema, version, step):
            step = step._replace(converts=())
            if any(one["version"] <= version for one in history.stored):
                example = f"the values of version {version} are read as the hook returns them"
                warnings.append(Finding("unseen", "state", example))
        step = step._replace(is_certain=True)  # later starts must not judge it again, when this class is no longer new
        if (gap := _gap(history, definition, schema, version, step)) is not None and (
            gap.code in approved or history.accepts_no_hook(version, schema)
        ):
            approved = tuple(one for one in approved if one != gap.code)
            step, gap = UpgradeStep(step.sample), None
        if gap is not None:
            gaps.append(gap)
        # A step that a release has done without stays optional: the hook of a later version may ignore its argument.
        is_optional = is_known and not step.converts and definition.version > version + 1
        if gap is None and not is_optional:
            needed = effect_of(definition, version, step.sample).needed
            if needed != {WHOLE} or not step.converts:
                step = step._replace(converts=tuple(sorted(needed)))
        steps[version] = step
    return StepReview(replace(history, steps=steps, approved=approved), gaps, warnings)


def expected_gaps(history: History, definition: ActorDefinition, gaps: Iterable[Gap]) -> list[Gap]:
    """Return the gaps that an actor may still have to pass, and that their sample does not pass."""
    found = []
    for gap in gaps:
        if any(one["version"] <= gap.version for one in history.stored):
            sample = history.steps[gap.version].sample
            after = _tried(definition, sample, range(gap.version, definition.version)) if gap.changes else sample
            if gap.affects(leaves_of(sample), leaves_of(after)):
                found.append(gap)
    return found


def hook_failures(history: History, definition: ActorDefinition, schema: ActorSchema) -> list[Finding]:
    """Return why the hook cannot make the state of an earlier version readable, as far as samples show that."""
    found = []
    for old in history.stored if definition.has_hook else ():
        if (version := old["version"]) < definition.version:
            sample = sample_of(old)
            error, result = _tried(definition, sample, [version]), _read(definition, sample, version)
            is_refused = isinstance(error, Exception) and repr(error) == repr(_tried(definition, ..., [version]))
            is_refused |= isinstance(error, KeyError) and repr(error) == repr(
                effect_of(definition, version, sample).missing
            )
            if is_refused or isinstance(error, Mismatch):
                found.append(Finding("step", "state", f"version {version} fails with {error!r}"))
            after = _tried(definition, sample, range(version, definition.version))
            if isinstance(result, Exception) and not isinstance(after, Exception):
                found += [
                    Finding("step", path, f"the hook returns a {type(value).__name__}, which is no JSON value")
                    for path, values in leaves_of(after).items()
                    for _, value in values
                    if not isinstance(value, str | int | float | tuple | None)
                ]
            for one in state_changes(old, schema):
                if one.verdict is Verdict.FAILURE and not isinstance(after, Exception):
                    is_shown = isinstance(result, Mismatch) and _names(result.path)[:2] == _names(one.path)[:2]
                    is_used = one.path in effect_of(definition, version, sample).paths  # perhaps only for some values
                    is_trusted = _may_have_steps(history, definition, version, sample) and (is_used or not is_shown)
                    if not is_trusted and _is_left(one, leaves_of(sample), leaves_of(after)):
                        found.append(one)
    return list(dict.fromkeys(found))


def hook_leftovers(history: History, definition: ActorDefinition, schema: ActorSchema) -> list[Finding]:
    """Return the values that the hook sets under a name which the class does not read, as samples show them."""
    found = []
    for old in history.stored if definition.has_hook else ():
        if (version := old["version"]) >= definition.version:
            continue
        sample = sample_of(old)
        if not isinstance(after := _tried(definition, sample, range(version, definition.version)), dict):
            continue
        # ProtoJSON accepts two names for a field.
        if old == history.previous and not is_message(state_type_of(definition.actor_class)):
            stray = sorted(map(str, after.keys() - {*sample, *field_names(schema)}))
            found += [
                Finding("step", f"state.{name}", "the hook sets it, but no field has that name") for name in stray
            ]
    return list(dict.fromkeys(found))


def hook_warnings(definition: ActorDefinition) -> list[Finding]:
    """Return a finding for a step that can never run."""
    if definition.has_hook and (definition.version == 1 or has_unused_step(definition)):
        return [Finding("unused", "state", f"it is called only for versions below {definition.version}")]
    return []
