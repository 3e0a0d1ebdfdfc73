"""Writes and reads the JSON of a result, with its tags and the schema version that has written it. No I/O.

A result that has classes is *marked* with that version. The reader may have another version than the writer: a kept
result outlives a deployment, and nodes and clients are not deployed at the same instant. Its class would then read a
converted field as it is, or take the default for it.

Receipts store the mark, so the shape of an unchanged type must stay the same in later releases.

A marked result is ``["$orbit.result", version, shape, value]``. The shape is ``"state"`` for the actor's state, which
the reader can upgrade, and otherwise a digest of the result's type. That is followed by `` DIGEST=VERSION`` for each
other actor class whose state is in the result, with the digest of its name. A reader compares the versions of the
classes that both programs define. Only a proxy gets the mark; it is the caller whose header has tags.

A union's member names its class in the JSON. The other tags, such as time zones, follow it in a :mod:`trailer`.
"""

from __future__ import annotations

from dataclasses import dataclass
from functools import cache
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from orbit_net._actors.actor_type import name_of
from orbit_net._actors.classes.definition import ActorDefinition
from orbit_net._actors.classes.encoding import tags
from orbit_net._actors.classes.encoding.conversion import Mismatch, visiting
from orbit_net._actors.classes.encoding.scalars import accepting_offsets
from orbit_net._actors.classes.encoding.trailer import trailer_of
from orbit_net._actors.classes.header import FROM_PROXY
from orbit_net._actors.classes.schema.schemas import STATE_SHAPE, digest, shape_of_result, states_in_result
from orbit_net._base.strict_json import write_value_json

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from orbit_net._actors.classes.definition import MethodDefinition
    from orbit_net._actors.classes.encoding.conversion import Visitor
    from orbit_net._actors.classes.encoding.unknown_fields import UnknownFields
    from orbit_net._actors.classes.header import Header

_MARK: Final = "$orbit.result"
_START: Final = f'["{_MARK}",'


class ResultShape(NamedTuple):
    """The type of a method's results.

    Attributes:
        own: ``"state"``, or a digest of the type.
        versions: The ``schema_version`` of each other actor class whose state is in the result, by its name.
        text: Both, as the mark of a result has them.
    """

    own: str
    versions: Mapping[str, int]
    text: str


@dataclass(slots=True)
class Passed:
    """The JSON value of a result for a caller in the same step. No other object refers to a mutable part of it."""

    value: Any


def result_text(
    definition: ActorDefinition, method: MethodDefinition, value: Any, header: Header, unknown: UnknownFields | None
) -> str:
    """Return the JSON of a result for the sender of ``header``. Raises :class:`Mismatch`."""
    is_marked = method.returns_classes and bool(header.tags)
    before = tags.latest[0]
    if type(value) is method.plain_result:
        written = value
    elif method.returns_classes and not is_marked:  # this caller takes the JSON as it is, and builds no object from it
        written = method.encode_result(value)
        before = tags.latest[0]
    elif unknown is not None and unknown.keeps_unknown():
        written = visiting(unknown, method.sent.encode_result, value)
    else:
        written = method.sent.encode_result(value)
    return _text_of(definition, method, written, is_marked=is_marked, has_tags=tags.latest[0] is not before)


def passed_result(
    definition: ActorDefinition, method: MethodDefinition, value: Any, unknown: UnknownFields | None
) -> Passed | str:
    """Return a result for a proxy of the same class in the same step. It needs text only where that changes it."""
    if type(value) is method.plain_result:
        return Passed(value)
    if method.returns_any or (unknown is not None and unknown.keeps_unknown()):
        return result_text(definition, method, value, FROM_PROXY, unknown)
    before = tags.latest[0]
    written = method.sent.encode_result(value)
    if tags.latest[0] is before:
        return Passed(written)
    return _text_of(definition, method, written, is_marked=method.returns_classes, has_tags=True)


def _text_of(
    definition: ActorDefinition, method: MethodDefinition, written: Any, *, is_marked: bool, has_tags: bool
) -> str:
    trailer = ""
    if has_tags:
        written = tags.inlined(written) if is_marked else written
        trailer = trailer_of(tags.tags_of(written, tuples=False))
    try:
        text = write_value_json(written, may_be_deep=method.returns_any)
    except ValueError as error:
        raise Mismatch(str(error), "result") from None
    if is_marked:
        text = f'{_START}{definition.version},"{result_shape(definition.actor_class, method).text}",{text}]'
    return text + trailer


def read_result(
    definition: ActorDefinition, method: MethodDefinition, value: Any, keeper: Callable[[], Visitor], tree: Any = None
) -> Any:
    """Convert a parsed result for a caller that has ``definition``. Raises :class:`Mismatch`.

    ``tree`` has the tags of its trailer, and ``keeper()`` gets the fields that the caller's classes lack.
    """
    if tree is not None:
        if method.returns_classes and _looks_marked(value):
            tree = [None, None, None, tree]
        return accepting_offsets(read_result, definition, method, tags.with_tags(value, tree), keeper)
    if not (method.returns_classes and _looks_marked(value)):
        return method.decode_result(value, keeper)
    _, version, written, value = value
    expected, (shape, *others) = result_shape(definition.actor_class, method), written.split(" ")
    if written != expected.text and value is not None:
        _check_versions(others, expected)
    is_same_shape = shape == expected.own
    if version == definition.version or value is None or (is_same_shape and shape != STATE_SHAPE):
        return method.decode_result(value, keeper)
    if is_same_shape and version < definition.version:
        try:
            return definition.state.read(definition.upgraded(value, version), keeper())
        except Exception as error:  # also from an upgrade step; the caller must learn that the method has run
            reason = error if isinstance(error, Mismatch) else f"an upgrade step raised {type(error).__name__}"
            raise Mismatch(f"result: it cannot be upgraded from schema version {version}: {reason}") from error
    raise Mismatch(
        f"result: it is of schema version {version}, and this program's class of version {definition.version} "
        "would misread it"
    )


def _check_versions(others: list[str], expected: ResultShape) -> None:
    """Raise :class:`Mismatch` if a result has the state of another actor class in another version than expected."""
    written = dict(one.partition("=")[::2] for one in others)
    for name, version in expected.versions.items():
        found = written.get(digest(name), str(version))
        if found != str(version):
            raise Mismatch(
                f"result: it has the state of {name} in schema version {found}, and this program's class of version "
                f"{version} would misread it"
            )


def _looks_marked(value: Any) -> bool:
    """Only the results of a method that returns classes have marks. Any other may be a list that looks like one."""
    return (
        type(value) is list
        and len(value) == 4
        and value[0] == _MARK
        and type(value[1]) is int
        and type(value[2]) is str
    )


@cache
def result_shape(actor_class: type, method: MethodDefinition) -> ResultShape:
    """Return the type in the mark of a method's results."""
    definition, function = ActorDefinition.of(actor_class), method.parameters.function
    own = shape_of_result(definition, function)
    versions = {} if own == STATE_SHAPE else states_in_result(definition, function)
    versions.pop(name_of(actor_class), None)  # ``own`` covers it
    others = [f"{digest(name)}={version}" for name, version in sorted(versions.items())]
    return ResultShape(own, versions, " ".join([own, *others]))
