"""The parts of an ``EmbeddedNode`` that need neither Raft nor transactions."""

from __future__ import annotations

import os
import socket
from typing import TYPE_CHECKING

from orbit_net._base.aio.lifecycle import close_in_turn
from orbit_net._base.aio.threads import run_to_completion
from orbit_net._node.part import Part
from orbit_net._node.peer_check import check_peer
from orbit_net._transports.common.auth.exposure import require_loopback
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from collections.abc import Collection

    from orbit_net._base.aio.closing import Caller
    from orbit_net._node.arguments import NodeArguments
    from orbit_net._node.folder import DataFolder
    from orbit_net._node.operator_service import EmbeddedOperatorService
    from orbit_net._node.part import Supervisor
    from orbit_net._node.server import NodeServer
    from orbit_net._transports.transactions.claims.client import ClaimClient


class LoopbackCheck(Part):
    """Refuses an ``address`` beyond loopback, before the node has written anything."""

    def __init__(self, address: str) -> None:
        self._address = address

    async def open(self) -> None:
        """Resolve the address."""
        secure = "pass security=ClusterSecurity(secret=ClusterSecret(...))"
        await require_loopback(self._address, secure=secure, declare="pass insecure=True")


class FolderCheck(Part):
    """Refuses a folder whose data the node would hide. ``classes`` are the names of its actor classes, if any."""

    def __init__(self, arguments: NodeArguments, folder: DataFolder, classes: Collection[str] | None) -> None:
        self._arguments = arguments
        self._folder = folder
        self._classes = classes

    async def open(self) -> None:
        """Compare the folder with the arguments."""
        await run_to_completion(self._check)

    def _check(self) -> None:
        arguments = self._arguments
        self._folder.check(has_logs=arguments.has_logs)
        if self._classes is not None or os.path.exists(self._folder.classes):
            from orbit_net._node.type_kinds import check_kinds  # noqa: PLC0415 - only if used

            check_kinds(arguments.topology, self._classes, self._folder)
        if arguments.has_transactions:
            from orbit_net._node.renamed_types import check_not_renamed  # noqa: PLC0415 - only if used

            check_not_renamed(arguments.topology, arguments.served, self._folder)


class PeerChecks(Part):
    """Watches the connections of ``client``, and logs a peer whose arguments do not fit this node's."""

    def __init__(self, arguments: NodeArguments, client: ClaimClient) -> None:
        self._topology = arguments.topology
        self._peers = arguments.topology.others if arguments.has_logs else []
        self._client = client

    def start(self, supervisor: Supervisor) -> None:
        """Start a task for each peer."""
        supervisor.tasks.start_soon(self._client.channels.watch)
        for peer in self._peers:
            supervisor.tasks.start_soon(check_peer, self._topology, self._client, peer)


class Listener(Part):
    """The node's port. It is the last part, so that no call arrives before the logs are recovered."""

    def __init__(self, arguments: NodeArguments, server: NodeServer, operator: EmbeddedOperatorService) -> None:
        self._address = arguments.address
        self._shares_port = arguments.shared_log is not None and hasattr(socket, "SO_REUSEPORT")
        self._server = server
        self._operator = operator

    async def open(self) -> None:
        """Start listening."""
        await self._operator.open()
        await self._server.open()
        try:
            await self._server.listen(self._address, reuse_port=self._shares_port)
        except ConfigurationError as error:
            raise ConfigurationError(
                f"{error}. Check that no other process has the port. If the node's address in peers is not one of this "
                "machine, or does not resolve yet, pass another, such as listen='0.0.0.0:PORT'"
            ) from error

    def start(self, supervisor: Supervisor) -> None:
        """Start the checks for the metrics and the status."""
        self._operator.checks.start(supervisor.tasks)
        # A web server outlives the node's block, so let its probes fail.
        supervisor.failure_listeners.append(self._server.close)

    def caller(self) -> Caller | None:
        """Return the current task if it is a handler's."""
        return self._server._caller()  # noqa: SLF001 - not public

    async def aclose(self) -> None:
        """Stop listening."""
        await close_in_turn(self._server.aclose, self._operator.aclose)
