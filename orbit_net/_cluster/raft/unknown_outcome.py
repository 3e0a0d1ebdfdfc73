"""The error of a proposal that other nodes may have, when a failure stops this one."""

from __future__ import annotations

from functools import lru_cache
from typing import Any, Final

from orbit_net.errors import OutcomeUnknown

_CLASSES: Final = 32
"""Classes of failures whose combination with :class:`OutcomeUnknown` is cached. A program has one or two."""


def after_sending(failure: Exception) -> Exception:
    """Return an :class:`OutcomeUnknown` that is also of the class of ``failure``, which programs catch."""
    if isinstance(failure, OutcomeUnknown):
        return failure
    text = f"{failure}; the Raft node has stopped, but the cluster may still apply the command"
    try:
        error = _combined(type(failure), (text,), vars(failure))
    except TypeError:  # a program's class may not allow a subclass
        error = OutcomeUnknown(text)
    if isinstance(failure, OSError) and isinstance(error, OSError):  # these are not in vars()
        error.errno, error.strerror, error.filename = failure.errno, failure.strerror, failure.filename
    error.__cause__ = failure
    return error


def of_single_node(failure: Exception) -> Exception:
    """Return the one error that both a single node and its proposers raise, with the cause of ``failure``.

    The commands that it was writing may be on disk, and are then applied after a restart.
    """
    error = after_sending(failure)
    error.__cause__ = failure.__cause__
    return error


def _combined(kind: Any, args: tuple[object, ...], attributes: dict[str, Any]) -> Exception:
    combination = _combination(kind)
    error = combination.__new__(combination)  # the constructor of a program's class may take anything
    error.args = args
    vars(error).update(attributes)
    return error


@lru_cache(_CLASSES)
def _combination(kind: type[Exception]) -> type[Exception]:
    def reduce(error: Exception) -> tuple[object, ...]:
        return _combined, (kind, error.args, vars(error))

    namespace = {"__module__": OutcomeUnknown.__module__, "__reduce__": reduce, "__str__": OutcomeUnknown.__str__}
    return type(OutcomeUnknown.__name__, (OutcomeUnknown, kind), namespace)
