"""Channel and call credentials."""

from __future__ import annotations

import logging
from contextvars import copy_context
from dataclasses import dataclass, field
from functools import partial
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, NamedTuple, NoReturn

import anyio

from orbit_net import client, errors
from orbit_net._base.aio.backend import current_backend
from orbit_net._base.aio.threads import run_provider
from orbit_net.grpcio._common import to_native, unsupported
from orbit_net.grpcio._cython.cygrpc import CompositeChannelCredentials
from orbit_net.grpcio._interfaces import AuthMetadataContext, AuthMetadataPluginCallback
from orbit_net.grpcio._types import CallCredentials, ChannelCredentials, LocalConnectionType
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from orbit_net.grpcio._typing import MetadataType

_log = logging.getLogger("orbit_net.grpcio")


class _Context(NamedTuple):
    service_url: str
    method_name: str


AuthMetadataContext.register(_Context)


class _Callback(AuthMetadataPluginCallback):
    """Passes a plugin's result from any thread to the task that waits for it."""

    def __init__(self) -> None:
        self._backend = current_backend()
        self.called = anyio.Event()
        self.results: list[tuple[MetadataType | None, BaseException | None]] = []

    def __call__(self, metadata: MetadataType | None, error: BaseException | None) -> None:
        if self.results:
            raise RuntimeError("the callback of an AuthMetadataPlugin was called more than once")
        self.results.append((metadata, error))
        self._backend.call(self.called.set)


class _Plugin:
    """A metadata plugin. As in grpcio, it sees the context variables from when its credentials were created."""

    def __init__(self, plugin: Callable[..., object], *, blocking: bool = True) -> None:
        self._metadata_plugin = plugin
        self._blocking = blocking
        self._variables = copy_context()

    async def fetch(self, context: _Context) -> MetadataType | None:
        callback = _Callback()
        invoke = partial(self._variables.copy().run, self._metadata_plugin, context, callback)
        try:
            if self._blocking:
                await run_provider(self._metadata_plugin, invoke)
            else:
                invoke()
        except Exception as error:  # noqa: BLE001 - application code
            _log.exception("an AuthMetadataPlugin failed")
            callback.results.append((None, error))
        if not callback.results:
            await callback.called.wait()
        metadata, failure = callback.results[0]
        if failure is not None:
            # grpcio's text, by which programs recognize expired credentials.
            raise errors.RpcError(Status.UNAVAILABLE, f"Getting metadata from plugin failed with error: {failure}")
        return metadata


@dataclass(frozen=True, eq=False)
class Providers:
    """The content of :class:`CallCredentials`: metadata plugins, in order."""

    plugins: tuple[_Plugin, ...] = ()

    async def _provide(self, call: client.AuthContext) -> client.RawMetadata | None:
        context = _Context(call.service_url, call.method.rpartition("/")[2])
        return to_native([pair for plugin in self.plugins for pair in await plugin.fetch(context) or ()])

    def native(self, *, local: bool) -> client.CallCredentials:
        """Return the native credentials. On a ``local`` channel they need no TLS."""
        return client.CallCredentials(self._provide, allow_plaintext=local)


@dataclass(frozen=True, eq=False)
class Security:
    """The content of :class:`ChannelCredentials`. Without ``tls`` or ``local``, the channel is insecure."""

    tls: Callable[..., client.TlsConfig] | None = field(default=None, repr=False)
    local: LocalConnectionType | None = None
    calls: Providers = field(default_factory=Providers)


class _CompositeSecurity(Security, CompositeChannelCredentials):
    @property
    def _call_credentialses(self) -> list[SimpleNamespace]:
        """The plugins, where the fake channel of pytest-grpc looks for them."""
        return [SimpleNamespace(_metadata_plugin=plugin) for plugin in self.calls.plugins]


