"""A minimal etcd client with endpoint failover, authentication and request timeouts."""

from __future__ import annotations

import logging
from enum import Enum, auto
from functools import partial
from math import inf
from typing import TYPE_CHECKING, Final, Self, TypeVar

import anyio

from orbit_net._base.aio.lifecycle import Openable, close_in_turn
from orbit_net._base.aio.tasks import TaskOwner
from orbit_net._base.log.rate_limit import LogRateLimiter
from orbit_net._base.public import set_module
from orbit_net._base.validation import several
from orbit_net._orbit_node.etcd.settings import EtcdSettings, LocalFirst
from orbit_net._rpc.client.channel_factory import ChannelFactory
from orbit_net._rpc.transport.sockets.happy_eyeballs import race
from orbit_net._rpc.transport.sockets.redaction import without_credentials
from orbit_net._transports.common.directory.call_channels import CallChannels
from orbit_net._transports.common.silence import PeerKind, noticing_silence
from orbit_net.client import CallOptions, Channel
from orbit_net.errors import (
    ConfigurationError,
    ConnectionLost,
    LeaseExpired,
    NotLeader,
    OrbitError,
    OrbitTimeout,
    RpcError,
)
from orbit_net.proto.etcdserverpb import (
    AuthenticateRequest,
    LeaseGrantRequest,
    LeaseKeepAliveRequest,
    LeaseRevokeRequest,
    LeaseTimeToLiveRequest,
    RangeRequest,
    TxnRequest,
    WatchCreateRequest,
    WatchProgressRequest,
    WatchRequest,
)
from orbit_net.proto.etcdserverpb.services import AuthStub, KvStub, LeaseStub, WatchStub
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Sequence

    from anyio.abc import ByteStream

    from orbit_net._rpc.http2.metadata import MetadataValue
    from orbit_net.client import ClientStream
    from orbit_net.net import TlsConfig
    from orbit_net.proto.etcdserverpb import RangeResponse, TxnResponse, WatchResponse
    from orbit_net.proto.mvccpb import KeyValue


Answer = TypeVar("Answer")

_log = logging.getLogger("orbit_net.directory")

_FAILBACK: Final = (1.0, 30.0)
"""The least and the most seconds until a node uses its own endpoint again. Each failure in a row doubles it."""
_NOT_A_MEMBER: Final = "this node is not a member of the cluster: add it with `orbit-net members add`"


class Remedy(Enum):
    """The client's reaction to a failed request."""

    RETRY = auto()
    """Send it again, to the next endpoint."""
    LOG_IN = auto()
    """Get a new token, then send it again. Without credentials it fails."""
    REFRESH = auto()
    """Get a new token if there are credentials, and send it again in any case: users or roles have changed."""
    NO_TOKEN = auto()
    """Continue without a token: authentication is disabled."""
    FAIL = auto()
    """Raise the error."""


_BY_TEXT: Final = {
    # The texts identify the errors: their statuses differ between versions, and a cancelled watch has only the text.
    "invalid auth token": Remedy.LOG_IN,
    "user name is empty": Remedy.LOG_IN,
    "auth token is not provided": Remedy.LOG_IN,
    "revision of auth store is old": Remedy.REFRESH,
    "authentication is not enabled": Remedy.NO_TOKEN,
    "rpc not supported for learner": Remedy.RETRY,
    "etcdserver: not leader": Remedy.RETRY,
    "etcdserver: not capable": Remedy.RETRY,  # a member that has not learnt the cluster's version yet
    "raft proposal dropped": Remedy.RETRY,
    "context deadline exceeded": Remedy.RETRY,  # the member's own timeout, which some versions send as UNKNOWN
    "received message larger than max": Remedy.FAIL,  # RESOURCE_EXHAUSTED, but permanent
    "database space exceeded": Remedy.FAIL,  # the alarm NOSPACE: all members have it until an operator clears it
}


def remedy_for(error: OrbitError) -> Remedy:
    """Return the reaction to an error."""
    text = str(error)
    for part, remedy in _BY_TEXT.items():
        if part in text:
            return remedy
    # The caller's own cancellation is never an RpcError: CANCELLED comes from a member that shuts down.
    cancelled = isinstance(error, RpcError) and error.status is Status.CANCELLED
    return Remedy.RETRY if error.retryable or cancelled else Remedy.FAIL


