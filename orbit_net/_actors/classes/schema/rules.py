"""Compares two schemas, to find what happens to values that were stored in one and are read in the other. No I/O.

Some problems depend on the order of several deployments, which two schemas alone do not show. :mod:`.history` handles
those: it checks the rules "replaced", "restored" and "reused" of :data:`RULES`.

:mod:`.history` also discards false renames. Suppose that one deployment removes the field ``a``, and a later one adds
``b``. Comparing the first schema with the last, this module may report that ``a`` was renamed to ``b``. The history
shows that the two changes were separate.
"""

from __future__ import annotations

import json
from enum import Enum
from typing import TYPE_CHECKING, Any, Final, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Iterator

    from orbit_net._actors.classes.schema.schemas import ActorSchema


class Verdict(Enum):
    """The effect of a change on the start of a node. After a failure it starts, but ``state check`` fails."""

    SAFE = "starts"
    WARNING = "warns"
    FAILURE = "fails"
    ERROR = "stops"


class Rule(NamedTuple):
    """A kind of change. docs/actors/changing.md has the table of all."""

    verdict: Verdict
    change: str
    remedy: str


_CONVERT: Final = "raise schema_version and convert the values in an upgrade step"
_KEEP_NAME: Final = 'keep the stored name with Annotated[T, stored_as("old")]'
_KEEP_TYPE: Final = (
    'if it was renamed, decorate the class with @stored_as("old"); '
    "if its state is no longer needed, delete its actors, and its entry in a schema file"
)
_ERROR, _FAILURE, _WARNING = Verdict.ERROR, Verdict.FAILURE, Verdict.WARNING

RULES: Final = {
    "added": Rule(Verdict.SAFE, "a field with a default is added", "nothing"),
    "widened": Rule(Verdict.SAFE, "a number gets a wider type", "nothing"),
    "removed": Rule(_WARNING, "a field is removed", f"if another field replaces it, {_CONVERT}"),
    "restored": Rule(_WARNING, "a rollback restores a removed field", "if it has a new meaning, give it a new name"),
    "parameter": Rule(
        _WARNING, "a reminder's parameter gets another name", "if it has a new meaning, add another method instead"
    ),
    "trusted": Rule(
        _WARNING,
        "schema_version is raised, for a change that would stop the node",
        "none, if an upgrade step converts this value",
    ),
    "caller": Rule(
        _WARNING,
        "a call from the previous release breaks",
        "keep this method as it was until its callers are upgraded, and add another",
    ),
    "rollback": Rule(
        _WARNING,
        "the previous release cannot read what this one may save",
        "make a backup, since a rollback then needs a restore; on OrbitNodes, also stop the old nodes first",
    ),
    "removed-type": Rule(_WARNING, "an actor class is removed", _KEEP_TYPE),
    "renamed-type": Rule(_FAILURE, "an actor class is removed, and another is new", _KEEP_TYPE),
    "required": Rule(_FAILURE, "a field or parameter without a default is added", "give it a default"),
    "unreadable": Rule(_FAILURE, "a type, union or enum no longer reads some stored values", _CONVERT),
    "method": Rule(
        _FAILURE, "a reminder's method, or its last parameter, is removed", "keep it while reminders use it"
    ),
    "newer": Rule(_FAILURE, "schema_version is lowered", "deploy the newer code again"),
    "step": Rule(
        _FAILURE,
        "an upgrade step lacks a conversion",
        "convert or remove it in the step for that version, and keep the step until 'orbit-net state migrate' is done",
    ),
    "renamed": Rule(
        _ERROR,
        "a field is removed, and another is added",
        f"if they are unrelated, deploy the removal first; otherwise {_CONVERT}",
    ),
    "replaced": Rule(
        _ERROR,
        "a field is removed, and idle actors lack a later one that could hold its values",
        f"if they are unrelated, raise schema_version and remove the field in an upgrade step; otherwise {_CONVERT}",
    ),
    "renamed-proto": Rule(
        _ERROR, "a protobuf field gets another name", 'keep the stored name with the option json_name = "old"'
    ),
    "reused": Rule(_ERROR, "the name of a removed field is used again", "give the new field another name"),
    "shifted": Rule(
        _ERROR,
        "a position of a NamedTuple, or of a method's arguments, gets another field",
        f"add fields only at the end; to rename one of a NamedTuple, {_KEEP_NAME}",
    ),
    "enum": Rule(
        _ERROR,
        "a stored enum value gets another member",
        "give each member its old value; to rename one, keep its old name as an alias",
    ),
    "retyped": Rule(_ERROR, "a new type reads the stored values as something else", _CONVERT),
    "union": Rule(
        _ERROR,
        "another member of a union reads the stored values",
        f"add members only at the end, or {_CONVERT}",
    ),
    "copied": Rule(
        _ERROR,
        "the state contains that of another class, whose schema_version is raised",
        "raise the schema_version of this class too, and convert its copies in an upgrade step",
    ),
}


