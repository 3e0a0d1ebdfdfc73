"""Wraps a user-supplied actor directory, turning its exceptions and invalid results into cluster errors."""

from __future__ import annotations

import logging
from collections.abc import Iterable
from functools import partial
from typing import TYPE_CHECKING, Any, Final, TypeVar, cast

import anyio

from orbit_net._base.aio.user_errors import reraise_for_caller
from orbit_net._base.contracts import Method, approves, check_awaitable, implements
from orbit_net._base.log.rate_limit import OUTAGE, LogRateLimiter
from orbit_net._base.observe.topics import observed
from orbit_net._transports.common.directory.incarnation import ActorClaim
from orbit_net.errors import ClusterError, OrbitError
from orbit_net.model import NodeId, NodeInfo

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Collection

    from orbit_net._transports.common.directory.resolver import Directory, NodeResolver
    from orbit_net.model import AddressableReference, NodeStatus


Answer = TypeVar("Answer")

_CLAIM: Final = cast("type[ActorClaim | None]", ActorClaim | None)

_RESOLVER: Final = (
    Method("resolve_node", ("node_id",), is_plain=False, is_required=False),
    Method("resolve_addressable", ("reference",), is_plain=False, is_required=False),
)
"""A program that names the node of each message needs only the first."""

_log: Final = logging.getLogger("orbit_net.directory")


