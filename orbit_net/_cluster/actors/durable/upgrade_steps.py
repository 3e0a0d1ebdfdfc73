"""Finds the conversions that a class's ``upgrade_state`` lacks. No I/O.

A *step* converts a state of one version to the next. Types do not show whether one is needed: cents and euros may both
be integers. A record does not show whether one has run: zero cents are zero euros. So each step is probed, and the
history keeps the fields that it has used. A later class must convert those too. Otherwise it has a *gap*, which no
unconverted record may pass. A step that the store has never seen is required only by ``strict_upgrades``: a correct
class may have raised its version without one.

Only ``state check`` runs the hook on samples.
"""

from __future__ import annotations

import re
from copy import deepcopy
from dataclasses import replace
from typing import TYPE_CHECKING, Any, NamedTuple

from orbit_net._cluster.actors.durable.classes import is_message
from orbit_net._cluster.actors.durable.conversion import Mismatch
from orbit_net._cluster.actors.durable.samples import differences, leaves_of, sample_of
from orbit_net._cluster.actors.durable.schema import state_type_of
from orbit_net._cluster.actors.durable.shape_history import MAX_SHAPES, Step
from orbit_net._cluster.actors.durable.shape_rules import Finding, Verdict, compare_types
from orbit_net._cluster.actors.durable.shapes import digest, field_names
from orbit_net._cluster.actors.durable.step_probe import WHOLE, effect_of

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable

    from orbit_net._cluster.actors.durable.samples import Leaves
    from orbit_net._cluster.actors.durable.schema import ActorSchema
    from orbit_net._cluster.actors.durable.shape_history import History
    from orbit_net._cluster.actors.durable.shapes import ActorShape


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

    def affects(self, before: Leaves, after: Leaves) -> bool:
        """Return whether a record is unconverted, given its values at this version and after the last step.

        Without ``changes``, ``after`` has the values after the step at fault.
        """
        if not self.changes:
            return not any(_has(differences(before, after), _names(path)) for path in self.paths)
        # A step may leave a zero to the new field's default.
        before = {path: values for path, values in before.items() if any(value for _, value in values)}
        return any(_is_left(one, before, after) for one in self.changes)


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


def _tried(schema: ActorSchema, sample: Any, versions: Iterable[int]) -> Any:
    """Return a sample after some steps, or the error of one."""
    data = deepcopy(sample)
    try:
        for version in versions if schema.has_hook else ():
            data = schema.upgrade_step(data, version)
    except Exception as error:  # noqa: BLE001 - the hook may raise anything
        return error
    except SystemExit as error:
        return RuntimeError(error)
    return data


def _read(schema: ActorSchema, sample: Any, version: int) -> Leaves | Exception:
    """Return the values that the class gets from a sample of a version, or the error."""
    data = _tried(schema, sample, range(version, schema.version))
    try:
        return data if isinstance(data, Exception) else leaves_of(schema.state.known(data))
    except Exception as error:  # noqa: BLE001 - so may a constructor
        return error


def _has_step(schema: ActorSchema, version: int, sample: Any = None) -> bool:
    return bool(effect_of(schema, version, sample).paths)


def _has_unused_step(schema: ActorSchema) -> bool:
    return _has_step(schema, schema.version) and not _has_step(schema, schema.version + 1)


def _changes(old: ActorShape, new: ActorShape) -> list[Finding]:
    return compare_types(old, new, old["state"], new["state"], "state")


def _renames(history: History, version: int, shape: ActorShape) -> list[Finding]:
    shapes = (one.shape for one in history.entries if one.shape["version"] == version)
    return [one for old in shapes for one in _changes(old, shape) if one.verdict is Verdict.ERROR and one.target]


def _unambiguous(renames: list[Finding]) -> list[Finding]:
    """Drop each target that several fields share: setting it does not show which of them was converted."""
    example = "its stored values would be hidden; once they are converted, remove the old key"
    return [
        one._replace(target="", example=example)
        if any(other.target == one.target and other.path != one.path for other in renames)
        else one
        for one in renames
    ]


