"""Makes sure that each text of a transaction can be sent. A message that cannot would leave its actors locked."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, overload

from orbit_net._base.log.escape import quoted, shortened
from orbit_net._transports.transactions.transaction_id import name_of
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from orbit_net.model import AddressableReference

_MAX_NAME: Final = 1_000_000
"""Characters of a key, a type or an ID: at most a quarter of the default limit of a message."""


def check_name(field: str, text: str) -> None:
    """Raise :class:`ConfigurationError` unless a message can carry a name unchanged."""
    if len(text) > _MAX_NAME:
        raise ConfigurationError(f"{field} has {len(text):,} characters; the limit is {_MAX_NAME:,}")
    if not text.isascii() and encodable(text) != text:
        raise ConfigurationError(f"{field} is {quoted(text)}, which has a lone surrogate; it must be valid Unicode")


def check_actor(field: str, actor: AddressableReference) -> None:
    """Raise :class:`ConfigurationError` unless a message can carry an actor's type and key."""
    actor_type, key = name_of(actor)
    if not (key.isascii() and actor_type.isascii() and len(key) + len(actor_type) <= _MAX_NAME):
        check_name(f"the type of {field}", actor_type)
        check_name(f"the key of {field}", key)


@overload
def encodable(text: str) -> str: ...
@overload
def encodable(text: None) -> None: ...
def encodable(text: str | None) -> str | None:
    """Return a text with its lone surrogates escaped. JSON keeps its value."""
    return text if text is None or text.isascii() else text.encode(errors="backslashreplace").decode()


@overload
def sendable(reason: str) -> str: ...
@overload
def sendable(reason: None) -> None: ...
def sendable(reason: str | None) -> str | None:
    """Return a reason that fits into any message. It may quote whatever a program was given."""
    return None if reason is None else encodable(shortened(str(reason)))
