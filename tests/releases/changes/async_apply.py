"""A Raft node gets a state machine with ``async def apply``.

Changed in 0.6.0: A state machine, storage, log, behaviour
0.5.0: accepted
now: ConfigurationError
"""

from orbit_net.errors import ConfigurationError
from orbit_net.model import NodeId
from orbit_net.raft import RaftConsensus


class Ledger:
    async def apply(self, index, command):
        pass


try:
    RaftConsensus(NodeId("a"), [NodeId("a")], state_machine=Ledger())
    print("accepted")
except ConfigurationError as error:
    print(type(error).__name__)
