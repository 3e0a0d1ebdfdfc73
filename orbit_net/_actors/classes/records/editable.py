"""Converts an actor's state to a form that an operator can view and edit, and validates the edited state. No I/O.

A *tag* records what a value's JSON does not show, such as its class. A stored record keeps the tags apart from the
state, in a tree of the same shape. After an edit, that tree would no longer match the state. So in the editable form,
each value carries its own tag:

- An object whose tag is a class name has that tag in its field ``$type``.
- Any other tagged value is wrapped: ``{"$type": tag, "$value": value}``.
- An object that has a field ``$value`` of its own would look like such a wrapper. So it is wrapped too, as
  ``{"$value": object}``.
- A dictionary whose keys have tags is wrapped as ``{"$keys": {key: tag}, "$value": dictionary}``.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final, NamedTuple

from orbit_net._actors.classes.encoding.attributes import Derived
from orbit_net._actors.classes.encoding.conversion import Mismatch, within
from orbit_net._actors.classes.encoding.state import stored_json
from orbit_net._actors.classes.encoding.tags import (
    INLINE,
    KEYS,
    MEMBER,
    TaggedDict,
    TaggedKey,
    key_tags,
    member_of,
    tag_of,
    tags_of,
    with_tags,
)
from orbit_net._actors.classes.encoding.unknown_fields import UnknownFields
from orbit_net._base.strict_json import read_own_json, write_json, write_unicode_json

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator

    from orbit_net._actors.classes.definition import ActorDefinition
    from orbit_net._actors.classes.encoding.state import StoredState

_VALUE: Final = "$value"
_KEYS: Final = "$keys"


def to_editable(value: Any) -> Any:
    """Return the editable form of a JSON value with tags."""
    if isinstance(value, dict):
        fields = {name: to_editable(one) for name, one in value.items()}
        wrapper: dict[str, Any] = {}
        if member := member_of(value):
            wrapper[INLINE] = member
        elif isinstance(value, TaggedDict):
            fields = {INLINE: value.tag, **fields}
        if keys := key_tags(value):
            wrapper[_KEYS] = keys
        return {**wrapper, _VALUE: fields} if wrapper or _VALUE in fields else fields
    plain = [to_editable(one) for one in value] if isinstance(value, (list, tuple)) else value
    tag = tags_of(()) if isinstance(value, tuple) else tag_of(value)
    return plain if tag is None else {INLINE: tag, _VALUE: plain}


def editable_text(state: StoredState) -> str:
    """Return the JSON of a state's editable form."""
    if not state.tags and _VALUE not in state.text:  # hot path: nothing needs a wrapper
        return state.text
    return write_unicode_json(to_editable(with_tags(read_own_json(state.text), read_own_json(state.tags or "null"))))


def from_editable(value: Any) -> Any:
    """Invert :func:`to_editable`, but leave ``$type`` in objects, where decoding accepts it."""
    tree: dict[str, Any] = {}
    if isinstance(value, dict) and _VALUE in value and value.keys() <= {INLINE, _KEYS, _VALUE}:
        tree = {"is": value.get(INLINE), KEYS: value.get(_KEYS)}
        value = value[_VALUE]
    if isinstance(value, dict):
        if isinstance(keys := tree.get(KEYS), dict) and not keys.keys() <= value.keys():
            raise Mismatch(f'"{_KEYS}" has a key that its "{_VALUE}" lacks; change or remove a key in both', "state")
        value = {name: from_editable(one) for name, one in value.items()}
    elif isinstance(value, list):
        value = [from_editable(one) for one in value]
    return with_tags(value, tree)


