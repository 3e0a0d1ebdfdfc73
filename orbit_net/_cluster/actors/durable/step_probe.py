"""Finds the fields that a step of ``upgrade_state`` uses, without giving it a value. No I/O.

A hook may look values up, pass them on, or exit on an unknown one, so a node must not call it with made-up data. It
gets placeholders instead, which it can copy and move. Any other use of one ends the call.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final, NamedTuple, Self

if TYPE_CHECKING:
    from orbit_net._cluster.actors.durable.definition import ActorDefinition

WHOLE: Final = "state"
"""The path for a step whose effect is unknown."""


class _Used(BaseException):
    """Not an Exception, which a hook might take for an invalid value."""


@Mapping.register  # so that a mapping pattern uses it
class _Placeholder:
    def __init__(self, path: str) -> None:
        self._path = path

    def _use(self, *_: object) -> Any:
        raise _Used(self._path)

    def __deepcopy__(self, _: object) -> Self:
        return self

    __getattr__ = __getitem__ = __setitem__ = __delitem__ = __iter__ = __len__ = __contains__ = _use
    __eq__ = __lt__ = __le__ = __gt__ = __ge__ = __hash__ = __str__ = __format__ = __index__ = __round__ = _use
    __add__ = __radd__ = __sub__ = __rsub__ = __mul__ = __rmul__ = __truediv__ = __floordiv__ = __mod__ = _use
    __class__: Any = property(_use)  # for isinstance()


def _recording(state: dict[str, _Placeholder], read: set[str]) -> dict[str, Any]:
    """Return a copy that records lookups, since a placeholder cannot notice ``is None``, ``type()`` or a pattern."""

    class Recording(dict[str, Any]):
        def __getitem__(self, name: str) -> Any:
            read.add(name)
            return super().__getitem__(name)

        def get(self, name: str, default: Any = None) -> Any:
            read.add(name)
            return super().get(name, default)

        def copy(self) -> Recording:
            return Recording(self)

    return Recording(state)


class Effect(NamedTuple):
    """The effect of a step on the fields of the state.

    Attributes:
        paths: The fields that it reads, sets or removes. Empty if the hook has no such step.
        needed: Those without which the class would get other values, unlike a default that is filled in.
        is_complete: Whether the step ran to its end, and so uses no other field.
        missing: The error, if it looks up a key that no state has.
    """

    paths: set[str]
    needed: set[str]
    is_complete: bool
    missing: KeyError | None = None


def effect_of(definition: ActorDefinition, version: int, sample: Any = None) -> Effect:
    """Return the effect of the step from ``version`` on a state with the fields of ``sample``, if they are known."""
    before = {name: _Placeholder(f"state.{name}") for name in sample} if isinstance(sample, dict) else {}
    read: set[str] = set()
    state = _recording(before, read) or _Placeholder(WHOLE)
    try:
        after = definition.upgrade_step(state, version) if definition.has_hook else state
        inspected = read & before.keys()
        after = {} if after is state and not before else dict(after)
        changed = {name for name in {*before, *after} if before.get(name, ...) is not after.get(name, ...)}
    except _Used as used:
        return Effect({*used.args}, {*used.args}, is_complete=False)
    except (Exception, SystemExit) as error:  # noqa: BLE001 - the hook may raise anything
        return Effect({WHOLE}, {WHOLE}, is_complete=False, missing=error if isinstance(error, KeyError) else None)
    needed = changed
    with suppress(Exception, _Used):  # the state has no defaults, or a value has moved
        defaults = definition.state.known({}) if changed else {}
        needed = {
            name
            for name in changed
            if after.get(name, ...) != defaults.get(name, ...) or (name in before and name in defaults)
        }
    if definition.is_strict:  # otherwise a field that is only logged would make its step necessary
        needed = needed or inspected
    paths = {f"state.{name}" for name in changed | inspected}
    return Effect(paths, {f"state.{name}" for name in needed}, is_complete=True)
