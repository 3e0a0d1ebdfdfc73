"""The server's record of the bearer tokens that it has verified on one stream of actor invocations.

Many callers share a stream, and it outlives their tokens. So each invocation runs under a *grant* for its own token:
the one in its message, or else the one that opened the stream. A grant lasts :data:`VALID_FOR` seconds.
"""

from __future__ import annotations

from contextvars import Context, copy_context
from typing import TYPE_CHECKING, Final, NamedTuple

from orbit_net._base.aio.backend import current_backend
from orbit_net._base.lru import BoundedDict
from orbit_net._rpc.call_variables import caller_identity, capture

if TYPE_CHECKING:
    from orbit_net._rpc.call_variables import CallVariables
    from orbit_net._rpc.interceptors.authentication import Authenticated

VALID_FOR: Final = 10.0
"""Seconds for which a withdrawn token can still start invocations. Verifying each one could cost a database query."""
_MAX_GRANTS: Final = 1_024
"""Tokens that are cached per stream. An evicted one is verified again."""


class Grant(NamedTuple):
    """A verified token. ``context`` has its identity, and any variables that the program's ``verify`` has set."""

    context: Context
    call_variables: CallVariables
    expires: float


class Grants:
    """The grants of one stream, which ``authenticated`` has just admitted. The token ``""`` is the stream's own."""

    def __init__(self, authenticated: Authenticated) -> None:
        self._authenticated = authenticated
        self._now = current_backend().clock
        self._grants: BoundedDict[str, Grant] = BoundedDict(_MAX_GRANTS)
        self._record("", self._now())

    def find(self, token: str) -> Grant | None:
        """Return the grant of a token, or None if it must be verified first."""
        grant = self._grants.get(token)
        return grant if grant is not None and self._now() < grant.expires else None

    async def verify(self, token: str) -> Grant:
        """Verify a token, and return its new grant. Raises :class:`grpclib.GRPCError` if it is rejected."""
        started = self._now()
        caller_identity.set(await self._authenticated.verify(token or self._authenticated.token))
        return self._record(token, started)

    def _record(self, token: str, verified_at: float) -> Grant:
        grant = self._grants[token] = Grant(copy_context(), capture(), verified_at + VALID_FOR)
        return grant
