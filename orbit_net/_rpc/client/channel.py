"""A channel: the virtual connection to a target that calls are made on."""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from random import Random, SystemRandom
from typing import TYPE_CHECKING, Any, Final, Self, TypeVar

import anyio

from orbit_net._base.aio.tasks import Openable, TaskOwner, entered_twice
from orbit_net._base.deprecation import RenamedMember
from orbit_net._base.public import set_module
from orbit_net._base.validation import Timeout, capable, instance, invalid_argument, remaining, timeout_of
from orbit_net._rpc.client import betterproto_compat as compat
from orbit_net._rpc.client.balancer.pick_first import PickFirst
from orbit_net._rpc.client.balancer.plan import Plan
from orbit_net._rpc.client.call import ClientStream
from orbit_net._rpc.client.call_context import CallContext
from orbit_net._rpc.client.config.method_table import MethodTable
from orbit_net._rpc.client.config.service_config import ServiceConfig
from orbit_net._rpc.client.connectivity import Changes, Connectivity
from orbit_net._rpc.client.dialer import Connectors
from orbit_net._rpc.client.grpclib_events import GrpclibEvents
from orbit_net._rpc.client.interceptors import OutgoingCall
from orbit_net._rpc.client.lifecycle import Call
from orbit_net._rpc.client.resolver.registry import DnsResolver, FixedResolver, resolver_for
from orbit_net._rpc.client.resolver.resolution import ResolvedEndpoint
from orbit_net._rpc.client.retry.budget import ChannelRetries
from orbit_net._rpc.client.settings import ChannelSettings
from orbit_net._rpc.client.subchannel import Subchannel
from orbit_net._rpc.codec.codec import content_type_of, default_codec
from orbit_net._rpc.deadline import inherited_deadline
from orbit_net._rpc.http2.metadata import encode_metadata
from orbit_net._rpc.interceptor import compose
from orbit_net._rpc.transport.address import split_scheme
from orbit_net._rpc.transport.proxy import ENVIRONMENT
from orbit_net._rpc.transport.redaction import without_credentials
from orbit_net._rpc.transport.timers import Timers
from orbit_net._rpc.transport.tls import TlsConfig, tls_for
from orbit_net._rpc.transport.tunnel import proxy_for
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Mapping, Sequence

    from anyio.abc import ByteStream
    from grpclib.const import Cardinality
    from grpclib.metadata import Deadline

    from orbit_net._base.aio.tasks import Tasks
    from orbit_net._rpc.client.balancer.balancer import Balancer
    from orbit_net._rpc.client.balancer.config import Balancing
    from orbit_net._rpc.client.balancer.subchannel_pool import SubchannelPool
    from orbit_net._rpc.client.call_counters import CallStats, Watcher
    from orbit_net._rpc.client.config.retry_policy import RetryPolicy
    from orbit_net._rpc.client.dialer import Connector, Route
    from orbit_net._rpc.client.resolver.resolution import Resolver
    from orbit_net._rpc.client.resolver.schedule import ResolveSettings
    from orbit_net._rpc.client.retry.budget import HedgingStats
    from orbit_net._rpc.client.transport import ClientTransport
    from orbit_net._rpc.codec.codec import AnyCodec
    from orbit_net._rpc.http2.metadata import MetadataLike
    from orbit_net._rpc.interceptor import Interceptor
    from orbit_net._rpc.transport.address import Address
    from orbit_net._rpc.transport.credentials import Credentials

Request = TypeVar("Request")
Reply = TypeVar("Reply")


