"""Computes the errors and warnings of the command ``orbit-net state check``. No I/O.

The check covers three things: whether the new classes can read the stored state, whether callers of the previous
release still work, and whether a rollback to that release would work.
"""

from __future__ import annotations

from copy import copy
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from orbit_net._actors.classes.encoding.conversion import Mismatch
from orbit_net._actors.classes.schema.guard import Review, gap_text, how_to_accept
from orbit_net._actors.classes.schema.history import History, code_of_failures, errors_in, text_of
from orbit_net._actors.classes.schema.interfaces import broken_calls
from orbit_net._actors.classes.schema.renamed_types import renaming
from orbit_net._actors.classes.schema.rules import Finding, Verdict, compare
from orbit_net._actors.classes.schema.schemas import field_names, interface_of, schema_of
from orbit_net._actors.classes.schema.shared_states import (
    contained_states,
    is_raised,
    refused_calls,
    unconverted_copies,
)
from orbit_net._actors.classes.schema.upgrade_steps import expected_gaps, review_steps, step_failures, step_leftovers

if TYPE_CHECKING:
    from collections.abc import Collection, Mapping

    from orbit_net._actors.classes.definition import ActorDefinition
    from orbit_net._actors.classes.schema.schemas import ActorSchema, Interface
    from orbit_net._actors.classes.schema.upgrade_steps import Gap

_MAX_SHOWN: Final = 3


@dataclass(slots=True)
class Deployed:
    """The facts about one type, from a cluster or a schema file.

    Attributes:
        history: Its schemas.
        interface: The methods of the previous release, if known.
        reminders: The methods that have reminders, if known.
        states: The version and the JSON of some actors by their IDs. None for a file.
        is_complete: Whether those are all its actors.
    """

    history: History = field(default_factory=History)
    interface: Interface | None = None
    reminders: Collection[str] | None = None
    states: dict[str, tuple[int, Any]] | None = None
    is_complete: bool = False

    @property
    def is_empty(self) -> bool:
        """Whether the type certainly has no actors."""
        return not self.history.entries if self.states is None else self.is_complete and not self.states


class _Change(NamedTuple):
    """One type's new class and schema, what is deployed, and its history with the upgrade steps of that class."""

    name: str
    definition: ActorDefinition
    schema: ActorSchema
    old: Deployed
    history: History


