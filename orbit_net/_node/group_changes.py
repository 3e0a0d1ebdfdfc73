"""Changes of the members and the leader, from the program of any member.

They take the route of the command line's requests, but in a message of their own: etcd's have no name for a new member
and no timeout, and their responses have no log index.
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Final

from grpclib.exceptions import GRPCError

from orbit_net._base.aio.failing_loops import checkpoint_failures
from orbit_net._base.validation import instance
from orbit_net._operations.etcd.errors import LEADER_CHANGED, NO_LEADER
from orbit_net._transports.raft.core.messages import not_leader
from orbit_net.errors import ConfigurationError, NotLeader, OutcomeUnknown, ProposalDropped, RaftError, StorageError
from orbit_net.model import NodeId
from orbit_net.proto.orbit.node import ChangeGroupRequest, ChangeGroupResponse, GroupChange
from orbit_net.proto.orbit.node.services import OperatorServiceStub
from orbit_net.status import Status

if TYPE_CHECKING:
    from orbit_net._base.validation import Timeout
    from orbit_net._operations.etcd.leader_route import LeaderRoute
    from orbit_net._transports.raft.node import RaftNode
    from orbit_net.client import CallOptions, Channel

_STEPS: Final = 8
"""The timeout applies to each wait of a change. An addition has the most, seven. One more is for the call."""
_FOREVER: Final = 86_400.0
"""Seconds that stand for a longer timeout, or for none."""
_REFUSED: Final = (Status.UNAUTHENTICATED, Status.PERMISSION_DENIED, Status.FAILED_PRECONDITION)


class ForwardedChanges:
    """The ``GroupChanges`` of ``raft``, which run on the leader. The caller gets the leader's result or error."""

    def __init__(self, raft: RaftNode, route: LeaderRoute) -> None:
        self._raft = raft
        self._route = route

    async def transfer_leadership(self, target: NodeId | None = None, *, timeout: Timeout = None) -> None:
        """Make ``target`` the leader. Without a target, only this node gives up its own leadership."""
        if target is None:
            await self._raft.transfer_leadership(timeout=timeout)
        else:
            await self._change(GroupChange.LEAD, target, "", timeout)

    async def add_node(self, node_id: NodeId, address: str, *, learner: bool = False, timeout: Timeout = None) -> int:
        """Add a member, and return the log index of the change."""
        return await self._change(GroupChange.ADD_LEARNER if learner else GroupChange.ADD, node_id, address, timeout)

    async def move_node(self, node_id: NodeId, address: str, *, timeout: Timeout = None) -> int:
        """Change a member's address, and return the log index of the change."""
        return await self._change(GroupChange.MOVE, node_id, address, timeout)

    async def remove_node(self, node_id: NodeId, *, timeout: Timeout = None) -> int:
        """Remove a member, and return the log index of the change."""
        return await self._change(GroupChange.REMOVE, node_id, "", timeout)

    # --- on the caller's node --------------------------------------------------------------------

    @checkpoint_failures
    async def _change(self, change: GroupChange, node: NodeId, address: str, timeout: Timeout) -> int:
        instance("address", address, str, optional=False)
        self._raft.running()
        limit = min(self._raft.config.limit(timeout), _FOREVER)
        request = ChangeGroupRequest(change=change, node=str(node), address=address, timeout=limit)
        try:
            result = await self._route.run(partial(self._run_here, request), partial(self._send, request), limit)
        except GRPCError as error:
            raise self._error_of(error) from error
        if isinstance(result, ProposalDropped):
            raise result
        await self._wait_until_visible(change, node, result, limit)
        return result

    async def _send(self, request: ChangeGroupRequest, channel: Channel, options: CallOptions) -> int | ProposalDropped:
        options["timeout"] = _STEPS * request.timeout
        response = await OperatorServiceStub(channel).change_group(request, **options)
        if response.unknown:
            raise OutcomeUnknown(response.unknown)
        if response.invalid:  # as a status, which the route passes on
            raise GRPCError(Status.INVALID_ARGUMENT, response.invalid)
        return ProposalDropped(response.dropped) if response.dropped else response.index

    def _error_of(self, error: GRPCError) -> Exception:
        """Return the error of Raft's interface for a failure of the route."""
        leader = self._raft.get_leader()
        # A leader that is a bare RaftMember does not have the method.
        if (error.status, error.message) in (NO_LEADER, LEADER_CHANGED) or error.status is Status.UNIMPLEMENTED:
            return not_leader(None if leader is None else str(leader))
        if error.status is Status.INVALID_ARGUMENT:
            return ConfigurationError(error.message)
        if error.status in _REFUSED:
            return ProposalDropped(f"the leader has refused the change of the Raft group: {error.message}")
        return OutcomeUnknown(f"the change of the Raft group may still be applied: {error.message}")

    async def _wait_until_visible(self, change: GroupChange, node: NodeId, index: int, limit: float) -> None:
        """Wait briefly until this node's own status shows a change that has succeeded."""
        raft = self._raft
        if change is GroupChange.REMOVE and node == raft.node_id:  # it may never receive that entry
            return

        def is_visible() -> bool:
            if change is GroupChange.LEAD:
                return raft.get_leader() == node
            return raft.started().core.log.last_index >= index

        with suppress(RaftError):
            await raft.wait_until(is_visible, min(limit, raft.config.election_timeout[1]))

    # --- on the leader ---------------------------------------------------------------------------

    async def serve(self, request: ChangeGroupRequest) -> ChangeGroupResponse:
        """Run another member's request, if this node is the leader."""
        try:
            result = await self._run_here(request)
        except NotLeader as error:
            raise GRPCError(*LEADER_CHANGED) from error
        except ConfigurationError as error:
            return ChangeGroupResponse(invalid=str(error))
        except (RaftError, StorageError) as error:
            return ChangeGroupResponse(unknown=str(error))
        if isinstance(result, ProposalDropped):
            return ChangeGroupResponse(dropped=str(result))
        return ChangeGroupResponse(index=result)

    async def _run_here(self, request: ChangeGroupRequest) -> int | ProposalDropped:
        """Return the index, or a refusal. If that were raised, the route would repeat the request."""
        raft, node, timeout = self._raft, NodeId.parse(request.node), request.timeout
        try:
            match request.change:
                case GroupChange.LEAD:
                    await self._hand_over(node, timeout)
                    return 0
                case GroupChange.ADD | GroupChange.ADD_LEARNER:
                    is_learner = request.change is GroupChange.ADD_LEARNER
                    return await raft.add_node(node, request.address, learner=is_learner, timeout=timeout)
                case GroupChange.MOVE:
                    return await raft.move_node(node, request.address, timeout=timeout)
                case GroupChange.REMOVE:
                    return await raft.remove_node(node, timeout=timeout)
        except ProposalDropped as error:
            return error
        raise ConfigurationError(f"the leader {raft.node_id} does not know this change of the Raft group")

    async def _hand_over(self, target: NodeId, timeout: float) -> None:
        """Return once ``target`` is the leader. Raises :class:`NotLeader` if the request must go to another node."""
        raft = self._raft
        if target == raft.node_id:
            await raft.read_index(timeout=timeout, forward=False)  # a deposed leader may not know it yet
            return
        await raft.transfer_leadership(target, timeout=timeout)
        if await raft.wait_leader(timeout) != target:
            raise NotLeader