def _was_converted(history: History, version: int, old: ActorShape | None, shape: ActorShape) -> bool:
    """Return whether a release under 0.4.0, which records no steps, has evidently needed one for a version."""
    hooked = [one.shape for one in history.entries if one.shape["version"] > 1 and "hook" not in one.shape]
    first, previous = min(hooked, key=lambda one: one["version"], default=None), history.previous or shape
    if first is None or first["version"] != version + 1:
        return False
    rules = {one.rule for one in _changes(old or first, first)}
    is_retyped = bool(rules - {"added", "removed"})  # otherwise the hook may only have filled in defaults
    if "hook" in shape:
        return "hook" not in previous or is_retyped or not rules
    return shape["version"] > version + 1 and (is_retyped or (not rules and shape["version"] > previous["version"]))


def _first_step(history: History, schema: ActorSchema, version: int, shape: ActorShape) -> Step:
    """Return what the shapes show of a step that is not recorded, or was rolled back."""
    shapes = [one.shape for one in history.entries]
    own = [one for one in (*shapes, history.previous) if one is not None and one["version"] == version]
    sample = sample_of(own[-1]) if own else None
    if version in history.steps:
        converts = history.steps[version].converts
    else:
        converts = (WHOLE,) * _was_converted(history, version, own[-1] if own else None, shape)
    is_new = (history.previous or shape)["version"] <= version
    is_misnumbered = is_new and _has_unused_step(schema) and effect_of(schema, schema.version, sample).needed
    if schema.is_strict or (is_misnumbered and version + 1 == schema.version):
        converts = converts or (WHOLE,)
    latest = _changes(own[-1], shape) if own and is_new else []
    renamed = {one.path for one in _renames(history, version, shape) if one in latest}
    return Step(sample, converts, tuple(sorted(renamed)))


def _has_steps(history: History, schema: ActorSchema, version: int, sample: Any) -> bool:
    """Return whether the hook has all steps from a version to the next one that was deployed."""
    later = [one.shape["version"] for one in history.entries if one.shape["version"] > version]
    skipped = range(version + 1, min([schema.version, *later]))
    return _has_step(schema, version, sample) and all(_has_step(schema, one) for one in skipped)


def _gap(history: History, schema: ActorSchema, shape: ActorShape, version: int, step: Step) -> Gap | None:
    used, _, is_complete, _ = effect_of(schema, version, step.sample)
    lost = set(step.converts) - used if is_complete else set()
    if used and (WHOLE in lost or lost != set(step.converts)):  # the step stays, perhaps for fewer fields
        lost &= {f"state.{name}" for name in field_names(shape)}
    if lost:
        return Gap(version, tuple(sorted(lost)))
    replaced = set(step.converts) - used
    changes = [one for one in _renames(history, version, shape) if one.path in step.suspects]
    if schema.is_strict:
        changes = _unambiguous(changes)
    else:
        changes = [one for one in changes if one.path not in used and replaced & {one.path, WHOLE}]
    return Gap(version, tuple(sorted({one.path for one in changes})), tuple(changes)) if changes else None


def review_steps(history: History, schema: ActorSchema, shape: ActorShape) -> tuple[History, list[Gap]]:
    """Return the history with the steps of a class, and the gaps that no operator has accepted."""
    steps, gaps, approved = dict(history.steps), [], history.approved
    recent = range(max(1, schema.version - MAX_SHAPES), schema.version)
    for version in sorted({*steps, *recent, *(one.shape["version"] for one in history.entries)}):
        if version >= schema.version:
            continue
        is_known = version in steps and (history.previous or shape)["version"] > version
        step = steps[version] if is_known else _first_step(history, schema, version, shape)
        if (gap := _gap(history, schema, shape, version, step)) is not None and (
            gap.code in approved or history.accepts_no_hook(version, shape)
        ):
            approved = tuple(one for one in approved if one != gap.code)
            step, gap = Step(step.sample), None
        if gap is not None:
            gaps.append(gap)
        # A step that a release has done without stays optional: the hook of a later version may ignore its argument.
        is_optional = is_known and not step.converts and schema.version > version + 1
        if gap is None and not is_optional:
            needed = effect_of(schema, version, step.sample).needed
            if needed != {WHOLE} or not step.converts:
                step = step._replace(converts=tuple(sorted(needed)))
        steps[version] = step
    return replace(history, steps=steps, approved=approved), gaps


