"""The public class for a program that runs a member of a Raft group on a server of its own."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final, Self

from orbit_net._base.aio.closing import run_close
from orbit_net._base.aio.failing_loops import checkpoint_failures
from orbit_net._base.aio.lifecycle import Openable, close_in_turn, opening
from orbit_net._base.aio.tasks import TaskOwner
from orbit_net._base.public import set_module
from orbit_net._base.validation import instance
from orbit_net._rpc.services.health.registry import HealthRegistry, ServingStatus
from orbit_net._transports.common.auth.cluster_security import tls_of
from orbit_net._transports.common.feature_settings import MEMBER_CONFIG, RaftConfig
from orbit_net._transports.raft.consensus import RaftConsensus, node_of
from orbit_net._transports.raft.member.duties import MemberDuties
from orbit_net._transports.raft.sending.grpc_transport import GrpcRaftTransport
from orbit_net._transports.raft.service import RaftService
from orbit_net._transports.raft.state_machine import check_state_machine
from orbit_net.errors import ConfigurationError, OrbitError
from orbit_net.server import Server

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Collection, Mapping
    from datetime import timedelta

    from orbit_net._transports.raft.state_machine import AnyStateMachine
    from orbit_net._transports.raft.storage.memory import Storage
    from orbit_net.model import NodeId
    from orbit_net.security import ClusterSecurity

_READINESS: Final = "readiness"


@set_module("orbit_net.raft")
class RaftMember(Openable):
    """A member of a Raft group over gRPC, which reports its readiness and hands over its leadership before it stops.

    ``async with`` recovers the log and starts Raft. The same arguments serve a first start, a restart and a lost disk.

    Args:
        node_id: This node's ID.
        addresses: The address of each member's server, including this one's.
        state_machine: Receives the committed commands.
        storage: Persists the log and votes.
        voters: The members that found the group, once all are up with empty logs. By default, all of ``addresses``.
            With ``[]``, an empty node waits for ``raft.add_node`` on the leader.
        config: Timeouts and limits, with ``forward=True``. By default, those of an ``EmbeddedNode``.
        security: Mutual authentication of the members.
        health: The registry in which the name ``readiness`` is kept up to date. By default, a new one.

    Attributes:
        raft: The Raft node, for proposals, reads and changes of members.
        service: The gRPC service that the other members call.
        health: The registry that has the name ``readiness``.

    Raises:
        ConfigurationError: As :class:`RaftConsensus` does, or ``config`` lacks ``forward=True``.

    Example::

        member = RaftMember(node_id, addresses, state_machine=store, storage=DurableStorage("raft"))
        async with member, member.server([Shop(member.raft)]) as server:
            await server.serve(addresses[node_id], background=[member.wait_stopped])
    """

    _served_as = "member.service"

    def __init__(
        self,
        node_id: NodeId,
        addresses: Mapping[NodeId, str],
        *,
        state_machine: AnyStateMachine,
        storage: Storage,
        voters: Collection[NodeId] | None = None,
        config: RaftConfig | None = None,
        security: ClusterSecurity | None = None,
        health: HealthRegistry | None = None,
    ) -> None:
        instance("config", config, RaftConfig)
        instance("health", health, HealthRegistry)
        if config is not None and not config.forward:
            raise ConfigurationError("a RaftMember serves on followers too: pass RaftConfig(forward=True)")
        check_state_machine(state_machine)
        self._transport = GrpcRaftTransport(node_id, addresses)
        self.raft = RaftConsensus(
            node_id,
            list(addresses) if voters is None else voters,
            config or MEMBER_CONFIG,
            state_machine=state_machine,
            storage=storage,
            security=security,
        )
        self.service = RaftService(self.raft)
        self.health = HealthRegistry() if health is None else health
        self.health.set(_READINESS, ServingStatus.NOT_SERVING)
        self._security = security
        self._duties = MemberDuties(self.raft)
        self._tasks = TaskOwner("a RaftMember")
        self._is_leaving = False

    async def open(self) -> Self:
        """Recover the log and start Raft. Raises like :meth:`RaftConsensus.start`."""
        self._bind_loop()
        self._tasks.check_new()
        try:
            with opening("a RaftMember"):
                await self.raft.open()
                await self.raft.start(self._transport)
                await self._tasks.open()
        except BaseException:
            await self.aclose()
            raise
        self._duties.skip_first_timeout()
        for task in (self._duties.watch_forwarding, self._follow_readiness, self._watch_failure):
            self._tasks.start_soon(task)
        return self

    def server(self, services: Collection[Any] = (), **options: Any) -> Server:
        """Return a server for ``services`` and :attr:`service`, whose drain starts with :meth:`hand_over`.

        ``options`` are those of :class:`~orbit_net.server.Server`. It takes its TLS settings from ``security``, and
        verifies the members' secret.
        """
        served, security = [self.service, *services], self._security
        if security is not None and security.secret is not None and security.service not in served:
            served.append(security.service)
        options["tls"] = tls_of(security, options.get("tls"))
        return _MemberServer(served, self.hand_over, options)

    @checkpoint_failures
    async def wait_ready(self) -> None:
        """Wait until this member has every acknowledged write and its vote counts. Raises if Raft stops first.

        The health name ``readiness`` is SERVING from then on. That ends when the member stops, is removed, or has not
        reached a leader for five election timeouts: 10 s by default. Without a majority the wait has no end.
        """
        await self._duties.wait_caught_up()
        if not self._is_leaving:
            self.health.set(_READINESS, ServingStatus.SERVING)

    async def _follow_readiness(self) -> None:
        with suppress(OrbitError):  # Raft has stopped, which wait_stopped() reports
            while True:
                await self.wait_ready()
                await self._duties.wait_cut_off()
                self.health.set(_READINESS, ServingStatus.NOT_SERVING)

    async def _watch_failure(self) -> None:
        with suppress(OrbitError):  # likewise
            await self.raft.wait_stopped()
        self._end_readiness()

    def _end_readiness(self) -> None:
        self._is_leaving = True
        self.health.set(_READINESS, ServingStatus.NOT_SERVING)

    async def wait_stopped(self) -> None:
        """Wait until Raft has stopped, and raise the cause if it failed, as :meth:`RaftConsensus.wait_stopped` does."""
        await self.raft.wait_stopped()

    async def hand_over(self) -> None:
        """Prepare to stop: end the readiness for good, and transfer the leadership if this member has it.

        It takes at most 5 s, also if it is cancelled. Call it before you drain a server that :meth:`server` has not
        created.
        """
        self._end_readiness()
        await self._duties.hand_over()

    async def aclose(self) -> None:
        """Hand over the Raft leadership, stop Raft, and close the storage."""
        self._check_loop("a Raft member")
        await run_close(self._aclose, node_of(self.raft).caller())

    async def _aclose(self) -> None:
        await close_in_turn(self.hand_over, self._tasks.aclose, self.raft.aclose)

    def __repr__(self) -> str:
        return f"<RaftMember of {self.raft!r}>"


class _MemberServer(Server):
    """A server whose drain starts with the hand-over, which still needs the other members' connections."""

    def __init__(
        self, services: Collection[Any], hand_over: Callable[[], Awaitable[None]], options: Mapping[str, Any]
    ) -> None:
        super().__init__(services, **options)
        self._hand_over = hand_over

    async def drain(self, grace: float | timedelta = 30.0) -> None:
        """Hand over the Raft leadership, and then drain as any server does."""
        await self._hand_over()
        await super().drain(grace)
