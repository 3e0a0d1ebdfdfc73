"""A program with its own consensus code, which uses GrpcRaftTransport by hand as Orbit-RS's document does."""

import gc
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from random import Random

import anyio
import pytest
from anyio.from_thread import start_blocking_portal

from orbit_net import orbit_rs as orbit
from orbit_net.errors import DecodeError, EncodeError, OrbitError
from orbit_net.proto.orbit.consensus import AppendEntriesResponseProto, VoteResponseProto
from orbit_net.proto.orbit.consensus.services import RaftConsensusBase
from orbit_net.raft import Entry
from orbit_net.server import Server
from support.cancellers import cancellable
from support.raft_in_memory import A, B, C, eventually, in_no_time, warnings_of

pytestmark = [pytest.mark.anyio, pytest.mark.posix("Unix sockets deliver synchronously")]
virtual = pytest.mark.usefixtures("virtual_time")

HEARTBEAT = orbit.AppendEntriesRequest(1, A, 0, 0)
VOTE = orbit.VoteRequest(1, A, 0, 0)


class Follower(RaftConsensusBase):
    """Votes for anyone and stores what it is sent, after ``delay`` seconds. Its log survives its servers."""

    def __init__(self, node, folder):
        self.node, self.folder = node, folder
        self.log, self.delay, self.moves = [], 0, 0
        self.server, self.connections = None, set()

    @property
    def address(self):
        return f"unix:{self.folder}/{self.node.key}-{self.moves}"

    async def start(self):
        self.server = await Server([self]).open()
        await in_no_time(self.server.listen, self.address)

    async def stop(self):
        await self.server.aclose()

    async def request_vote(self, request):
        return VoteResponseProto(term=request.term, vote_granted=True, voter_id=str(self.node))

    async def append_entries(self, request):
        self.connections.update(self.server.connections)
        await anyio.sleep(self.delay)
        fits = request.prev_log_index <= len(self.log)
        if fits:
            end = request.prev_log_index + len(request.entries)
            self.log[request.prev_log_index : end] = [entry.command for entry in request.entries]
        return AppendEntriesResponseProto(request.term, fits, str(self.node), len(self.log))


class Leader:
    """Replicates a log to two followers, and acknowledges a command that one of them has stored."""

    def __init__(self, transport):
        self.transport = transport
        self.log, self.acknowledged = [], []
        self.stored = {B: 0, C: 0}

    async def write(self, command):
        self.log.append(command)
        for node, stored in self.stored.items():
            entries = [Entry(1, index, text) for index, text in enumerate(self.log, 1) if index > stored]
            with suppress(OrbitError):
                if not (await self.transport.send_vote_request(node, VOTE)).vote_granted:
                    continue
                request = orbit.AppendEntriesRequest(1, A, stored, 1, entries)
                if (await self.transport.send_append_entries(node, request)).success:
                    self.stored[node] = len(self.log)
                    self.acknowledged.append((node, len(self.log), command))
        await self.transport.broadcast_heartbeat([B, C], HEARTBEAT)


@asynccontextmanager
async def followers_of(folder):
    """Yield the followers b and c, and the addresses of both."""
    followers = [Follower(node, folder) for node in (B, C)]
    async with AsyncExitStack() as stack:
        for follower in followers:
            await follower.start()
            stack.push_async_callback(follower.stop)
        yield *followers, {follower.node: follower.address for follower in followers}


