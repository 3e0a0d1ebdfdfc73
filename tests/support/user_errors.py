"""The kinds of exception that user code can raise, and assertions on how they are logged."""

import logging
import sys
from contextlib import contextmanager

import anyio
from grpclib.const import Status
from grpclib.exceptions import GRPCError

from orbit_net.errors import InvocationFailed, RpcError


class Private(BaseException):
    """A user-defined BaseException."""


class Unprintable(Exception):
    """An exception that fails when it is formatted."""

    def __str__(self):
        # By us alone: neither trio nor pytest survives an exception that never can.
        if sys._getframe(1).f_globals["__name__"].startswith("orbit_net"):
            raise AttributeError("what")
        return "speechless"

    __repr__ = __str__


class Uninitialized(GRPCError):
    """A GRPCError without status and message, because it skips the base constructor."""

    def __init__(self, what="x"):
        self.what = what


CONTAINED = (
    "exception",
    "refusal",
    "base",
    "group",
    "exit of a generator",
    "group of exits",
    "speechless",
    "foreign cancellation",
)
"""Names of the exceptions that fail only the call; ``refusal`` is meant to reach the caller."""

PROGRAM = (KeyboardInterrupt, SystemExit)
"""The exceptions that must propagate to the program."""


async def ending(name):
    """Return the exception of this name."""
    match name:
        case "exception":
            return RuntimeError("secret")
        case "exception of ours":
            return RpcError(Status.NOT_FOUND, "secret")
        case "refusal":
            return InvocationFailed("no money")
        case "base":
            return Private("secret")
        case "group":
            return BaseExceptionGroup("secret", [Private(), ExceptionGroup("more", [ValueError("secret")])])
        case "exit of a generator":
            return GeneratorExit()
        case "group of exits":
            return BaseExceptionGroup("secret", [GeneratorExit()])
        case "speechless":
            return Unprintable()
        case "foreign cancellation":
            return await _foreign()
    raise AssertionError(name)


async def _foreign():
    """Return a cancellation exception that belongs to no enclosing scope."""
    with anyio.CancelScope() as scope:
        scope.cancel()
        try:
            await anyio.lowlevel.checkpoint()
        except anyio.get_cancelled_exc_class() as error:
            foreign = error
            raise
    return foreign.with_traceback(None)


def only(error):
    """Return the one exception in ``error``, which may be a group of groups of it."""
    while isinstance(error, BaseExceptionGroup):
        [error] = error.exceptions
    return error


@contextmanager
def logged(caplog, number):
    """Expect ``number`` records at ERROR in this block, each with a traceback, all of this library."""
    caplog.clear()
    with caplog.at_level(logging.ERROR):
        yield
    records = [record for record in caplog.records if record.levelno >= logging.ERROR]
    assert len(records) == number, [record.getMessage() for record in records]
    assert all(record.exc_info and record.exc_info[1] is not None for record in records)
    assert all(record.name.startswith("orbit_net") for record in records)
