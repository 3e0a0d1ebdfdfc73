"""Attaches *tags* to JSON values, to record what JSON omits, such as a Python class or a time zone. No I/O.

For example, the JSON of an object in a ``Card | Cash`` field does not show which class the object has, so the JSON gets
the tag ``Card`` or ``Cash``. A tag is one of these strings:

- the class name of a union member;
- for a union member that is not a class with fields, ``as`` followed by its annotation, such as ``as list[int]``;
- the time zone of a ``time`` or ``datetime``;
- ``tuple``, for a tuple without an annotation.

In memory, a tagged value is an instance of a subclass of ``dict``, ``list``, ``str``, ``int`` or ``float``, with the
attribute ``tag``. A tuple needs no such subclass, because its Python type already shows that it is a tuple.

In a record, an invocation's header or a result, the tags are kept *beside* the value, so a reader that does not know
tags can ignore them. They form a tree with the same shape as the value:

========================================= ===============================================================
Tree                                      Meaning
========================================= ===============================================================
``"Card"``                                the value has the tag ``Card``
``["Card", null]``                        in this list, the first item has the tag, and the second has none
``{".payment": "Card"}``                  the value's field ``payment`` has the tag
``{"is": "Order", ".payment": "Card"}``   in addition, the value itself has the tag ``Order``
``{"is": "tuple", "items": ["Card"]}``    the list itself has the tag ``tuple``, and its item has ``Card``
``{"keys": {"1": ["as int"]}}``           the dictionary's key ``1`` has a tree; see :class:`TaggedKey`
========================================= ===============================================================

Trees nest: the entry for a field or an item can be any of these forms. For example, ``{".payments": ["Card", null]}``
tags the first item of the field ``payments``. The root of a call's arguments may also have the entry ``versions``; see
:mod:`..argument_versions`.
"""

from __future__ import annotations

from copy import copy
from typing import Any, Final

INLINE: Final = "$type"
"""The field that names the class inside an object, where another member of its union has the same fields."""
MEMBER: Final = "as "
"""The prefix of a tag that names a union member by its annotation. It is never written into an object."""
KEYS: Final = "keys"
"""The entry of a tree that has the trees of a dictionary's keys."""
_TUPLE: Final = "tuple"


class TaggedDict(dict[str, Any]):
    """A JSON object with a ``tag``. If it was read with that, it has the names of its ``fields`` at that time."""

    __slots__ = ("fields", "tag")

    tag: str
    fields: tuple[str, ...]

    def __missing__(self, key: str) -> str:
        """Show the class name to an upgrade step, without adding a field that existing steps do not expect."""
        if key != INLINE or member_of(self):
            raise KeyError(key)
        return self.tag

    def copy(self) -> TaggedDict:
        """Return a shallow copy with the same tag."""
        return copy(self)

    def __or__(self, other: Any) -> Any:
        merged = self.copy()
        merged.update(other)
        return merged


class TaggedKey(str):
    """The key of a dictionary, with the ``tree`` of the tags without which it would lose its type or time zone.

    If the key is the text of a JSON value, such as an array, ``tree`` is a list whose one item is that value's tree.
    """

    tree: Any


class _List(list[Any]):
    __slots__ = ("tag",)


class _Text(str):
    pass


class _Int(int):
    pass


class _Float(float):
    pass


_TAGGED: Final[dict[type, Any]] = {dict: TaggedDict, list: _List, str: _Text, int: _Int, float: _Float}
UNTAGGED: Final[dict[type, Any]] = {kind: plain for plain, kind in _TAGGED.items()}
"""The JSON type of each class that holds a tag."""
_LEAVES: Final = frozenset({str, int, float, bool, type(None)})

latest: Final = [object()]
"""Its item is replaced for each new tag. If an encoding leaves it as it is, the result need not be searched for any."""


