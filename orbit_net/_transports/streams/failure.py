"""Converts the exception of an actor invocation to an error response, and that response to the caller's exception.

The caller's ``InvocationFailed`` names the type of an unexpected exception. It has the message of an
``InvocationFailed`` that the method raises, even if a task group has wrapped that in an ``ExceptionGroup``. The caller
does not run the constructor of a subclass. If its ``__str__`` needs attributes that the constructor sets, the caller
gets an exception of a base class instead.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final

import anyio

from orbit_net._base.aio.user_errors import leaves_of
from orbit_net._transports.common.model.message import ClassifiedFailure
from orbit_net._transports.streams.reply_to import (
    ABORTED,
    BACKED_OFF,
    CONFLICT,
    DEADLOCK,
    PLATFORM,
    SAVE_FAILED,
    SAVE_IN_DOUBT,
    STALE,
)
from orbit_net.errors import InvocationFailed, OrbitError, Overloaded, SaveFailed, SaveInDoubt, TransactionAborted
from orbit_net.model import InvocationFailure

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit_net.model import Invocation

_MAX_REASON: Final = 8_192
"""Maximum characters of an error reason. An oversized message would end the whole stream."""
_MAX_CLASSES: Final = 512
"""Maximum characters of the class names in a response."""
_DURABLE_ERRORS: Final[dict[str, Callable[[str], OrbitError]]] = {
    BACKED_OFF: Overloaded,
    SAVE_FAILED: SaveFailed,
    STALE: SaveFailed,
    SAVE_IN_DOUBT: SaveInDoubt,
    CONFLICT: partial(TransactionAborted, retryable=True),
    ABORTED: TransactionAborted,
}


def refusal(reason: object, platform: str = PLATFORM, classes: str = "") -> InvocationFailure:
    """Return the failure response with this reason, truncated if necessary."""
    text = reason if isinstance(reason, str) else f"the reason is a {type(reason).__name__}, not a string"
    if len(text) > _MAX_REASON:
        text = f"{text[:_MAX_REASON]}… ({len(text)} characters)"
    return ClassifiedFailure(text, platform, classes) if classes else InvocationFailure(text, platform)


def classes_of(failure: InvocationFailure) -> str:
    """Return the class names that a response carries."""
    return failure.classes if isinstance(failure, ClassifiedFailure) else ""


def is_declared(error: BaseException) -> bool:
    """Return whether an exception is an :class:`InvocationFailed`, or a group of only such, and so needs no log."""
    return all(isinstance(leaf, InvocationFailed) for leaf in leaves_of(error))


def failure_of(what: str, error: BaseException, prefix: str = "") -> InvocationFailure:
    """Return the failure response for an exception of user code.

    An :class:`InvocationFailed`, or the first one in a group, keeps its class and its reason, after ``prefix``. Of any
    other exception only the type is reported, since its message may be private.
    """
    leaves = list(leaves_of(error))
    for leaf in leaves:
        if isinstance(leaf, InvocationFailed):
            # A subclass need not call the constructor.
            reason: object = leaf.reason if hasattr(leaf, "reason") else _text_of(leaf) or type(leaf).__name__
            # A deadlock stays retryable on its way up the call chain.
            platform = DEADLOCK if getattr(leaf, "platform", "") == DEADLOCK else PLATFORM
            bases = [one for one in type(leaf).__mro__ if issubclass(one, InvocationFailed)][:-1]
            names = " ".join(map(_name_of, bases))
            if len(names) > _MAX_CLASSES:
                names = names[:_MAX_CLASSES].rpartition(" ")[0]
            return refusal(prefix + reason if isinstance(reason, str) else reason, platform, names)
    if isinstance(error, anyio.get_cancelled_exc_class()):
        return refusal(f"{what} was cancelled by its own code")
    return refusal(f"{what} failed with {type(leaves[0]).__name__}; see the log of its node")


def error_of(invocation: Invocation, failure: InvocationFailure) -> InvocationFailed:
    """Return the caller's exception, of the nearest class in the response that this process has already defined.

    A name from the wire is only compared with those of the subclasses of :class:`InvocationFailed`. Nothing is
    imported, and no constructor of a subclass runs.
    """
    actor_type, method = invocation.reference.addressable_type, invocation.method
    plain = InvocationFailed(failure.description, actor_type=actor_type, method=method, platform=failure.platform)
    names = classes_of(failure)[:_MAX_CLASSES].split()
    known = _subclasses() if names else {}
    for name in names:
        # The module that defines the class may be the caller's main program.
        kind = known.get(name) or known.get(f"__main__:{name.partition(':')[2]}")
        # Python itself assigns to an exception on its way up, which a frozen dataclass rejects.
        if kind is not None and not getattr(getattr(kind, "__dataclass_params__", None), "frozen", False):
            error = (OSError if issubclass(kind, OSError) else Exception).__new__(kind)
            vars(error).update(vars(plain))
            error.args = plain.args
            if _text_of(error) is not None:  # its __str__ may need attributes that only its constructor sets
                return error
    return plain


def exception_for(invocation: Invocation, failure: InvocationFailure) -> OrbitError:
    """Return :func:`error_of`, or the error of the runtime that the failure's platform names."""
    error = error_of(invocation, failure)
    # Not retried here: the calling actor has to end its turn first, or the cycle would close again.
    error.retryable = failure.platform == DEADLOCK
    kind = _DURABLE_ERRORS.get(failure.platform)
    if kind is None:
        return error
    specific = kind(str(error))
    specific.__cause__ = error
    return specific


def _name_of(kind: type) -> str:
    return f"{kind.__module__}:{kind.__qualname__}"


def _text_of(error: BaseException) -> str | None:
    try:
        return str(error)
    except Exception:  # noqa: BLE001 - a user's __str__
        return None


def _subclasses() -> dict[str, type[InvocationFailed]]:
    """Return the subclasses by name. Of two with one name, as after a reload, the later one counts."""
    kinds = InvocationFailed.__subclasses__()
    for kind in kinds:
        kinds += kind.__subclasses__()
    return {_name_of(kind): kind for kind in kinds}
