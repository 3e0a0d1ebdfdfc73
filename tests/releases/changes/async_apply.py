"""A command is proposed to a state machine with ``async def apply``.

Changed in 0.6.0: A state machine, storage, log, behaviour
0.5.0: acknowledged, 0 applied
now: ConfigurationError
"""

import warnings

import anyio

from orbit_net.errors import ConfigurationError
from orbit_net.model import NodeId
from orbit_net.raft import GrpcRaftTransport, RaftConsensus, UserCommand

NODE = NodeId("a")
applied = []


class Ledger:
    async def apply(self, index, command):
        applied.append(command)


async def main():
    async with RaftConsensus(NODE, [NODE], state_machine=Ledger()) as consensus:
        await consensus.start(GrpcRaftTransport(NODE, {}))
        await consensus.wait_leader()
        try:
            await consensus.propose(UserCommand(1))
            print(f"acknowledged, {len(applied)} applied")
        except ConfigurationError as error:
            print(type(error).__name__)


warnings.simplefilter("ignore", RuntimeWarning)  # the coroutine is never awaited
anyio.run(main)
