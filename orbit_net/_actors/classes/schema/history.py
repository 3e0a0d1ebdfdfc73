"""The schema history of an actor type: all schemas in which its actors may be stored. No I/O.

A *schema* describes the stored form of a class. Before a new schema is added to a history, this module compares it with
each recorded schema, and may reject it.

A history is stored either in a schema file (:mod:`.file`), or in the state store as the record
``#schema/<actor type>``. The record looks like this::

    {"format":1,"schemas":[{"shape":{…},"accepted":["3f9a…"]}],"started":"c01d…","epoch":2,"approved":["77b2…"]}

The record may also have the field ``steps``, which lists for each earlier version the fields that the class's upgrade
steps must convert (:class:`UpgradeStep`). If the state contains those of other actor classes, the field ``contained``
has their versions in each version of this one, as in ``{"2":{"Wallet":1}}``.
"""

from __future__ import annotations

import json
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from orbit_net._actors.classes.schema.rules import RULES, Finding, Verdict, check_form, compare, state_changes
from orbit_net._actors.classes.schema.schemas import digest, state_part
from orbit_net._base.strict_json import read_json

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Mapping

    from orbit_net._actors.classes.schema.schemas import ActorSchema

FORMAT: Final = 1
MAX_BYTES: Final = 512 * 1_024
"""The largest record of a history. It must fit one write of every store."""
MAX_SCHEMAS: Final = 64
"""The most entries, each of which a starting node compares with its class."""
_MAX_APPROVED: Final = 16
"""The most unused approvals. It only keeps mistyped codes from growing the record."""
_NAMED_LEVELS: Final = 4
"""The levels of a schema whose keys are names, such as classes and their fields. Below them are types."""
_OF_ONE_DEPLOYMENT: Final = ("renamed", "renamed-proto", "trusted", "removed")
"""The rules that apply only between one deployment and the next."""
_MIGRATED: Final = "migrated"
"""Among the accepted keys of an entry that stays only for removed fields or reminders."""
_WHOLE: Final = "state"
"""Among a step's ``converts``, marks that its suspects count. Up to 0.12.0, a step without it could have some too."""


class UpgradeStep(NamedTuple):
    """The requirements on the conversion from one version.

    Attributes:
        suspects: The paths of the fields that a deployment has replaced, and that must not be left behind.
    """

    suspects: tuple[str, ...] = ()

    def to_json(self) -> dict[str, Any]:
        """Return the stored form."""
        return {"converts": [_WHOLE] if self.suspects else [], "suspects": self.suspects}


class Entry(NamedTuple):
    """A schema, with the keys of the findings against it that an operator has accepted."""

    schema: ActorSchema
    accepted: tuple[str, ...] = ()

    def to_json(self) -> dict[str, Any]:
        """Return the stored form."""
        return {"shape": self.schema, "accepted": self.accepted}


def _key(finding: Finding) -> str:
    return digest(finding[:3])


def errors_in(findings: Iterable[Finding]) -> list[Finding]:
    """Return the findings that stop a node."""
    return [one for one in findings if one.verdict is Verdict.ERROR]


def code_of(findings: Iterable[Finding]) -> str:
    """Return the code with which an operator accepts exactly the errors among some findings."""
    return digest(sorted({_key(one) for one in errors_in(findings)}))


def code_of_failures(findings: Iterable[Finding]) -> str:
    """Return the code with which an operator declares that some findings affect no actor."""
    return digest(sorted(one[:3] for one in findings))


def text_of(actor_type: str, finding: Finding, reminders: Collection[str] | None = None) -> str:
    """Return the message of a finding. ``reminders`` are the methods that have some, if that is known."""
    is_reminder = finding.method and (reminders is None or finding.method in reminders)
    place = ""
    if is_reminder:
        place = f", a reminder's {finding.path}"
    elif finding.path != actor_type:
        place = f", {finding.path}"
    return f"{actor_type}{place}: {RULES[finding.rule].change}: {finding.example}. Remedy: {finding.remedy}"


