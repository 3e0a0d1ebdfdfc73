"""Finds the fields that a class's upgrade steps leave behind. No I/O.

Suppose that version 2 of a class has ``balance`` in place of ``cents``, and that its upgrade step converts only another
field. Each old record would then load without an error, and with the default balance.

So a deployment that replaces a field records the field's path in the type's history, as a *suspect*. Whenever an old
record is upgraded, its suspects are compared before the steps and after them. If a value is still under its old name,
or under another that the class lacks, and the steps have not set the new field, that is a *gap*. The actor fails, and
its record stays as it is. An operator can declare with ``orbit-net state accept`` that the values are not needed.

A field is also a suspect if its objects have no class name, and a union would read them as another class.

Suspects are recorded, and not derived at each start, so that only new deployments are judged.

A node calls a step only with stored values. ``orbit-net state check`` also tries the steps on made-up states
(:mod:`.samples`), to report mistakes before they are deployed.
"""

from __future__ import annotations

import re
from copy import deepcopy
from dataclasses import replace
from typing import TYPE_CHECKING, Any, NamedTuple

from orbit_net._actors.classes.definition import GapCheck
from orbit_net._actors.classes.encoding.conversion import Mismatch
from orbit_net._actors.classes.encoding.leaves import differences, leaves_of
from orbit_net._actors.classes.schema.history import UpgradeStep
from orbit_net._actors.classes.schema.rules import Finding, Verdict, state_changes
from orbit_net._actors.classes.schema.samples import sample_of
from orbit_net._actors.classes.schema.schemas import digest, field_names

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable

    from orbit_net._actors.classes.definition import ActorDefinition
    from orbit_net._actors.classes.encoding.leaves import Leaves
    from orbit_net._actors.classes.schema.history import History
    from orbit_net._actors.classes.schema.schemas import ActorSchema


class Gap(NamedTuple):
    """The replaced fields of a version. Each record must show whether its steps convert them.

    Attributes:
        version: The version that has the fields.
        changes: Their renames, or the unions that would misread them.
        fields: The result of :func:`_readable_names` for the current schema.
    """

    version: int
    changes: tuple[Finding, ...]
    fields: Collection[str] | None

    @property
    def paths(self) -> list[str]:
        """The paths of the fields."""
        return sorted({one.path for one in self.changes})

    @property
    def code(self) -> str:
        """The code with which an operator declares that they need no conversion."""
        return digest([self.version, self.paths])

    @property
    def finding(self) -> Finding:
        """The gap as a finding."""
        example = f"it is left as in version {self.version}, and {self.changes[0].example}"
        return Finding("step", ", ".join(self.paths[:5]), example)

    def check(self, message: str) -> GapCheck:
        """Return the check that a class applies to each record that it upgrades."""
        return GapCheck(self.version, self.affects, message)

    def affects(self, before: Leaves, after: Leaves) -> bool:
        """Return whether a record is unconverted, given its values at this version and after the last step."""
        # A step may leave a zero to the new field's default.
        before = {path: values for path, values in before.items() if any(value for _, value in values)}
        return any(_is_left(one, before, after) or self._is_misplaced(one, before, after) for one in self.changes)

    def _is_misplaced(self, change: Finding, before: Leaves, after: Leaves) -> bool:
        """Return whether the steps have changed or moved a value, but left it under a name that the class lacks."""
        names = _names(change.path)
        if not _has(before, names) or not change.target or _has(differences(before, after), _names(change.target)):
            return False
        if any(value for _, value in after.get(".".join(names), ())):
            return True
        return self.fields is not None and bool(_top_names(after) - _top_names(before) - set(self.fields))


def _top_names(leaves: Leaves) -> set[str]:
    """Return the fields of the state itself that have a value other than zero."""
    paths = [path for path, values in leaves.items() if any(value for _, value in values)]
    return {path.split(".")[1] for path in paths if "." in path}


def _readable_names(schema: ActorSchema) -> set[str] | None:
    """Return the keys that the state itself reads; None for a message, since ProtoJSON accepts two for a field."""
    state = schema["state"]
    if isinstance(state, str) or schema["classes"][state["class"]]["kind"] == "message":
        return None
    return field_names(schema)


def _names(path: str) -> list[str]:
    return re.sub(r"\[\w*\]", "", path).split(".")


def _has(paths: Iterable[str], names: Collection[str]) -> bool:
    return any(set(names) <= set(path.split(".")) for path in paths)


def _is_left(change: Finding, before: Leaves, after: Leaves) -> bool:
    """Return whether a state has the value that a change concerns, and the steps have neither changed nor copied it."""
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
        for version in versions:
            data = definition.upgrade_step(data, version)
    except Exception as error:  # noqa: BLE001 - a step may raise anything
        return error
    except SystemExit as error:
        return RuntimeError(error)
    return data


def _error_of_reading(definition: ActorDefinition, data: Any) -> Exception | None:
    """Return why the class cannot read an upgraded sample, or None."""
    try:
        definition.state.known(data)
    except Exception as error:  # noqa: BLE001 - a constructor may raise anything
        return error
    return None


