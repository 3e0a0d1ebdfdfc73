"""Cost of the transaction and Raft transports in Python function calls, which do not depend on machine load.

Each count covers the sender and the receiver. The actors of a measured message have not been in an earlier one.
"""

import re
from contextlib import asynccontextmanager

import anyio
import pytest

from orbit_net._transports.raft.convert import append_from_proto, append_to_proto
from orbit_net._transports.transactions.sending.batch_client import PostedBroadcast
from orbit_net.client import ConnectionPool
from orbit_net.model import AddressableReference, Int64Key, NodeId, StringKey
from orbit_net.proto.orbit.transactions import BroadcastMessageResponse, ExchangeAnswerProto, TransactionMessageResponse
from orbit_net.raft import AppendEntriesRequest, Entry
from orbit_net.server import Server
from orbit_net.testing import MemoryNetwork
from orbit_net.transactions import (
    Commit,
    GrpcTransactionMessageSender,
    ParticipantRegistry,
    Prepare,
    TransactionId,
    TransactionOperation,
    TransactionService,
    TransactionVote,
)
from support.function_calls import recorded_calls

pytestmark = [pytest.mark.anyio, pytest.mark.cpython, pytest.mark.slow, pytest.mark.usefixtures("exact_counts")]

HERE = NodeId("here")
ID = TransactionId.generate(HERE)
YES = TransactionVote.yes()
NODES = [NodeId(f"node-{number}") for number in range(60)]


class Participant:
    async def prepare(self, transaction_id, operations, timeout):
        return YES

    async def commit(self, transaction_id):
        pass


class Resolver:
    """One server stands in for all nodes."""

    def __init__(self, per_node):
        self.per_node = per_node

    async def resolve_node(self, node_id):
        return "there:1"

    async def resolve_addressable(self, reference):
        return NODES[int(reference.key.key) // self.per_node]


def prepare_for(actors):
    return Prepare(ID, [TransactionOperation(f"op-{n}", actor, "debit", 1, 2) for n, actor in enumerate(actors)])


@asynccontextmanager
async def sending(actors, per_node):
    registry = ParticipantRegistry()
    for actor in actors:
        registry.add(actor, Participant())
    async with anyio.create_task_group() as tasks, Server([TransactionService(NODES[0], registry)]) as server:
        network = MemoryNetwork(tasks)
        network.serve("there:1", server.serve_stream)
        async with ConnectionPool(connector=network.connect) as pool:
            async with GrpcTransactionMessageSender(HERE, Resolver(per_node), pool=pool) as sender:
                yield sender
        await network.close()


async def layer_calls(call):
    """Return the calls in the cluster layer. Those below it depend on the clock, which slices long messages."""
    with recorded_calls() as codes:
        await call
    return sum(re.search(r"[/\\]_(actors|transports)[/\\]|^<builder", code.co_filename) is not None for code in codes)


@pytest.mark.parametrize(
    ("message_for", "key_for", "per_node", "limit"),
    [
        pytest.param(lambda _: Commit(ID), lambda n: StringKey(str(n)), 2_000, 6, id="commit"),
        pytest.param(prepare_for, lambda n: StringKey(str(n)), 2_000, 21, id="prepare"),
        pytest.param(prepare_for, Int64Key, 20, 34, id="prepare-on-many-nodes"),
    ],
)
async def test_broadcast_has_a_small_constant_cost_per_target(message_for, key_for, per_node, limit):
    actors = [AddressableReference("Account", key_for(number)) for number in range(1_120)]

    async def broadcast(targets, message):
        (await sender.broadcast_message(targets, message)).raise_for_failures()

    async with sending(actors, per_node) as sender:
        await broadcast(actors[:20], message_for(actors[:20]))
        for targets in (actors[20:120], actors[120:]):
            calls = await layer_calls(broadcast(targets, message_for(targets)))
            print(calls / len(targets))
            assert calls / len(targets) < limit


async def test_prepare_has_a_small_constant_cost_per_operation():
    actor = AddressableReference("Account", StringKey("0"))
    async with sending([actor], 1) as sender:
        await sender.send_message(actor, prepare_for([actor]))
        for size in (1, 100, 1_000):
            calls = await layer_calls(sender.send_message(actor, prepare_for([actor] * size)))
            print(calls)
            assert calls < 93 + 4.5 * size


async def test_results_of_a_broadcast_are_encoded_and_decoded_without_a_function_call_for_each():
    response = BroadcastMessageResponse(results=[TransactionMessageResponse(success=True, agreed=True)] * 100)
    data = bytes(response)
    for _ in range(400):  # until the row loop and the row writer are compiled
        assert bytes(BroadcastMessageResponse.FromString(data)) == data
    with recorded_calls() as codes:
        bytes(BroadcastMessageResponse.FromString(data))
    assert len(codes) < 30


class RecordingExchange:
    largest = 1_000_000

    def ask(self, request, size, part):
        self.part = part
        return 1


@pytest.mark.parametrize("nodes", [5, 50])
async def test_batched_prepare_and_its_results_have_a_constant_cost_per_target(nodes):
    actors = [AddressableReference("Account", Int64Key(number)) for number in range(20 * nodes)]
    groups = {NODES[number]: (RecordingExchange(), actors[number::nodes]) for number in range(nodes)}
    answer = ExchangeAnswerProto(results=[TransactionMessageResponse(success=True, agreed=True)] * 20)
    results = []
    posted = PostedBroadcast(
        actors, prepare_for(actors), results.append, now=0, timeout=1, attempt_timeout=1, call=None, tasks=None
    )

    async def exchange_all():
        assert posted.send(groups)
        for exchange, _ in groups.values():
            exchange.part.take(answer)

    calls = await layer_calls(exchange_all())
    print(calls / len(actors))
    assert calls / len(actors) < 24
    assert set(results[0].succeeded) == set(actors)


@pytest.mark.parametrize("size", [64, 640])
async def test_conversion_takes_no_call_per_raft_entry(size):
    entries = tuple(Entry(1, index + 1, b"{}") for index in range(size))
    request = AppendEntriesRequest(1, "default:a", "default:b", 0, 0, entries)

    async def convert():
        return append_from_proto(append_to_proto(request), "default:b")

    assert await convert() == request
    assert await layer_calls(convert()) < 40