def end_of(prefix: bytes) -> bytes:
    """Return the ``range_end`` that selects all keys with the non-empty ``prefix``."""
    # Increment the last byte that is not FF. If all are FF, a single zero byte means no upper bound.
    for index in range(len(prefix) - 1, -1, -1):
        if prefix[index] < 0xFF:
            return prefix[:index] + bytes([prefix[index] + 1])
    return b"\0"


def first_pair(answer: object) -> KeyValue | None:
    """Return the first key-value pair of a response, or None if it has none."""
    pairs: list[KeyValue] = getattr(answer, "kvs", [])
    return pairs[0] if pairs else None


def revision_of(answer: RangeResponse | TxnResponse) -> int:
    """Return the revision of the store at the time of a response."""
    return 0 if answer.header is None else answer.header.revision


def _revision_in(answer: object) -> int:
    """Return the revision of any result of a request: in its header, or its own. A lease renewal's has none."""
    header = getattr(answer, "header", answer)
    return getattr(header, "revision", 0)


class _OtherMembers(CallChannels):
    """Channels to the other members of a node's key space, whose addresses may change."""

    def __init__(self, factory: ChannelFactory, addresses: Callable[[], list[str]]) -> None:
        super().__init__(factory)
        self._addresses = addresses

    def current(self) -> list[Channel]:
        """Return a channel to each member, and close those to former addresses."""
        addresses = self._addresses()
        for address in self._channels.keys() - addresses:
            self.drop(address)
        return [self.get(address) for address in addresses]