def _conversions(history: History, version: int, schema: ActorSchema) -> list[Finding]:
    """Return the changes since a version that no record may pass unconverted."""
    schemas = (one.schema for one in history.entries if one.schema["version"] == version)
    return [one for old in schemas for one in state_changes(old, schema) if one.target or one.needs_name]


def _unambiguous(renames: list[Finding]) -> list[Finding]:
    """Drop each target that several fields share: setting it does not show which of them was converted."""
    example = "its stored values would be hidden; once they are converted, remove the old key"
    return [
        one._replace(target="", example=example)
        if one.target and any(other.target == one.target and other.path != one.path for other in renames)
        else one
        for one in renames
    ]


def _with_new_suspects(history: History, schema: ActorSchema) -> dict[int, UpgradeStep]:
    """Return the steps of a history, with the fields that the deployment of ``schema`` replaces."""
    steps = dict(history.steps)
    if history.previous is None or history.has_state(schema):
        return steps
    removed = {one.path for one in state_changes(history.previous, schema) if one.rule == "removed"}
    for version in sorted({one["version"] for one in history.stored if one["version"] < schema["version"]}):
        earlier = _conversions(history, version, history.previous)
        replaced = {
            one.path
            for one in _conversions(history, version, schema)
            if one.path in removed or (one.needs_name and one not in earlier)
        }
        if replaced:
            step = steps.get(version, UpgradeStep())
            steps[version] = step._replace(suspects=tuple(sorted({*step.suspects, *replaced})))
    return steps


def review_steps(history: History, schema: ActorSchema) -> tuple[History, list[Gap]]:
    """Return the history with the suspects of a schema, and the gaps that no operator has accepted."""
    steps = _with_new_suspects(history, schema)
    approved = history.approved
    gaps = []
    for version, step in sorted(steps.items()):
        changes = [one for one in _conversions(history, version, schema) if one.path in step.suspects]
        if version >= schema["version"] or not changes:
            continue
        gap = Gap(version, tuple(_unambiguous(changes)), _readable_names(schema))
        if gap.code in approved:
            approved = tuple(one for one in approved if one != gap.code)
            steps[version] = UpgradeStep()
        else:
            gaps.append(gap)
    return replace(history, steps=steps, approved=approved), gaps


def expected_gaps(history: History, definition: ActorDefinition, gaps: Iterable[Gap]) -> list[Gap]:
    """Return the gaps that an actor may still have to pass, and that a sample does not pass."""
    found = []
    for gap in gaps:
        schema = history.last_schema(gap.version)
        if schema is not None and any(one["version"] <= gap.version for one in history.stored):
            sample = sample_of(schema)
            after = _tried(definition, sample, range(gap.version, definition.version))
            if gap.affects(leaves_of(sample), leaves_of(after)):
                found.append(gap)
    return found


def step_failures(history: History, definition: ActorDefinition, schema: ActorSchema) -> list[Finding]:
    """Return why the steps cannot make the state of an earlier version readable, as far as samples show that."""
    found = []
    for old in history.stored:
        if old["version"] < definition.version:
            found += _failures_of(old, definition, schema)
    return list(dict.fromkeys(found))


def _failures_of(old: ActorSchema, definition: ActorDefinition, schema: ActorSchema) -> list[Finding]:
    version, sample = old["version"], sample_of(old)
    after = _tried(definition, sample, range(version, definition.version))
    if isinstance(after, Mismatch):
        return [Finding("step", "state", f"version {version} fails: {after}")]
    if isinstance(after, Exception):  # a step may reject made-up values
        return []
    error = _error_of_reading(definition, after)
    if error is None:
        return []
    found = [
        Finding("step", path, f"a step returns a {type(value).__name__}, which is no JSON value")
        for path, values in leaves_of(after).items()
        for _, value in values
        if not isinstance(value, str | int | float | tuple | None)
    ]
    for one in state_changes(old, schema):
        is_cause = isinstance(error, Mismatch) and _names(error.path)[:2] == _names(one.path)[:2]
        if one.verdict is Verdict.FAILURE and is_cause and _is_left(one, leaves_of(sample), leaves_of(after)):
            found.append(one)
    return found


def step_leftovers(history: History, definition: ActorDefinition, schema: ActorSchema) -> list[Finding]:
    """Return the values that the steps set under a name which the class does not read, as samples show them."""
    found = []
    for old in history.stored:
        if (version := old["version"]) >= definition.version:
            continue
        sample = sample_of(old)
        if not isinstance(after := _tried(definition, sample, range(version, definition.version)), dict):
            continue
        if old == history.previous and (fields := _readable_names(schema)) is not None:
            stray = sorted(map(str, after.keys() - {*sample, *fields}))
            found += [Finding("step", f"state.{name}", "a step sets it, but no field has that name") for name in stray]
    return list(dict.fromkeys(found))
