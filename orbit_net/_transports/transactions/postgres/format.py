"""Format 1 of what a participant stores in PostgreSQL. Processes of different releases must agree on all of it.

- The table ``orbit_commits`` has the name of each transaction that has committed. Its comment has the version. A table
  without such a comment is of format 1.
- A prepared transaction has the name from :meth:`TransactionId.to_name`, which starts with ``orbit1/``.
- The number of an advisory lock is a digest of a text that starts with ``orbit1/``.
"""

from __future__ import annotations

from contextlib import suppress
from hashlib import blake2b
from typing import TYPE_CHECKING, Final

from orbit_net._transports.transactions.transaction_id import NAME_PREFIX, name_of, reference_of
from orbit_net.errors import ConfigurationError, TransactionRefused

if TYPE_CHECKING:
    from orbit_net._transports.transactions.transaction_id import TransactionId
    from orbit_net.model import AddressableReference

FORMAT: Final = "orbit_net format 1"
CREATE: Final = (
    'CREATE TABLE IF NOT EXISTS orbit_commits (name text COLLATE "C" PRIMARY KEY, created timestamptz DEFAULT now()); '
    f"COMMENT ON TABLE orbit_commits IS '{FORMAT}'"
)
_ID_LENGTH: Final = len(NAME_PREFIX) + 32
"""The characters of a name that encode the UUID and the creation time. They suffice to identify a transaction."""


def _lock(text: str) -> int:
    return int.from_bytes(blake2b(f"{NAME_PREFIX}{text}".encode(), digest_size=8).digest()) >> 1


TABLE_LOCK: Final = _lock("table")
"""Held while the table is created."""


def actor_lock(actor: AddressableReference) -> int:
    """Return the lock that a transaction holds on an actor until its decision."""
    actor_type, key = name_of(actor)
    return _lock(f"actor/{len(actor_type)}/{actor_type}/{key}")


def result_lock(name: str, result: str = "") -> int:
    """Return the lock by which a prepared transaction shows that it has this result, or by default any result."""
    return _lock(f"result/{name} {result}")


def prepared_name(identity: TransactionId, actor: AddressableReference) -> str:
    """Return the name of an actor's prepared transaction. For a key that does not fit, it has a digest.

    The digest includes the ID, so that no customer can choose a key which is taken for a duplicate of another.
    """
    with suppress(ConfigurationError):
        return identity.to_name(actor)
    actor_type, key = name_of(actor)
    digest = blake2b(f"{identity.id}{key}".encode(), digest_size=12).hexdigest()
    try:
        return identity.to_name(reference_of(actor_type, f"~{digest}"))
    except ConfigurationError:
        raise TransactionRefused(
            f"the node ID {identity.coordinator} and the actor type {actor_type!r} are too long for the name of a "
            "prepared transaction: they may have 109 characters in all"
        ) from None


def common_prefix(name: str) -> str:
    """Return the start that all names of one transaction share."""
    return name[:_ID_LENGTH]