@dataclass(frozen=True, slots=True)
class History:
    """The schemas of one type.

    Attributes:
        entries: The schemas, in the order of their first use.
        started: The digest of the schema with which a node has started last.
        epoch: A counter of the changes of ``started``. A migration is void if it changes.
        approved: The codes that an operator has accepted, and that no node has used yet.
        steps: The requirements on the conversion from each earlier version.
        contained: For each version, the latest versions of the other actor classes' states that it was deployed with.
    """

    entries: tuple[Entry, ...] = ()
    started: str = ""
    epoch: int = 0
    approved: tuple[str, ...] = ()
    steps: Mapping[int, UpgradeStep] = field(default_factory=dict)
    contained: Mapping[int, Mapping[str, int]] = field(default_factory=dict)

    @property
    def previous(self) -> ActorSchema | None:
        """The schema of the last deployment."""
        schemas = [one.schema for one in self.entries]
        return next((one for one in reversed(schemas) if digest(one) == self.started), schemas[-1] if schemas else None)

    @property
    def stored(self) -> list[ActorSchema]:
        """The schemas in which state may be stored."""
        return [one.schema for one in self.entries if _MIGRATED not in one.accepted]

    def has(self, schema: ActorSchema) -> bool:
        """Return whether a schema is recorded."""
        return any(one.schema == schema for one in self.entries)

    def has_state(self, schema: ActorSchema) -> bool:
        """Return whether a schema with the same version and form of the state is recorded."""
        return any(state_part(one.schema) == state_part(schema) for one in self.entries)

    def last_schema(self, version: int) -> ActorSchema | None:
        """Return the last schema that was deployed with a version, or None if that version is not recorded."""
        schemas = [*(one.schema for one in self.entries), self.previous]
        return next((one for one in reversed(schemas) if one is not None and one["version"] == version), None)

    def earlier(self, schema: ActorSchema) -> int:
        """Return the number of forms of the state other than that of ``schema``."""
        return len({digest(state_part(one)) for one in self.stored} - {digest(state_part(schema))})

    def newer_fields(self, schema: ActorSchema) -> dict[str, set[str]]:
        """Return the stored fields that ``schema`` lacks and a schema of later first use has, by its own classes.

        A field that only earlier schemas have was removed on purpose.
        """
        schemas = [one.schema for one in self.entries]
        later = schemas[schemas.index(schema) + 1 :] if schema in schemas else []
        found: dict[str, set[str]] = {}
        for newer in later:
            for change in state_changes(newer, schema):
                if change.rule == "removed":
                    owner, name = change.field
                    found.setdefault(owner, set()).add(name)
        return found

    def findings(self, schema: ActorSchema) -> list[Finding]:
        """Return the errors and warnings of a schema against all recorded ones, except the accepted ones."""
        found = (one for findings in self._by_entry(schema) for one in findings)
        return list(dict.fromkeys(one._replace(field=("", "")) for one in found))

    def _by_entry(self, schema: ActorSchema) -> list[list[Finding]]:
        """Return the findings against each entry."""
        comparison = _HistoryRules(self, schema)
        return [comparison.against(index) for index in range(len(self.entries))]

    def approving(self, code: str) -> History:
        """Return the history with an operator's approval."""
        return replace(self, approved=(*(one for one in self.approved if one != code), code)[-_MAX_APPROVED:])

    def accepting(self, schema: ActorSchema, findings: Collection[Finding]) -> History:
        """Accept some findings, also for later schemas, but only against the present entries."""
        keys = set(map(_key, findings))
        entries = tuple(
            entry._replace(accepted=(*entry.accepted, *sorted(keys.intersection(map(_key, found)))))
            for entry, found in zip(self.entries, self._by_entry(schema), strict=True)
        )
        return replace(self, entries=entries, approved=tuple(one for one in self.approved if one != code_of(findings)))

    def accepting_failures(self, findings: Collection[Finding]) -> History:
        """Record that no state in the present schemas is affected by some findings."""
        keys = sorted(set(map(_key, findings)))
        return replace(self, entries=tuple(Entry(schema, (*accepted, *keys)) for schema, accepted in self.entries))

    def has_accepted(self, finding: Finding) -> bool:
        """Return whether a finding about the state is accepted for the oldest schema."""
        return not finding.method and any(_key(finding) in one.accepted for one in self.entries[:1])

    def without_conflicts(self, schema: ActorSchema) -> History:
        """Drop the schemas against which ``schema`` has errors. That is right if nothing is stored."""
        pairs = zip(self.entries, self._by_entry(schema), strict=True)
        return replace(self, entries=tuple(entry for entry, found in pairs if not errors_in(found)))

    def starting(self, schema: ActorSchema) -> History:
        """Return the history after a node has started with a schema, whose new values no acceptance covers."""
        if self.has(schema) and self.started == digest(schema):
            return self
        entries = [Entry(schema) if one.schema == schema else one for one in self.entries]
        if not self.has(schema):
            entries.append(Entry(schema))
        return replace(self, entries=tuple(entries), started=digest(schema), epoch=self.epoch + 1)

    def containing(self, version: int, states: Mapping[str, int]) -> History:
        """Return the history after a ``version`` has started with other classes' ``states`` in its own."""
        if not states:
            return self
        recorded = dict(self.contained.get(version, {}))
        for name, current in states.items():
            recorded[name] = max(current, recorded.get(name, 0))
        return replace(self, contained={**self.contained, version: recorded})

    def migrated(self, schema: ActorSchema, *, has_unknown: bool, methods: Collection[str] | None) -> History:
        """Retire the schemas that no longer matter once all state has been rewritten in ``schema``.

        A migration keeps unknown fields, if it ``has_unknown``, and the arguments of the reminders of ``methods``; None
        stands for any method. The schemas that describe those stay.
        """

        def matters(one: Finding) -> bool:
            if one.method:
                return one.verdict is not Verdict.SAFE and (methods is None or one.method in methods)
            return has_unknown and one.rule == "removed"

        same = {"version": schema["version"]}  # a step may have left a removed field in place
        kept = (
            one if one.schema == schema or _MIGRATED in one.accepted else Entry(one.schema, (*one.accepted, _MIGRATED))
            for one in self.entries
            if one.schema == schema or any(map(matters, compare(one.schema | same, schema)))
        )
        return replace(self, entries=tuple(sorted(kept, key=lambda one: one.schema == schema)), started=digest(schema))

    def without_redundant(self, *, keeps_states: bool = False) -> History:
        """Drop each schema to which a later one has only added, except the one that was started last.

        With ``keeps_states``, one stays if its state lacks a later field, which the rule "replaced" must know.
        """

        def supersedes(later: ActorSchema, schema: ActorSchema) -> bool:
            return _extends(later, schema) and (not keeps_states or state_part(later) == state_part(schema))

        entries = tuple(
            one
            for index, one in enumerate(self.entries)
            if digest(one.schema) == self.started
            or not any(supersedes(later.schema, one.schema) for later in self.entries[index + 1 :])
        )
        return replace(self, entries=entries)

    def fitted(self) -> tuple[History, int]:
        """Return a history that fits a record, and the number of schemas that it has lost although they matter."""
        history = self if _fits(self) else self.without_redundant()
        lost = 0
        while history.entries and not _fits(history):
            history = replace(history, entries=history.entries[1:])
            lost += 1
        return history, lost

    def encode(self) -> bytes:
        """Return the data of the record."""
        schemas = [one.to_json() for one in self.entries]
        fields: dict[str, Any] = {
            "schemas": schemas,
            "started": self.started,
            "epoch": self.epoch,
            "approved": self.approved,
        }
        if self.contained:
            fields["contained"] = self.contained
        steps = self.step_fields()
        return json.dumps({"format": FORMAT, **fields, **steps}, separators=(",", ":")).encode()

    def step_fields(self) -> dict[str, Any]:
        """Return the field ``steps``, unless it is empty."""
        steps = {str(version): one.to_json() for version, one in self.steps.items()}
        return {"steps": steps} if steps else {}


