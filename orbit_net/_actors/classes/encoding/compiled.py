"""Straight-line converters for the usual dataclass, since every turn decodes and encodes its whole state. No I/O.

These converters handle only the simple case, in which all of the following hold:

- The class's constructor does nothing but assign its fields.
- The data has exactly the fields of the class.
- Unknown fields are not being tracked.

Every other case goes to the general converter, which gives the same results and errors.
"""

from __future__ import annotations

import inspect
from math import isfinite
from typing import TYPE_CHECKING, Any

from orbit_net._actors.classes.encoding.conversion import Converter, Mismatch, below, visitor
from orbit_net._actors.classes.encoding.tags import TaggedDict

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from orbit_net._actors.classes.encoding.conversion import Inline

_TEMPLATE = """
def {direction}(value):
    if {applies} and visitor() is None:
        try:
{reads}
        except (AttributeError, KeyError):
            return general.{direction}(value)
        try:
{conversions}
        except (Mismatch, RecursionError) as error:
            raise below(segment, error) from None
        return {result}
    return general.{direction}(value)
"""
_READ = "            v{index} = {part}"
_CONVERSION = """\
            if type(v{index}) is not plain{index}:
                segment = {segment!r}
                v{index} = {direction}{index}(v{index})"""
_INLINE_CONVERSION = """\
            if {test}:
                {shortcut}
            else:
                segment = {segment!r}
                v{index} = {direction}{index}(v{index})"""


def _conversion(direction: str, index: int, name: str, inline: Inline | None) -> str:
    """Return the source that converts the field in the variable with this index."""
    if inline is None:
        return _CONVERSION.format(index=index, segment=f".{name}", direction=direction)
    variable = f"v{index}"
    result = inline.result.format(variable)
    return _INLINE_CONVERSION.format(
        test=inline.test.format(variable, f"only{index}"),
        shortcut="pass" if result == variable else f"{variable} = {result}",
        index=index,
        segment=f".{name}",
        direction=direction,
    )


def compiled(general: Converter, fields: Mapping[str, Converter], *, checks_attributes: bool) -> Converter:
    """Return a faster form of a dataclass's converter. The names of ``fields`` are identifiers."""
    layout, names = general.layout, list(fields)
    assert layout is not None
    keys = layout.fields or ()
    namespace: dict[str, Any] = {"general": general, "kind": layout.kind, "visitor": visitor.get, "Mismatch": Mismatch}
    namespace |= {"below": below, "TaggedDict": TaggedDict, "tag": layout.name, "isfinite": isfinite}
    namespace["only_fields"] = frozenset(names).issuperset
    inlines = [one.inline for one in fields.values()]
    for index, one in enumerate(fields.values()):
        namespace |= {f"plain{index}": one.plain, f"encode{index}": one.encode, f"decode{index}": one.decode}
        if one.inline is not None:
            namespace[f"only{index}"] = frozenset([one.inline.item]).issuperset

    def define(direction: str, applies: str, segments: Sequence[str], part: str, result: str) -> Any:
        source = _TEMPLATE.format(
            direction=direction,
            applies=applies,
            reads="\n".join(_READ.format(index=index, part=part.format(name)) for index, name in enumerate(segments)),
            conversions="\n".join(
                _conversion(direction, index, name, inlines[index]) for index, name in enumerate(segments)
            ),
            result=result,
        )
        exec(compile(source, f"<converter of {layout.name}>", "exec"), namespace)
        return namespace[direction]

    is_instance = "type(value) is kind" + (" and only_fields(value.__dict__)" if checks_attributes else "")
    is_object = (
        f"(type(value) is dict or type(value) is TaggedDict and value.tag == tag) and len(value) == {len(names)}"
    )
    items = ", ".join(f"{key!r}: v{index}" for index, key in enumerate(keys))
    is_positional = list(inspect.getfullargspec(layout.kind).args[1:]) == names  # which is faster
    arguments = ", ".join(f"v{index}" if is_positional else f"{name}=v{index}" for index, name in enumerate(names))
    encode = define("encode", is_instance, names, "value.{}", f"{{{items}}}")
    return Converter(encode, define("decode", is_object, keys, "value[{!r}]", f"kind({arguments})"), layout=layout)