class Check:
    """The errors and warnings by type, and the histories after the deployment. ``option`` ends ``state accept``."""

    def __init__(
        self, definitions: Mapping[str, ActorDefinition], deployed: Mapping[str, Deployed], option: str
    ) -> None:
        self._option = option
        self.errors: dict[str, list[str]] = {name: [] for name in sorted({*definitions, *deployed})}
        self.warnings: dict[str, list[str]] = {name: [] for name in self.errors}
        self.sampled = {name: len(one.states) for name, one in deployed.items() if one.states and not one.is_complete}
        """The number of actors that were read, for each type that has more."""
        self.histories: dict[str, History] = {}
        schemas = {name: schema_of(one) for name, one in definitions.items() if one.stateful}
        new = {name: one for name, one in schemas.items() if deployed.get(name, Deployed()).is_empty}
        raised = [
            name for name in schemas if is_raised(deployed.get(name, Deployed()).history, definitions[name].version)
        ]
        for name in self.errors:
            old = deployed.get(name, Deployed())
            if name in schemas:
                contained = contained_states(name, definitions)
                copies = unconverted_copies(old.history, definitions[name].version, contained, raised)
                self._state(name, definitions[name], schemas[name], old, copies)
            elif not old.is_empty:
                self._left_behind(name, old, new)
            if (interface := old.interface or old.history.previous) and (name in definitions or old.is_empty):
                current = interface_of(definitions[name]) if name in definitions else {"methods": {}}
                self._warn(name, broken_calls(interface, current))
                if kept := interface["methods"].keys() & current["methods"].keys():
                    self._warn(name, refused_calls(definitions[name], kept, raised))

    def at_fault(self, *, strict: bool) -> list[str]:
        """Return the types that have errors, or with ``strict`` also warnings."""
        return [name for name, errors in self.errors.items() if errors or (strict and self.warnings[name])]

    def _warn(self, name: str, findings: Collection[Finding]) -> None:
        self.warnings[name] += [text_of(name, one) for one in findings]

    def _fail(self, name: str, history: History, findings: Collection[Finding]) -> None:
        """Report findings that rest on an assumption about the stored actors, unless an operator has denied that."""
        code = code_of_failures(findings)
        if findings and code not in history.approved:
            self.errors[name] += [text_of(name, one) for one in findings]
            self.errors[name].append(f"If no actor is affected, run: {how_to_accept(name, code, self._option)}")

    def _left_behind(self, name: str, old: Deployed, new: Mapping[str, ActorSchema]) -> None:
        history, states = old.history, [state for _, state in (old.states or {}).values() if isinstance(state, dict)]
        members = _members(history.previous) if history.previous else set[str]().union(*states)
        if alike := [other for other, schema in new.items() if members & _members(schema)]:
            for other in alike:
                self._fail(name, history, [renaming(name, other)])
        else:
            self._warn(name, [Finding("removed-type", name, "it is not among the classes with state")])
            for other in new:
                code = code_of_failures([renaming(name, other)])
                if code not in history.approved:
                    command = how_to_accept(name, code, self._option)
                    self.warnings[name].append(f"a Raft group refuses the new class {other} until you run: {command}")

    def _state(
        self, name: str, definition: ActorDefinition, schema: ActorSchema, old: Deployed, copies: list[Finding]
    ) -> None:
        """Check a type with state. The order of the rules is that of their messages."""
        review = _review(schema, old, copies)
        history, gaps = review_steps(review.history, schema)
        findings = [one for one in review.findings if _may_be_stored(one, old)]
        previous = old.history.previous
        # These have applied before this deployment, or stem from a release that was rolled back.
        earlier = history.findings(previous) if previous else []
        change = _Change(name, definition, schema, old, history)
        self.histories[name] = history

        self.errors[name] += review.errors(name, self._option, old.reminders)
        failures = self._new_failures(change, findings, earlier)
        has_unreadable = self._read_actors(change, gaps)
        expected = [] if errors_in(findings) else expected_gaps(history, definition, gaps)
        if old.is_complete:
            self._judge_by_all_actors(change, failures, expected, has_unreadable=has_unreadable)
        else:
            self._judge_by_schemas(change, failures, expected)
        self._warn(name, [one for one in findings if one.verdict is Verdict.WARNING and one not in earlier])

        # Further advice would only distract from an error.
        if not old.is_empty and not self.errors[name]:
            self._review_conversions(change)
        if previous is not None and not self.errors[name]:
            self._warn(name, _rollback(previous, schema, old.reminders or ()))

    def _new_failures(self, change: _Change, findings: list[Finding], earlier: list[Finding]) -> list[Finding]:
        """Return the changes of this deployment by which some stored values could not be read."""
        name, definition, schema, old, history = change
        failures = [one for one in findings if one.verdict is Verdict.FAILURE]
        failures += [one for one in step_failures(history, definition, schema) if not history.has_accepted(one)]
        failures = [one for one in failures if one not in earlier]
        if old.reminders is not None:
            return failures
        # Any method may have reminders, but none is known to.
        self._warn(name, [one for one in failures if one.method])
        return [one for one in failures if not one.method]

    def _read_actors(self, change: _Change, gaps: list[Gap]) -> bool:
        """Read the actors that were fetched, as the new class would. Return whether any has failed."""
        reader = copy(change.definition)
        reader.gaps = [one.check(gap_text(change.name, one, self._option)) for one in gaps]
        unreadable = _unreadable(reader, change.old.states or {})
        self.errors[change.name] += unreadable
        return bool(unreadable)

    def _judge_by_all_actors(
        self, change: _Change, failures: list[Finding], gaps: list[Gap], *, has_unreadable: bool
    ) -> None:
        """Report for a type whose actors were all read: a possible failure is an error only if one has occurred."""
        name, definition, schema, old, history = change
        of_state = [one for one in failures if not one.method]
        # Until it is replaced, the running release may still save values that the new class cannot read.
        running = replace(history, entries=tuple(one for one in history.entries if one.schema == old.history.previous))
        possible = running.findings(schema) + step_failures(running, definition, schema)
        if has_unreadable:
            self.errors[name] += [text_of(name, one) for one in of_state]
        else:
            self._warn(name, [one for one in possible if one in of_state])
            self._warn(name, [one.finding for one in expected_gaps(running, definition, gaps)])
        self._fail(name, history, [one for one in failures if one.method])  # reminders were not read

    def _judge_by_schemas(self, change: _Change, failures: list[Finding], gaps: list[Gap]) -> None:
        """Report for a type with actors that were not read: each possible failure is an error, unless accepted."""
        name, history = change.name, change.history
        self._fail(name, history, failures)
        self.histories[name] = history.accepting_failures(failures)
        self.errors[name] += [gap_text(name, one, self._option) for one in gaps]

    def _review_conversions(self, change: _Change) -> None:
        """Report the values that the steps may leave unconverted, although they can be read."""
        name, definition, schema, old, history = change
        self._fail(name, history, step_leftovers(history, definition, schema))
        self.warnings[name] += _reused_versions(name, old, schema)


