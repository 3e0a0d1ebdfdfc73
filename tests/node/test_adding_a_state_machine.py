"""A group of ``EmbeddedNode`` instances gets a state machine one node at a time."""

import pytest

from orbit_net.errors import ProposalDropped
from orbit_net.raft import KeyValueStore, ReplicatedKeyValue, UserCommand
from support.replicated_nodes import ANN, bank, transfer

pytestmark = [pytest.mark.anyio, pytest.mark.slow]


async def upgrade(nodes, name):
    await nodes.stop(name)
    await nodes.start(name, machine=KeyValueStore)


async def test_first_command_is_refused_until_no_running_member_lacks_a_state_machine(tmp_path, monkeypatch):
    monkeypatch.setattr("orbit_net._transports.group.machine_check._DOWN", 0)
    async with bank(tmp_path) as nodes:
        await upgrade(nodes, "c")
        raft = nodes.nodes["c"].raft
        store = ReplicatedKeyValue(raft)
        with pytest.raises(ProposalDropped, match="none on default:a, default:b: restart each"):
            await store.put("price", 1)
        await upgrade(nodes, "b")
        if not raft.is_leader():
            await raft.transfer_leadership("c")
        await nodes["a"].transact(transfer(30))
        with pytest.raises(ProposalDropped, match="none on default:a: "):
            await raft.propose(UserCommand({"Delete": {"key": "price"}}), idempotency_key="first")
        await nodes.stop("a")
        async with store.lock("nightly"):
            await store.put("price", 2)
        await nodes.start("a", machine=KeyValueStore)
        assert await ReplicatedKeyValue(nodes.nodes["a"].raft).get("price") == 2
        assert await nodes.read("a", ANN) == [70]
