"""Marks a result that has classes with the schema version that has written it, and reads such a result. No I/O.

The reader may have another version than the writer: a kept result outlives a deployment, and nodes and clients are not
deployed at the same instant. Its class would then read a converted field as it is, or take the default for it.

Receipts store the mark, so the shape of an unchanged type must stay the same in later releases.

A marked result is ``["$orbit.result", version, shape, value]``. The shape is ``"state"`` for the actor's state, which
the reader can upgrade, and otherwise a digest of the result's type. Only the callers that ask for it get the mark.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from orbit_net._actors.classes.encoding.conversion import Mismatch
from orbit_net._actors.classes.encoding.unknown_fields import UnknownFields
from orbit_net._actors.classes.schema.schemas import STATE_SHAPE, shape_of_result

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit_net._actors.classes.definition import ActorDefinition, MethodDefinition
    from orbit_net._actors.classes.encoding.conversion import Visitor
    from orbit_net._actors.classes.header import Header

_MARK: Final = "$orbit.result"
_START: Final = f'["{_MARK}",'


def result_text(
    definition: ActorDefinition, method: MethodDefinition, value: Any, header: Header, unknown: UnknownFields | None
) -> str:
    """Return the JSON of a result for the sender of ``header``. Raises :class:`Mismatch`."""
    text = method.result_text(value, header, unknown)
    if header.reads_marks and _has_marks(definition, method):
        return f'{_START}{definition.version},"{_shape(definition, method)}",{text}]'
    return text


def unmarked(definition: ActorDefinition, method: MethodDefinition, text: str) -> str:
    """Return the JSON of a kept result, for a caller that reads no marks."""
    return text.split(",", 3)[3][:-1] if _has_marks(definition, method) and text.startswith(_START) else text


def json_result(definition: ActorDefinition, name: str, value: Any) -> Any:
    """Return a parsed result without its mark, which it has if a proxy has used its idempotency key first."""
    if (
        _looks_marked(value)
        and hasattr(definition.actor_class, name)
        and _has_marks(definition, definition.method(name))
    ):
        return value[3]
    return value


def read_result(
    definition: ActorDefinition, method: MethodDefinition, value: Any, keeper: Callable[[], Visitor]
) -> Any:
    """Convert a parsed result for a caller that has ``definition``. Raises :class:`Mismatch`."""
    if not (_looks_marked(value) and _has_marks(definition, method)):
        return method.decode_result(value, keeper)
    _, version, shape, value = value
    is_same_shape = shape == _shape(definition, method)
    if version == definition.version or value is None or (is_same_shape and shape != STATE_SHAPE):
        return method.decode_result(value, keeper)
    if is_same_shape and version < definition.version:
        try:
            return definition.state.read(definition.upgraded(value, version), UnknownFields())
        except Exception as error:  # also from an upgrade step; the caller must learn that the method has run
            reason = error if isinstance(error, Mismatch) else f"an upgrade step raised {type(error).__name__}"
            raise Mismatch(f"result: it cannot be upgraded from schema version {version}: {reason}") from error
    raise Mismatch(
        f"result: it is of schema version {version}, and this program's class of version {definition.version} "
        "would misread it"
    )


def _has_marks(definition: ActorDefinition, method: MethodDefinition) -> bool:
    """Return whether a method's results get a mark. Any other method may return a list that only looks like one."""
    return method.returns_classes and definition.stateful


def _looks_marked(value: Any) -> bool:
    return type(value) is list and len(value) == 4 and value[0] == _MARK and type(value[1]) is int


def _shape(definition: ActorDefinition, method: MethodDefinition) -> str:
    if not method.result_shape:
        method.result_shape = shape_of_result(definition, method.parameters.function)
    return method.result_shape
