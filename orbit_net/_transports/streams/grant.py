"""The server's record that the bearer token of a stream of actor invocations is valid.

A stream outlives its token. So an invocation starts only under a *grant*, which lasts :data:`VALID_FOR` seconds.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from orbit_net._base.aio.backend import current_backend
from orbit_net._rpc.call_variables import caller_identity

if TYPE_CHECKING:
    from orbit_net._rpc.interceptors.authentication import Authenticated

VALID_FOR: Final = 10.0
"""Seconds for which a withdrawn token can still start invocations. Verifying each one could cost a database query."""


class Grant:
    """The grant of one stream, which ``authenticated`` has just admitted. ``expires`` is on the event loop's clock."""

    def __init__(self, authenticated: Authenticated) -> None:
        self._verify = authenticated.verify
        self._now = current_backend().clock
        self.expires = self._now() + VALID_FOR

    async def renew(self) -> None:
        """Verify the token again, and give this task its identity. Raises :class:`grpclib.GRPCError` if it fails."""
        started = self._now()
        caller_identity.set(await self._verify())
        self.expires = started + VALID_FOR