class Finding(NamedTuple):
    """One change.

    Attributes:
        rule: A key of :data:`RULES`.
        path: The value concerned, such as ``state.lines[].price`` or ``pay(amount)``.
        example: What happens to a stored value. Do not reword one: the first three fields are hashed into the codes of
            ``state accept``, and into the stored acceptances. A change would make an accepted finding stop a node.
        method: The method, if it concerns only the arguments of reminders.
        field: For an added field, its old class and its name; for a removed one, its new class and its name.
        target: For a renamed field, its new path.
        is_alike: Whether a renamed field keeps its class and its type.
        needs_name: Whether stored objects without a class name would be read as another class.
    """

    rule: str
    path: str
    example: str
    method: str = ""
    field: tuple[str, str] = ("", "")
    target: str = ""
    is_alike: bool = False
    needs_name: bool = False

    @property
    def remedy(self) -> str:
        """The remedy of its rule, as far as that applies to it."""
        remedy = RULES[self.rule].remedy
        if self.method and ("upgrade step" in remedy or self.rule == "shifted"):
            remedy = "keep this method as it was, and add another"
        if self.is_alike:
            remedy = f"if only its name changes, and not its unit or meaning, {_KEEP_NAME}; {remedy}"
        name = self.path if self.rule.endswith("-type") else self.path.rpartition(".")[2]
        return remedy.replace('"old"', json.dumps(name))

    @property
    def verdict(self) -> Verdict:
        """The verdict of its rule."""
        return RULES[self.rule].verdict


def compare(old: ActorSchema, new: ActorSchema) -> list[Finding]:
    """Return the changes that concern values which were stored as ``old`` and are read as ``new``.

    A raised version leaves errors to the upgrade steps, except for reminders, which those do not see.
    """
    found: list[Finding] = []
    if old["version"] > new["version"]:
        found.append(Finding("newer", "state", f"each actor that was saved with version {old['version']} fails"))
    else:
        found += state_changes(old, new)
        if old["version"] < new["version"]:
            found = [one._replace(rule="trusted", is_alike=False) for one in found if one.verdict is _ERROR]
    for method, parameters in sorted(old["methods"].items()):
        if method in new["methods"]:
            comparison = _Comparison(old, new)
            changes = [*comparison.arguments(parameters, new["methods"][method], method), *comparison.renames()]
        else:
            changes = [Finding("method", f"{method}()", "a reminder that calls it fails")]
        found += [one._replace(method=method) for one in changes]
    return list(dict.fromkeys(found))


def compare_types(old: ActorSchema, new: ActorSchema, before: Any, after: Any, path: str) -> list[Finding]:
    """Return the changes between two types, whose classes are in ``old`` and ``new``."""
    comparison = _Comparison(old, new)
    return [*comparison.types(before, after, path), *comparison.renames()]


def state_changes(old: ActorSchema, new: ActorSchema) -> list[Finding]:
    """Return the changes between the state types of two schemas."""
    return compare_types(old, new, old["state"], new["state"], "state")


def check_form(schema: ActorSchema) -> None:
    """Visit all parts of a schema, so that a malformed one raises here and not in :func:`compare`."""
    comparison = _Comparison(schema, schema)
    list(comparison.types(schema["state"], schema["state"], ""))
    for parameters in schema["methods"].values():
        list(comparison.arguments(parameters, parameters, ""))


