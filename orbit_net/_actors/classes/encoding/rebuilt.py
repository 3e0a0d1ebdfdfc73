"""Marks the objects and arrays that an upgrade step may have built from tagged ones. No I/O.

An object in a union field, such as ``Card | Cash``, is stored with a *tag* that names its class. An upgrade
step may rebuild that object, as in
``{name: value for name, value in card.items()}``. The new object has no tag, so a ``Card`` could be read as a ``Cash``.

The tag cannot be restored, because nothing shows which stored object the new one came from. Instead, this module marks
the new object as rebuilt. When the state is decoded, a marked object is rejected if it could be mistaken for another
class of the union.
"""

from __future__ import annotations

from copy import copy
from typing import TYPE_CHECKING, Any, NamedTuple

from orbit_net._actors.classes.encoding.tags import member_of, tag_of

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterator

    Path = tuple[Any, ...]


class Origin(NamedTuple):
    """The class name of a stored value, and the names of its fields if it is an object."""

    tag: str
    fields: tuple[str, ...]


class Rebuilt:
    """A value without a tag, which may stand for any of its ``origins``."""

    origins: Collection[Origin]


class _Object(Rebuilt, dict[str, Any]):
    pass


class _Array(Rebuilt, list[Any]):
    pass


def marking_rebuilt(upgrade: Callable[[Any], Any], data: Any) -> Any:
    """Return ``upgrade(data)``. If tagged values are gone from it, those without a tag are :class:`Rebuilt`.

    The origin of such a value is the one that is gone from its position, or else each one that is gone.
    """
    before = [
        (path, one, Origin(tag, tuple(one) if isinstance(one, dict) else ())) for path, one, tag in _classes(data)
    ]
    data = upgrade(data)
    kept = {id(one) for _, one, _ in _classes(data)} if before else set()
    lost = {path: origin for path, one, origin in before if id(one) not in kept}
    return _marked(data, (), lost, set(lost.values())) if lost else data


def _parts(value: Any) -> list[tuple[Any, Any]]:
    parts = value.items() if isinstance(value, dict) else enumerate(value) if isinstance(value, list) else ()
    return [(segment, one) for segment, one in parts if isinstance(one, (dict, list))]


def _classes(value: Any, path: Path = ()) -> Iterator[tuple[Path, Any, str]]:
    if (tag := tag_of(value)) is not None and not member_of(value):
        yield path, value, tag
    for segment, one in _parts(value):
        yield from _classes(one, (*path, segment))


def _marked(value: Any, path: Path, lost: dict[Path, Origin], every: Collection[Origin]) -> Any:
    if type(value) in (dict, list) and tag_of(value) is None:
        value = _Object(value) if isinstance(value, dict) else _Array(value)
        value.origins = [lost[path]] if path in lost else every
    else:
        value = copy(value)  # a step may have returned a constant
    for segment, one in _parts(value):
        value[segment] = _marked(one, (*path, segment), lost, every)
    return value
