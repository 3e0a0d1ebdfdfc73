"""The channel: a virtual connection to a target, on which calls are made."""

from __future__ import annotations

from collections.abc import Hashable
from dataclasses import replace
from functools import partial
from random import Random, SystemRandom
from typing import TYPE_CHECKING, Any, Final, Self, TypeVar

import anyio

from orbit_net._base.aio.failing_loops import checkpoint_failures, failure_checkpoint
from orbit_net._base.aio.lifecycle import Openable, entered_twice
from orbit_net._base.aio.tasks import TaskOwner
from orbit_net._base.public import set_module
from orbit_net._base.switches import check_load_control
from orbit_net._base.validation import Timeout, capable, instance, invalid_argument, remaining, timeout_of
from orbit_net._rpc.client import betterproto_compat as compat
from orbit_net._rpc.client.balancer.pick_first import PickFirst
from orbit_net._rpc.client.balancer.plan import Plan, connection_limit
from orbit_net._rpc.client.betterproto_forks import prepare_for_trio
from orbit_net._rpc.client.call import ClientStream
from orbit_net._rpc.client.call_context import CallContext
from orbit_net._rpc.client.call_credentials import credentials_among
from orbit_net._rpc.client.config.method_table import MethodTable
from orbit_net._rpc.client.config.service_config import ServiceConfig
from orbit_net._rpc.client.connectivity import Changes, Connectivity
from orbit_net._rpc.client.dialer import Connectors
from orbit_net._rpc.client.grpclib_events import GrpclibEvents
from orbit_net._rpc.client.interceptors import OutgoingCall, chain_of
from orbit_net._rpc.client.lifecycle import Call
from orbit_net._rpc.client.resolver.registry import DnsResolver, FixedResolver, resolver_for
from orbit_net._rpc.client.resolver.resolution import ResolvedEndpoint
from orbit_net._rpc.client.retry.budget import ChannelRetries
from orbit_net._rpc.client.settings import ChannelSettings
from orbit_net._rpc.client.subchannel import Subchannel, queue_of
from orbit_net._rpc.codec.codec import content_type_of, default_codec
from orbit_net._rpc.deadline import binding_deadline, detached, inherited_deadline
from orbit_net._rpc.http2.metadata import encode_metadata
from orbit_net._rpc.interceptor import CallHooks, check_interceptors
from orbit_net._rpc.transport.security.tls import TlsConfig, tls_for
from orbit_net._rpc.transport.sockets.address import split_scheme
from orbit_net._rpc.transport.sockets.proxy import ENVIRONMENT
from orbit_net._rpc.transport.sockets.redaction import without_credentials
from orbit_net._rpc.transport.sockets.tunnel import proxy_for
from orbit_net._rpc.transport.timers import Timers
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Mapping, Sequence
    from ssl import SSLContext

    from anyio.abc import ByteStream
    from grpclib.const import Cardinality
    from grpclib.metadata import Deadline

    from orbit_net._base.aio.tasks import Tasks
    from orbit_net._rpc.client.balancer.balancer import Balancer
    from orbit_net._rpc.client.balancer.config import Balancing
    from orbit_net._rpc.client.balancer.subchannel_pool import SubchannelPool
    from orbit_net._rpc.client.call_counters import CallStats, Watcher
    from orbit_net._rpc.client.config.retry_policy import RetryPolicy
    from orbit_net._rpc.client.resolver.known_hosts import KnownHosts
    from orbit_net._rpc.client.resolver.resolution import Resolver
    from orbit_net._rpc.client.resolver.schedule import ResolveSettings
    from orbit_net._rpc.client.retry.budget import HedgingStats
    from orbit_net._rpc.client.stream import Connector
    from orbit_net._rpc.client.transport import ClientTransport
    from orbit_net._rpc.client.web.endpoint import WebEndpoint
    from orbit_net._rpc.client.web.settings import WebProtocol
    from orbit_net._rpc.codec.codec import AnyCodec
    from orbit_net._rpc.http2.metadata import MetadataLike
    from orbit_net._rpc.interceptor import Interceptor
    from orbit_net._rpc.transport.security.credentials import Credentials
    from orbit_net._rpc.transport.sockets.address import Address

Request = TypeVar("Request")
Reply = TypeVar("Reply")


