"""A directory as the other layers ask it: whatever it raises, the question has an answer."""

from __future__ import annotations

import logging
from functools import partial
from typing import TYPE_CHECKING, Any, Final, TypeVar, cast

import anyio

from orbit_net._base.aio.user_errors import reraise_fatal
from orbit_net._base.log.rate_limit import OUTAGE, LogRateLimiter
from orbit_net._base.observe.topics import observed
from orbit_net._cluster.directory.incarnation import ActorClaim
from orbit_net.errors import ClusterError, OrbitError
from orbit_net.model import NodeId, NodeInfo

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Collection

    from orbit_net._cluster.directory.resolver import Directory, NodeResolver
    from orbit_net.model import AddressableReference, NodeStatus


Answer = TypeVar("Answer")

_CLAIM: Final = cast("type[ActorClaim | None]", ActorClaim | None)

_log: Final = logging.getLogger("orbit_net.directory")


class Lookup:
    """Asks a directory or a resolver, which may be a user's own, for tasks that serve everybody.

    Its :class:`OrbitError` is an answer. Anything else, and an answer of another type, is logged with its traceback and
    becomes a :class:`ClusterError` of that one question; where there is nobody to raise it to, it is left at the log.
    """

    __slots__ = ("_caches", "_directory", "_failing", "leased")

    def __init__(self, directory: Directory | NodeResolver) -> None:
        self._directory: Any = directory
        self._failing = LogRateLimiter(OUTAGE)
        # A resolver of a user's need only have the two questions of :class:`NodeResolver`.
        self._caches = hasattr(directory, "cached_owner")
        self.leased = hasattr(directory, "claim")
        """Whether nodes live under leases there: see :class:`~orbit_net.directory.LeasedDirectory`."""

    async def resolve_node(self, node_id: NodeId) -> str:
        """Return the target of a node. Raises :class:`OrbitError`."""
        return await self._ask(self._directory.resolve_node, node_id, str)

    async def resolve_addressable(self, reference: AddressableReference) -> NodeId:
        """Return the node that owns an actor. Raises :class:`OrbitError`."""
        return await self._ask(self._directory.resolve_addressable, reference, NodeId)

    async def claim(self, reference: AddressableReference) -> ActorClaim | None:
        """Return this node's right to run an actor, of a directory with leases. Raises :class:`OrbitError`."""
        return await self._ask(self._directory.claim, reference, _CLAIM)

    def incarnation_of(self, node_id: NodeId) -> int:
        """Return the number of a node's present life; 0 where it is not known, or there are no leases."""
        if not self.leased:
            return 0
        try:
            return _checked(self._directory.incarnation_of(node_id), int)
        except BaseException as error:  # noqa: BLE001 - a directory may be a user's
            self._note(error, node_id)
            return 0

    def knows(self, node_id: NodeId) -> bool:
        """Whether a node belongs to the cluster; yes where the directory does not say."""
        try:
            return bool(getattr(self._directory, "knows", _always)(node_id))
        except BaseException as error:  # noqa: BLE001 - likewise
            self._note(error, node_id)
            return False

    def nodes(self) -> list[NodeInfo]:
        """Return the nodes that are listed; none where the directory has no list."""
        try:
            return [info for info in getattr(self._directory, "nodes", ()) if isinstance(info, NodeInfo)]
        except BaseException as error:  # noqa: BLE001 - likewise
            self._note(error, "its nodes")
            return []

    async def resolve_elsewhere(self, reference: AddressableReference, without: Collection[NodeId]) -> NodeId:
        """Return the node that owns an actor which these do not take. Raises :class:`OrbitError`."""
        if not hasattr(self._directory, "resolve_elsewhere"):
            await self.release(reference)
            return await self.resolve_addressable(reference)
        return await self._ask(partial(self._directory.resolve_elsewhere, without=without), reference, NodeId)

    async def release(self, reference: AddressableReference) -> None:
        """Let go of an actor."""
        try:
            await self._directory.release(reference)
        except OrbitError as error:
            _log.warning("%s was not released: %s", reference, error)
        except BaseException as error:  # noqa: BLE001 - a directory may be a user's
            self._note(error, reference)

    def cached_owner(self, reference: AddressableReference) -> NodeId | None:
        """Return the owner if it is known without asking anybody; None of a resolver that has no such method."""
        if not self._caches:
            return None
        try:
            owner = self._directory.cached_owner(reference)
            return owner if owner is None else _checked(owner, NodeId)
        except BaseException as error:  # noqa: BLE001 - likewise
            self._note(error, reference)
            return None

    def candidates(self, reference: AddressableReference) -> list[NodeId]:
        """Return the nodes of a static directory that may host an actor; none for any other directory."""
        if self.leased or not hasattr(self._directory, "candidates"):
            return []
        try:
            return list(self._directory.candidates(reference))
        except BaseException as error:  # noqa: BLE001 - likewise
            self._note(error, reference)
            return []

    def has_room(self, active: int) -> bool:
        """Whether this node may host another actor; yes where the directory does not say."""
        try:
            return bool(getattr(self._directory, "has_room", _always)(active))
        except BaseException as error:  # noqa: BLE001 - likewise
            self._note(error, "whether there is room")
            return True

    def disowned(self, reference: AddressableReference, node_id: NodeId, *, found: NodeId | None = None) -> None:
        """Pass on that a node sends the actor's messages on."""
        if observed.directory is not None:
            from orbit_net._base.observe.directory import OwnerChanged  # noqa: PLC0415 - few observe

            after = None if found is None else str(found)
            observed.directory.tell(OwnerChanged(reference, str(node_id), after))
        try:
            self._directory.disowned(reference, node_id, found=found)
        except BaseException as error:  # noqa: BLE001 - likewise
            self._note(error, reference)

    def forget(self, reference: AddressableReference) -> None:
        """Pass on that the owner has to be looked for again."""
        try:
            self._directory.forget(reference)
        except BaseException as error:  # noqa: BLE001 - likewise
            self._note(error, reference)

    def node_status(self, node_id: NodeId, status: NodeStatus) -> None:
        """Pass on what a node says of itself."""
        try:
            self._directory.node_status(node_id, status)
        except BaseException as error:  # noqa: BLE001 - likewise
            self._note(error, node_id)

    async def _ask(self, question: Callable[[Any], Awaitable[Any]], about: object, kind: type[Answer]) -> Answer:
        try:
            return _checked(await question(about), kind)
        except OrbitError:
            raise
        except BaseException as error:
            self._note(error, about)
            raise ClusterError(f"the directory failed on {about} with {type(error).__name__}") from error

    def _note(self, error: BaseException, about: object) -> None:
        reraise_fatal(error)
        level = self._failing.level(anyio.current_time(), logging.ERROR)
        _log.log(level, "%r failed on %s", self._directory, about, exc_info=error)

    def __repr__(self) -> str:
        return f"<Lookup in {self._directory!r}>"


def _always(_: object) -> bool:
    return True


def _checked(answer: Any, kind: type[Answer]) -> Answer:
    if not isinstance(answer, kind):
        raise TypeError(f"a directory answers with {getattr(kind, '__name__', kind)}, not {type(answer).__name__}")
    return answer
