"""The credentials of a link's callers: a ``BearerToken`` function or ``CallCredentials`` may return others for each.

A caller fetches its credential in its own context. The link later opens a stream with exactly that credential, in a
task of its own, where the program's functions could return another user's. See :mod:`link_streams`.

Any other interceptor runs once for a stream that many callers share. So the links of ``connect()`` run in an empty
context, where such an interceptor cannot take the user of the task that has opened the client for everyone's.
"""

from __future__ import annotations

from contextvars import Context, ContextVar, copy_context
from functools import partial
from typing import TYPE_CHECKING, Any, Final, TypeAlias, TypeVar, cast

from orbit_net._rpc.client.call_credentials import AuthContext, CallCredentials, auth_context, redirect_credentials
from orbit_net._rpc.interceptors.bearer import BearerToken, redirect_token

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Sequence

    from orbit_net._rpc.client.call_credentials import MetadataProvider
    from orbit_net._rpc.interceptors.bearer import TokenProvider
    from orbit_net.client import OutgoingCall
    from orbit_net.interceptor import Interceptor

Credential: TypeAlias = "tuple[Any, ...]"
"""The result of each of the program's functions for one caller. Empty if they have not been fetched."""

Result = TypeVar("Result")

_OPEN_STREAM: Final = "/orbit.shared.ConnectionService/OpenStream"

opening_with: Final[ContextVar[Credential]] = ContextVar("orbit_net_stream_credential")
"""The credential of the stream that this task opens."""


class CallerCredentials:
    """The functions among a client's ``interceptors`` that supply each caller's credential.

    A ``CallCredentials`` provider may sign for one server, and an invocation may go to any of them. So it runs for each
    of the ``authorities()``. Without those, as between nodes, it supplies the credentials of the link itself.

    ``own_context()`` has further context variables for the functions, when they run for the link and for no caller.

    Attributes:
        interceptors: Those for a link's channel. They add the credential in :data:`opening_with`.
        vary: Whether there is any such function. Otherwise all callers have the empty credential.
    """

    def __init__(
        self,
        interceptors: Sequence[Interceptor[OutgoingCall]],
        authorities: Callable[[], Sequence[str]] | None = None,
        own_context: Callable[[], Context] = Context,
    ) -> None:
        self._providers: list[Callable[[], Awaitable[Any]]] = []
        self.interceptors = list(interceptors)
        self._own_context = own_context
        has_token = False
        for number, interceptor in enumerate(interceptors):
            if isinstance(interceptor, BearerToken) and not has_token:  # only the first adds its token
                has_token = True
                self.interceptors[number] = redirect_token(interceptor, self._replay_token)
            elif isinstance(interceptor, CallCredentials) and authorities is not None:
                replay = partial(self._replay_metadata, authorities())
                self.interceptors[number] = redirect_credentials(interceptor, replay)
        self.vary = bool(self._providers)

    def _add(self, provider: Callable[[], Awaitable[Any]]) -> int:
        """Add a part to every credential, and return its position."""
        self._providers.append(provider)
        return len(self._providers) - 1

    def _replay_token(self, provider: TokenProvider) -> TokenProvider:
        position = self._add(provider)

        async def replay() -> str:
            credential = opening_with.get(None)
            if credential is None:  # the channel's own call
                return await self._for_link(provider)
            return cast("str", credential[position])

        return replay

    def _replay_metadata(self, authorities: Sequence[str], provider: MetadataProvider) -> MetadataProvider:
        contexts = dict.fromkeys(auth_context(_OPEN_STREAM, authority) for authority in authorities)
        positions = {context: self._add(partial(provider, context)) for context in contexts}

        async def replay(context: AuthContext) -> Any:
            if context.method != _OPEN_STREAM:  # the channel's own call
                return await self._for_link(partial(provider, context))
            return opening_with.get()[positions[context]]

        return replay

    async def fetch(self) -> Credential:
        """Return the credential of the current context. Raises :class:`RpcError`."""
        credential: Credential = ()
        for provider in self._providers:
            credential += (await provider(),)
        return credential

    async def fetch_own(self) -> Credential:
        """Return the credential of the link itself, for requests without a caller. Raises :class:`RpcError`."""
        return await self._for_link(self.fetch)

    async def _for_link(self, function: Callable[[], Awaitable[Result]]) -> Result:
        current = copy_context()
        tokens = [variable.set(value) for variable, value in self._own_context().items() if variable not in current]
        try:
            return await function()
        finally:
            for token in tokens:
                token.var.reset(token)
