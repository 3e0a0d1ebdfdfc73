"""Builds the error responses to failed actor invocations."""

from __future__ import annotations

from typing import Final

import anyio

from orbit_net._cluster.actors.reply_to import PLATFORM
from orbit_net.model import InvocationFailure

_MAX_REASON: Final = 8_192
"""Maximum characters of an error reason. An oversized message would end the whole stream."""


def refusal(reason: object, platform: str = PLATFORM) -> InvocationFailure:
    """Return the failure response with this reason, truncated if necessary."""
    text = reason if isinstance(reason, str) else f"the reason is a {type(reason).__name__}, not a string"
    if len(text) > _MAX_REASON:
        text = f"{text[:_MAX_REASON]}… ({len(text)} characters)"
    return InvocationFailure(text, platform)


def failure_of(what: str, error: BaseException) -> InvocationFailure:
    """Return the failure response for an exception of user code. It has only the type; the message may be private."""
    if isinstance(error, anyio.get_cancelled_exc_class()):
        return refusal(f"{what} was cancelled by its own code")
    return refusal(f"{what} failed with {type(error).__name__}; see the log of its node")
