"""A complete Orbit-RS double on its own port."""

from __future__ import annotations

from random import Random

from orbit_net.server import Server
from support.orbit_rs.connection import METHODS, OrbitRsConnection
from support.orbit_rs.health import OrbitRsHealth
from support.orbit_rs.raft import OrbitRsRaft
from support.orbit_rs.raft_service import OrbitRsConsensus
from support.orbit_rs.transactions import OrbitRsCoordinator

__all__ = ["OrbitRsNode"]


class OrbitRsNode:
    """A node of the version "old" or "new"; needs ``async with``, and is reached at ``target``.

    The old one writes its name in brackets, the new one without its namespace. ``peers`` are the other members of its
    cluster, by the names that it gives them. With ``participants``, addresses by actor type, it has a coordinator;
    else nobody serves TransactionService, as nothing that is shipped does.
    """

    def __init__(self, version="new", name="orbit-rs", *, methods=METHODS, peers=None, participants=None, seed=1):
        assert version in ("old", "new"), version
        self.version, self.name = version, name
        self.written = f"(default:{name})" if version == "old" else name
        self.connection = OrbitRsConnection(version, methods)
        self.health = OrbitRsHealth()
        raft = OrbitRsRaft(self.written, peers or (), random=Random(seed))
        self.consensus = OrbitRsConsensus(raft, peers)
        self.coordinator = None if participants is None else OrbitRsCoordinator(name, participants)
        self.services = [self.connection, self.health, self.consensus]
        if self.coordinator is not None:
            self.services.append(self.coordinator)
        self.target = None

    async def __aenter__(self):
        self._server = Server(self.services)
        await self._server.__aenter__()
        [self.target] = await self._server.listen("127.0.0.1:0")
        return self

    async def __aexit__(self, *error):
        return await self._server.__aexit__(*error)

    def __repr__(self):
        return f"<OrbitRsNode {self.written}, {self.version}, at {self.target}>"
