"""A cluster that has just begun survives its leader once all of its nodes have heard of it."""

import pytest

from support.raftmembers import running
from support.settle import until

pytestmark = pytest.mark.anyio


async def test_a_node_knows_that_it_does_not_count_yet():
    """Nobody else may know it: the leader has never had an answer. So a program can wait until all count."""
    async with running("") as cluster:
        for name in "ab":
            await cluster.start(name, "abc")
        assert cluster["a"].consensus.newcomers == {"default:a"}
        leader = await cluster.leader()
        await leader.kv.put("colour", "green")
        assert not any(member.consensus.newcomers for member in cluster)
        late = await cluster.start("c", "abc")
        await until(lambda: not late.consensus.newcomers)
        assert late.consensus.get_current_term() == leader.consensus.get_current_term()