_NUMBERS: Final = ("int", "float", "timedelta")
_TEXTS: Final = ("str", "bytes", "Decimal", "UUID", "datetime", "date", "time")
_READERS: Final = {
    "int": ("float", "Decimal", "timedelta"),
    "float": ("Decimal", "timedelta"),
    "timedelta": ("float", "Decimal"),
    "str": _TEXTS,
    "bytes": _TEXTS,
    "Decimal": _TEXTS,
    "UUID": ("str",),
    "datetime": ("str",),
    "date": ("str", "datetime"),
    "time": ("str",),
}
"""For each scalar, the other scalars that read some of its JSON."""
_WIDER: Final = (("int", "float"), ("int", "Decimal"), ("float", "Decimal"))
_SAMPLES: Final = {
    "int": "5",
    "float": "1.5",
    "timedelta": "90.0",
    "bool": "true",
    "None": "null",
    "str": '"1234"',
    "bytes": '"YWJj"',
    "Decimal": '"1.50"',
    "date": '"2026-01-02"',
    "datetime": '"2026-01-02T09:00:00"',
}
_PROTO: Final = ("proto", "google.protobuf.")
_ARRAYS: Final = ("list", "set", "tuple", "NamedTuple")
_OBJECTS: Final = ("dict", "dataclass", "TypedDict", "message")
_TAGGED: Final = ("dataclass", "NamedTuple", "message")
_CONSTANTS: Final = ("enum", "literal")


class _Type(NamedTuple):
    """A type that is no union. ``body`` is the description of a class, or the arguments of a container."""

    kind: str
    name: str
    body: Any = None

    @property
    def fields(self) -> dict[str, Any]:
        fields: dict[str, Any] = self.body["fields"]
        return fields

    @property
    def values(self) -> list[Any]:
        return list(self.body if self.kind == "literal" else self.body["members"].values())

    @property
    def is_proto(self) -> bool:
        return self.kind.startswith(_PROTO)


def _members(described: Any, schema: ActorSchema) -> list[_Type]:
    """Return the members of a union, or the one type."""
    if isinstance(described, str):
        if described not in (*_NUMBERS, *_TEXTS, "None", "bool", "Any") and not described.startswith(_PROTO):
            raise ValueError(f"unknown type {described!r}")
        return [_Type(described, described.removeprefix("proto."))]
    [(kind, body)] = described.items()
    if kind == "union":
        return [member for one in body for member in _members(one, schema)]
    if kind == "class":
        found = schema["classes"][body]
        return [_Type(found["kind"], found.get("name", body), found)]
    if kind == "literal":
        return [_Type(kind, f"Literal{body}", body)]
    parts = (_names(_members(one, schema)) for one in (body if isinstance(body, list) else [body]))
    return [_Type(kind, f"{kind}[{', '.join(parts)}]", body)]


def _names(members: list[_Type]) -> str:
    return " | ".join(one.name for one in members)


def _may_read(old: _Type, new: _Type) -> bool:
    """Return whether ``new`` accepts some JSON of ``old``, judging only by the outermost level."""
    if old.kind in _CONSTANTS and new.kind in _CONSTANTS:
        is_open = new.kind == "enum" and "open" in new.body
        return is_open or any(value in new.values for value in old.values)
    if old.kind == new.kind or "Any" in (old.kind, new.kind):
        return True
    if old.kind in _CONSTANTS:
        return any(_may_read(_scalar(value), new) for value in old.values)
    if new.kind in _CONSTANTS:
        family = _TEXTS if old.kind in _TEXTS else (*_NUMBERS, "bool") if new.kind == "enum" else (old.kind,)
        return old.kind in family and any(_scalar(value).kind in family for value in new.values)
    is_alike = any(old.kind in family and new.kind in family for family in (_ARRAYS, _OBJECTS))
    return is_alike or new.kind in _READERS.get(old.kind, ()) or old.is_proto or new.is_proto


def _scalar(value: Any) -> _Type:
    name = "None" if value is None else type(value).__name__
    return _Type(name, name)


def _in_order(fields: dict[str, Any]) -> list[tuple[str, Any]]:
    return sorted(fields.items(), key=lambda item: item[1]["position"])


def _items(one: _Type) -> list[tuple[str, Any]]:
    """Return the fields of a tuple in order. Those of a plain tuple have no names."""
    return (
        [("", {"type": item, "required": True}) for item in one.body] if one.kind == "tuple" else _in_order(one.fields)
    )


def _fits(old: _Type, new: _Type) -> bool:
    """Return whether an untagged value has all required fields of a class of its kind."""
    if new.kind == "NamedTuple":
        return sum("required" in one for one in new.fields.values()) <= len(old.fields)
    return all(name in old.fields for name, one in new.fields.items() if "required" in one)