class _HistoryRules:
    """Compares a new schema with all entries of a history.

    :func:`compare` sees only two schemas, but some rules need the order of deployments. With the entries ``{a}`` and
    ``{}``, the new schema ``{b}`` looks like a rename when compared with the first. It is none, because ``a`` was
    removed before ``b`` was added. Each method here is one such rule.
    """

    def __init__(self, history: History, schema: ActorSchema) -> None:
        entries = history.entries
        self._entries = entries
        self._changes = [[] if one.schema == schema else compare(one.schema, schema) for one in entries]
        previous = history.previous
        self._running = [index for index, one in enumerate(entries) if one.schema is previous]
        """The index of the last deployment's entry, in a list that is empty if there are no entries."""
        self._has_schema = history.has(schema)
        self._has_state = history.has_state(schema)

    def against(self, index: int) -> list[Finding]:
        """Return the findings against one entry that are neither safe nor accepted."""
        found = [one for one in self._changes[index] if self._applies(one, index)]
        found += self._gradual_renames(index)
        found += self._returning_fields(index)
        accepted = self._entries[index].accepted
        return [one for one in found if one.verdict is not Verdict.SAFE and _key(one) not in accepted]

    def _is_rollback(self, finding: Finding) -> bool:
        """Return whether the part of the new schema that a finding concerns has been deployed before."""
        return self._has_schema if finding.method else self._has_state

    def _applies(self, finding: Finding, index: int) -> bool:
        """Return whether a difference from one entry still matters, given the other entries."""
        # A removal and an addition are a rename only if this deployment makes both. A rollback is none.
        if finding.rule in _OF_ONE_DEPLOYMENT and (index not in self._running or self._is_rollback(finding)):
            return False
        # After a migration no state has this schema, but a reminder's arguments may.
        return _MIGRATED not in self._entries[index].accepted or bool(finding.method)

    def _gradual_renames(self, index: int) -> list[Finding]:
        """Return an error for each field that this deployment removes, after an earlier one added its successor.

        Actors that have been idle since the entry at ``index`` have only the old field.
        """
        if index in self._running or self._has_state or _MIGRATED in self._entries[index].accepted:
            return []
        removed_now = {one.path for each in self._running for one in self._changes[each] if one.rule == "removed"}
        renames = [one for one in self._changes[index] if one.target and one.path in removed_now]
        return [one._replace(rule="replaced", is_alike=False) for one in renames]

    def _returning_fields(self, index: int) -> list[Finding]:
        """Return a finding for each field of an entry that was removed later, and that the new schema adds again."""
        newest = len(self._entries) - 1
        added = self._added_since(newest)
        if not added:
            return []
        # After a rollback, the running schema is not the newest entry. Both must lack the field.
        added_to_running = [self._added_since(each) for each in self._running]
        found = []
        for one in compare(self._entries[index].schema, self._entries[newest].schema):
            key = (one.method, one.field)
            if one.rule == "removed" and key in added and all(key in fields for fields in added_to_running):
                rule = "restored" if self._is_rollback(one) else "reused"
                example = "the values that were stored before its removal come back"
                found.append(added[key]._replace(rule=rule, example=example))
        return found

    def _added_since(self, index: int) -> dict[tuple[str, tuple[str, str]], Finding]:
        """Return the fields that the new schema has and an entry lacks, by their method and their identity."""
        return {(one.method, one.field): one for one in self._changes[index] if one.rule == "added"}