def earliest(now: float, effective: float | None, timeout: Timeout, deadline: Deadline | None = None) -> float | None:
    """Return the earliest of ``effective``, ``now + timeout`` and ``deadline``, in event loop time."""
    if timeout is not None:
        # Fast path: a float needs no validation unless it is NaN (x != x).
        if type(timeout) is not float or timeout != timeout:
            timeout = timeout_of(timeout)
        if effective is None or now + timeout < effective:
            effective = now + timeout
    if deadline is not None:
        end = now + remaining(deadline)
        if effective is None or end < effective:
            effective = end
    return effective


def chosen_resolver(
    target: str, resolver: Resolver | None, connector: Connector | None, dial: Any, proxy: str | None
) -> Resolver:
    """Return the resolver for ``target``. Raises :class:`ConfigurationError` for conflicting arguments."""
    split_scheme(target)
    if resolver is not None and not isinstance(getattr(resolver, "authority", None), str):
        raise invalid_argument("resolver", resolver, "an object with resolve() and an authority, or None")
    instance("proxy", proxy, str)
    for name, opener in (("connector", connector), ("dial", dial)):
        if opener is not None and not callable(opener):
            raise invalid_argument(name, opener, "an async function that returns a byte stream, or None")
    if connector is not None and (resolver is not None or dial is not None):
        raise ConfigurationError(
            "connector cannot be combined with resolver or dial; use dial to connect to several addresses"
        )
    found = resolver_for(target) if resolver is None else resolver
    # A proxy would ignore a DNS server named in the target, so such targets are resolved locally.
    by_proxy = dial is None and type(found) is DnsResolver and resolver is None and proxy_for(target, proxy)
    if isinstance(found, DnsResolver) and (connector is not None or by_proxy):
        # The connector or proxy decides where to connect, so the name is not resolved here.
        return FixedResolver([ResolvedEndpoint(addresses=(found.address,))], authority=found.authority)
    return found


def chosen_credentials(
    target: str,
    tls: TlsConfig | SSLContext | Credentials | None,
    pool: SubchannelPool | None,
    web: WebEndpoint | None = None,
) -> Credentials | None:
    """Return the TLS credentials for a channel to ``target``, or None for plaintext.

    Raises :class:`ConfigurationError` for conflicting settings or unusable files.
    """
    if (tls is None and tls_for(target, None) is None) or (web is not None and web.uses_fetch):
        return None
    from orbit_net._rpc.transport.security.credentials import Credentials, credentials_of  # noqa: PLC0415 - only for TLS

    chosen: TlsConfig | SSLContext | Credentials | None = tls_for(target, tls)
    if chosen is None or isinstance(chosen, Credentials):
        return chosen
    if pool is not None and isinstance(chosen, Hashable):
        return pool.credentials(chosen)
    return credentials_of(chosen, web=web is not None and web.protocol.http_version is None)


def transport_for(
    target: str,
    resolver: Resolver,
    connectors: Connectors,
    settings: ChannelSettings,
    *,
    plan: Plan,
    configure: Callable[[ServiceConfig | None], Plan],
    context_for: Callable[[ClientTransport], CallContext],
    observer: Callable[[Subchannel | Balancer], None],
    resolve: ResolveSettings | None,
    pool: SubchannelPool | None,
    random: Random,
) -> Subchannel | Balancer:
    """Return the channel's transport: a bare subchannel if that suffices, else a :class:`Balancer`.

    ``observer`` is called after each state change. The other keyword arguments are those of the balancer.
    """
    instance("random", random, Random)
    balancing = plan.balancing
    # Most channels have one server, and skip the per-call pick.
    if isinstance(balancing, PickFirst) and pool is None and resolve is None:

        def make(connector: Connector | None = None, **options: Any) -> Subchannel:
            made = Subchannel(connector, name=target, settings=settings, random=random, observer=observer, **options)
            queue_of(made).max_connections = plan.max_connections
            return made

        if isinstance(resolver, FixedResolver):
            [endpoint, *more] = resolver.endpoints
            [address, *others] = endpoint.addresses
            if not (more or others):
                return make(connectors.connector(address, endpoint.server_name, target))
        # Resolve again for each connection attempt, so that a reconnect finds a server that has moved.
        elif isinstance(resolver, DnsResolver):
            return make(
                routes=partial(connectors.resolve_routes, resolver, target), attempt_delay=balancing.attempt_delay
            )
    # Imported lazily: the balancer is half of the client's code.
    from orbit_net._rpc.client.balancer.balancer import Balancer  # noqa: PLC0415
    from orbit_net._rpc.client.resolver.schedule import ResolveSettings  # noqa: PLC0415

    instance("resolve", resolve, ResolveSettings)
    return Balancer(
        target,
        resolver,
        connectors,
        settings,
        plan=plan,
        configure=configure,
        context_for=context_for,
        observer=observer,
        resolve=resolve or ResolveSettings(),
        pool=pool,
        random=random,
    )


