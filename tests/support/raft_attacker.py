"""An unauthenticated client of a Raft node, and a check that it cannot change the cluster's state."""

from contextlib import asynccontextmanager

from orbit_net.client import Channel
from orbit_net.errors import RpcError
from orbit_net.proto.orbit.consensus.services import RaftConsensusStub
from support.raftmembers import running
from support.settle import until
from support.timeouts import HANG

__all__ = ["Scene", "attacked"]


class Scene:
    """A running cluster, the target node, and an unauthenticated stub for it."""

    def __init__(self, cluster, stub):
        self.cluster, self.stub = cluster, stub
        self.victim = cluster["b"]
        self.before = self.state()

    def state(self):
        """Return the state that an unauthenticated peer must not change."""
        found = []
        for member in self.cluster:
            core = member.consensus._node.driver.core
            log = core.log
            held = {entry.command for entry in log.slice(log.base + 1, log.last_index)}
            found.append((core.term, core.vote, core.leader, log.membership, log.commit, held, member.store.values))
        return found

    @property
    def refused(self):
        """The number of messages that the target has rejected."""
        return self.victim.consensus.recognition.refused

    async def call(self, method, *arguments, **options):
        """Return the response or the error status."""
        try:
            return await method(*arguments, timeout=HANG, **options)
        except RpcError as error:
            return error.status

    async def exchange(self, *messages, **options):
        """Send messages on a stream; return the responses or the error status."""
        try:
            async with self.stub.exchange(timeout=HANG, **options) as stream:
                for message in messages:
                    await stream.send_message(message)
                await stream.end()
                return [answer async for answer in stream]
        except RpcError as error:
            return error.status


@asynccontextmanager
async def attacked(security, **options):
    """Yield a scene; afterwards, check that the state is unchanged and that a write succeeds."""
    async with running(security=security, **options) as cluster:
        leader = await cluster.leader()
        await leader.kv.put("money", 100)
        await until(lambda: all(member.store.values == {"money": 100} for member in cluster))
        await until(lambda: len({member.consensus._node.driver.core.log.commit for member in cluster}) == 1)
        async with Channel(cluster["b"].address) as channel:
            scene = Scene(cluster, RaftConsensusStub(channel))
            yield scene
            assert scene.state() == scene.before
        await leader.kv.put("money", 101)
        await until(lambda: all(member.store.values == {"money": 101} for member in cluster))
