"""The idempotency key of an attempt: asks the group whether another attempt or call has used it."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from orbit_net._base.strict_json import read_own_json, write_exact_keys, write_sorted_json, write_unicode_json
from orbit_net._transports.common.idempotency import digest
from orbit_net._transports.common.replication import Verdict
from orbit_net._transports.transactions.replicated.requests import (
    LookUpRequest,
    in_doubt,
    raise_unless_committed,
    unavailable,
)
from orbit_net.errors import ConfigurationError, OrbitError

if TYPE_CHECKING:
    from orbit_net._transports.common.replication import Outcome
    from orbit_net._transports.transactions.attempt import Attempt
    from orbit_net._transports.transactions.replicated.actors import ReplicatedActors


async def settle(actors: ReplicatedActors, attempt: Attempt, sent_at: float) -> Outcome | None:
    """Return the receipt of the attempt of ``sent_at``, or None if that has not committed and never will."""
    assert attempt.key is not None
    try:
        return await actors.group.settle(attempt.key, sent_at, attempt.wait_limit(attempt.timeout))
    except OrbitError as error:
        raise unavailable(error) from error


async def check_unused(actors: ReplicatedActors, attempt: Attempt) -> None:
    """Raise if the key has a receipt, before a function runs or a host votes."""
    assert attempt.key is not None
    attempt.is_committing = True
    await actors.catch_up((), attempt.wait_limit(attempt.timeout))
    if (receipt := actors.group.receipt(attempt.key)) is not None:
        raise_unless_committed(receipt)
    attempt.is_committing = False


async def look_up(actors: ReplicatedActors, attempt: Attempt) -> None:
    """Raise if the key has got a receipt since the attempt has started, whose commit may have caused its failure."""
    try:
        outcome = await actors.group.submit(LookUpRequest(), attempt.key, attempt.timeout, attempt.send_by)
    except OrbitError as error:
        attempt.is_committing = True  # so it is repeated, like a commit whose outcome is unknown
        raise in_doubt(error) from error
    if outcome.verdict in (Verdict.REPEATED, Verdict.KEY_REUSED):
        raise_unless_committed(outcome)


def digest_of(request: object) -> str:
    """Return the digest of a keyed function's ``request``. Raises :class:`ConfigurationError`."""
    if request is None:
        raise ConfigurationError(
            "a function with an idempotency_key needs request=: a JSON value that specifies what is asked, and for "
            'whom, such as request=["refund", user_id, order_id]. The key then answers only a call with that value'
        )
    try:
        return digest(write_sorted_json(request))
    except (TypeError, ValueError, RecursionError) as error:  # it names a type, and has no data
        raise ConfigurationError(f"request= must be a JSON value: {error}") from None


def storable(result: Any) -> str:
    """Return the JSON of a result. Raises :class:`ConfigurationError` unless a repetition could return it."""
    try:
        text = write_exact_keys(result, write_unicode_json)
    except (TypeError, ValueError) as error:
        fault = str(error)
    else:
        if read_own_json(text) == result:
            return text
        fault = "it would not come back from JSON as it is, as with a tuple in it"
    raise ConfigurationError(
        f"the transaction has aborted: with an idempotency_key, its function must return a JSON value, but {fault}"
    )