def expected_gaps(history: History, schema: ActorSchema, gaps: Iterable[Gap]) -> list[Gap]:
    """Return the gaps that an actor may still have to pass, and that their sample does not pass."""
    found = []
    for gap in gaps:
        if any(one["version"] <= gap.version for one in history.stored):
            sample = history.steps[gap.version].sample
            after = _tried(schema, sample, range(gap.version, schema.version)) if gap.changes else sample
            if gap.affects(leaves_of(sample), leaves_of(after)):
                found.append(gap)
    return found


def hook_failures(history: History, schema: ActorSchema, shape: ActorShape) -> list[Finding]:
    """Return why the hook cannot make the state of an earlier version readable, as far as samples show that."""
    found = []
    for old in history.stored if schema.has_hook else ():
        if (version := old["version"]) < schema.version:
            sample = sample_of(old)
            error, result = _tried(schema, sample, [version]), _read(schema, sample, version)
            is_refused = isinstance(error, Exception) and repr(error) == repr(_tried(schema, ..., [version]))
            is_refused |= isinstance(error, KeyError) and repr(error) == repr(
                effect_of(schema, version, sample).missing
            )
            if is_refused or isinstance(error, Mismatch):
                found.append(Finding("step", "state", f"version {version} fails with {error!r}"))
            after = _tried(schema, sample, range(version, schema.version))
            if isinstance(result, Exception) and not isinstance(after, Exception):
                found += [
                    Finding("step", path, f"the hook returns a {type(value).__name__}, which is no JSON value")
                    for path, values in leaves_of(after).items()
                    for _, value in values
                    if not isinstance(value, str | int | float | tuple | None)
                ]
            for one in _changes(old, shape):
                if one.verdict is Verdict.FAILURE and not isinstance(after, Exception):
                    is_shown = isinstance(result, Mismatch) and _names(result.path)[:2] == _names(one.path)[:2]
                    is_used = one.path in effect_of(schema, version, sample).paths  # perhaps only for some values
                    is_trusted = _has_steps(history, schema, version, sample) and (is_used or not is_shown)
                    if not is_trusted and _is_left(one, leaves_of(sample), leaves_of(after)):
                        found.append(one)
    return list(dict.fromkeys(found))


def hook_leftovers(history: History, schema: ActorSchema, shape: ActorShape) -> list[Finding]:
    """Return the values that the hook leaves under a name which the class does not read, as samples show them."""
    found = []
    for old in history.stored if schema.has_hook else ():
        if (version := old["version"]) >= schema.version:
            continue
        sample = sample_of(old)
        if not isinstance(after := _tried(schema, sample, range(version, schema.version)), dict):
            continue
        if not schema.is_strict:  # or they are gaps
            renames = [one for one in _renames(history, version, shape) if one.path in history.steps[version].suspects]
            left = [one for one in _unambiguous(renames) if _is_left(one, leaves_of(sample), leaves_of(after))]
            found += [Gap(version, (one.path,), (one,)).finding for one in left]
        # ProtoJSON accepts two names for a field.
        if old == history.previous and not is_message(state_type_of(schema.actor_class)):
            stray = sorted(map(str, after.keys() - {*sample, *field_names(shape)}))
            found += [
                Finding("step", f"state.{name}", "the hook sets it, but no field has that name") for name in stray
            ]
    return list(dict.fromkeys(found))


def hook_warnings(history: History, schema: ActorSchema) -> list[Finding]:
    """Return a finding for a step that can never run, and for a new version without a step."""
    found, version = [], schema.version
    if schema.has_hook and (version == 1 or _has_unused_step(schema)):
        found.append(Finding("unused", "state", f"it is called only for versions below {version}"))
    if (previous := history.previous) is not None:
        for one in range(previous["version"], version)[:MAX_SHAPES]:
            if not _has_step(schema, one, sample_of(previous) if one == previous["version"] else None):
                return [*found, Finding("unconverted", "state", f"the values of version {one} are read as they are")]
    return found
