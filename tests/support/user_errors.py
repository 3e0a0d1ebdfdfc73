"""Every way in which a user's code can end, and what the log says of it."""

import logging
import sys
from contextlib import contextmanager

import anyio
from grpclib.const import Status
from grpclib.exceptions import GRPCError

from orbit_net.errors import InvocationFailed, RpcError


class Private(BaseException):
    """A BaseException of a user's."""


class Speechless(Exception):
    """Cannot be printed, as one whose text is made of an attribute that it has not got."""

    def __str__(self):
        # By us alone: neither trio nor pytest survives an exception that never can.
        if sys._getframe(1).f_globals["__name__"].startswith("orbit_net"):
            raise AttributeError("what")
        return "speechless"

    __repr__ = __str__


class Halfmade(GRPCError):
    """Has neither status nor text: its class does not call GRPCError's own constructor."""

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
"""Names of what ends a call and nothing else; ``refusal`` is what the caller is meant to be told."""

PROGRAM = (KeyboardInterrupt, SystemExit)
"""What is for the program."""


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
            return Speechless()
        case "foreign cancellation":
            return await _foreign()
    raise AssertionError(name)


async def _foreign():
    """Return a cancellation that no scope around the task asks for any more."""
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