def tagged(value: Any, tag: str) -> Any:
    """Return a JSON value with a tag. A boolean, None and a value that has a tag are returned as they are."""
    kind = _TAGGED.get(type(value))
    if kind is None:
        return value
    value = kind(value)
    value.tag, latest[0] = tag, object()
    return value


def tagged_key(text: str, tree: Any) -> TaggedKey:
    """Return the key of a dictionary with a tree of tags."""
    key = TaggedKey(text)
    key.tree = tree
    latest[0] = object()
    return key


def key_tags(value: dict[str, Any]) -> dict[str, Any]:
    """Return the tree of each key that has one."""
    return {name: name.tree for name in value if isinstance(name, TaggedKey)}


def tag_of(value: Any) -> str | None:
    """Return the tag of a JSON value, or None."""
    if isinstance(value, dict) and type(inline := value.get(INLINE)) is str:
        return inline
    return getattr(value, "tag", None) if type(value) in UNTAGGED else None


def member_of(value: Any) -> str | None:
    """Return the tag of a JSON value if it starts with :data:`MEMBER`, or else None."""
    return value.tag if type(value) in UNTAGGED and value.tag.startswith(MEMBER) else None


def tags_of(value: Any, tuples: bool = True) -> Any:
    """Return the tree of a JSON value's tags, or None if it has none. Without ``tuples``, those count as lists."""
    tag = value.tag if type(value) in UNTAGGED else None
    inside: Any = None
    if isinstance(value, dict):
        if TaggedKey in map(type, value):
            inside = {KEYS: key_tags(value)}
        for name, one in value.items():
            if type(one) not in _LEAVES and (node := tags_of(one, tuples)) is not None:
                inside = inside or {}
                inside[f".{name}"] = node
        return tag if inside is None else inside if tag is None else {"is": tag, **inside}
    if isinstance(value, (list, tuple)):
        tag = _TUPLE if tuples and isinstance(value, tuple) else tag
        if not _LEAVES.issuperset(map(type, value)) and any(nodes := [tags_of(one, tuples) for one in value]):
            return nodes if tag is None else {"is": tag, "items": nodes}
    return tag


def with_tags(value: Any, tree: Any) -> Any:
    """Put the tags of :func:`tags_of` into a parsed value, in place. Nodes of another layout are ignored."""
    tag, items = tree, tree
    if isinstance(tree, dict):
        tag, items = tree.get("is"), tree.get("items")
        if isinstance(value, dict):
            for name, node in tree.items():
                if name[:1] == "." and name[1:] in value:
                    value[name[1:]] = with_tags(value[name[1:]], node)
            if isinstance(keys := tree.get(KEYS), dict):
                value = {tagged_key(name, keys[name]) if name in keys else name: one for name, one in value.items()}
    if isinstance(items, list) and isinstance(value, list) and len(items) == len(value):
        value = [one if node is None else with_tags(one, node) for one, node in zip(value, items, strict=True)]
    if not isinstance(tag, str):
        return value
    if tag == _TUPLE and isinstance(value, list):
        return tuple(value)
    value = tagged(value, tag)
    if isinstance(value, TaggedDict):
        value.fields = tuple(value)
    return value


def is_reshaped(value: Any) -> bool:
    """Return whether a tagged object has other fields than it was read with, so that its tag may be outdated."""
    if type(value) is not TaggedDict or INLINE in value:
        return False
    fields = getattr(value, "fields", None)
    return fields is not None and tuple(value) != fields and value.keys() != set(fields)


def inlined(value: Any) -> Any:
    """Return a copy of a JSON value in which each tagged object names its class. The other tags stay tags."""
    copied: Any
    if isinstance(value, dict):
        copied = {name: inlined(one) for name, one in value.items()}
        if isinstance(value, TaggedDict) and not member_of(value):
            return {INLINE: tag_of(value), **copied}
    elif isinstance(value, (list, tuple)):
        copied = [inlined(one) for one in value]
    else:
        return value
    return tagged(copied, value.tag) if type(value) in UNTAGGED else copied
