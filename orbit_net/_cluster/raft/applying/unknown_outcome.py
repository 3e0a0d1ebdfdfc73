"""The error of a proposal that other nodes or the disk may have, when a failure stops this node.

Programs of earlier releases expect the failure itself there. So the error stands for the failure in every respect but
two: it is also an :class:`OutcomeUnknown`, and its text says so.
"""

from __future__ import annotations

from contextlib import suppress
from functools import lru_cache
from types import MemberDescriptorType
from typing import Any, Final

from orbit_net.errors import OutcomeUnknown

_CLASSES: Final = 32
"""Classes of failures whose combination with :class:`OutcomeUnknown` is cached. A program has one or two."""
_BUILT_IN: Final = ("args", "__cause__", "__context__", "__traceback__")
_FAILURE: Final = "_orbit_net_failure"


def after_sending(failure: Exception) -> Exception:
    """Return the error for a proposal that may be applied although ``failure`` has stopped its node."""
    if isinstance(failure, OutcomeUnknown):
        return failure
    kind: Any = type(failure)
    try:
        error: Exception = kind.__new__(_combination(kind))  # the constructor of a program's class may take anything
    except TypeError:  # a program's class may not allow a subclass
        error = OutcomeUnknown(_text(failure))
        error.__cause__ = failure
        return error
    for name, value in {**_attributes(failure), _FAILURE: failure}.items():
        with suppress(AttributeError):  # a read-only slot
            object.__setattr__(error, name, value)
    return error


def _attributes(error: Exception) -> dict[str, Any]:
    """Return the state of an error, with what is in slots, such as the ``errno`` of an :class:`OSError`."""
    attributes = vars(error) | {name: getattr(error, name) for name in _BUILT_IN}
    for kind in type(error).__mro__:
        for name, member in vars(kind).items():
            if isinstance(member, MemberDescriptorType):
                with suppress(AttributeError):  # an empty slot
                    attributes[name] = member.__get__(error)
    return attributes


@lru_cache(_CLASSES)
def _combination(kind: type[Exception]) -> type[Exception]:
    namespace = {
        "__module__": OutcomeUnknown.__module__,
        "__slots__": (_FAILURE,),
        "__new__": lambda _, *args, **options: kind(*args, **options),
        "__reduce_ex__": lambda error, _: (after_sending, (_failure_of(error),), _added_to(error) or None),
        "__str__": lambda error: _text(_failure_of(error)),
        "__eq__": lambda error, other: _failure_of(error) == _failure_of(other),
        "__hash__": lambda error: hash(_failure_of(error)),
    }
    return type(OutcomeUnknown.__name__, (OutcomeUnknown, kind), namespace)


def _added_to(error: Exception) -> dict[str, Any]:
    """Return the attributes that a program has set. The failure pickles its own, and may leave some out."""
    own = vars(_failure_of(error))
    return {name: value for name, value in vars(error).items() if name not in own or own[name] is not value}


def _failure_of(error: object) -> object:
    return getattr(error, _FAILURE) if _FAILURE in getattr(type(error), "__slots__", ()) else error


def _text(failure: object) -> str:
    return f"{failure}; the Raft node has stopped, but the cluster may still apply the command"
