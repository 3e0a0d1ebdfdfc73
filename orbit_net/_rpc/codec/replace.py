"""Lets ``dataclasses.replace`` switch a oneof to another member, whatever constructor a message class has.

``replace`` calls the class with the changes first and then the old values, and in a constructor the last member wins.
It also passes each ``InitVar`` that has a default. So the fields of an instance get one more, a flag, and a wrapper
around the outermost constructor removes the flag and the old member. The fields of the class stay as they are.
"""

from __future__ import annotations

from dataclasses import Field, InitVar, dataclass
from functools import wraps
from inspect import getfullargspec
from typing import Any, Final

_FLAG: Final = "_orbit_net_replacing"
_DEFAULT_HOOKS: Final = frozenset[Any]((object.__new__, type.__call__))


@dataclass
class _Flagged:
    _orbit_net_replacing: InitVar[bool] = True


def oneofs_of(fields: dict[str, Field[Any]]) -> list[list[str]]:
    """Return the members of each oneof that has several."""
    by_name: dict[str | None, list[str]] = {}
    for name, one in fields.items():
        by_name.setdefault(getattr(one.metadata.get("betterproto"), "group", None), []).append(name)
    return [members for name, members in by_name.items() if name is not None and len(members) > 1]


def prepare(kind: Any) -> None:
    """Prepare a class when it gets its first instance, and so after its decorators have run."""
    for one in kind.__mro__:
        if (
            "__dataclass_fields__" in vars(one)
            and type(fields := one.__dataclass_fields__) is dict
            and oneofs_of(fields)
        ):
            setattr(one, _FLAG, True)
            one.__dataclass_fields__ = _ClassFields(fields)
    kind._orbit_net_prepared = kind  # noqa: SLF001 - our own name


class _ClassFields(dict[str, Field[Any]]):
    def __get__(self, message: object, kind: Any) -> dict[str, Field[Any]]:
        return self if message is None else _InstanceFields(self, kind)


class _InstanceFields(dict[str, Field[Any]]):
    def __init__(self, fields: _ClassFields, kind: Any) -> None:
        super().__init__(fields)
        self._kind = kind

    def values(self) -> Any:
        """Add the flag, which ``fields`` and ``asdict`` skip."""
        kind = self._kind
        # These run before the constructor, and must be able to pass the flag on.
        if not all(getfullargspec(hook).varkw for hook in {kind.__new__, type(kind).__call__} - _DEFAULT_HOOKS):
            return super().values()
        if getattr(kind.__init__, _FLAG, None) is not kind.__init__:  # wraps() copies the attribute
            _wrap_constructor(kind, oneofs_of(self))
        return [*super().values(), _Flagged.__dataclass_fields__[_FLAG]]


def _wrap_constructor(kind: Any, oneofs: list[list[str]]) -> None:
    own = vars(kind).get("__init__")

    @wraps(kind.__init__)
    def construct(self: Any, /, *positional: Any, **named: Any) -> None:
        if named.pop(_FLAG, False):
            for members in oneofs:
                given = [name for name, value in named.items() if name in members and value is not None]
                named.update(dict.fromkeys(given[1:]))
        (super(kind, self).__init__ if own is None else own.__get__(self, type(self)))(*positional, **named)

    setattr(construct, _FLAG, construct)
    kind.__init__ = construct