def validated(definition: ActorDefinition, edited: Any, version: int, stored: Any) -> StoredState:
    """Return an edited state of a schema ``version`` as its class would write it.

    A field that the class lacks cannot be checked, so it is accepted only if the ``stored`` state has it with that
    value. A field of the state itself may be left out only if its default changes nothing, since a put is easily
    taken for a patch. Raises :class:`Mismatch`, or the error of an upgrade step.
    """
    data = _upgraded(definition, edited, version)
    codec = definition.state
    unknown = UnknownFields()
    state = codec.decoded(data, unknown)
    whole = codec.write_derived(Derived(unknown.objects), state, unknown, state)
    written = read_own_json(whole.text)
    if unknown.keeps_unknown():
        known = read_own_json(codec.write_derived(Derived(unknown.objects), state).text)
        accepted = {*_leaves(known), *_leaves(stored)}
        for leaf in _leaves(written):
            if leaf not in accepted:
                problem = "the class has no such field or value; one that is stored can only be kept or removed"
                raise Mismatch(problem, f"state{leaf[0]}")
    if all(isinstance(one, dict) for one in (written, data, stored)):
        for name, default in written.items():
            if name not in data and stored.get(name, default) != default:
                raise Mismatch(
                    "it is missing, and its stored value would be lost; give the whole state", f"state.{name}"
                )
    return whole


def imported(
    definition: ActorDefinition, edited: Any, version: int, actor_type: str, dropped: Collection[str]
) -> StoredState:
    """Return a state of a schema ``version`` as its class would write it. Raises like :func:`validated`.

    A field that the class lacks must be among the ``dropped`` ones, which are named by their class or by the actor's.
    """
    data = _upgraded(definition, edited, version)
    codec = definition.state
    unknown = UnknownFields()
    state = codec.decoded(data, unknown)
    for name in sorted(unknown.names()):
        kind, _, field = name.partition(".")
        shown = name
        if kind == type(state).__name__:
            shown = f"{actor_type}.{field}"
        if name not in dropped and shown not in dropped:
            raise Mismatch(f"the class has no field {shown:.200}; an import discards it with --drop {shown:.200}")
    return codec.write_derived(Derived(unknown.objects), state)


def _upgraded(definition: ActorDefinition, edited: Any, version: int) -> Any:
    """Return the tagged JSON of an edited state in the current schema."""
    if version > definition.version:
        raise Mismatch(
            f"it has schema version {version}, and the class has only {definition.version}; "
            f'convert the state, and set "schema" to {definition.version}'
        )
    data = definition.upgraded_json(from_editable(edited), version)
    if version < definition.version:
        definition.state.completed(data)  # only this sees which values a step has rebuilt
    within("state", stored_json, data)  # a step may return what JSON cannot hold
    return data


def check_zones(stored: Any, new: Any) -> None:
    """Raise :class:`Mismatch` if a new state has a stored time without its zone. Both are JSON values with tags.

    That happens to JSON that was copied from a result or a scan, which shows only the UTC offset.
    """
    before = set(_strings(stored, "state"))
    for string in sorted(set(_strings(new, "state")) - before):
        if not string.has_zone and string._replace(has_zone=True) in before:
            problem = "its stored time zone would be lost; edit the output of 'state show --json', which has the zone"
            raise Mismatch(problem, string.path)


class _String(NamedTuple):
    path: str
    text: str
    has_zone: bool


def _strings(value: Any, path: str) -> Iterator[_String]:
    """Yield the strings and the keys in a JSON value. Items may move, so their indexes are left out."""
    if isinstance(value, dict):
        for name, one in value.items():
            yield from _strings(name, f"{path}[key]")
            yield from _strings(one, f"{path}.{name}")
    elif isinstance(value, (list, tuple)):
        for one in value:
            yield from _strings(one, f"{path}[…]")
    elif isinstance(value, str):
        tag = value.tree if isinstance(value, TaggedKey) else tag_of(value)
        yield _String(path, value, has_zone=isinstance(tag, str) and not tag.startswith(MEMBER))


def _leaves(value: Any, path: str = "") -> Iterator[tuple[str, str]]:
    """Yield the path and the JSON of each value without parts. Containers may move, so their indexes are left out."""
    if isinstance(value, dict) and value.keys() - {INLINE}:
        for name, one in value.items():
            if name != INLINE:
                yield from _leaves(one, f"{path}.{name}")
    elif isinstance(value, list) and value:
        for index, one in enumerate(value):
            yield from _leaves(one, f"{path}[{'…' if isinstance(one, (dict, list)) else index}]")
    else:
        yield path, "{}" if isinstance(value, dict) else write_json(value)
