"""Finds the fields that the ``upgrade_state`` hook uses for one version, without giving it real values. No I/O.

The problem
-----------

A class's ``upgrade_state`` hook converts old versions of its state. A node must notice if the code for an old version
is deleted, because stored states may still need it. So the node must know what the hook does for each version.

In general, the hook's source cannot be analysed. Calling the hook with made-up data is not safe either: the hook may
look the values up in a database, pass them to other code, or exit on a value that it does not know.

The idea
--------

A *probe* calls the hook with a dict that has *placeholders* instead of values. The hook can copy and move a
placeholder. Almost any other use, such as arithmetic or a comparison, raises an exception that ends the call and names
the placeholder's field. Some uses, such as ``Decimal(value)`` or ``-value``, end the call with an ordinary error
instead. The field is then unknown.

If the hook returns normally, the probe compares the returned dict with the original, to find the changed fields. The
dict also records which fields the hook looks up. That catches a test such as ``data["name"] is None``, which changes
nothing and raises no exception. Such a lookup shows that the step exists. If the step does nothing else, the field is
recorded as converted (``Effect.needed``).

The result of a probe is an :class:`Effect`. Its ``paths`` are the fields that the hook has used, and ``is_complete`` is
whether the hook ran to its end. The table gives the effects of some *upgrade steps* (the hook's code for one version)
on a state with the fields ``balance`` and ``name``:

============================================= ================================ ============================
The upgrade step                              ``paths``                        ``is_complete``
============================================= ================================ ============================
``return data``                               none: there is no such step      yes
``data["owner"] = data.pop("name")``          ``state.name``, ``state.owner``  yes
``data["balance"] = data["balance"] / 100``   ``state.balance``                no: it ended at the division
``raise ValueError``                          ``state``, which means unknown   no
============================================= ================================ ============================

A placeholder can outlive its probe. For example, the hook may log the placeholder, and another thread may format that
log record later. If the placeholder raised its exception there, it would disrupt the logging thread.

So a placeholder raises only during its own probe, and only in that probe's thread. Anywhere else it is *inert*: it acts
as an empty mapping, and prints as the path of its field.

The probe is a heuristic, and is not to be extended.
"""

from __future__ import annotations

import threading
from collections.abc import Mapping
from types import MappingProxyType
from typing import TYPE_CHECKING, Any, Final, NamedTuple, NoReturn, Self

if TYPE_CHECKING:
    from collections.abc import Iterator

    from orbit_net._actors.durable.definition import ActorDefinition

WHOLE: Final = "state"
"""The path for a step whose effect is unknown."""
_ABSENT: Final = ...
"""Stands for a missing key. None is a value."""
_EMPTY: Final[Mapping[str, Any]] = MappingProxyType({})


class _Used(BaseException):
    """Not an Exception, which a hook might take for an invalid value."""


class _Probe:
    """The lifetime of one call of the hook."""

    def __init__(self) -> None:
        self.thread: int | None = threading.get_ident()
        """The thread that makes the call, or None once it has ended."""


@Mapping.register  # so that a mapping pattern uses it
class _Placeholder:
    def __init__(self, path: str, probe: _Probe) -> None:
        self._path = path
        self._probe = probe

    def _use(self) -> None:
        """End the probe's call, unless the placeholder is inert."""
        if self._probe.thread == threading.get_ident():
            raise _Used(self._path)

    def __repr__(self) -> str:
        return f"<placeholder for {self._path}>"

    def __deepcopy__(self, _: object) -> Self:
        return self

    def __reduce__(self) -> tuple[type[str], tuple[str]]:
        return str, (self._text(),)

    def __eq__(self, other: object) -> bool:
        self._use()
        return self is other

    def __hash__(self) -> int:
        self._use()
        return id(self)

    def __getattr__(self, name: str) -> Any:
        self._use()
        return getattr(_EMPTY, name)

    def __getitem__(self, name: object) -> NoReturn:
        self._use()
        raise KeyError(name)

    def __iter__(self) -> Iterator[str]:
        self._use()
        return iter(_EMPTY)

    def __contains__(self, _: object) -> bool:
        self._use()
        return False

    def __len__(self) -> int:
        self._use()
        return 0

    def _text(self, *_: object) -> str:
        self._use()
        return repr(self)

    def _class(self) -> type:
        self._use()
        return type(self)

    def _unsupported(self, *_: object) -> Any:
        self._use()
        raise TypeError(f"{self!r} has no value: upgrade_state got it from a node that was looking for its steps")

    __str__ = __format__ = _text
    __setitem__ = __delitem__ = __lt__ = __le__ = __gt__ = __ge__ = __index__ = __round__ = _unsupported
    __add__ = __radd__ = __sub__ = __rsub__ = __mul__ = __rmul__ = __truediv__ = __floordiv__ = __mod__ = _unsupported
    __class__: Any = property(_class)  # for isinstance()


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
    probe = _Probe()
    try:
        return _effect(definition, version, sample, probe)
    finally:
        probe.thread = None


def has_step(definition: ActorDefinition, version: int, sample: Any = None) -> bool:
    """Return whether the step from ``version`` uses a field of ``sample``."""
    return bool(effect_of(definition, version, sample).paths)


def may_have_step(definition: ActorDefinition, version: int) -> bool:
    """Return whether the hook touches the state at all. Without a sample, the state itself is a placeholder."""
    return has_step(definition, version, sample=None)


def has_unused_step(definition: ActorDefinition) -> bool:
    """Return whether the hook has a step from the class's own version, for which it is never called."""
    return has_step(definition, definition.version) and not has_step(definition, definition.version + 1)


def _effect(definition: ActorDefinition, version: int, sample: Any, probe: _Probe) -> Effect:
    names = sample if isinstance(sample, dict) else ()
    before = {name: _Placeholder(f"state.{name}", probe) for name in names}
    read: set[str] = set()
    # If the fields are unknown, the state itself is a placeholder.
    state = _recording(before, read) or _Placeholder(WHOLE, probe)
    try:
        result = definition.upgrade_step(state, version) if definition.has_hook else state
        inspected = read & before.keys()
        is_untouched_placeholder = result is state and not before
        after = {} if is_untouched_placeholder else dict(result)
        changed = {name for name in {*before, *after} if before.get(name, _ABSENT) is not after.get(name, _ABSENT)}
    except _Used as used:
        return Effect({*used.args}, {*used.args}, is_complete=False)
    except KeyError as error:
        return Effect({WHOLE}, {WHOLE}, is_complete=False, missing=error)
    except (Exception, SystemExit):  # noqa: BLE001 - the hook may raise anything
        return Effect({WHOLE}, {WHOLE}, is_complete=False)
    needed = _beyond_defaults(definition, changed, before, after) or inspected
    paths = {f"state.{name}" for name in changed | inspected}
    return Effect(paths, {f"state.{name}" for name in needed}, is_complete=True)


def _beyond_defaults(
    definition: ActorDefinition, changed: set[str], before: Mapping[str, Any], after: Mapping[str, Any]
) -> set[str]:
    """Return the changed fields, except those for which the step only does what the class would do without it.

    That is to fill in the default of a new field, or to remove a field that the class does not have.
    """
    if not changed:
        return changed
    try:
        defaults = definition.state.known({})
        return {
            name
            for name in changed
            if after.get(name, _ABSENT) != defaults.get(name, _ABSENT) or (name in before and name in defaults)
        }
    except (Exception, _Used):  # noqa: BLE001 - the state has no defaults, or a value has moved
        return changed