def _is_exact(old: _Type, new: _Type) -> bool:
    return len(old.fields) == len(new.fields) if new.kind == "NamedTuple" else old.fields.keys() == new.fields.keys()


def _unreadable(old: str, new: str, path: str) -> Finding:
    return Finding("unreadable", path, f"an actor with a stored {old} fails if that is no valid {new}")


def _retyped(old: _Type, new: _Type, path: str) -> Finding:
    if new.kind == "set":
        return Finding("retyped", path, f"a stored {old.name} would lose its order and duplicates as a {new.name}")
    sample = f", such as {_SAMPLES[old.kind]}," if old.kind in _SAMPLES else ""
    return Finding("retyped", path, f"a stored {old.name}{sample} would be read as {new.name}")


class _Change(NamedTuple):
    """A field that a class has lost or gained."""

    owner: str
    name: str
    field: dict[str, Any]


def _rename(rule: str, lost: _Change, gained: _Change) -> Finding:
    target = f"{gained.owner}.{gained.name}"
    example = f"its stored values would be hidden, and {target} would be the default"
    is_alike = lost.owner == gained.owner and lost.field["type"] == gained.field["type"] and "number" not in lost.field
    return Finding(rule, f"{lost.owner}.{lost.name}", example, target=target, is_alike=is_alike)


