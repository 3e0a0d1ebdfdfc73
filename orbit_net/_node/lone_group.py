"""The Raft group of a node without peers or a state machine, which only its idempotency keys need."""

from __future__ import annotations

from math import inf
from typing import TYPE_CHECKING, Any

import anyio

from orbit_net.errors import ProposalDropped

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Coroutine, Mapping, Set

    from orbit_net._node.group import GroupMember
    from orbit_net._transports.common.idempotency import IdempotencyKey
    from orbit_net._transports.common.replication import Group, Outcome


class LoneGroup:
    """A :class:`Group` that starts at its first use. So a program without keys has no Raft log.

    Attributes:
        member: The node's member, once it has started.
    """

    def __init__(self, new_member: Callable[[], GroupMember]) -> None:
        self.member: GroupMember | None = None
        self._new_member = new_member
        self._wanted = anyio.Event()
        self._started = anyio.Event()

    async def run(self, task: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """Wait for the first use, and then run the member and ``task`` until cancelled. Raises if the member fails."""
        await self._wanted.wait()
        member = self._new_member()
        try:
            await member.open()
            self.member = member
            self._started.set()
            await member.run_beside(task)
        finally:
            await member.aclose()

    @property
    def _group(self) -> Group:
        assert self.member is not None
        return self.member.system

    @property
    def table(self) -> Mapping[str, str]:
        """This member's replica."""
        return self._group.table

    @property
    def is_usable(self) -> bool:
        """Whether the member has started, and is usable."""
        return self.member is not None and self._group.is_usable

    @property
    def cluster_id(self) -> int | None:
        """The cluster ID, once the member has started."""
        return None if self.member is None else self._group.cluster_id

    @property
    def voters(self) -> Set[str]:
        """The names of the voters."""
        return self._group.voters

    def members(self) -> Collection[str]:
        """Return no members: a node without peers has none to report them to."""
        return ()

    async def wait_usable(self, timeout: float) -> None:
        """Start the member, and wait until it is usable."""
        self._wanted.set()
        with anyio.move_on_after(timeout):
            await self._started.wait()
        if self.member is None:
            raise ProposalDropped("the node has not recovered its Raft log yet")
        await self._group.wait_usable(timeout)

    async def submit(self, request: Any, key: IdempotencyKey | None, timeout: float, send_by: float = inf) -> Outcome:
        """Evaluate a request."""
        return await self._group.submit(request, key, timeout, send_by)

    async def read_index(self, timeout: float) -> None:
        """Wait until the member has applied its log."""
        await self._group.read_index(timeout)

    async def settle(self, key: IdempotencyKey, sent_at: float, timeout: float) -> Outcome | None:
        """Return the receipt of a request with an unknown outcome."""
        return await self._group.settle(key, sent_at, timeout)

    def receipt(self, key: IdempotencyKey) -> Outcome | None:
        """Return what a request with this key would get."""
        return self._group.receipt(key)
