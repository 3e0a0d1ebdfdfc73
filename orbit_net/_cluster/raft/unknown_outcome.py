"""The error of a proposal that other nodes or the disk may have, when a failure stops this node.

Programs of earlier releases expect the failure itself there. So the error is an :class:`OutcomeUnknown` that also has
the failure's class, arguments and attributes, and is equal to it.
"""

from __future__ import annotations

from contextlib import suppress
from functools import lru_cache
from types import MemberDescriptorType
from typing import Any, Final

from orbit_net.errors import OutcomeUnknown

_CLASSES: Final = 32
"""Classes of failures whose combination with :class:`OutcomeUnknown` is cached. A program has one or two."""
_OUTLOOK: Final = "the Raft node has stopped, but the cluster may still apply the command"


def after_sending(failure: Exception) -> Exception:
    """Return the error for a proposal that may be applied although ``failure`` has stopped its node."""
    if isinstance(failure, OutcomeUnknown):
        return failure
    text = f"{failure}; {_OUTLOOK}"
    attributes = _attributes(failure) | {"_orbit_failure": failure, "_orbit_text": text}
    try:
        error = _combined(type(failure), attributes)
    except TypeError:  # a program's class may not allow a subclass
        error = OutcomeUnknown(text)
    object.__setattr__(error, "__cause__", failure)  # it may be a frozen dataclass
    return error


def _attributes(error: Exception) -> dict[str, Any]:
    """Return the arguments and attributes of an error, with those in slots, such as the ``errno`` of an OSError."""
    attributes = vars(error) | {"args": error.args}
    for kind in type(error).__mro__:
        for name, member in vars(kind).items():
            if isinstance(member, MemberDescriptorType):
                with suppress(AttributeError):  # an empty slot
                    attributes[name] = member.__get__(error)
    return attributes


def _combined(kind: Any, attributes: dict[str, Any]) -> Exception:
    combination = _combination(kind)
    error = combination.__new__(combination)  # the constructor of a program's class may take anything
    for name, value in attributes.items():
        with suppress(AttributeError):  # a read-only slot
            object.__setattr__(error, name, value)
    return error


@lru_cache(_CLASSES)
def _combination(kind: type[Exception]) -> type[Exception]:
    def reduce(error: Exception) -> tuple[object, ...]:
        return _combined, (kind, _attributes(error) | {"_orbit_failure": object()})

    namespace = {
        "__module__": OutcomeUnknown.__module__,
        "__reduce__": reduce,
        "__str__": lambda error: vars(error)["_orbit_text"],
        "__eq__": lambda error, other: _failure_of(error) is _failure_of(other),
        "__hash__": lambda error: hash(_failure_of(error)),
    }
    return type(OutcomeUnknown.__name__, (OutcomeUnknown, kind), namespace)


def _failure_of(error: object) -> object:
    return getattr(error, "_orbit_failure", error)