class _Comparison:
    """Walks two schemas in step. Each pair of classes is visited once, which ends the walk of a recursive type."""

    def __init__(self, old: ActorSchema, new: ActorSchema) -> None:
        self._old, self._new = old, new
        self._seen: set[tuple[int, int]] = set()
        self._lost: list[_Change] = []
        self._gained: list[_Change] = []

    def types(self, old: Any, new: Any, path: str, *, tagged: bool = False) -> Iterator[Finding]:
        """Compare two types. With ``tagged``, the old one is inside a union, so its classes have stored their names."""
        olds, news = _members(old, self._old), _members(new, self._new)
        tagged = tagged or sum(one.kind != "None" for one in olds) > 1
        for index, member in enumerate(olds):
            has_tag = tagged and member.kind in _TAGGED
            readers = [one for one in news if _may_read(member, one) or one[:2] == member[:2]]
            if has_tag:
                readers = [one for one in readers if one.kind not in _TAGGED or one.name == member.name]
            if not readers:
                yield _unreadable(member.name, _names(news), path)
                continue
            own = self._own(member, readers, tagged=tagged)
            yield from self._pair(member, own, path, tagged=tagged)
            if not (has_tag and own.kind in _TAGGED):
                # A member that came first before has not taken these values: a save checks that.
                earlier = [one[:2] for one in olds[:index]]
                for other in readers:
                    if other is not own and other[:2] not in earlier:
                        yield from self._rival(member, own, other, readers.index(other) < readers.index(own), path)

    def _own(self, old: _Type, readers: list[_Type], *, tagged: bool) -> _Type:
        """Return the member of a union that is meant to read a type."""
        same = [one for one in readers if one[:2] == old[:2]] or readers
        if len(same) == 1:
            return same[0]
        return min(same, key=lambda one: (one.kind != old.kind, len(self._trial(old, one, tagged=tagged))))

    def _trial(self, old: _Type, new: _Type, *, tagged: bool = False) -> list[Finding]:
        trial = _Comparison(self._old, self._new)
        trial._seen = set(self._seen)
        return [
            one for one in (*trial._pair(old, new, "", tagged=tagged), *trial.likely_renames()) if one.rule != "widened"
        ]

    def _rival(self, old: _Type, own: _Type, other: _Type, is_first: bool, path: str) -> Iterator[Finding]:
        """Check whether another member of a union takes the untagged values that are meant for ``own``."""
        are_classes = old.kind == own.kind == other.kind and old.kind in ("dataclass", "NamedTuple")
        if are_classes:
            if not _fits(old, other):
                return
            is_named = own.name == old.name and _fits(old, own)
            if is_named and _is_exact(old, own) and not _is_exact(old, other):
                return
            has_all = is_named and old.fields.keys() <= own.fields.keys()
            if has_all and _is_exact(old, own) == _is_exact(old, other):
                yield Finding("unreadable", path, f"an actor with a stored {old.name} fails if {other.name} fits too")
                return
        elif not is_first or (old.kind == own.kind == "int" and other.kind in ("float", "Decimal")):
            return
        elif old.kind == other.kind in ("list", "set", "tuple", "dict"):
            findings = self._trial(old, other)
            if all(one.verdict is not _ERROR for one in findings):
                return
        yield Finding("union", path, f"a stored {old.name} would be read as {other.name}", needs_name=are_classes)

    def _pair(self, old: _Type, new: _Type, path: str, *, tagged: bool) -> Iterator[Finding]:
        if isinstance(old.body, dict) and "kind" in old.body:
            if (key := (id(old.body), id(new.body or new.kind))) in self._seen:
                return
            self._seen.add(key)
        if old.is_proto or new.is_proto:
            yield from self._proto(old, new, path)
        elif old.kind == "Any":
            yield from () if new.kind == "Any" else [_unreadable("value", new.name, path)]
        elif old.kind in _CONSTANTS or new.kind in _CONSTANTS:
            yield from self._constants(old, new, path)
        elif old.kind in _ARRAYS:
            yield from self._array(old, new, path, tagged=tagged)
        elif old.kind in _OBJECTS:
            yield from self._object(old, new, path, tagged=tagged)
        elif (old.kind, new.kind) in _WIDER:
            yield _retyped(old, new, path)._replace(rule="widened")
        elif old.kind != new.kind:
            is_json = old.kind in ("None", "bool", "int", "float", "str")
            if not (is_json and new.kind == "Any"):
                yield _retyped(old, new, path)

    # --- enums -----------------------------------------------------------------------------------

    def _constants(self, old: _Type, new: _Type, path: str) -> Iterator[Finding]:
        if old.kind == new.kind == "enum":
            yield from _enums(old, new, path)
        elif any(one.kind == "enum" and any(type(value) is not str for value in one.values) for one in (old, new)):
            yield _retyped(old, new, path)  # a number does not show which member it means
        elif old.kind not in _CONSTANTS:
            is_plain = any(_scalar(value).kind == old.kind for value in new.values)
            yield _unreadable(old.name, new.name, path) if is_plain else _retyped(old, new, path)
        elif new.kind in _CONSTANTS:
            yield from (_unreadable(repr(one), new.name, path) for one in old.values if one not in new.values)
        else:
            for scalar in dict.fromkeys(map(_scalar, old.values)):
                if _may_read(scalar, new):
                    yield from self._pair(scalar, new, path, tagged=False)
                else:
                    yield _unreadable(scalar.name, new.name, path)

    # --- arrays ----------------------------------------------------------------------------------

    def _array(self, old: _Type, new: _Type, path: str, *, tagged: bool) -> Iterator[Finding]:
        is_uniform = old.kind in ("list", "set")
        if new.kind == "Any":
            if old.kind == "list":
                yield from self.types(old.body, "Any", f"{path}[]", tagged=tagged)
            else:
                yield _retyped(old, new, path)
        elif (new.kind == "set" and old.kind != "set") or (old.kind == "set" and new.kind not in ("list", "set")):
            yield _retyped(old, new, path)
        elif new.kind in ("list", "set"):
            for item in [old.body] if is_uniform else [field["type"] for _, field in _items(old)]:
                yield from self.types(item, new.body, f"{path}[]", tagged=tagged)
        elif is_uniform:
            yield _unreadable(old.name, new.name, path)
            for _, field in _items(new):
                yield from self.types(old.body, field["type"], f"{path}[]", tagged=tagged)
        elif new.kind == "tuple" and len(_items(old)) != len(new.body):
            yield _unreadable(old.name, new.name, path)
        else:
            olds, news = _items(old), _items(new)
            yield from self._positions(olds, news, f"{path}.{{}}", tagged=tagged and old.kind == "tuple")
            for name, _ in olds[len(news) :]:
                place = f"{path}.{name or len(news)}"
                yield Finding("removed", place, "its stored values are kept, but not read", field=(new.name, name))

    def arguments(self, old: dict[str, Any], new: dict[str, Any], method: str) -> Iterator[Finding]:
        """Compare the parameters of a method."""
        olds, news = _in_order(old), _in_order(new)
        if news and "repeated" in news[-1][1]:
            news += news[-1:] * (len(olds) - len(news))
        if olds and "repeated" in olds[-1][1]:
            olds += olds[-1:] * (len(news) - len(olds))
        if len(olds) > len(news):
            yield Finding("method", f"{method}({olds[-1][0]})", "a reminder that passes it fails")
        if len(olds) <= len(news) or "required" not in olds[len(news)][1]:
            yield from self._positions(olds, news, f"{method}({{}})", tagged=False, may_rename=True)

    def _positions(
        self,
        olds: list[tuple[str, Any]],
        news: list[tuple[str, Any]],
        path: str,
        *,
        tagged: bool,
        may_rename: bool = False,
    ) -> Iterator[Finding]:
        """Compare the fields of two arrays. ``path`` has ``{}`` for the name of a field."""

        def place(name: object) -> str:
            return str(name).join(path.rsplit("{}", 1))

        if missing := [name for name, field in news[len(olds) :] if "required" in field]:
            yield Finding("required", place(missing[0]), "each stored value is too short, and fails")
            return
        pairs = list(zip(olds, news, strict=False))
        for index, ((name, field), (_, other)) in enumerate(pairs):
            before, after = _members(field["type"], self._old), _members(other["type"], self._new)
            is_always_stored = not may_rename or "required" in field
            if is_always_stored and not any(_may_read(one, reader) for one in before for reader in after):
                yield _unreadable(_names(before), _names(after), place(name or index))
                return  # every stored value fails, so none is misread
        for index, ((name, field), (new_name, other)) in enumerate(pairs):
            has_moved = name in dict(news) or new_name in dict(olds)
            if name and new_name and name != new_name and (has_moved or not may_rename):
                yield Finding("shifted", place(name), f"a stored {name} would be read as {new_name}")
                continue
            if name and new_name and name != new_name:
                yield Finding("parameter", place(name), f"a stored {name} is passed as {new_name}")
            yield from self.types(field["type"], other["type"], place(name or index), tagged=tagged)

    # --- objects ---------------------------------------------------------------------------------

    def _object(self, old: _Type, new: _Type, path: str, *, tagged: bool) -> Iterator[Finding]:
        if old.kind in ("dict", "TypedDict") and new.kind in ("dict", "Any"):
            key, value = new.body or ("str", "Any")
            old_key = old.body[0] if old.kind == "dict" else "str"
            yield from self._keys(old_key, key, f"{path}[key]")
            for one in [old.body[1]] if old.kind == "dict" else [field["type"] for field in old.fields.values()]:
                yield from self.types(one, value, f"{path}[]", tagged=tagged)
        elif {old.kind, new.kind} <= {"dataclass", "TypedDict"} or old.kind == new.kind:
            yield from self._fields(old, new, path)
        else:
            yield _retyped(old, new, path)

    def _keys(self, old: Any, new: Any, path: str) -> Iterator[Finding]:
        """Every key is stored as a string, so more types read it than would read the value."""
        yield from self.types(old, new, path)
        news = _members(new, self._new)
        for member in _members(old, self._old):
            if not any(_may_read(member, one) for one in news):
                for one in news:
                    if (member.kind in _TEXTS or one.kind in _TEXTS) and {member.kind, one.kind} & {"str", "Decimal"}:
                        yield _retyped(member, one, path)

    def _fields(self, old: _Type, new: _Type, path: str) -> Iterator[Finding]:
        for name in sorted(old.fields.keys() | new.fields.keys()):
            before, after, place = old.fields.get(name), new.fields.get(name), f"{path}.{name}"
            if after is None:
                self._lost.append(_Change(path, name, old.fields[name]))
                yield Finding("removed", place, "its stored values are kept, but not read", field=(new.name, name))
            elif "required" in after and (before is None or (old.kind == "TypedDict" and "required" not in before)):
                yield Finding("required", place, "each actor that was saved without it fails")
            elif before is None:
                self._gained.append(_Change(path, name, after))
                yield Finding("added", place, "stored actors get its default", field=(old.name, name))
            if before is not None and after is not None:
                yield from self.types(before["type"], after["type"], place)
                if old.kind == "message":
                    yield from _proto_field(old, new, name, place)

    def renames(self) -> Iterator[Finding]:
        """Match the fields that the walk has found removed with those that it has found added.

        A field without a likely successor matches any that its class has gained, since its type may have changed too.
        """
        for lost in self._lost:
            siblings = (_rename("renamed", lost, gained) for gained in self._gained if gained.owner == lost.owner)
            found = self._likely_rename(lost) or next(siblings, None)
            if found is not None:
                yield found

    def likely_renames(self) -> Iterator[Finding]:
        """Match only the fields whose types, or protobuf numbers, agree."""
        return filter(None, map(self._likely_rename, self._lost))

    def _likely_rename(self, lost: _Change) -> Finding | None:
        for gained in self._gained:
            rule = "renamed"
            if lost.owner != gained.owner:
                is_match = lost.name == gained.name and self._could_hold(lost, gained)
            elif "number" in lost.field:
                rule, is_match = "renamed-proto", lost.field["number"] == gained.field["number"]
            else:
                is_match = self._could_hold(lost, gained)
            if is_match:
                return _rename(rule, lost, gained)
        return None

    def _could_hold(self, lost: _Change, gained: _Change) -> bool:
        olds, news = _contents(lost.field["type"], self._old), _contents(gained.field["type"], self._new)
        for members, name in ((olds, gained.name), (news, lost.name)):  # moved out of a class, or into one
            if any(one.kind in (*_TAGGED, "TypedDict") and name in one.fields for one in members):
                return True
        return any(_may_read(one, other) or _may_read(other, one) for one in olds for other in news)

    # --- protobuf --------------------------------------------------------------------------------

    def _proto(self, old: _Type, new: _Type, path: str) -> Iterator[Finding]:
        if old.kind == new.kind == "proto enum":
            before, after = old.body["members"], new.body["members"]
            # It is stored by name, except that the value 0 is left out.
            zero, new_zero = (next((name for name in one if one[name] == 0), "") for one in (before, after))
            if after.get(zero, 0) != 0 or before.get(new_zero, 0) != 0:
                yield Finding("enum", path, f"a stored {old.name}.{zero} would be read as {new_zero}")
            yield from (_unreadable(f"{old.name}.{name}", new.name, path) for name in before if name not in after)
        elif old.kind != new.kind:
            is_integer, stays_integer = (one.kind.endswith(("32", "64")) for one in (old, new))
            if is_integer and stays_integer:
                if not (old.kind.endswith("32") and new.kind in ("proto.int64", "proto.sint64", "proto.sfixed64")):
                    yield _unreadable(old.name, new.name, path)
            elif not (new.kind == "proto.double" and (is_integer or old.kind == "proto.float")):
                yield _retyped(old, new, path)