@virtual
@pytest.mark.slow(all_loops=True)
@pytest.mark.parametrize("is_entered", [False, True], ids=["never opened", "async with"])
async def test_own_consensus_loses_no_write_and_no_connection_with_a_fault_at_every_step(is_entered, socket_folder):
    random = Random(2 + is_entered)

    async def drain(follower):
        await follower.server.drain(1)
        await follower.stop()
        await follower.start()

    async def restart(follower):
        await follower.stop()
        await follower.start()

    async def move(follower):
        """The node takes a new address, and the other one's server answers at a wrong one for a moment."""
        await follower.stop()
        follower.moves += 1
        await follower.start()
        other = b if follower is c else c
        await transport.update_node_address(follower.node, other.address)
        await leader.write(f'"misdirected {follower.address}"')
        await transport.update_node_address(follower.node, follower.address)

    async def stall(follower):
        follower.delay = 60
        await leader.write('"slow"')
        follower.delay = 0

    async def cancel(follower):
        follower.delay = 1
        async with cancellable(random, leader.write, '"cancelled"') as cancel_now:
            await anyio.sleep(random.choice([0, 0.5]))
            cancel_now()
        follower.delay = 0

    async with followers_of(socket_folder) as (b, c, addresses), AsyncExitStack() as stack:
        transport = orbit.GrpcRaftTransport(A, addresses, 1.0, 2.0)
        if is_entered:
            await stack.enter_async_context(transport)
        leader = Leader(transport)
        for number, fault in enumerate(random.sample([drain, restart, move, stall, cancel, cancel], 6)):
            with anyio.fail_after(30):
                await fault(random.choice([b, c]))
                await anyio.sleep(0.5)
                await leader.write(str(number))
            assert b.log == c.log == leader.log, fault
            for node, index, command in leader.acknowledged:
                assert {B: b, C: c}[node].log[index - 1] == command
            b.connections.clear()
            await leader.write(f'"again {number}"')
            assert b.connections == set(b.server.connections), "the connection is kept"
            assert len(b.connections) == 1
        await stack.aclose()
        await eventually(lambda: not (b.server.connections or c.server.connections), 6)


@virtual
@pytest.mark.parametrize("end", ["single call", "aclose", "collected", "moved"])
async def test_connection_of_an_unopened_transport_ends_without_waiting_to_be_idle(end, socket_folder):
    async with followers_of(socket_folder) as (b, c, addresses):
        transport = orbit.GrpcRaftTransport(A, addresses)
        for _ in range(1 if end == "single call" else 5):
            await transport.send_append_entries(B, HEARTBEAT)
        assert len(b.connections) <= 2
        if end == "aclose":
            await transport.aclose()
        elif end == "moved":
            transport.update_node_address(B, c.address)
        elif end == "collected":
            del transport
            gc.collect()
        await eventually(lambda: not b.server.connections, 1)


@pytest.mark.once
@pytest.mark.slow
def test_unopened_transport_moves_between_event_loops_and_leaves_nothing_open(socket_folder, recwarn):
    transport = orbit.GrpcRaftTransport(A, {B: f"unix:{socket_folder}/b-0"})

    follower = Follower(B, socket_folder)

    async def main():
        for _ in range(4):
            await transport.broadcast_heartbeat([B], HEARTBEAT)

    with start_blocking_portal() as portal:
        portal.call(follower.start)
        for loop in ("asyncio", "trio", "asyncio"):
            follower.connections.clear()
            anyio.run(main, backend=loop)
            assert len(follower.connections) == 2
            portal.call(eventually, lambda: not follower.server.connections, 2)
        portal.call(follower.stop)
    gc.collect()
    assert [str(warning.message) for warning in recwarn] == []


@virtual
async def test_peer_that_keeps_missing_heartbeats_is_named_once(socket_folder, caplog):
    async with followers_of(socket_folder) as (_, c, addresses):
        transport = orbit.GrpcRaftTransport(A, addresses)
        await c.stop()
        for _ in range(8):
            assert len(await transport.broadcast_heartbeat([B, C], HEARTBEAT)) == 1
            await anyio.sleep(0.5)
        await transport.aclose()
    [warning] = warnings_of(caplog)
    assert "Raft heartbeat failed for default:c" in warning


@virtual
async def test_commands_are_text_and_a_binary_one_is_an_error_also_in_a_broadcast(socket_folder):
    def request(*commands):
        return orbit.AppendEntriesRequest(1, A, 0, 0, [Entry(1, index, each) for index, each in enumerate(commands, 1)])

    async with followers_of(socket_folder) as (b, _, addresses), orbit.GrpcRaftTransport(A, addresses) as transport:
        await transport.send_append_entries(B, request("ä", "ö".encode()))
        assert b.log == ["ä", "ö"]
        for command in (b"\xff", 5):
            with pytest.raises(EncodeError, match="entry 1"):
                await transport.broadcast_heartbeat([B, C], request(command))


@virtual
async def test_vote_of_another_node_is_an_error_and_its_acknowledgement_a_warning(socket_folder, caplog):
    async with followers_of(socket_folder) as (_, c, _), orbit.GrpcRaftTransport(A, {B: c.address}) as transport:
        with pytest.raises(DecodeError, match="from default:b, got one from default:c"):
            await transport.send_vote_request(B, VOTE)
        assert (await transport.send_append_entries(B, HEARTBEAT)).follower_id == C
    [warning] = warnings_of(caplog)
    assert "default:c has responded" in warning
