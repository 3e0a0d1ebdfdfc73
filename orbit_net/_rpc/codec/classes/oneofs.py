"""Makes setting a member of a oneof clear the others (protobuf's language guide, "Oneof Features").

Fields stay plain attributes, so reading costs nothing. The clearing is done by a ``__setattr__``, which a class gets
only if it has a oneof with several members. The class's constructor and decoders bypass this ``__setattr__``, because
they assign every field anyway.
"""

from __future__ import annotations

import dataclasses
from functools import wraps
from inspect import get_annotations, isfunction
from typing import TYPE_CHECKING, Any, Final

from orbit_net._rpc.codec.classes.replace import oneofs_of, superseded
from orbit_net._rpc.codec.source import Source

if TYPE_CHECKING:
    from collections.abc import Callable

_put: Final = object.__setattr__
_SETTER: Final = "_orbit_net_setter"


class _Default:
    def __repr__(self) -> str:
        return "<factory>"  # as in the signature of a dataclass


def enforce_oneofs(cls: Any) -> None:
    """Add a ``__setattr__`` and a constructor to a message class, before ``@dataclass`` processes it."""
    fields = {name: one for name, one in vars(cls).items() if isinstance(one, dataclasses.Field)}
    inherited = getattr(cls, "__dataclass_fields__", {})  # which also completes a deferred base
    if isfunction(own := vars(cls).get("__init__")) and oneofs_of(inherited | fields):
        cls.__init__ = _without_superseded(own)
    if fields and cls.__setattr__ is _put:
        # Any other class was written by hand, and keeps the constructor of its dataclass.
        generated = all("betterproto" in one.metadata for one in fields.values()) and [*get_annotations(cls)] == [
            *fields
        ]
        added = oneof_attributes(cls, fields, has_constructor=generated and cls.__init__ is object.__init__)
        for name, value in added.items():
            setattr(cls, name, value)


def oneof_attributes(cls: type, fields: dict[str, dataclasses.Field[Any]], *, has_constructor: bool) -> dict[str, Any]:
    """Return the attributes that a class with these fields needs; none if no oneof has several members."""
    if not (oneofs := oneofs_of(fields)):
        return {}
    oneof_of = {name: members for members in oneofs for name in members}

    def set_field(self: Any, name: str, value: object) -> None:
        if value is not None and name in oneof_of:
            # The first assignment is the constructor's. Old members stay unassigned, so that this holds for them too.
            old = () if hasattr(self, name) else superseded(self)
            if name in old:
                value = None
            else:
                for member in oneof_of[name]:
                    if member != name and member not in old:
                        _put(self, member, None)
        _put(self, name, value)

    setattr(set_field, _SETTER, set_field)
    added = {"__setattr__": set_field}
    if has_constructor:
        return added | {"__init__": _constructor(_compile_assign(cls, fields, oneofs, set_field), list(fields))}
    return added


def has_own_setter(cls: Any) -> bool:
    """Return whether a class has a ``__setattr__`` that a decoder must call."""
    return cls.__setattr__ is not _put and not _has_our_setter(cls)


def _has_our_setter(cls: Any) -> bool:
    return getattr(cls.__setattr__, _SETTER, None) is cls.__setattr__  # wraps() copies the attribute


def assignment(source: Source, cls: Any, name: str, value: str, message: str = "message") -> str:
    """Return the statement by which a decoder sets an attribute of the variable ``message``."""
    if _has_our_setter(cls):
        return f"{source.constant('put', _put)}({message}, {name!r}, {value})"
    return f"{message}.{name} = {value}"


def _without_superseded(constructor: Callable[..., None]) -> Callable[..., None]:
    """Wrap a hand-written constructor, which may check or choose among its arguments."""

    @wraps(constructor)
    def construct(*positional: Any, **named: Any) -> None:
        constructor(*positional, **named | {name: None for name in superseded(positional[0]) if name in named})

    return construct


def _constructor(assign: Callable[..., bool], names: list[str]) -> Callable[..., None]:
    @wraps(assign)
    def construct(*positional: Any, **named: Any) -> None:  # beartype looks through only this signature
        self = positional[0]
        if assign(*positional, **named):
            old = superseded(self)
            for name, value in [*zip(names, positional[1:], strict=False), *named.items()]:  # the last one wins
                setattr(self, name, None if name in old else value)
        self.__post_init__()

    construct.__annotations__ = assign.__annotations__  # since Python 3.14, wraps() does not copy these
    return construct


def _compile_assign(cls: Any, fields: dict[str, dataclasses.Field[Any]], oneofs: list[list[str]], setter: Any) -> Any:
    """Return a function that assigns the constructor's arguments, and returns whether a oneof got several members."""
    # No field starts with two underscores.
    source = Source()
    source.constants.update(__put=_put, __setattr=setattr, __setter=setter, __default=_Default())
    members = {name for oneof in oneofs for name in oneof}
    parameters = ", ".join(f"{name}={None if name in members else '__default'}" for name in fields)
    with source.block(f"def __init__(__self, {parameters}):"):
        source.line("__set = __put if __self.__class__.__setattr__ is __setter else __setattr")
        for name, one in fields.items():
            factory = source.constant(f"__new_{name}", one.default_factory)
            value = name if name in members else f"{factory}() if {name} is __default else {name}"
            source.line(f"__set(__self, {name!r}, {value})")
        for oneof in oneofs:
            source.line("__count = 0")
            source.lines(*(f"if {name} is not None: __count += 1" for name in oneof), "if __count > 1: return True")
    exec(str(source), source.constants)
    assign = source.constants["__init__"]
    assign.__module__, assign.__qualname__ = cls.__module__, f"{cls.__qualname__}.__init__"
    assign.__annotations__ = {**get_annotations(cls), "return": None}
    return assign