def security_of(credentials: object) -> Security:
    if not isinstance(credentials, ChannelCredentials) or not isinstance(credentials._credentials, Security):
        raise TypeError(f"expected ChannelCredentials, not {type(credentials).__name__}")
    return credentials._credentials


def providers_of(credentials: object) -> Providers:
    if not isinstance(credentials, CallCredentials) or not isinstance(credentials._credentials, Providers):
        raise TypeError(f"expected CallCredentials, not {type(credentials).__name__}")
    return credentials._credentials


def ssl_channel_credentials(
    root_certificates: bytes | None = None, private_key: bytes | None = None, certificate_chain: bytes | None = None
) -> ChannelCredentials:
    """Return credentials for TLS.

    Args:
        root_certificates: The trusted certificates, as PEM. None uses the default roots.
        private_key: The client's key for mutual TLS, as PEM.
        certificate_chain: The client's certificate chain for mutual TLS, as PEM.
    """
    given: tuple[Any, ...] = (root_certificates, private_key, certificate_chain)
    for pem in given:
        if not isinstance(pem, bytes | None):
            raise TypeError(f"expected a certificate or key as bytes, not {type(pem).__name__}")
    pair = {"private_key": private_key or None, "certificate": certificate_chain or None}
    return ChannelCredentials(Security(tls=partial(client.TlsConfig, ca=root_certificates, **pair)))  # type: ignore[arg-type]


def local_channel_credentials(
    local_connect_type: LocalConnectionType = LocalConnectionType.LOCAL_TCP,
) -> ChannelCredentials:
    """Return credentials for plaintext to a loopback address or a Unix socket. They allow call credentials."""
    return ChannelCredentials(Security(local=LocalConnectionType(local_connect_type)))


def insecure_channel_credentials() -> ChannelCredentials:
    """Return credentials for plaintext without authentication."""
    return ChannelCredentials(Security())


def metadata_call_credentials(metadata_plugin: Callable[..., object], name: str | None = None) -> CallCredentials:
    """Return credentials that run an :class:`AuthMetadataPlugin` in a worker thread for each call."""
    if not callable(metadata_plugin):
        raise TypeError(f"a metadata plugin must be callable, not {type(metadata_plugin).__name__}")
    return CallCredentials(Providers((_Plugin(metadata_plugin),)))


def access_token_call_credentials(access_token: str) -> CallCredentials:
    """Return credentials that send ``authorization: Bearer <access_token>``."""
    metadata = (("authorization", f"Bearer {access_token}"),)
    return CallCredentials(Providers((_Plugin(lambda _, callback: callback(metadata, None), blocking=False),)))


def composite_call_credentials(*call_credentials: CallCredentials) -> CallCredentials:
    """Return credentials that send the metadata of all the given ones."""
    return CallCredentials(Providers(tuple(one for each in call_credentials for one in providers_of(each).plugins)))


def composite_channel_credentials(
    channel_credentials: ChannelCredentials, *call_credentials: CallCredentials
) -> ChannelCredentials:
    """Return channel credentials that apply ``call_credentials`` to every call."""
    security = security_of(channel_credentials)
    calls = composite_call_credentials(CallCredentials(security.calls), *call_credentials)
    return ChannelCredentials(_CompositeSecurity(security.tls, security.local, providers_of(calls)))


def compute_engine_channel_credentials(call_credentials: CallCredentials) -> ChannelCredentials:
    """Return TLS credentials with the default roots and ``call_credentials``. ALTS is never negotiated."""
    return composite_channel_credentials(ssl_channel_credentials(), call_credentials)


def alts_channel_credentials(service_accounts: Sequence[str] | None = None) -> NoReturn:
    """Raise :class:`NotImplementedError`: ALTS is not supported."""
    raise unsupported("ALTS")


def xds_channel_credentials(fallback_credentials: ChannelCredentials | None = None) -> NoReturn:
    """Raise :class:`NotImplementedError`: xDS is not supported."""
    raise unsupported("xDS")