@set_module("orbit_net.directory")
class EtcdClient(Openable):
    """An etcd client that uses one endpoint at a time and fails over to the next.

    A request is retried if its response is lost, so it must be idempotent. Methods raise :class:`RpcError` if etcd
    rejects a request, and :class:`OrbitTimeout` if no endpoint responds in time. The client stays usable.

    Args:
        endpoints: The targets of the etcd members.
        user: The user name, if etcd requires authentication.
        password: The user's password.
        tls: TLS settings.
        settings: Timeouts and channel settings.
        connector: Opens a byte stream to an endpoint, instead of a socket.
    """

    def __init__(
        self,
        endpoints: Sequence[str],
        *,
        user: str | None = None,
        password: str | None = None,
        tls: TlsConfig | None = None,
        settings: EtcdSettings | None = None,
        connector: Callable[[str], Awaitable[ByteStream]] | None = None,
    ) -> None:
        endpoints = several(endpoints)
        if not endpoints:
            raise ConfigurationError("etcd needs at least one endpoint")
        if (user is None) != (password is None):
            raise ConfigurationError("etcd takes a user and a password together, or neither")
        self.settings = settings or EtcdSettings()
        self._names = " or ".join(map(without_credentials, endpoints))
        channel_settings = noticing_silence(self.settings.channel, PeerKind.ETCD)
        self._channels = [
            Channel(
                target,
                settings=channel_settings,
                tls=tls,
                connector=None if connector is None else partial(connector, target),
            )
            for target in endpoints
        ]
        self._owned: list[Channel | CallChannels] = list(self._channels)
        self._others: _OtherMembers | None = None
        if isinstance(endpoints, LocalFirst) and endpoints.others is not None:
            factory = ChannelFactory(settings=channel_settings, tls=tls, connector=connector)
            self._others = _OtherMembers(factory, endpoints.others)
            self._owned.append(self._others)
        self.away = LogRateLimiter.for_connections()
        """The shared rate limiter for log messages about etcd being unreachable."""
        self._user = user
        self._password = password
        self._token: str | None = None  # None: log in first; empty: etcd wants no token
        self._logging_in = anyio.Lock(fast_acquire=True)
        self._is_closed = False
        self._current = 0
        self._fallback = 0
        """The endpoint that was in use before the last failback, or 0. It is next if the failback fails."""
        self._fails_back = isinstance(endpoints, LocalFirst)
        self._member = endpoints.member if isinstance(endpoints, LocalFirst) else None
        self._is_outside = endpoints.is_outside if isinstance(endpoints, LocalFirst) else None
        self._failback_at, self._failback_delay = inf, _FAILBACK[0]

    async def open(self) -> Self:
        """Open the client. It connects on the first request."""
        self._bind_loop()
        try:
            for part in self._owned:
                await part.open()
        except BaseException:
            await self.aclose()
            raise
        return self

    async def aclose(self) -> None:
        """Close the connections. Pending requests are not retried, and raise :class:`OrbitTimeout`."""
        self._is_closed = True
        await close_in_turn(*(part.aclose for part in reversed(self._owned)))

    # --- requests --------------------------------------------------------------------------------

    async def range(self, key: bytes, range_end: bytes = b"") -> RangeResponse:
        """Read one key, or the keys up to ``range_end``, linearizably."""
        request = RangeRequest(key=key, range_end=range_end)
        return await self.ask(lambda channel, options: KvStub(channel).range(request, **options))

    async def transact(self, request: TxnRequest) -> TxnResponse:
        """Run an etcd transaction."""
        return await self.ask(lambda channel, options: KvStub(channel).txn(request, **options))

    async def grant(self, seconds: int) -> int:
        """Create a lease with a TTL of ``seconds`` and return its ID."""
        request = LeaseGrantRequest(ttl=seconds)
        return (await self.ask(lambda channel, options: LeaseStub(channel).lease_grant(request, **options))).id

    async def revoke(self, lease: int) -> None:
        """Revoke a lease and delete its keys. An unknown lease is not an error."""
        request = LeaseRevokeRequest(id=lease)
        try:
            await self.ask(lambda channel, options: LeaseStub(channel).lease_revoke(request, **options))
        except RpcError as error:
            if error.status is not Status.NOT_FOUND:
                raise

    async def keep_alive(self, lease: int, *, timeout: float) -> None:
        """Renew a lease. Raises :class:`LeaseExpired` if it no longer exists."""

        async def once(channel: Channel, options: CallOptions) -> int:
            # Read to the end: a stream that is abandoned early counts as a failed call on both sides.
            request = LeaseKeepAliveRequest(id=lease)
            async with LeaseStub(channel).lease_keep_alive([request], **options) as stream:  # a hedge may be cancelled
                answers = [answer async for answer in stream]
            if not answers:
                raise ConnectionLost("lease renewal failed: etcd has ended the stream without a response")
            return answers[0].ttl

        # etcd reports an unknown lease as TTL 0, not as an error.
        if await self._ask_hedged(once, timeout) <= 0:
            raise LeaseExpired(f"etcd no longer has the lease {lease:x}")

    async def watch(
        self, prefix: bytes, revision: int, see: Callable[[WatchResponse], None], *, silence: float
    ) -> OrbitError:
        """Watch the keys under ``prefix`` from ``revision`` on, and return the error that ends the watch.

        After such an error, the client fails over to the next etcd endpoint.

        Args:
            prefix: The key prefix.
            revision: The first revision. It must exist, as newer etcd versions report no progress before it.
            see: Called with each watch response.
            silence: Seconds without a response, despite progress requests, after which the watch fails.
        """
        channel, token = self._channels[self._current], None
        try:
            token = await self._log_in(channel, self.settings.try_timeout)
            # A watch has no deadline; ``silence`` detects a dead one. Without "hasleader", a partitioned member would
            # keep the watch open and silent.
            metadata = {**_metadata(token), "hasleader": "true"}
            async with WatchStub(channel).watch(metadata=metadata) as stream:
                create = WatchCreateRequest(key=prefix, range_end=end_of(prefix), start_revision=revision)
                await stream.send_message(WatchRequest(create_request=create))
                async with TaskOwner("a watch") as tasks:
                    tasks.start_soon(_ask_for_progress, stream, silence / 3)
                    reason = await _receive(stream, see, silence)
        except OrbitError as error:
            reason = error
        self._recover(channel, token, reason)
        self._move_on(channel, reason)
        return self._membership_error(reason) or reason

    # --- endpoints -------------------------------------------------------------------------------

    async def ask(
        self, question: Callable[[Channel, CallOptions], Awaitable[Answer]], *, timeout: float | None = None
    ) -> Answer:
        """Send an etcd request, failing over between endpoints until one responds or ``timeout`` expires."""
        expires = anyio.current_time() + (self.settings.timeout if timeout is None else timeout)
        last: OrbitError | None = None
        tries = 0
        if self._current:
            self._follow_members()
        if self._current and anyio.current_time() >= self._failback_at:
            self._current, self._fallback = 0, self._current
        while True:
            left = expires - anyio.current_time()
            if left <= 0:
                raise OrbitTimeout(f"etcd request to {self._names} timed out; the last error: {last}") from last
            if self._is_closed and tries >= len(self._channels):  # after a pause, so that a caller's loop cannot spin
                raise OrbitTimeout(f"etcd request to {self._names} got no response: the client was closed") from last
            channel, token = self._channels[self._current], None
            try:
                token = await self._log_in(channel, min(left, self.settings.try_timeout))
                answer = await self._send(channel, question, token, min(left, self.settings.try_timeout))
            except OrbitError as error:
                if not self._recover(channel, token, error):
                    if (explained := self._membership_error(error)) is not None:
                        raise explained from error
                    raise
                last = error
            else:
                self.away.reset()
                if channel is self._channels[0] and not self._current:
                    self._failback_delay = _FAILBACK[0]
                return answer
            tries += 1
            # Pause only after a full round, so that failover from one dead member is immediate.
            if tries % len(self._channels) == 0:
                await anyio.sleep(min(self.settings.pause, max(0.0, expires - anyio.current_time())))

    async def _send(
        self,
        channel: Channel,
        question: Callable[[Channel, CallOptions], Awaitable[Answer]],
        token: str,
        timeout: float,
    ) -> Answer:
        """Make one attempt on an endpoint.

        The node's own member would forward the request, and respond once it has applied it. The client takes these two
        steps itself, within the same timeout. If the leader certainly has not executed the request, the member gets
        it after all, and waits for the next leader.
        """
        if self._member is not None and channel is self._channels[0]:
            deadline = anyio.current_time() + timeout
            try:
                answer = await self._member.send_to_leader(question, timeout)
            except NotLeader:
                timeout = deadline - anyio.current_time()
            else:
                # The request has been executed, so a member that lags must not make it fail or be sent again.
                if not await self._member.wait_applied(_revision_in(answer), deadline - anyio.current_time()):
                    self._move_on(channel, OrbitTimeout("timed out waiting for the member to apply a response"))
                return answer
        return await question(channel, CallOptions(timeout=timeout, metadata=_metadata(token)))

    async def _ask_hedged(
        self, question: Callable[[Channel, CallOptions], Awaitable[Answer]], timeout: float
    ) -> Answer:
        """Like :meth:`ask`, but also send the request to the other endpoints, in turn, while no response has come.

        Failover takes ``try_timeout`` for each silent endpoint, and one cut link can silence two: a member that has
        lost its leader, and that leader. A lease does not last so long.
        """
        self._follow_members()
        others = self._channels[self._current + 1 :] + self._channels[: self._current]
        if not others:
            return await self.ask(question, timeout=timeout)

        async def usual() -> Answer | OrbitError:
            try:
                return await self.ask(question, timeout=timeout)
            except OrbitError as error:
                return error  # ends the race: only a hedge's error is ignored

        async def hedge(channel: Channel) -> Answer | OrbitError:
            token = await self._log_in(channel, timeout)
            return await question(channel, CallOptions(timeout=timeout, metadata=_metadata(token)))

        # The last hedge starts before half of the time has passed.
        delay = timeout / (2 * len(self._channels))
        attempts: list[Callable[[], Awaitable[Answer | OrbitError]]] = [usual, *(partial(hedge, one) for one in others)]
        [outcome], _ = await race(attempts, delay, OrbitError, lambda _: None)
        if isinstance(outcome, OrbitError):
            raise outcome
        return outcome

    def _membership_error(self, error: OrbitError) -> RpcError | None:
        """Return the real cause if a member has taken this node for a client, and demands a client's credentials."""
        is_rejected = isinstance(error, RpcError) and error.status is Status.UNAUTHENTICATED
        if is_rejected and self._is_outside is not None and self._is_outside():
            return RpcError(Status.UNAUTHENTICATED, _NOT_A_MEMBER)
        return None

    def _recover(self, channel: Channel, token: str | None, error: OrbitError) -> bool:
        """Prepare the next attempt after a request with ``token`` has failed; return whether to make one."""
        remedy = remedy_for(error)
        if remedy is Remedy.REFRESH or (remedy is Remedy.LOG_IN and self._user is not None):
            if self._token == token:  # else another request has replaced it already
                self._token = None
        elif remedy is not Remedy.RETRY:
            return False
        self._move_on(channel, error)
        return True

    def _follow_members(self) -> None:
        """Update the endpoints of a node's own client, after members were added, moved or removed."""
        if self._others is None or self._is_closed:
            return
        channels = [self._channels[0], *self._others.current()]
        if channels != self._channels:
            in_use = self._channels[self._current]
            self._channels = channels
            self._current = channels.index(in_use) if in_use in channels else 0
            self._fallback = 0
            self._names = " or ".join(without_credentials(channel.target) for channel in channels)

    def _move_on(self, channel: Channel, reason: OrbitError) -> None:
        """Switch to the next endpoint, unless another request has done so."""
        self._follow_members()
        if channel is self._channels[self._current]:
            _log.debug("etcd at %s failed, trying the next endpoint: %s", channel.target, reason)
            if self._fails_back and not self._current:
                self._failback_at = anyio.current_time() + self._failback_delay
                self._failback_delay = min(2 * self._failback_delay, _FAILBACK[1])
            self._current = self._fallback or (self._current + 1) % len(self._channels)
            self._fallback = 0

    async def _log_in(self, channel: Channel, timeout: float) -> str:
        """Return the token, or an empty one if none is needed. Concurrent requests share one login, which is costly."""
        if self._user is None:
            return ""
        if (token := self._token) is not None:
            return token
        deadline = anyio.current_time() + timeout
        with anyio.move_on_after(timeout) as waiting:
            await self._logging_in.acquire()
        if waiting.cancelled_caught:
            raise OrbitTimeout("timed out waiting for a concurrent etcd login")
        try:
            if self._token is None:
                self._token = await self._authenticate(channel, deadline - anyio.current_time())
            return self._token
        finally:
            self._logging_in.release()

    async def _authenticate(self, channel: Channel, timeout: float) -> str:
        request = AuthenticateRequest(name=self._user or "", password=self._password or "")
        try:
            return (await AuthStub(channel).authenticate(request, timeout=timeout)).token
        except RpcError as error:
            if remedy_for(error) is Remedy.NO_TOKEN:
                return ""
            raise

    def __repr__(self) -> str:
        return f"<EtcdClient at {self._channels[self._current].target}, {len(self._channels)} endpoints>"


