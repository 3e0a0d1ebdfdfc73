"""A node serves a new replicated type only once its peers are there, and says so."""

import pytest

from orbit_net.errors import TransactionAborted
from orbit_net.raft import KeyValueStore
from orbit_net.transactions import replicate_states
from support.command_line import CommandLine
from support.embedded_nodes import is_ready, logged
from support.replicated_nodes import ANN, BOB, bank, transfer
from support.settle import until

pytestmark = [pytest.mark.anyio, pytest.mark.slow]


async def test_lone_node_that_has_used_a_key_serves_again_once_the_new_voters_are_members(tmp_path):
    async with bank(tmp_path, started=False) as nodes:
        everyone, nodes.peers = nodes.peers, {"a": nodes.peers["a"]}
        await nodes.start("a")
        await nodes["a"].transact(transfer(30), idempotency_key="order")
        await nodes.stop()
        await replicate_states("a", tmp_path / "a", ["Account"])
        nodes.peers = everyone
        await nodes.start("b", "a", wait=False)
        with pytest.raises(TransactionAborted):
            await nodes["a"].transact(transfer(1), within=0.01)
        assert not is_ready(nodes.nodes["a"])
        await nodes.start("c")
        await nodes["a"].transact(transfer(30))
        await until(lambda: len(nodes.nodes["a"].raft.get_cluster_nodes()) == 3)
        await nodes.destroy("a")
        await nodes["b"].transact(transfer(30), idempotency_key="order")
        assert await nodes.read("b", ANN, BOB) == [40, 160]


async def test_node_is_not_ready_until_a_listed_peer_has_responded_once(tmp_path, caplog, capsys):
    async with bank(tmp_path, "ab", started=False, voters=["a"]) as nodes:
        await nodes.start("b", participants={})
        await nodes.start("a", participants={}, state_machine=KeyValueStore())
        await nodes.stop()
        await nodes.start("a", state_machine=KeyValueStore())  # it has something else to serve
        status, output = await CommandLine(capsys).attempt("status --interval 0", nodes.peers["a"])
        assert status
        assert "serves no replicated type yet" in output
        await nodes.stop()
        caplog.clear()
        await nodes.start("a", wait=False)
        await logged(caplog, "needs a response from every peer")
        assert not is_ready(nodes.nodes["a"])
        await nodes.start("b", participants={})
        await nodes.nodes["a"].wait_ready()
        await nodes.stop()
        await nodes.start("a", state_machine=KeyValueStore())
        await nodes["a"].transact(transfer(1))
