"""Idempotency keys: how long they hold, and the digests that show whether one is reused for the same request."""

from __future__ import annotations

from hashlib import blake2b
from math import ceil
from typing import TYPE_CHECKING, Final, NamedTuple

from orbit_net._base.strict_json import write_sorted_json
from orbit_net._base.validation import duration
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from orbit_net._base.validation import Timeout

MAX_KEY: Final = 256
"""Characters of an idempotency key."""
DEFAULT_TTL: Final = 86_400_000.5
"""Milliseconds for which a Raft group retains a key by default: 24 hours, as a durable actor does.

Any other time is a whole number. So the half marks the expiry of a key that may be evicted at the group's limit. It is
part of the stored format.
"""
MIN_DEFAULT_TTL: Final = 600_000
"""Milliseconds for which such a key holds even at that limit: longer than the retries of a client."""
_MAX_TTL: Final = 1e11
"""Seconds that stand for any longer time: 3,000 years, which a float still holds to the millisecond."""

ACTOR_KEYS: Final = "actor/"
"""The start of the name of each key of an actor's call."""

NEEDS_KEY: Final = "idempotency_ttl has no effect without an idempotency_key"
REUSED: Final = "the idempotency key was already used for another request"


class IdempotencyKey(NamedTuple):
    """A key as a Raft group stores it. ``name`` includes the kind of call, and ``ttl`` is in milliseconds.

    ``digests`` are further fingerprints, separated by spaces. Two requests are the same if they have any in common.
    """

    name: str
    fingerprint: str
    ttl: float
    digests: str = ""


def check_key(key: object) -> str:
    """Return an idempotency key. Raises :class:`ConfigurationError` if it is invalid."""
    if not (isinstance(key, str) and 0 < len(key) <= MAX_KEY):
        raise ConfigurationError(f"an idempotency key must be a string of 1 to {MAX_KEY} characters")
    return key


def key_for(kind: str, key: object, request: object, ttl: Timeout) -> IdempotencyKey:
    """Return the key of a call whose ``request`` is a JSON value. Raises :class:`ConfigurationError`.

    Each ``kind`` of call has its own keys, so one order's ID can serve a transaction and a counter.
    """
    milliseconds = DEFAULT_TTL if ttl is None else ceil(min(duration("idempotency_ttl", ttl), _MAX_TTL) * 1_000)
    return IdempotencyKey(f"{kind}/{check_key(key)}", digest(write_sorted_json(request)), milliseconds)


def digest(text: str) -> str:
    """Return a short digest of a request."""
    return blake2b(text.encode(), digest_size=8).hexdigest()
