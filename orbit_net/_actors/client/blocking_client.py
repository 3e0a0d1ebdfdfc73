"""The client of a cluster's actors for synchronous code. Its invocations run on the background event loop thread."""

from __future__ import annotations

from functools import partial
from itertools import chain
from typing import TYPE_CHECKING, Any, TypeVar, Unpack, cast, overload

from orbit_net._actors.client import cluster_client
from orbit_net._base.public import set_module
from orbit_net._rpc.sync.loop_bound import BlockingResource, LoopBound

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Sequence
    from ssl import SSLContext
    from uuid import UUID

    from orbit_net._actors.classes.actor import Actor
    from orbit_net._actors.client.reads import Filters, ScanOptions
    from orbit_net._actors.state.listing import KeyIterator
    from orbit_net._base.validation import Timeout
    from orbit_net._transports.streams.settings import LinkSettings
    from orbit_net.client import OutgoingCall, TlsConfig
    from orbit_net.interceptor import Interceptor
    from orbit_net.model import Int32Key, Key
    from orbit_net.security import ClusterSecurity


State = TypeVar("State")
T = TypeVar("T")


class _Blocking:
    """Has the async methods of ``make(client)`` as blocking ones. A forked process has another client."""

    def __init__(
        self, bound: LoopBound[cluster_client.WrappedClient], make: Callable[[cluster_client.WrappedClient], Any]
    ) -> None:
        self._bound = bound
        self._make = make
        self._sample = make(bound.object)  # now, so that invalid arguments raise here

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_"):
            raise AttributeError(name)
        found = getattr(self._sample, name)
        if not callable(found):
            return found

        def call(*positional: Any, **named: Any) -> Any:
            thread, client = self._bound.on_loop()
            return thread.run(partial(getattr(self._make(client), name), *positional, **named))

        return call

    def __repr__(self) -> str:
        return f"<blocking {self._sample!r}>"


def _states(run: Callable[[Any], bool], states: Any) -> Iterator[tuple[Any, Any]]:
    """Return the rows of a ``StateIterator``, which needs the event loop only for each page."""
    return iter(lambda: states.take() if states.has_rows or run(states.fill) else None, None)


