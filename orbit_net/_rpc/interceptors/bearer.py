"""A client interceptor that adds a bearer token to each call (RFC 6750 §2.1)."""

from __future__ import annotations

import re
from copy import copy
from functools import partial
from typing import TYPE_CHECKING, Any

from orbit_net._base.public import set_module
from orbit_net._rpc.client.call_credentials import CredentialsInterceptor, provider_failure
from orbit_net._rpc.http2.metadata import line_end_hint
from orbit_net.errors import ConfigurationError, RpcError
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from orbit_net._rpc.client.interceptors import OutgoingCall

    TokenProvider = Callable[[], Awaitable[str]]


is_token = re.compile(r"[!-~]+").fullmatch
"""Whether a text can be a token: visible ASCII. Real issuers go beyond RFC 6750, with ``:``, ``|`` or ``!``."""


@set_module("orbit_net.interceptors")
class BearerToken(CredentialsInterceptor):
    """A client interceptor that adds a bearer token to each call without ``authorization`` metadata.

    ``token`` is the token, or an async function that returns it. The function is called for each call, so it should
    cache. With ``connect()``, it is called for each invocation, in the caller's context.

    If the function raises a :class:`grpclib.GRPCError`, the call fails with that status, and otherwise UNAUTHENTICATED.
    Without TLS, the call fails with UNAUTHENTICATED before anything is sent, unless ``allow_plaintext``. The token
    never appears in errors or logs, and is never indexed by HPACK (RFC 7541 §7.1.3).
    """

    _side = "client"

    def __init__(self, token: str | Callable[[], Awaitable[str]], *, allow_plaintext: bool = False) -> None:
        if isinstance(token, str) and not is_token(token):
            text = "the bearer token is empty, or has whitespace or a character outside ASCII"
            if token.lower().startswith("bearer "):
                text += "; leave out the prefix 'Bearer'"
            raise ConfigurationError(text + line_end_hint(token))
        if not isinstance(token, str) and not callable(token):
            raise ConfigurationError(f"a bearer token must be a str or an async function, not {type(token).__name__}")
        self._token = token
        self._allow_plaintext = allow_plaintext

    async def __call__(self, call: OutgoingCall, proceed: Callable[[OutgoingCall], Awaitable[None]], /) -> None:
        """Add the token, and continue the call."""
        # A call with its own credentials acts for another principal, so they are kept.
        if "authorization" not in call.metadata:
            # RFC 6750 §5.3: a bearer token must not be sent in plaintext. Checked before the provider runs, since that
            # may send credentials itself.
            if not call.secure and not self._allow_plaintext:
                text = "a bearer token needs TLS, but the channel is plaintext: add tls=, or pass allow_plaintext=True"
                raise RpcError(Status.UNAUTHENTICATED, text)
            token = self._token if isinstance(self._token, str) else await _ask(self._token)
            call.metadata["authorization"] = f"Bearer {token}"
        await proceed(call)

    def _redirect(self, wrap: Callable[[TokenProvider], TokenProvider]) -> None:
        if not isinstance(self._token, str):
            self._token = wrap(partial(_ask, self._token))

    def __repr__(self) -> str:
        where = "also in plain text" if self._allow_plaintext else "over TLS"
        kind = "one token" if isinstance(self._token, str) else "a provider's tokens"
        return f"<BearerToken {kind}, {where}>"


def redirect_token(interceptor: BearerToken, wrap: Callable[[TokenProvider], TokenProvider]) -> BearerToken:
    """Return a copy of ``interceptor`` whose function is ``wrap(function)``, unless its token is fixed.

    The function that ``wrap`` gets raises :class:`RpcError`.
    """
    redirected = copy(interceptor)
    redirected._redirect(wrap)  # noqa: SLF001 - not public
    return redirected


async def _ask(provider: Callable[[], Awaitable[str]]) -> str:
    try:
        token: Any = await provider()
    except Exception as error:
        raise provider_failure(error, "the token provider") from error
    if not isinstance(token, str) or not is_token(token):
        text = "the token provider returned an invalid token: expected a str of visible ASCII"
        raise RpcError(Status.UNAUTHENTICATED, text + line_end_hint(token))
    return token
