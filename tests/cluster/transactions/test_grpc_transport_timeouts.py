"""What the sender does when a node takes a message and says nothing, on virtual time."""

import anyio
import pytest

from orbit_net.client import ConnectionPool, TransportConfig
from orbit_net.directory import StaticNodeResolver
from orbit_net.errors import OrbitTimeout
from orbit_net.model import AddressableReference, NodeCapabilities, NodeId, NodeInfo, StringKey
from orbit_net.proto.orbit.transactions.services import TransactionServiceBase
from orbit_net.server import Server
from orbit_net.testing import MemoryNetwork, virtual_time
from orbit_net.transactions import (
    Abort,
    Acknowledge,
    Commit,
    GrpcTransactionMessageSender,
    Prepare,
    QueryStatus,
    StateKind,
    StatusResponse,
    TransactionId,
    TransactionState,
    retry_table,
)

pytestmark = pytest.mark.anyio

HERE, THERE = NodeId("here"), NodeId("there")
ID = TransactionId.generate(HERE)
ACTOR = AddressableReference("Account", StringKey("1"))
MESSAGES = [
    Prepare(ID, ()),
    Commit(ID),
    Abort(ID, "no"),
    Acknowledge(ID, ACTOR, success=True),
    QueryStatus(ID),
    StatusResponse(ID, TransactionState(StateKind.COMMITTED)),
]


class Mute(TransactionServiceBase):
    """Counts and says nothing."""

    def __init__(self):
        self.asked = 0

    async def send_transaction_message(self, request):
        self.asked += 1
        await anyio.sleep_forever()

    async def broadcast_transaction_message(self, request):
        await self.send_transaction_message(request)


@pytest.mark.parametrize("way", ["send", "broadcast"])
@pytest.mark.parametrize("message", MESSAGES, ids=lambda message: type(message).__name__)
async def test_a_node_that_says_nothing(message, way):
    """Each attempt has the request_timeout, and whether there is another one the kind of the message says."""
    mute, config = Mute(), TransportConfig(request_timeout=20.0)
    resolver = StaticNodeResolver([NodeInfo(THERE, "there", 1, NodeCapabilities(("Account",)))])
    async with virtual_time(), Server([mute]) as server, anyio.create_task_group() as tasks:
        network = MemoryNetwork(tasks)
        network.serve("there:1", server.serve_stream)
        async with (
            ConnectionPool(config, connector=network.connect) as pool,
            GrpcTransactionMessageSender(HERE, resolver, pool=pool) as sender,
        ):
            began = anyio.current_time()
            if way == "send":
                with pytest.raises(OrbitTimeout):
                    await sender.send_message(ACTOR, message)
            else:
                result = await sender.broadcast_message([ACTOR], message)
                assert isinstance(result.failed[ACTOR], OrbitTimeout)
            attempts = 1 if retry_table(config)[type(message)] is None else 4
            assert mute.asked == attempts
            assert anyio.current_time() - began == pytest.approx(20.0 * attempts, abs=5)
        server.close()
        await network.close()
        tasks.cancel_scope.cancel()