def _contents(described: Any, schema: ActorSchema) -> list[_Type]:
    """Return the members of a type except None, with each list, set or dictionary replaced by its items."""
    found = []
    for one in _members(described, schema):
        if one.kind in ("list", "set", "dict"):
            found += _contents(one.body[1] if one.kind == "dict" else one.body, schema)
        elif one.kind != "None":
            found.append(one)
    return found


def _enums(old: _Type, new: _Type, path: str) -> Iterator[Finding]:
    before, after = old.body["members"], new.body["members"]
    for name, value in sorted(before.items()):
        names = [other for other in after if after[other] == value]
        if any(before.get(other) == value for other in names) and after.get(name, value) == value:
            continue
        stored = f"{old.name}.{name}"
        # A string that stays is its own name, unless members have swapped theirs.
        is_renamed = isinstance(value, str) and name not in after and not any(other in before for other in names)
        if names and not is_renamed:
            yield Finding("enum", path, f"a stored {stored} ({value!r}) would be read as {min(names)}")
        elif name in after and "open" in new.body:
            yield Finding("enum", path, f"a stored {stored} ({value!r}) would no longer be read as {name}")
        elif not names:
            yield _unreadable(stored, new.name, path)


def _proto_field(old: _Type, new: _Type, name: str, path: str) -> Iterator[Finding]:
    """Compare a field's presence, since ProtoJSON leaves out a zero without it, and its oneof."""
    before, after = old.fields[name], new.fields[name]
    if ("presence" in before) != ("presence" in after):
        example = "a stored zero would be read as unset" if "presence" in after else "unset would be read as zero"
        yield Finding("retyped", path, example)
    for other, field in sorted(new.fields.items()):
        shares_oneof = other < name and other in old.fields and field.get("oneof", 0) == after.get("oneof")
        if shares_oneof and old.fields[other].get("oneof", 0) != before.get("oneof"):
            yield Finding("retyped", path, f"it is now in a oneof with {other}, so one of the two would be lost")
