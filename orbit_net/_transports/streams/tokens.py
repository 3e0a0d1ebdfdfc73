"""The bearer tokens of a link, whose ``BearerToken`` function may return another one for each caller.

The stream's headers have one token. An invocation with another token carries it in its message. :mod:`grants` is the
server's side.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit_net._rpc.interceptors.bearer import redirect_provider

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from orbit_net._rpc.interceptors.bearer import TokenProvider
    from orbit_net.client import OutgoingCall
    from orbit_net.interceptor import Interceptor


class LinkTokens:
    """Chooses the token that opens each stream of a link. ``waiting`` returns the tokens of its unsent invocations.

    Attributes:
        interceptors: The interceptors for the link's channel.
        provider: Returns the token of the current context. None if all invocations have the same credentials.
        of_stream: The token with which the latest stream was opened, if it came from here.
    """

    def __init__(self, interceptors: Sequence[Interceptor[OutgoingCall]], waiting: Callable[[], Iterable[str]]) -> None:
        self.interceptors, self.provider = redirect_provider(interceptors, self._for_stream)
        self.of_stream = ""
        self._waiting = waiting
        self._streams = 0

    async def _for_stream(self) -> str:
        """Return a waiting caller's token, since the link's own task may have none.

        The callers take turns, so that one whose token is rejected does not keep the others from connecting.
        """
        assert self.provider is not None
        tokens = list(dict.fromkeys(filter(None, self._waiting())))
        self.of_stream = tokens[self._streams % len(tokens)] if tokens else await self.provider()
        self._streams += 1
        return self.of_stream

    async def for_message(self, token: str) -> str:
        """Return what the message of an invocation with ``token`` carries. Raises :class:`RpcError`.

        An invocation without one, such as a forwarded one, gets the link's own current token.
        """
        assert self.provider is not None
        token = token or await self.provider()
        return "" if token == self.of_stream else token


def provider_of(interceptors: Sequence[Interceptor[OutgoingCall]]) -> TokenProvider | None:
    """Return the function that supplies each caller's token, or None if all have the same credentials."""
    return LinkTokens(interceptors, tuple).provider
