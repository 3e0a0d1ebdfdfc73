"""Builds the description of a failed call's span, without the request values that the library's messages quote.

Some of the library's own status messages quote the request, to help its sender. Spans go to a backend that many people
read, so a span keeps only the fixed part of such a message. These messages are recognized by their text, because on a
client the text is all that is known about them.

A status message that the application has written is not filtered, only shortened, since the application has chosen its
content.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Final

from orbit_net._base.log.escape import shortened

if TYPE_CHECKING:
    from orbit_net.status import Status

_BEFORE_VALUES: Final = re.compile(
    r"invalid request message(?=: )"  # JSON, and the parameters of a REST route
    r"|(?:the request message|the reply of \S{1,1000}) is broken(?=: )"  # the error of any codec
    r"|the new state is (?:invalid|not valid JSON)(?=: )"  # state put
    # As grpcio does, its adapter sends the text of an exception that the handler did not catch.
    r"|Exception (?:calling application|iterating responses)(?=: )"
    r"|Unexpected <class '[^']{1,200}'>(?=: )"
)
"""The fixed part of each message that may go on with a value. A handler may have put its own words in front."""
_UNKNOWN_SERVICE: Final = re.compile(r"the service ['\"].*['\"] is not registered")
"""The message of the health services."""


def span_description(status: Status, message: str | None) -> str:
    """Return the status and as much of its message as a span may hold."""
    if not message:
        return status.name
    text = shortened(message)
    if found := _BEFORE_VALUES.search(text):
        text = text[: found.end()]
    elif _UNKNOWN_SERVICE.fullmatch(text):
        text = "the service is not registered"
    return f"{status.name}: {text}"