@set_module("orbit_net.sync")
class ClusterClient(BlockingResource[cluster_client.WrappedClient]):
    """A thread-safe, blocking client of a cluster's actors. Get one from :func:`connect`.

    It opens on first use. One that is used until the program exits need not be closed. After a fork it reconnects.
    """

    def __init__(self, targets: str | Sequence[str], **options: Any) -> None:
        self._bound = LoopBound("the cluster client", partial(cluster_client.WrappedClient, targets, **options))

    def actor(
        self,
        actor_class: type,
        key: Key | str | int | UUID | None = None,
        *,
        timeout: Timeout = None,
        idempotency_key: str | None = None,
    ) -> Any:
        """Return a proxy with the methods of the actor's class, which block instead of being awaited."""
        return _Blocking(
            self._bound, lambda client: client.actor(actor_class, key, timeout=timeout, idempotency_key=idempotency_key)
        )

    def ref(
        self,
        actor_type: type | str,
        key: Key | str | int | UUID | None = None,
        *,
        timeout: Timeout = None,
        idempotent: Sequence[str] = (),
    ) -> Any:
        """Return a handle whose ``invoke(method, ...)`` blocks, for a program without the actor's class."""
        return _Blocking(
            self._bound, lambda client: client.ref(actor_type, key, timeout=timeout, idempotent=idempotent)
        )

    def keys(self, actor_type: type | str, *, prefix: str = "") -> Iterator[str | int | Int32Key | None]:
        """Iterate over the keys of the stored actors of a type; see :meth:`orbit_net.actors.ClusterClient.keys`."""
        thread, client = self._bound.on_loop()
        keys = cast("KeyIterator", client.keys(actor_type, prefix=prefix))
        return self._kept_open(chain.from_iterable(iter(partial(thread.run, keys.next_page), [])))

    @overload
    def get(self, actor_type: type[Actor[State]], key: Key | str | int | UUID | None = None) -> State | None: ...

    @overload
    def get(self, actor_type: str, key: Key | str | int | UUID | None = None) -> Any: ...

    def get(self, actor_type: Any, key: Key | str | int | UUID | None = None) -> Any:
        """Return the state of one actor, or None if it is not stored."""
        thread, client = self._bound.on_loop()
        return thread.run(partial(client.get, actor_type, key))

    @overload
    def scan(self, actor_type: type[Actor[State]], **options: Unpack[ScanOptions]) -> Iterator[tuple[Any, State]]: ...

    @overload
    def scan(self, actor_type: str, **options: Unpack[ScanOptions]) -> Iterator[tuple[Any, Any]]: ...

    def scan(self, actor_type: Any, **options: Unpack[ScanOptions]) -> Iterator[tuple[Any, Any]]:
        """Iterate over a type's keys and states at one instant; see :meth:`orbit_net.actors.ClusterClient.scan`."""
        thread, client = self._bound.on_loop()
        return self._kept_open(_states(thread.run, client.scan(actor_type, **options)))

    def count(self, actor_type: type | str, **filters: Unpack[Filters]) -> int:
        """Return the number of actors that a scan would yield; see :meth:`orbit_net.actors.ClusterClient.count`."""
        thread, client = self._bound.on_loop()
        return thread.run(partial(client.count, actor_type, **filters))

    @overload
    def watch(
        self,
        actor_type: type[Actor[State]],
        *,
        prefix: str = "",
        key: Key | str | int | UUID | None = None,
        initial: bool = True,
    ) -> Iterator[tuple[Any, State | None]]: ...

    @overload
    def watch(
        self, actor_type: str, *, prefix: str = "", key: Key | str | int | UUID | None = None, initial: bool = True
    ) -> Iterator[tuple[Any, Any]]: ...

    def watch(
        self, actor_type: Any, *, prefix: str = "", key: Key | str | int | UUID | None = None, initial: bool = True
    ) -> Iterator[tuple[Any, Any]]:
        """Iterate over the states of a type and their changes; see :meth:`orbit_net.actors.ClusterClient.watch`."""
        thread, client = self._bound.on_loop()
        return self._kept_open(_states(thread.run, client.watch(actor_type, prefix=prefix, key=key, initial=initial)))

    def load(self, actor_class: type[Actor[State]], rows: Iterable[tuple[Any, State]], *, replace: bool = False) -> int:
        """Store an actor for each ``(key, state)``; see :meth:`orbit_net.actors.ClusterClient.load`.

        ``rows`` is read in the calling thread.
        """
        thread, client = self._bound.on_loop()
        return client.new_load(actor_class, replace=replace).run_blocking(rows, thread.run)

    def _kept_open(self, items: Iterator[T]) -> Iterator[T]:
        """Return an iterator that refers to this client, which closes when nothing does."""
        return map(self._passed, items)

    def _passed(self, item: T) -> T:
        return item

    def __repr__(self) -> str:
        return f"<sync.ClusterClient of {self._bound.object!r}>"


def connect(
    targets: str | Sequence[str],
    *,
    tls: TlsConfig | SSLContext | None = None,
    security: ClusterSecurity | None = None,
    interceptors: Sequence[Interceptor[OutgoingCall]] = (),
    settings: LinkSettings | None = None,
) -> ClusterClient:
    """Return a blocking client of a cluster's actors. The arguments are those of :func:`orbit_net.actors.connect`.

    Example::

        with connect("a:7001,b:7002") as cluster:
            cluster.actor(Wallet, "ann").deposit(Decimal(5))
    """
    return ClusterClient(targets, tls=tls, security=security, interceptors=interceptors, settings=settings)
