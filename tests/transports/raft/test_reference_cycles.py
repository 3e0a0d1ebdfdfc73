"""Proposals leave no reference cycles, however they end."""

import anyio
import pytest

from orbit_net.errors import RaftError, StorageError
from orbit_net.model import NodeId
from orbit_net.raft import MemoryStorage, RaftConfig, RaftConsensus, UserCommand
from support.garbage import no_cycles
from support.raftmembers import stand
from support.settle import until

pytestmark = [pytest.mark.anyio, pytest.mark.stress]

TIMES = 250
CONFIG = RaftConfig(election_timeout=(4.0, 8.0), heartbeat_interval=0.1, proposal_timeout=40.0)


class Machine:
    """Applies, or fails."""

    def apply(self, index, command):
        if command.value == "base":
            raise GeneratorExit
        if command.value == "bad":
            raise ValueError(command.value)

    def snapshot(self):
        return b""

    def restore(self, data):
        """Nothing is kept."""


class Silence:
    """A transport that reaches nobody."""

    async def run(self, receiver, *, task_status):
        task_status.started()
        await anyio.sleep_forever()

    def send(self, message):
        """It is lost."""

    def update_node_address(self, node_id, address):
        """Nobody is reached."""


@pytest.mark.cpython
@pytest.mark.parametrize("end", ["applied", "bad", "base", "cancelled", "late", "refused", "not the leader", "stopped"])
async def test_proposals_leave_no_reference_cycles(end):
    storage = MemoryStorage()
    nodes = "abc" if end == "not the leader" else "a"
    members = [NodeId(name) for name in nodes]
    async with RaftConsensus(members[0], members, CONFIG, state_machine=Machine(), storage=storage) as consensus:
        await consensus.start(Silence())
        if nodes == "a":
            stand(consensus)
            await until(consensus.is_leader)
        if end == "stopped":

            def fail(*anything):
                raise StorageError("the disk is gone")

            storage.persist = fail

        async def once():
            try:
                with anyio.CancelScope() as scope:
                    if end == "cancelled":
                        scope.cancel()
                    if end == "refused":
                        await consensus.remove_node(NodeId("z"))
                    elif end == "stopped":
                        await consensus.read_index()
                    else:
                        await consensus.propose(UserCommand(end), timeout=0.0 if end == "late" else None)
            except (RaftError, StorageError, ValueError):
                pass

        for _ in range(5):
            await once()
        with no_cycles(TIMES):
            for _ in range(TIMES):
                await once()