def _review(schema: ActorSchema, old: Deployed, copies: list[Finding]) -> Review:
    """Return what a starting node would find."""
    findings = [] if old.is_empty else old.history.findings(schema) + copies
    review = Review(None, old.history, findings)
    if old.states is not None:
        review = review.for_reminders(schema, old.reminders)
    return review.after_approval(schema)


def _may_be_stored(finding: Finding, old: Deployed) -> bool:
    """Return whether a finding concerns the state, or a method that may have reminders."""
    return not finding.method or old.reminders is None or finding.method in old.reminders


def _members(schema: ActorSchema) -> set[str]:
    """Return the names of a type's methods and of the fields of its state."""
    return {*schema["methods"], *field_names(schema)}


def _reused_versions(name: str, old: Deployed, schema: ActorSchema) -> list[str]:
    """Return a warning if a new class reads actors that a release has saved which was then rolled back."""
    if (previous := old.history.previous) is None or old.history.has(schema):
        return []
    return [
        f"{name}: actors are stored in version {version} of a release that was rolled back, and are read as they are. "
        "If this class gives that version another meaning, keep that release's step, and use the next version"
        for version in sorted({version for version, _ in (old.states or {}).values()})
        if previous["version"] < version == schema["version"]
    ]


def _unreadable(definition: ActorDefinition, states: Mapping[str, tuple[int, Any]]) -> list[str]:
    found = []
    for actor, (version, state) in states.items():
        try:
            if state is not None:
                definition.state.known(definition.upgraded_json(state, version))
        except (Exception, SystemExit) as error:  # noqa: BLE001 - a step may raise anything
            cause = error if isinstance(error, Mismatch) else f"an upgrade step raised {error!r}"
            found.append(f"{actor} could not be read: {cause}")
    if len(found) > _MAX_SHOWN:
        return [*found[:_MAX_SHOWN], f"{len(found) - _MAX_SHOWN} more actors could not be read"]
    return found


def _rollback(previous: ActorSchema, schema: ActorSchema, reminders: Collection[str]) -> list[Finding]:
    return [
        Finding("rollback", one.path, one.example)
        for one in compare(schema, previous)
        if one.verdict in (Verdict.ERROR, Verdict.FAILURE) and not one.target and one.method in ("", *reminders)
    ]