def earliest(now: float, effective: float | None, timeout: Timeout, deadline: Deadline | None = None) -> float | None:
    """Return the first of ``effective``, ``timeout`` seconds from ``now``, and ``deadline``, in loop time."""
    if timeout is not None:
        # Each call with a timeout comes here, most with a float. The one float that has to be refused is not itself:
        # NaN.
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
    """Return what finds the addresses of ``target``; raises :class:`ConfigurationError` for a contradiction."""
    split_scheme(target)
    if resolver is not None and not isinstance(getattr(resolver, "authority", None), str):
        raise invalid_argument("resolver", resolver, "an object with resolve() and an authority, or None")
    instance("proxy", proxy, str)
    for name, opener in (("connector", connector), ("dial", dial)):
        if opener is not None and not callable(opener):
            raise invalid_argument(name, opener, "an async function that returns a byte stream, or None")
    if connector is not None and (resolver is not None or dial is not None):
        raise ConfigurationError("a connector leaves nothing to resolve or to dial; use dial for many addresses")
    found = resolver_for(target) if resolver is None else resolver
    # A proxy would not use the DNS server that a target names, so it is given the addresses.
    by_proxy = dial is None and type(found) is DnsResolver and resolver is None and proxy_for(target, proxy)
    if isinstance(found, DnsResolver) and (connector is not None or by_proxy):
        # There is one place to connect to, whatever the name stands for; a proxy looks it up itself.
        return FixedResolver([ResolvedEndpoint(addresses=(found.address,))], authority=found.authority)
    return found


def chosen_credentials(
    target: str, tls: TlsConfig | Credentials | None, pool: SubchannelPool | None
) -> Credentials | None:
    """Return what a channel to ``target`` presents and trusts, None for plain text.

    Raises :class:`ConfigurationError` for a contradiction, and for files that are not usable.
    """
    if tls is None and tls_for(target, None) is None:
        return None
    from orbit_net._rpc.transport.credentials import Credentials  # noqa: PLC0415 - in plain text, nobody needs it

    if not isinstance(tls, Credentials):
        instance("tls", tls, TlsConfig)
    chosen: TlsConfig | Credentials | None = tls_for(target, tls)
    if chosen is None or isinstance(chosen, Credentials):
        return chosen
    return Credentials.for_client(chosen) if pool is None else pool.credentials(chosen)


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
    """Return a single subchannel where that does all that is asked for: it costs a call nothing. Else a balancer.

    ``observer`` is called after each change of the state; the others are for a :class:`Balancer`, which says what each
    means.
    """
    instance("random", random, Random)
    balancing = plan.balancing
    # Most channels lead to one server. A balancer would pick its only backend anew for each call.
    if isinstance(balancing, PickFirst) and pool is None and resolve is None:
        make = partial(Subchannel, name=target, settings=settings, random=random, observer=observer)
        if isinstance(resolver, FixedResolver):
            [endpoint, *more] = resolver.endpoints
            [address, *others] = endpoint.addresses
            if not (more or others):
                return make(connectors.connector(address, endpoint.server_name, target))
        # Looked up anew for each attempt to connect: a server that has moved is found by the attempt that the loss of
        # its connection brings about.
        elif isinstance(resolver, DnsResolver):
            return make(routes=partial(_routes, resolver, connectors, target), attempt_delay=balancing.attempt_delay)
    # Loaded by those who have several servers: it is half of the client.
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


async def _routes(resolver: DnsResolver, connectors: Connectors, target: str) -> list[Route]:
    resolution = await resolver.resolve()
    return [
        (str(address), connectors.connector(address, endpoint.server_name, target))
        for endpoint in resolution.endpoints
        for address in endpoint.addresses
    ]


_CLOSE_GRACE: Final = 2.0
"""Seconds that leaving the channel waits for the last frames to be read by the server."""
_RANDOM: Final = SystemRandom()
"""For all channels: one of its own would take 2.5 kB, and one with a state would repeat itself in forked processes."""


