"""Call credentials: metadata that a provider supplies for each call."""

from __future__ import annotations

from abc import ABC, abstractmethod
from contextlib import suppress
from copy import copy
from dataclasses import dataclass
from functools import partial
from inspect import isawaitable, iscoroutinefunction
from typing import TYPE_CHECKING, Any, Final

import anyio
from grpclib.exceptions import GRPCError

from orbit_net._base.aio.threads import run_provider
from orbit_net._base.public import set_module
from orbit_net._base.status_codes import status_in
from orbit_net._rpc.http2.metadata import decode_metadata, encode_metadata
from orbit_net.errors import ConfigurationError, MetadataError, RpcError
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Sequence

    from orbit_net._rpc.client.interceptors import OutgoingCall
    from orbit_net._rpc.http2.metadata import MetadataLike
    from orbit_net._rpc.interceptor import Interceptor

    Pairs = tuple[tuple[str, Any], ...]
    MetadataProvider = Callable[["AuthContext"], Awaitable[Pairs]]

_SERVER_ONLY: Final = frozenset(
    {
        Status.OK,
        Status.INVALID_ARGUMENT,
        Status.NOT_FOUND,
        Status.ALREADY_EXISTS,
        Status.FAILED_PRECONDITION,
        Status.ABORTED,
        Status.OUT_OF_RANGE,
        Status.DATA_LOSS,
    }
)
"""Statuses that only a server may return. From a provider of credentials they become INTERNAL (gRFC A54)."""
_OFFER_TIMEOUT: Final = 10.0
"""Seconds that a watch waits for a provider, which may itself be waiting for a healthy server of the same channel."""


def provider_failure(error: Exception, provider: str) -> RpcError:
    """Return the error of a call whose ``provider`` raised ``error``. Its text is left out: it may quote a secret."""
    if not isinstance(error, GRPCError):
        return RpcError(Status.UNAUTHENTICATED, f"{provider} failed: {type(error).__name__}")
    status = (status_in(error) or (Status.UNKNOWN,))[0]
    return RpcError(Status.INTERNAL if status in _SERVER_ONLY else status, f"{provider} failed with {status.name}")


@set_module("orbit_net.client")
@dataclass(frozen=True, slots=True)
class AuthContext:
    """Describes an outgoing call to the provider function of :class:`CallCredentials`, which returns its metadata.

    Attributes:
        method: The method path, ``/package.Service/Method``.
        service_url: ``https://host/package.Service``, the usual audience of a token, with any port but 443.
    """

    method: str
    service_url: str


def auth_context(method: str, authority: str) -> AuthContext:
    """Return the description of a call of ``method`` on the server ``authority``."""
    service = method.rpartition("/")[0]
    return AuthContext(method, f"https://{authority.removesuffix(':443')}{service}")


class CredentialsInterceptor(ABC):
    """A client interceptor that only adds credentials. Unlike others, it also runs for health and load watches."""

    @abstractmethod
    async def __call__(self, call: OutgoingCall, proceed: Callable[[OutgoingCall], Awaitable[None]], /) -> None:
        """Add the credentials to ``call``, then run the next interceptor."""


def credentials_among(interceptors: Sequence[object]) -> Interceptor[OutgoingCall] | None:
    """Return an interceptor that runs only those of these that add credentials, or None if there are none."""
    credentials = [each for each in interceptors if isinstance(each, CredentialsInterceptor)]
    return partial(_offer_credentials, credentials) if credentials else None


async def _offer_credentials(
    credentials: Sequence[CredentialsInterceptor],
    call: OutgoingCall,
    proceed: Callable[[OutgoingCall], Awaitable[None]],
    /,
) -> None:
    """Continue an internal call with those credentials that are available. Its server may need none."""
    for add in credentials:
        with suppress(RpcError), anyio.move_on_after(_OFFER_TIMEOUT):
            await add(call, _stop)
    await proceed(call)


async def _stop(_: OutgoingCall) -> None:
    """End a chain of interceptors without sending the call."""


@set_module("orbit_net.client")
class CallCredentials(CredentialsInterceptor):
    """Per-call credentials: adds the metadata from a ``provider`` function, such as a token, to each call.

    Pass it as a call's ``credentials`` or among a channel's interceptors.

    The provider runs once per call, within the call's deadline, and should cache its tokens. If it raises an
    :class:`~orbit_net.errors.RpcError`, the call fails with that; any other exception gives UNAUTHENTICATED.
    With ``connect()``, it runs for each invocation and each listed address, in the caller's context.

    Args:
        provider: Takes an :class:`AuthContext` and returns metadata or None. An ``async def`` function is awaited on
            the event loop. Any other function runs in a worker thread, and may block. Each function can use as many
            threads as anyio's default limiter allows, but takes none of that limiter's tokens.
        allow_plaintext: Also send the metadata without TLS. By default such a call fails with UNAUTHENTICATED.
    """

    _side = "client"

    def __init__(
        self,
        provider: Callable[[AuthContext], Awaitable[MetadataLike | None] | MetadataLike | None],
        *,
        allow_plaintext: bool = False,
    ) -> None:
        if not callable(provider):
            raise ConfigurationError(f"the call credentials provider must be a function, not {type(provider).__name__}")
        is_blocking = not (iscoroutinefunction(provider) or iscoroutinefunction(type(provider).__call__))
        self._provide: MetadataProvider = partial(_metadata_from, provider, is_blocking)
        self._allow_plaintext = allow_plaintext

    async def __call__(self, call: OutgoingCall, proceed: Callable[[OutgoingCall], Awaitable[None]], /) -> None:
        """Add the authentication metadata from the provider function to ``call``, then run the next interceptor."""
        if not (call.secure or self._allow_plaintext):
            raise RpcError(Status.UNAUTHENTICATED, "call credentials require TLS, and the channel is plaintext")
        call.metadata.extend(await self._provide(auth_context(call.method, call.authority)))
        await proceed(call)

    def __repr__(self) -> str:
        return f"<CallCredentials, {'also in plaintext' if self._allow_plaintext else 'over TLS'}>"


def redirect_credentials(
    interceptor: CallCredentials, wrap: Callable[[MetadataProvider], MetadataProvider]
) -> CallCredentials:
    """Return a copy of ``interceptor`` whose provider is ``wrap(provider)``. A provider raises :class:`RpcError`."""
    redirected = copy(interceptor)
    redirected._provide = wrap(redirected._provide)  # noqa: SLF001 - not public
    return redirected


async def _metadata_from(provider: Callable[[AuthContext], Any], is_blocking: bool, context: AuthContext) -> Pairs:
    """Return the valid metadata of a provider. Raises :class:`RpcError`."""
    try:
        result = await run_provider(provider, lambda: provider(context)) if is_blocking else provider(context)
        metadata = await result if isawaitable(result) else result
    except Exception as error:
        if isinstance(error, RpcError) and error.status not in _SERVER_ONLY:
            raise
        raise provider_failure(error, "the credentials provider") from error
    try:
        return tuple(decode_metadata(encode_metadata(metadata or ())).items())
    except MetadataError:  # its text may quote the value
        raise RpcError(Status.UNAUTHENTICATED, "the credentials provider returned invalid metadata") from None