_CLOSE_GRACE: Final = 2.0
"""Seconds that closing a channel waits for the server to read the last frames."""
_RANDOM: Final = SystemRandom()
"""Shared by all channels: a generator per channel would take 2.5 kB, and repeat its sequence after a fork."""


@set_module("orbit_net.client")
class Channel(compat.CallMaker, Openable):
    """A virtual connection to a target. It connects on the first call and reconnects when necessary.

    Creating a channel needs no event loop and does no network I/O. Use it with ``async with``, which owns its tasks.
    Exiting the block closes its connections, and open calls fail with UNAVAILABLE.

    Args:
        target: ``host:port``, ``dns:///host:port``, ``ipv4:a:p,b:p``, ``ipv6:[a]:p``, ``unix:path``,
            ``unix-abstract:name``, ``static:a:p,b:p;weight=2``, ``http://host:port``, ``https://host:port`` (TLS), or a
            target with a registered scheme.
        protocol: "grpc", or for networks and runtimes without it "grpc-web", "connect" or a :class:`WebProtocol`. With
            these, an ``http`` or ``https`` target may have a path, which precedes that of each method.
        codec: Encodes and decodes messages. The default handles protobuf messages.
        status_details_codec: Decodes ``grpc-status-details-bin``, as in grpclib. By default details stay bytes.
        settings: Message limits, timeouts, keepalive and flow control.
        tls: Enables TLS. An :class:`ssl.SSLContext` is used as it is, except that its ALPN protocols are set.
            Pass :class:`~orbit_net.net.Credentials` to share loaded files between channels.
        service_config: Per-method retries, timeouts and size limits, as a :class:`ServiceConfig` or gRPC's JSON.
        interceptors: Run when each call is opened, the first outermost. See :mod:`orbit_net.interceptor`.
        proxy: ``http://[user:password@]host[:port]`` of an HTTP CONNECT proxy, or None for no proxy. By default
            ``grpc_proxy``, ``https_proxy`` and ``no_proxy`` apply, except to localhost, loopback addresses and Unix
            sockets.
        connector: Opens an anyio byte stream to the only server, instead of resolving and dialing.
        random: Random number generator for jitter and picks.
        resolver: Finds the addresses, instead of the resolver for the target's scheme.
        resolve: How often the target is re-resolved.
        balancing: Load balancing policy; overrides the service config. The default is pick first.
        dial: Opens an anyio byte stream to an address, instead of a socket.
        subchannels: A pool for sharing connections with other channels.

    Raises:
        ConfigurationError: The target or another argument is invalid, or a TLS file is unusable.

    Example::

        async with Channel("localhost:50051") as channel:
            reply = await GreeterStub(channel).say(Hello(name="Ada"), timeout=1.0)
    """

    # A FactoryChannel has its own values of these two.
    _hosts: KnownHosts | None = None
    _size_setting: str | None = None

    def __init__(
        self,
        target: str,
        *,
        protocol: str | WebProtocol = "grpc",
        codec: AnyCodec | None = None,
        status_details_codec: Any = None,
        settings: ChannelSettings | None = None,
        tls: TlsConfig | SSLContext | Credentials | None = None,
        service_config: ServiceConfig | str | bytes | Mapping[str, Any] | None = None,
        interceptors: Sequence[Interceptor[OutgoingCall]] = (),
        proxy: str | None = ENVIRONMENT,
        connector: Callable[[], Awaitable[ByteStream]] | None = None,
        random: Random | None = None,
        resolver: Resolver | None = None,
        resolve: ResolveSettings | None = None,
        balancing: Balancing | None = None,
        dial: Callable[[Address], Awaitable[ByteStream]] | None = None,
        subchannels: SubchannelPool | None = None,
    ) -> None:
        instance("settings", settings, ChannelSettings)
        capable("codec", codec, ("encode", "decode"))
        check_interceptors(interceptors, "client")
        check_load_control()
        if balancing is not None:
            from orbit_net._rpc.client.balancer.config import check_balancing  # noqa: PLC0415 - rarely needed

            check_balancing("balancing", balancing)
        self.settings = settings or ChannelSettings()
        origin, web = target, None
        if protocol != "grpc":
            from orbit_net._rpc.client.web import endpoint  # noqa: PLC0415 - most channels are native

            own_route = any(each is not None for each in (connector, dial, resolver))
            web = endpoint.WebEndpoint(protocol, target, self.settings, tls, proxy, own_route=own_route)
            origin, connector, proxy = web.origin, web.connector or connector, web.proxy
        self._web = web
        resolver = chosen_resolver(origin, resolver, connector, dial, proxy)
        random = random or _RANDOM
        self.target = without_credentials(target)
        """The target without credentials, for logs and errors. A custom resolver receives the original."""
        self.timers = Timers()
        self.tls = chosen_credentials(origin, tls, subchannels, web)
        """The TLS credentials, or None for plaintext. ``tls.reload()`` rereads their files immediately."""
        self._own_config = _service_config(service_config)
        self.retries = ChannelRetries(self.settings.retry, self._own_config, self.timers, random)
        self._balancing = balancing
        self._changes = Changes(lambda: self.state)
        self.tally: CallStats | None = None
        """The call counters; None unless :mod:`orbit_net.channelz` or a connection pool enables them."""
        codec = default_codec(self.settings.max_receive_message) if codec is None else codec
        content_type = content_type_of(codec)
        server_name = None if self.tls is None else self.tls.config.server_name
        self._methods = self._method_table(server_name or resolver.authority, content_type)
        self._owner = TaskOwner("a channel")
        self._tasks: Tasks | None = None
        self._connectors = Connectors(
            self.settings, self.tls, connector=connector, dial=dial, proxy=proxy, web=web, hosts=self._hosts
        )
        self.transport: Subchannel | Balancer = transport_for(
            self.target,
            resolver,
            self._connectors,
            self._connection_settings(),
            plan=self._configure(None),
            configure=self._configure,
            context_for=self._context_for,
            observer=self._on_transport_state,
            resolve=resolve,
            pool=subchannels,
            random=random,
        )
        """The subchannel or balancer that gives calls their streams."""
        events = GrpclibEvents(content_type, status_details_codec)
        self.__dispatch__ = events.dispatch
        """The dispatcher on which ``grpclib.events.listen`` registers listeners."""
        self.context = self._call_context(codec, events, interceptors)
        """The state that all calls of this channel share."""
        compat.install()

    def _connection_settings(self) -> ChannelSettings:
        """Return the settings, with the authority of the calls if a handshake needs it: a proxy may route by it."""
        authority = self._methods.authority.decode()
        is_valid_setting = authority and authority.isascii() and authority.isprintable()  # a resolver's may not be
        if self.settings.authenticate is None or not is_valid_setting:
            return self.settings
        return replace(self.settings, authority=authority)

    def _method_table(self, authority: str, content_type: bytes) -> MethodTable:
        make = MethodTable if self._web is None else self._web.method_table
        return make(
            self._own_config,
            self.settings,
            scheme=b"https" if self.secure else b"http",
            authority=(self.settings.authority or authority).encode(),
            content_type=content_type,
        )

    def _call_context(
        self, codec: AnyCodec, events: GrpclibEvents, interceptors: Sequence[Interceptor[OutgoingCall]]
    ) -> CallContext:
        return CallContext(
            transport=self.transport,
            methods=self._methods,
            codec=codec,
            settings=self.settings,
            chain=chain_of(interceptors),
            credentials=credentials_among(interceptors),
            hooks=CallHooks(events),
            timers=self.timers,
            retries=self.retries,
            spawn=self.start_soon,
            secure=self.secure,
            target=self.target,
            size_setting=self._size_setting,
        )

    # --- lifecycle -------------------------------------------------------------------------------

    async def __aenter__(self) -> Self:
        if self.tls is not None:
            await self.tls._ready()  # noqa: SLF001 - so that the first call's deadline does not include it
        return await super().__aenter__()

    async def open(self) -> Self:
        """Open the channel without connecting. Raises :class:`ConfigurationError` if it was opened before."""
        return self.open_nowait()

    def open_nowait(self) -> Self:
        """Open the channel without ``await``, from synchronous code that runs in a task of the event loop."""
        if self._tasks is not None or self.state is Connectivity.SHUTDOWN:
            raise entered_twice("a channel")
        compat.install()
        with detached():  # its tasks may outlive a handler that opens it
            self._owner.open_nowait()
            prepare_for_trio()
            self._owner.start_soon(self.run)
        self.attach(self._owner)
        return self

    def attach(self, tasks: Tasks) -> None:
        """Open the channel and run its connections in the given task group, as an alternative to ``async with``.

        The caller must also run :meth:`run` in a task, and call :meth:`close` at the end.

        :meta private:
        """
        self._tasks = tasks
        self.transport.start(tasks)

    async def run(self) -> None:
        """Run the channel's timers and watch its certificate files, until cancelled."""
        if self.tls is None:
            await self.timers.run()
        else:
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(self.timers.run)
                tasks.start_soon(self.tls.watch)

    async def aclose(self) -> None:
        """Close the channel and wait for its connections to end. Open calls fail with UNAVAILABLE."""
        self.close()
        await self._owner.close(self._finish)

    async def _finish(self) -> None:
        with anyio.move_on_after(_CLOSE_GRACE):
            await self.transport.wait_idle()

    def close(self) -> None:
        """Close the channel without waiting: send GOAWAY and reject new calls. Thread-safe."""
        self._owner.call(self._close)

    def _close(self) -> None:
        self.transport.close()
        self.retries.close()
        self._owner.close_soon(self._finish)

    @property
    def state(self) -> Connectivity:
        """The channel's connectivity state."""
        return self.transport.state

    @property
    def subchannel(self) -> Subchannel:
        """The first subchannel, which is the only one without load balancing. Raises IndexError if there is none."""
        return self.transport.subchannels[0]

    @checkpoint_failures
    async def wait_for_state_change(self, last: Connectivity) -> Connectivity:
        """Wait until the connectivity state differs from ``last``, and return it. Safe to cancel.

        Raises :class:`ConfigurationError` if the channel is not open yet, or if it is closed and ``last`` is SHUTDOWN.
        """
        self._entered()
        if self.state is Connectivity.SHUTDOWN:
            await failure_checkpoint()
        return await self._changes.wait(last)

    @checkpoint_failures
    async def wait_for_ready(self) -> None:
        """Connect, and wait until the channel is READY. Failed attempts are repeated after their backoff.

        Raises :class:`ConfigurationError` if the channel is not open or gets closed.
        """
        self._entered()
        while (state := self.state) is not Connectivity.READY:
            self.connect()
            await self._changes.wait(state)

    def states(self) -> AsyncIterator[Connectivity]:
        """Yield the current connectivity state and each change, until SHUTDOWN. A slow consumer skips states."""
        self._entered()
        return self._changes.watch()

    def connect(self) -> None:
        """Start connecting now instead of on the first call. Does not wait."""
        if self._owner.hand_over(self.connect):
            return
        self.transport.connect()

    def connect_now(self) -> None:
        """Start connecting immediately, skipping any current reconnect backoff. Does not wait."""
        if self._owner.hand_over(self.connect_now):
            return
        self.transport.connect()
        for subchannel in self.transport.subchannels:
            subchannel.connect_now()

    # --- called by the transport -----------------------------------------------------------------

    def _on_transport_state(self, _: Subchannel | Balancer) -> None:
        self._changes.notify()

    def _configure(self, config: ServiceConfig | None) -> Plan:
        """Apply the resolver's service config, or the channel's own for None, and return its balancing plan."""
        config = self._own_config if config is None else config
        if config is not self._methods.config:
            self.retries.configure(config)
            self._methods.configure(config)
        return Plan(
            balancing=self._balancing or config.balancing or PickFirst(),
            health_check=config.health_check,
            max_connections=connection_limit(self.settings, config),
        )

    def _context_for(self, transport: ClientTransport) -> CallContext:
        return self.context.aside(transport)

    # --- configuration ---------------------------------------------------------------------------

    @property
    def codec(self) -> AnyCodec:
        """The codec that encodes and decodes messages."""
        return self.context.codec

    @codec.setter
    def codec(self, codec: AnyCodec) -> None:
        self.context = replace(self.context, codec=codec)

    @property
    def service_config(self) -> ServiceConfig:
        """The service config in effect: the resolver's if it supplies one, else the channel's own."""
        return self._methods.config

    @service_config.setter
    def service_config(self, config: ServiceConfig) -> None:
        self._configure(config)

    @property
    def hedging(self) -> HedgingStats:
        """Counts of extra (hedged) attempts, summed over all calls of the channel."""
        return self.retries.hedging

    @property
    def secure(self) -> bool:
        """Whether the channel uses TLS."""
        return self.tls is not None or (self._web is not None and self._web.secure)

    # --- calls -----------------------------------------------------------------------------------

    def request(
        self,
        name: str,
        cardinality: Cardinality,
        request_type: type[Request],
        reply_type: type[Reply],
        *,
        timeout: Timeout = None,
        deadline: Deadline | None = None,
        metadata: MetadataLike | None = None,
        wait_for_ready: bool | None = None,
        retry: bool | RetryPolicy | None = None,
        watcher: Watcher | None = None,
        compression: str | None = None,
        hash_key: str | bytes | None = None,
        credentials: Interceptor[OutgoingCall] | None = None,
    ) -> ClientStream[Request, Reply]:
        """Create a call, to be used with ``async with``.

        Its deadline is the earliest of ``timeout``, ``deadline``, the service config's timeout, and the deadline of the
        server call that this task is handling (unless :func:`~orbit_net.client.detached`). Once that server call has
        succeeded, its deadline applies only if there is no other.

        Args:
            name: The method path, ``/package.Service/Method``.
            cardinality: Whether the request and the response are unary or streaming.
            request_type: The class of request messages.
            reply_type: The class of response messages.
            timeout: Seconds from now, or a timedelta. With 0 or less the call fails without being sent.
            deadline: An absolute deadline.
            metadata: The request metadata.
            wait_for_ready: Wait instead of failing while connecting fails. None defers to the service config.
            retry: False disables the method's retry or hedging policy. A :class:`RetryPolicy` replaces it. On a pool,
                True repeats a call that may have run, whatever its method.
            watcher: Notified when the call starts and ends.
            compression: "gzip", "deflate", "zstd" or "identity". Overrides the channel's setting.
            hash_key: With ``RingHash`` balancing, calls with the same key go to the same server.
            credentials: :class:`CallCredentials` or a ``BearerToken`` for this call.

        Raises:
            LocalProtocolError: The path, the metadata or the compression is invalid.
        """
        effective = None
        inherited = inherited_deadline.get()
        # In a handler's thread, an inherited deadline is not in trio's time. Reading the clock rejects such a call.
        if timeout is not None or deadline is not None or inherited is not None:
            try:
                effective = earliest(self.timers.now(), effective, timeout, deadline)
            except RuntimeError:  # trio's clock works only in its own loop
                self.timers.check_home("a channel")
                raise
        context = self.context if credentials is None else self.context.with_credentials(credentials)
        methods = context.methods
        # Hot path: read the cache directly, and call find() only on a miss.
        if compression is not None or (method := methods.known.get(name)) is None:
            method = methods.find(name, compression, cardinality)
        if method.timeout is not None:
            self._owner.check_home()
            effective = earliest(self.timers.now(), effective, method.timeout)
        if inherited is not None and (effective is None or (inherited < effective and binding_deadline() is not None)):
            effective = inherited
        if self.tally is not None:
            watcher = self.tally.watch(watcher)
        call = Call(
            context,
            method,
            deadline=effective,
            fields=encode_metadata(metadata) if metadata else (),
            wait_for_ready=method.wait_for_ready if wait_for_ready is None else wait_for_ready,
            retry=method.retry if retry is None else self.retries.policy_of(method.retry, retry),
            hedged=method.hedging is not None and retry in (None, True),  # a policy of the caller's disables hedging
            attempt_timeout=None if cardinality._value_[1] else method.attempt_timeout,
            watcher=watcher,
            hash_key=None if hash_key is None else _as_key(hash_key),
        )
        if inherited is not None:
            call.inherited_deadline = inherited
        return ClientStream(context, method, call, cardinality, request_type, reply_type)

    def start_soon(self, task: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """Run a call's background task in the channel's task group. The task must not raise.

        :meta private:
        """
        self._entered().start_soon(task)

    def _entered(self) -> Tasks:
        if self._tasks is None:
            raise ConfigurationError("the channel is not open: use it inside 'async with Channel(...) as channel'")
        self._owner.check_home()
        return self._tasks

    def __repr__(self) -> str:
        return f"<Channel {self.target!r} {self.transport!r}>"


def _as_key(value: Any) -> bytes:
    if isinstance(value, str):
        return value.encode("utf-8", "surrogatepass")
    if not isinstance(value, bytes):
        raise invalid_argument("hash_key", value, "a str or bytes")
    return value


def _service_config(config: ServiceConfig | str | bytes | Mapping[str, Any] | None) -> ServiceConfig:
    if config is None:
        return ServiceConfig()
    return config if isinstance(config, ServiceConfig) else ServiceConfig.from_json(config)
