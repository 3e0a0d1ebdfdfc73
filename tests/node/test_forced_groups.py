"""The replicated actors and idempotency keys of a group that ``force-new-cluster`` has made."""

import pytest

from orbit_net._orbit_node.keyspace.core.commands import encode_request
from orbit_net._orbit_node.node.backup.recovery import BUMP, force_new_cluster
from orbit_net.keyspace import Keyspace
from orbit_net.node import NodeConfig, NodeSettings
from orbit_net.proto.etcdserverpb import PutRequest
from orbit_net.raft import UserCommand
from support.embedded_nodes import ANN, Amount, change, member, peers_named, running
from support.raft_in_memory import Ledger

pytestmark = [pytest.mark.anyio, pytest.mark.slow]


@pytest.mark.parametrize(
    ("machine", "command"),
    [(Ledger, UserCommand(1)), (Keyspace, encode_request(PutRequest(key=b"k", value=b"v")))],
    ids=["own", "key space"],
)
async def test_actors_and_receipts_outlast_each_forced_group(tmp_path, machine, command):
    peers = peers_named("a", "b")
    for era in range(3):
        states = {name: machine() for name in ("a" if era else "ab")}
        options = {"participants": {"Account": Amount()}}
        nodes = [member(name, peers, tmp_path, state_machine=states[name], **options) for name in states]
        async with running(nodes) as [node, *_]:
            await change(node, ANN, by=-10, idempotency_key="once")
            await change(node, ANN, by=-1)
            assert (await node.raft.propose(command)).index // BUMP == era
            assert await node.transactions.coordinator.snapshot([ANN]) == {ANN: 89 - era}
            if machine is Ledger:
                await node.raft.propose(UserCommand(2), idempotency_key="twice")
                assert states["a"].items == [1, 2] + [1] * era
            else:
                assert states["a"].versions.revision // BUMP == era
        force_new_cluster(NodeConfig(node=NodeSettings(name="a", data=str(tmp_path / "a"))))