def _metadata(token: str) -> dict[str, MetadataValue]:
    return {"token": token} if token else {}


async def keys_of(client: EtcdClient, lease: int) -> list[bytes]:
    """Return the keys that are attached to a lease."""
    request = LeaseTimeToLiveRequest(id=lease, keys=True)
    return (await client.ask(lambda channel, options: LeaseStub(channel).lease_time_to_live(request, **options))).keys


async def _ask_for_progress(stream: ClientStream[WatchRequest, WatchResponse], interval: float) -> None:
    try:
        while True:
            await anyio.sleep(interval)
            # A progress response distinguishes an idle watch from a dead connection.
            await stream.send_message(WatchRequest(progress_request=WatchProgressRequest()))
    except OrbitError:
        return  # the receiving task gets the same error


async def _receive(
    stream: ClientStream[WatchRequest, WatchResponse], see: Callable[[WatchResponse], None], silence: float
) -> OrbitError:
    try:
        while True:
            with anyio.move_on_after(silence):
                response = await stream.recv_message()
                if response is None:
                    return ConnectionLost("etcd has ended the watch")
                if response.canceled:
                    return ConnectionLost(f"etcd has closed the watch: {response.cancel_reason or 'compacted'}")
                see(response)
                continue
            return OrbitTimeout(f"no response on the etcd watch for {silence:g} s")
    except OrbitError as error:
        return error
