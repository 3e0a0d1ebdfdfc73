"""What the caller of an invocation is told of a failure."""

from __future__ import annotations

from typing import Final

import anyio

from orbit_net._cluster.actors.reply_to import PLATFORM
from orbit_net.model import InvocationFailure

_LONGEST: Final = 8_192
"""Characters of a reason that are told: a larger message than a link takes would end the stream of all the others."""


def refusal(reason: object, platform: str = PLATFORM) -> InvocationFailure:
    """Return the answer that an actor was reached and did not succeed, for this reason."""
    text = reason if isinstance(reason, str) else f"the reason is {type(reason).__name__} and no text"
    if len(text) > _LONGEST:
        text = f"{text[:_LONGEST]}… ({len(text)} characters)"
    return InvocationFailure(text, platform)


def failure_of(what: str, error: BaseException) -> InvocationFailure:
    """Return the same for what a user's code has raised: its kind is told and not its text, which may be private."""
    if isinstance(error, anyio.get_cancelled_exc_class()):
        return refusal(f"{what} was cancelled by its own code")
    return refusal(f"{what} failed with {type(error).__name__}; the log of its node says why")