@set_module("orbit_net.client")
class Channel(compat.CallMaker, Openable):
    """Calls to one target, over connections that are made at the first call and made again when they are lost.

    ``target`` is ``host:port``, ``dns:///host:port``, ``ipv4:a:p,b:p``, ``ipv6:[a]:p``, ``unix:path``,
    ``unix-abstract:name``, ``static:a:p,b:p;weight=2``, ``http://host:port`` or of a scheme that was registered; a bad
    one raises :class:`ConfigurationError` here, before any I/O. ``resolver`` finds the addresses instead, ``resolve``
    says how often. ``balancing`` chooses among them, whatever the service config says; by default all calls go to the
    first that answers. ``dial`` opens the byte stream to an address, ``connector`` to the one place there is; both may
    be any byte stream of anyio. ``subchannels`` shares connections with other channels.

    ``tls`` or a target ``https://host:port`` encrypts; files that are not usable raise :class:`ConfigurationError`
    here (:class:`~orbit_net.net.Credentials` have been read, for many channels). ``codec`` turns messages into bytes;
    ``service_config`` says for each method when to try again, how long to wait and how large messages may be, as a
    :class:`ServiceConfig` or as gRPC's JSON; ``interceptors`` stand around the opening of each call, the first one
    outermost (see :mod:`orbit_net.interceptor`); ``random`` is the chance.

    ``proxy`` is ``http://[user:password@]host[:port]`` to connect by a tunnel through that proxy (HTTP CONNECT), or
    None for none. Without it the environment decides, as everywhere in gRPC: ``grpc_proxy``, ``https_proxy`` and
    ``no_proxy`` for targets that name a host, but never for this one (localhost, loopback addresses, Unix sockets).

    Making one needs no event loop; using it needs ``async with``, which owns the channel's tasks. Leaving the block
    closes the connection: open calls fail with UNAVAILABLE.

    Example::

        async with Channel("localhost:50051") as channel:
            reply = await GreeterStub(channel).say(Hello(name="Ada"), timeout=1.0)
    """

    # Deprecated names.
    line = RenamedMember("transport")
    retrying = RenamedMember("retries")
    chain = RenamedMember("context.chain")
    listeners = RenamedMember("context.events.listeners")
    decode_details = RenamedMember("context.events.decode_details")
    dispatch_request = RenamedMember("context.events.dispatch_request")
    dispatch_message = RenamedMember("context.events.dispatch_message")
    dispatch_reply = RenamedMember("context.events.dispatch_reply")
    dispatch_initial_metadata = RenamedMember("context.events.dispatch_initial_metadata")
    dispatch_trailing_metadata = RenamedMember("context.events.dispatch_trailing_metadata")

    def __init__(
        self,
        target: str,
        *,
        codec: AnyCodec | None = None,
        status_details_codec: Any = None,
        settings: ChannelSettings | None = None,
        tls: TlsConfig | Credentials | None = None,
        service_config: ServiceConfig | str | Mapping[str, Any] | None = None,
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
        if balancing is not None:
            from orbit_net._rpc.client.balancer.config import check_balancing  # noqa: PLC0415 - few say it

            check_balancing("balancing", balancing)
        resolver = chosen_resolver(target, resolver, connector, dial, proxy)
        random = random or _RANDOM
        self.target = without_credentials(target)
        """What all texts call it; a resolver of a scheme of the user's has been given whatever was in it."""
        self.settings = settings or ChannelSettings()
        self.timers = Timers()
        self.tls = chosen_credentials(target, tls, subchannels)
        """What is presented and trusted; ``tls.reload()`` reads the files at once. None in plain text."""
        self._own_config = _service_config(service_config)
        self.retries = ChannelRetries(self.settings.retry, self._own_config, self.timers, random)
        self._balancing = balancing
        self._changes = Changes(lambda: self.state)
        self.tally: CallStats | None = None
        """What counts the calls; None unless somebody wants to know (:mod:`orbit_net.channelz`)."""
        codec = default_codec(self.settings.max_receive_message) if codec is None else codec
        content_type = content_type_of(codec)
        server_name = None if self.tls is None else self.tls.config.server_name
        self._methods = self._method_table(server_name or resolver.authority, content_type)
        self._owner = TaskOwner("a channel")
        self._tasks: Tasks | None = None
        self.transport: Subchannel | Balancer = transport_for(
            self.target,
            resolver,
            Connectors(self.settings, self.tls, connector=connector, dial=dial, proxy=proxy),
            self.settings,
            plan=self._configure(None),
            configure=self._configure,
            context_for=self._context_for,
            observer=self._on_transport_state,
            resolve=resolve,
            pool=subchannels,
            random=random,
        )
        """What calls are handed to."""
        events = GrpclibEvents(content_type, status_details_codec)
        self.__dispatch__ = events.dispatch
        """Where ``grpclib.events.listen`` registers."""
        self.context = self._call_context(codec, events, interceptors)
        """What each call takes with it."""
        compat.install()

    def _method_table(self, authority: str, content_type: bytes) -> MethodTable:
        return MethodTable(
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
            chain=compose(interceptors, OutgoingCall.send),
            events=events,
            timers=self.timers,
            retries=self.retries,
            spawn=self.start_soon,
            secure=self.secure,
            target=self.target,
        )

    # --- life ------------------------------------------------------------------------------------

    async def open(self) -> Self:
        """Begin; the first call connects. Raises :class:`ConfigurationError` the second time."""
        if self._tasks is not None or self.state is Connectivity.SHUTDOWN:
            raise entered_twice("a channel")
        compat.install()
        await self._owner.open()
        self._owner.start_soon(self.run)
        self.attach(self._owner)
        return self

    def attach(self, tasks: Tasks) -> None:
        """Use the tasks of an owner, who calls :meth:`run` and :meth:`close`, instead of ``async with``."""
        self._tasks = tasks
        self.transport.start(tasks)

    async def run(self) -> None:
        """Watch the time and the files of certificates, until cancelled."""
        if self.tls is None:
            await self.timers.run()
        else:
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(self.timers.run)
                tasks.start_soon(self.tls.watch)

    async def aclose(self) -> None:
        """Close, and wait until the connection has ended: open calls fail with UNAVAILABLE."""
        self.close()
        await self._owner.close(self._finish)

    async def _finish(self) -> None:
        with anyio.move_on_after(_CLOSE_GRACE):
            await self.transport.wait_idle()

    def close(self) -> None:
        """Send GOAWAY to the server and refuse further calls. Does not wait, and may come from any thread."""
        self._owner.call(self._close)

    def _close(self) -> None:
        self.transport.close()
        self.retries.close()
        self._owner.close_soon(self._finish)

    @property
    def state(self) -> Connectivity:
        """Whether there is a connection, as gRPC's connectivity states."""
        return self.transport.state

    @property
    def subchannel(self) -> Subchannel:
        """The first of the subchannels, which is the only one unless the channel balances; IndexError without any."""
        return self.transport.subchannels[0]

    async def wait_for_state_change(self, last: Connectivity) -> Connectivity:
        """Return the state as soon as it is not ``last``. Cancellation: nothing is lost.

        Raises :class:`ConfigurationError` before the channel was entered, and for SHUTDOWN, which does not change.
        """
        self._entered()
        return await self._changes.wait(last)

    def states(self) -> AsyncIterator[Connectivity]:
        """Yield the state of an open channel, now and after each change up to SHUTDOWN; only the latest is seen."""
        self._entered()
        return self._changes.watch()

    def connect(self) -> None:
        """Begin to connect now instead of at the first call. Does not wait."""
        self.transport.connect()

    def connect_now(self) -> None:
        """Begin to connect, also in the delay after a failed attempt: others call it resetting the backoff."""
        self.transport.connect()
        for subchannel in self.transport.subchannels:
            subchannel.connect_now()

    # --- called by the transport -----------------------------------------------------------------

    def _on_transport_state(self, _: Subchannel | Balancer) -> None:
        self._changes.notify()

    def _configure(self, config: ServiceConfig | None) -> Plan:
        """Take the service config of the resolver, or None for the channel's own; return what it says of balancing."""
        config = self._own_config if config is None else config
        if config is not self._methods.config:
            self.retries.configure(config)
            self._methods.configure(config)
        return Plan(balancing=self._balancing or config.balancing or PickFirst(), health_check=config.health_check)

    def _context_for(self, transport: ClientTransport) -> CallContext:
        return self.context.aside(transport)

    # --- what it is made of ----------------------------------------------------------------------

    @property
    def codec(self) -> AnyCodec:
        """What turns messages into bytes."""
        return self.context.codec

    @codec.setter
    def codec(self, codec: AnyCodec) -> None:
        self.context = replace(self.context, codec=codec)

    @property
    def service_config(self) -> ServiceConfig:
        """The service config of the moment: the resolver's, or the channel's own where that has none."""
        return self._methods.config

    @service_config.setter
    def service_config(self, config: ServiceConfig) -> None:
        self._configure(config)

    @property
    def hedging(self) -> HedgingStats:
        """What has become of the hedges of all calls so far."""
        return self.retries.hedging

    @property
    def secure(self) -> bool:
        """Whether what is sent is encrypted (TLS)."""
        return self.tls is not None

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
        retry: bool | RetryPolicy = True,
        watcher: Watcher | None = None,
        compression: str | None = None,
        hash_key: str | bytes | None = None,
    ) -> ClientStream[Request, Reply]:
        """Return a call of the method ``name`` (``/package.Service/Method``), to be entered with ``async with``.

        The call ends by the earliest of ``timeout`` (seconds from now or a timedelta; with 0 or less nothing is sent),
        ``deadline``, the deadline of the call that is being handled by this task, unless
        :func:`~orbit_net.client.detached`, and the service config's timeout.
        ``metadata`` is validated here: :class:`LocalProtocolError` for a pair that cannot be sent. ``wait_for_ready``:
        a failing connection makes the call wait instead of fail; None leaves it to the service config. ``retry`` False
        takes no notice of its retry or hedging policy, and a :class:`RetryPolicy` replaces either for this call.
        ``compression`` ("gzip", "deflate", or "identity" for none) replaces the channel's. ``watcher`` is told of the
        call's beginning and end. Calls of one ``hash_key`` go to one server, if the policy is ``RingHash``.
        """
        effective = inherited_deadline.get()
        if timeout is not None or deadline is not None:
            effective = earliest(self.timers.now(), effective, timeout, deadline)
        context = self.context
        methods = context.methods
        # Straight from the table: this runs for every call, and ``find`` only makes what is not there yet.
        if compression is None:
            method = methods.known.get(name) or methods.find(name)
        else:
            method = methods.find_encoded(name, compression)
        if method.timeout is not None:
            effective = earliest(self.timers.now(), effective, method.timeout)
        if self.tally is not None:
            watcher = self.tally.watch(watcher)
        call = Call(
            context,
            method,
            deadline=effective,
            fields=encode_metadata(metadata) if metadata else (),
            wait_for_ready=method.wait_for_ready if wait_for_ready is None else wait_for_ready,
            retry=self.retries.policy_of(method.retry, retry),
            hedged=method.hedging is not None and retry is True,  # False or a policy of the caller's disables hedging
            attempt_timeout=None if cardinality._value_[1] else method.attempt_timeout,
            watcher=watcher,
            hash_key=None if hash_key is None else _as_key(hash_key),
        )
        return ClientStream(context, method, call, cardinality, request_type, reply_type)

    def start_soon(self, task: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """Run a task that belongs to a call for as long as the channel lives; it must not raise."""
        self._entered().start_soon(task)

    def _entered(self) -> Tasks:
        if self._tasks is None:
            raise ConfigurationError("the channel is not open: use it inside 'async with Channel(...) as channel'")
        return self._tasks

    def __repr__(self) -> str:
        return f"<Channel {self.target!r} {self.transport!r}>"


def _as_key(value: Any) -> bytes:
    if isinstance(value, str):
        return value.encode("utf-8", "surrogatepass")
    if not isinstance(value, bytes):
        raise invalid_argument("hash_key", value, "a str or bytes")
    return value


def _service_config(config: ServiceConfig | str | Mapping[str, Any] | None) -> ServiceConfig:
    if config is None:
        return ServiceConfig()
    return config if isinstance(config, ServiceConfig) else ServiceConfig.from_json(config)
