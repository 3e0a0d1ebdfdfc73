"""Raft nodes that a test drives through public names, over transports in memory. For virtual time."""

import json
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import replace

import anyio
from anyio.lowlevel import checkpoint

from orbit_net import orbit_rs
from orbit_net._transports.raft.consensus import node_of
from orbit_net.errors import NetworkError, StorageError
from orbit_net.model import NodeId
from orbit_net.raft import (
    AppendEntriesResponse,
    Entry,
    InstallSnapshot,
    MemoryStorage,
    RaftConfig,
    RaftConsensus,
    UserCommand,
    VoteRequest,
    VoteResponse,
)

CONFIG = RaftConfig(tick=0.1, heartbeat_interval=0.3, election_timeout=(1.0, 2.0))
A, B, C, D = map(NodeId, "abcd")


def warnings_of(caplog):
    """Return the messages that were logged at WARNING or above."""
    return [record.getMessage() for record in caplog.records if record.levelno >= 30]


async def eventually(condition, seconds=60):
    """Wait until ``condition()`` is true, and return its value."""
    for _ in range(seconds * 10):
        if value := condition():
            return value
        await anyio.sleep(0.1)
    raise AssertionError(f"still false after {seconds} s")


async def in_no_time(function, *arguments):
    """Await a function that waits for a thread, and keep the virtual clock from jumping meanwhile."""

    async def keep_busy():
        while True:
            await checkpoint()

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(keep_busy)
        await function(*arguments)
        tasks.cancel_scope.cancel()


class Ledger:
    """A state machine that lists the values of its commands."""

    def __init__(self):
        self.items = []

    def apply(self, index, command):
        if isinstance(command, UserCommand):
            self.items.append(command.value)

    def snapshot(self):
        return json.dumps(self.items).encode()

    def restore(self, data):
        self.items = json.loads(data)


class Disk(MemoryStorage):
    """A storage that outlives its node, and fails while it is ``full``."""

    full = False

    def persist(self, hard_state, snapshot, entries):
        if self.full:
            raise OSError("no space left on device")
        super().persist(hard_state, snapshot, entries)


def copied(message):
    """Read a snapshot from the sender's disk, as any transport must: the sender's next one deletes the file."""
    if isinstance(message, InstallSnapshot):
        return replace(message, snapshot=replace(message.snapshot, data=tuple(message.snapshot.data)))
    return message


class MessageTransport:
    """A transport with ``run`` and ``send``."""

    def __init__(self, cluster, node):
        self.cluster, self.node = cluster, node

    async def run(self, receiver, *, task_status):
        task_status.started()
        await anyio.sleep_forever()

    def send(self, message):
        target = NodeId.parse(message.target)
        if self.cluster.connects(self.node, target) and not self.cluster.drops(message):
            with suppress(StorageError):
                self.cluster.nodes[target].receive(copied(message))
        elif target not in self.cluster.nodes and isinstance(message, VoteRequest):
            self.cluster.nodes[self.node].unreachable(message.target)

    def update_node_address(self, node_id, address):
        pass


class ForwardingTransport(MessageTransport):
    """Also carries forwarded requests, for which there is no public interface."""

    def _forward_to_leader(self, request, forwarder):
        target = NodeId.parse(request.target)

        def reply(response):
            if self.cluster.connects(target, self.node):
                forwarder.receive(response)

        if self.cluster.connects(self.node, target):
            node_of(self.cluster.nodes[target]).receive_forwarded(request, reply)


class QueryingTransport(MessageTransport):
    """Also carries the queries about exceptions of ``apply``, for which there is no public interface."""

    def _query_outcome(self, query, exchange):
        target = NodeId.parse(query.target)
        if self.cluster.connects(self.node, target):
            node_of(self.cluster.nodes[target]).receive_query(query, exchange.receive)
        else:
            exchange.link_failed(query, is_refusal=False)


class CallTransport:
    """A transport with the three methods of Orbit-RS's trait, which carries the messages whole.

    A call to a node that is down fails, and one across a partition hangs.
    """

    def __init__(self, cluster, node):
        self.cluster, self.node = cluster, node

    async def send_vote_request(self, target, request):
        return await self.call(target, request)

    async def send_append_entries(self, target, request):
        return await self.call(target, request)

    async def broadcast_heartbeat(self, nodes, request):
        return [await self.call(node, request) for node in nodes]

    async def call(self, target, request):
        if target not in self.cluster.nodes:
            raise NetworkError(f"{target} is down")
        if not self.cluster.connects(self.node, target) or self.cluster.drops(request):
            await anyio.sleep_forever()
        return await self.cluster.nodes[target].ask(request)


class BasicCallTransport(CallTransport):
    """Carries only the fields that Orbit-RS's messages have."""

    async def call(self, target, request):
        return basic(await super().call(target, basic(request)))


def basic(message):
    """Return a message without the fields that Orbit-RS lacks."""
    if isinstance(message, VoteResponse):
        return VoteResponse(message.term, message.sender, "", message.granted)
    if isinstance(message, AppendEntriesResponse):
        return AppendEntriesResponse(
            message.term, message.sender, "", message.success, last_log_index=message.last_log_index
        )
    if isinstance(message, VoteRequest):
        return orbit_rs.VoteRequest(message.term, message.sender, message.last_log_index, message.last_log_term)
    entries = [Entry(entry.term, entry.index, entry.command, timestamp=entry.timestamp) for entry in message.entries]
    previous = message.prev_log_index, message.prev_log_term
    return orbit_rs.AppendEntriesRequest(message.term, message.sender, *previous, entries, message.leader_commit)


class MemoryCluster:
    """The running ``nodes``, with their ``machines``, and the ``disks`` of all that have ever run."""

    def __init__(self, transport, config):
        self.transport, self.config = transport, config
        self.nodes, self.machines, self.disks = {}, {}, {}
        self.isolated = set()
        self.drops = lambda message: False

    def connects(self, source, target):
        return target in self.nodes and (source in self.isolated) == (target in self.isolated)

    async def start(self, node, members=(A, B, C), **options):
        options = {"state_machine": Ledger(), "storage": self.disks.setdefault(node, Disk()), **options}
        self.machines[node] = options["state_machine"]
        consensus = self.nodes[node] = await RaftConsensus(node, members, self.config, **options).open()
        await in_no_time(consensus.start, self.transport(self, node))
        return consensus

    async def stop(self, *nodes):
        for node in nodes:
            await self.nodes[node].aclose()
            del self.nodes[node]

    async def leader(self):
        """Wait for a leader outside the partition that has applied its log."""
        [leader, *_] = await eventually(
            lambda: [raft for node, raft in self.nodes.items() if raft.is_leader() and node not in self.isolated]
        )
        await leader.read_index()
        return leader

    def followers(self):
        return [node for node, raft in self.nodes.items() if not raft.is_leader()]


@asynccontextmanager
async def memory_cluster(members=(A, B, C), *, transport=MessageTransport, config=CONFIG):
    """Yield a cluster in which ``members`` run, and have all caught up with a leader."""
    cluster = MemoryCluster(transport, config)
    async with AsyncExitStack() as stack:
        stack.push_async_callback(lambda: cluster.stop(*cluster.nodes))
        for node in members:
            await cluster.start(node, members)
        if members:
            await cluster.leader()
            await eventually(lambda: not any(raft.catching_up for raft in cluster.nodes.values()))
        yield cluster