def read_steps(stored: Mapping[str, Any]) -> dict[int, UpgradeStep]:
    """Return the steps of a parsed history."""
    steps = {}
    for version, one in stored.get("steps", {}).items():
        suspects = one["suspects"] if _WHOLE in one["converts"] else ()
        steps[int(version)] = UpgradeStep(tuple(map(str, suspects)))
    return steps


def _read_contained(stored: Mapping[str, Any]) -> dict[int, dict[str, int]]:
    return {
        int(version): {name: int(its_version) for name, its_version in states.items()}
        for version, states in stored.get("contained", {}).items()
    }


def _fits(history: History) -> bool:
    return len(history.entries) <= MAX_SCHEMAS and len(history.encode()) <= MAX_BYTES


def decode_history(data: bytes) -> History:
    """Parse a record. Raises :class:`ValueError`."""
    try:
        stored = read_json(data)
        if stored["format"] == FORMAT:
            entries = tuple(read_entry(one["shape"], one["accepted"]) for one in stored["schemas"])
            return History(
                entries,
                str(stored["started"]),
                int(stored["epoch"]),
                tuple(stored["approved"]),
                read_steps(stored),
                _read_contained(stored),
            )
    except (ValueError, TypeError, KeyError, AttributeError, RecursionError):
        raise ValueError("it is damaged") from None
    raise ValueError(f"it has format {stored['format']!r:.20}, and this release reads only {FORMAT}")


def read_entry(schema: Any, accepted: Any) -> Entry:
    """Return an entry from parsed JSON. Raises :class:`ValueError` unless it is well-formed."""
    try:
        state_part(schema)
        check_form(schema)
        if type(schema["version"]) is int:
            return Entry(schema, tuple(map(str, accepted)))
    except (ValueError, TypeError, LookupError, AttributeError, RecursionError):
        pass
    raise ValueError("a schema is incomplete or malformed")


def _extends(new: Any, old: Any, depth: int = 0) -> bool:
    """Return whether a schema differs from another only by further classes, fields, members, methods or parameters."""
    if depth < _NAMED_LEVELS and isinstance(old, dict) and isinstance(new, dict):
        return all(name in new and _extends(new[name], one, depth + 1) for name, one in old.items())
    return bool(new == old)