class Lookup:
    """Calls a directory or resolver on behalf of shared tasks, which must survive its failures.

    An :class:`OrbitError` propagates. Any other exception, or a result of the wrong type, is logged and becomes a
    :class:`ClusterError` for that lookup, or a default result in the methods that cannot raise.
    """

    __slots__ = ("_caches", "_directory", "_failing", "_reads_first", "leased")

    def __init__(self, directory: Directory | NodeResolver) -> None:
        self._directory: Any = directory
        self._failing = LogRateLimiter(OUTAGE)
        # A user's resolver needs only the two methods of :class:`NodeResolver`.
        self._caches = hasattr(directory, "cached_owner")
        # The etcd directory has lookups for routing, which read before they use Raft.
        self._reads_first = hasattr(directory, "_resolve_for_routing")
        self.leased = hasattr(directory, "claim")
        """Whether the directory has leases; see :class:`~orbit_net.directory.LeasedDirectory`."""

    async def resolve_node(self, node_id: NodeId) -> str:
        """Return the target of a node. Raises :class:`OrbitError`."""
        try:
            query = self._directory.resolve_node
        except AttributeError as error:
            raise ClusterError(f"cannot find {node_id}: the resolver has no method resolve_node()") from error
        return await self._ask(query, node_id, str)

    async def resolve_addressable(self, reference: AddressableReference) -> NodeId:
        """Return the node that owns an actor. Raises :class:`OrbitError`."""
        return await self._ask(self._owner_query(), reference, NodeId)

    def _owner_query(self) -> Any:
        """Return the directory's method that resolves an actor."""
        if self._reads_first:
            return self._directory._resolve_for_routing  # noqa: SLF001
        return self._directory.resolve_addressable

    async def claim(self, reference: AddressableReference, *, is_expected: bool = True) -> ActorClaim | None:
        """Return this node's claim on an actor, from a directory with leases. Raises :class:`OrbitError`.

        Unless a lookup has named this node as the owner (``is_expected``), None may be stale.
        """
        if self._reads_first:
            claim = partial(self._directory._claim_for_routing, is_expected=is_expected)  # noqa: SLF001
            return await self._ask(claim, reference, _CLAIM)
        return await self._ask(self._directory.claim, reference, _CLAIM)

    def incarnation_of(self, node_id: NodeId) -> int:
        """Return the ID of a node's current incarnation, or 0 if it is unknown or there are no leases."""
        if not self.leased:
            return 0
        try:
            return checked_answer(self._directory.incarnation_of(node_id), int)
        except BaseException as error:  # noqa: BLE001 - a directory may be a user's
            self._log_failure(error, node_id)
            return 0

    def knows(self, node_id: NodeId) -> bool:
        """Return whether a node is a member. True if the directory has no such method."""
        try:
            return approves("knows", getattr(self._directory, "knows", _always)(node_id))
        except BaseException as error:  # noqa: BLE001 - likewise
            self._log_failure(error, node_id)
            return False

    def nodes(self) -> list[NodeInfo]:
        """Return the listed nodes, or none if the directory has no such collection.

        A program's resolver may use the name ``nodes`` for anything else, such as a method.
        """
        try:
            listed = getattr(self._directory, "nodes", None)
            return [info for info in listed if isinstance(info, NodeInfo)] if isinstance(listed, Iterable) else []
        except BaseException as error:  # noqa: BLE001 - likewise
            self._log_failure(error, "its nodes")
            return []

    async def resolve_elsewhere(self, reference: AddressableReference, without: Collection[NodeId]) -> NodeId:
        """Return an actor's owner, placing it outside ``without`` if needed. Raises :class:`OrbitError`."""
        if not hasattr(self._directory, "resolve_elsewhere"):
            await self.release(reference)
            return await self.resolve_addressable(reference)
        return await self._ask(partial(self._directory.resolve_elsewhere, without=without), reference, NodeId)

    async def release(self, reference: AddressableReference) -> None:
        """Release an actor. A failure is only logged."""
        try:
            await self._directory.release(reference)
        except OrbitError as error:
            _log.warning("failed to release the ownership of actor %s: %s", reference, error)
        except BaseException as error:  # noqa: BLE001 - a directory may be a user's
            self._log_failure(error, reference)

    def cached_owner(self, reference: AddressableReference) -> NodeId | None:
        """Return an actor's owner if it is known without I/O, or None."""
        if not self._caches:
            return None
        try:
            owner = self._directory.cached_owner(reference)
            return owner if owner is None else checked_answer(owner, NodeId)
        except BaseException as error:  # noqa: BLE001 - likewise
            self._log_failure(error, reference)
            return None

    def candidates(self, reference: AddressableReference) -> list[NodeId]:
        """Return the nodes of a static directory that may host an actor; none for any other directory."""
        if self.leased or not hasattr(self._directory, "candidates"):
            return []
        try:
            return list(self._directory.candidates(reference))
        except BaseException as error:  # noqa: BLE001 - likewise
            self._log_failure(error, reference)
            return []

    def has_room(self, active: int) -> bool:
        """Return whether this node has capacity for another actor. True if the directory has no such method."""
        try:
            return bool(getattr(self._directory, "has_room", _always)(active))
        except BaseException as error:  # noqa: BLE001 - likewise
            self._log_failure(error, "the capacity check")
            return True

    def disowned(self, reference: AddressableReference, node_id: NodeId, *, found: NodeId | None = None) -> None:
        """Report that a node has forwarded a message for an actor that it was thought to own."""
        if observed.directory is not None:
            from orbit_net._base.observe.directory import OwnerChanged  # noqa: PLC0415 - loaded only when observed

            after = None if found is None else str(found)
            observed.directory.tell(OwnerChanged(reference, str(node_id), after))
        try:
            self._directory.disowned(reference, node_id, found=found)
        except BaseException as error:  # noqa: BLE001 - likewise
            self._log_failure(error, reference)

    def forget(self, reference: AddressableReference) -> None:
        """Evict an actor from the directory's owner cache."""
        try:
            self._directory.forget(reference)
        except BaseException as error:  # noqa: BLE001 - likewise
            self._log_failure(error, reference)

    def node_status(self, node_id: NodeId, status: NodeStatus) -> None:
        """Pass on a node's status announcement."""
        try:
            self._directory.node_status(node_id, status)
        except BaseException as error:  # noqa: BLE001 - likewise
            self._log_failure(error, node_id)

    async def _ask(self, question: Callable[[Any], Awaitable[Any]], about: object, kind: type[Answer]) -> Answer:
        try:
            pending = question(about)
            try:
                answer = await pending
            except TypeError:
                check_lookup(question, pending)
                raise
            return answer if type(answer) is kind else checked_answer(answer, kind)
        except OrbitError:
            raise
        except BaseException as error:
            self._log_failure(error, about)
            raise self._failure(error, about) from error

    def _failure(self, error: BaseException, about: object) -> ClusterError:
        return ClusterError(f"the actor directory raised {type(error).__name__} for {about}")

    def _log_failure(self, error: BaseException, about: object) -> None:
        reraise_for_caller(error)
        level = self._failing.level(anyio.current_time(), logging.ERROR)
        _log.log(level, "actor directory %r failed for %s", self._directory, about, exc_info=error)

    def __repr__(self) -> str:
        return f"<Lookup in {self._directory!r}>"


def check_resolver(name: str, resolver: object) -> None:
    """Raise :class:`ConfigurationError` if an argument cannot work as a resolver or a directory."""
    implements(name, resolver, "a NodeResolver, such as StaticNodeResolver(nodes)", _RESOLVER)


def check_lookup(lookup: object, result: object) -> None:
    """Raise a :class:`TypeError` that names a directory's method if its result is not awaitable."""
    check_awaitable(getattr(lookup, "__qualname__", "each lookup of a directory"), result)


def _always(_: object) -> bool:
    return True


def checked_answer(answer: Any, kind: type[Answer]) -> Answer:
    """Return a directory's result. Raises :class:`TypeError` if it has the wrong type."""
    if not isinstance(answer, kind):
        raise TypeError(
            f"the actor directory must return {getattr(kind, '__name__', kind)}, not {type(answer).__name__}"
        )
    return answer
