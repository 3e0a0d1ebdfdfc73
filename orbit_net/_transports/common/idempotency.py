"""Idempotency keys, and the digests that show whether a key is reused for the same request."""

from __future__ import annotations

import json
from hashlib import blake2b
from typing import TYPE_CHECKING, Final, NamedTuple

from orbit_net._base.validation import duration
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from orbit_net._base.validation import Timeout

MAX_KEY: Final = 256
"""Characters of an idempotency key."""
_TTL: Final = 600.0
"""Default seconds for which a Raft group retains a key: longer than the retries of a client."""

NEEDS_KEY: Final = "idempotency_ttl has no effect without an idempotency_key"
SORTED_JSON: Final = json.JSONEncoder(sort_keys=True)


class IdempotencyKey(NamedTuple):
    """A key as a Raft group stores it. ``name`` includes the kind of call, and ``ttl`` is in milliseconds."""

    name: str
    fingerprint: str
    ttl: int


def check_key(key: object) -> str:
    """Return an idempotency key. Raises :class:`ConfigurationError` if it is invalid."""
    if not (isinstance(key, str) and 0 < len(key) <= MAX_KEY):
        raise ConfigurationError(f"an idempotency key must be a string of 1 to {MAX_KEY} characters")
    return key


def key_for(kind: str, key: object, request: object, ttl: Timeout) -> IdempotencyKey:
    """Return the key of a call whose ``request`` is a JSON value. Raises :class:`ConfigurationError`.

    Each ``kind`` of call has its own keys, so one order's ID can serve a transaction and a counter.
    """
    seconds = _TTL if ttl is None else duration("idempotency_ttl", ttl)
    return IdempotencyKey(f"{kind}/{check_key(key)}", digest(SORTED_JSON.encode(request)), int(seconds * 1_000))


def digest(text: str) -> str:
    """Return a short digest of a request."""
    return blake2b(text.encode(), digest_size=8).hexdigest()
