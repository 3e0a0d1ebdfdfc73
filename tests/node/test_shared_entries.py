"""Requests that wait at the same time share a Raft entry, and each has its own outcome."""

from dataclasses import replace
from functools import partial

import anyio
import pytest

from orbit_net._transports.group.client import SystemClient
from orbit_net._transports.raft import convert
from orbit_net._transports.raft.consensus import node_of
from orbit_net.errors import NotLeader, OrbitError, ProposalDropped, TransactionAborted, TransactionRefused
from orbit_net.model import AddressableReference
from orbit_net.node import EmbeddedNode
from support.replicated_nodes import ANN, BOB, bank, transfer
from support.settle import until

pytestmark = [pytest.mark.anyio, pytest.mark.slow]

anywhere = pytest.mark.parametrize("place", ["leader", "follower"])


async def together(calls):
    """Start the calls in one step of the event loop, and return their results or errors."""
    outcomes = [None] * len(calls)

    async def run(index):
        try:
            outcomes[index] = await calls[index]()
        except OrbitError as error:
            outcomes[index] = error

    async with anyio.create_task_group() as tasks:
        for index in range(len(calls)):
            tasks.start_soon(run, index)
    return outcomes


async def warm(nodes, place):
    """Return the name of a node that knows what its leader accepts."""
    name = await getattr(nodes, place)()
    await nodes[name].transact(transfer(0), idempotency_key="first")
    return name


@anywhere
@pytest.mark.parametrize("has_keys", [False, True])
async def test_concurrent_transfers_take_few_entries_and_see_each_other(tmp_path, place, has_keys):
    async with bank(tmp_path) as nodes:
        name = await warm(nodes, place)
        before = nodes.last_index()
        keys = [f"order {number}" if has_keys else None for number in range(30)]
        outcomes = await together([partial(nodes[name].transact, transfer(5), idempotency_key=key) for key in keys])
        assert nodes.last_index() - before <= 3
        assert outcomes.count({}) == 20
        assert {each.refusal for each in outcomes if each != {}} == {"not enough money"}
        await nodes.stop()
        await nodes.start(*"abc")
        for key in [key for key, outcome in zip(keys, outcomes, strict=True) if key and outcome == {}]:
            await nodes["a"].transact(transfer(5), idempotency_key=key)
        assert await nodes.read("b", ANN, BOB) == [0, 200]


@anywhere
async def test_bad_request_fails_no_other_in_its_entry(tmp_path, place):
    async with bank(tmp_path) as nodes:
        name = await warm(nodes, place)
        transact, group = nodes[name].transact, SystemClient(node_of(nodes.nodes[name].raft))
        bad = [
            (partial(group.submit, ["no such kind"], None, 10), ProposalDropped, "cannot evaluate"),
            (partial(transact, [(BOB, "fail")]), TransactionAborted, "failed"),
            (partial(transact, [(BOB, "fill", 2_000_000)]), TransactionAborted, "too large"),
            (partial(transact, transfer(7), idempotency_key="first"), TransactionRefused, "another request"),
        ]
        good = [partial(transact, transfer(1)), *[partial(transact, transfer(10), idempotency_key="once")] * 2]
        outcomes = await together([call for each, _, _ in bad for call in (each, *good)])
        for (_, kind, text), outcome in zip(bad, outcomes[::4], strict=True):
            assert (type(outcome), text in str(outcome)) == (kind, True)
        assert outcomes.count({}) == 12
        assert await nodes.read(name, ANN, BOB) == [86, 114]


class Diary:
    """Each state is so large that an entry takes only a few."""

    def initial(self, actor):
        return {"numbers": [], "ballast": "x" * 150_000}

    def apply(self, state, operation):
        state["numbers"].append(operation.operation_data)
        return state


@anywhere
async def test_requests_keep_their_order_if_the_leader_takes_only_some(tmp_path, place):
    diary, sent = AddressableReference.of("Diary", "one"), []

    async def write():
        sent.append(len(sent))
        await nodes[name].transact([(diary, "add", sent[-1])])

    async with bank(tmp_path, participants={"Diary": Diary()}) as nodes:
        name = await getattr(nodes, place)()
        await write()
        before = nodes.last_index()
        await together([write] * 12)
        assert 3 < nodes.last_index() - before < 12
        [state] = await nodes.read(name, diary)
        assert state["numbers"] == sent


def respond_with(monkeypatch, *, sharing):
    """Let leaders send this value of ``sharing``, as another release does."""
    encode = convert._forward_response_to_proto
    monkeypatch.setattr(convert, "_forward_response_to_proto", lambda each: replace(encode(each), sharing=sharing))


async def test_follower_names_the_release_of_a_leader_that_knows_no_shared_entries(tmp_path, monkeypatch):
    async with bank(tmp_path) as nodes:
        former = nodes.nodes[await nodes.leader()].raft
        respond_with(monkeypatch, sharing=0)
        await former.transfer_leadership()
        with pytest.raises(NotLeader, match=r"runs orbit_net 0\.13 or older"):
            await former.read_index()


async def test_keyed_requests_share_no_entry_while_a_leader_of_0_14_rejects_that(tmp_path, monkeypatch):
    respond_with(monkeypatch, sharing=1)
    async with bank(tmp_path) as nodes:
        name = await warm(nodes, "follower")
        before = nodes.last_index()
        await together([partial(nodes[name].transact, transfer(1), idempotency_key=str(key)) for key in range(10)])
        assert nodes.last_index() - before == 10
        await together([partial(nodes[name].transact, transfer(1))] * 10)
        assert nodes.last_index() - before <= 13
        assert await nodes.read(name, ANN) == [80]


async def test_request_that_no_leader_has_got_ends_at_the_time_of_its_call(tmp_path):
    raft = replace(EmbeddedNode.DEFAULT_RAFT, election_timeout=(0.3, 0.6))
    async with bank(tmp_path, raft=raft) as nodes:
        leader, name = await nodes.leader(), await nodes.follower()
        await nodes.stop(*nodes.nodes.keys() - {leader, name})
        await until(lambda: nodes.nodes[name].raft.get_leader() is not None)
        await nodes.stop(leader)
        with anyio.fail_after(20), pytest.raises(TransactionAborted) as raised:
            await nodes[name].transact(transfer(1), within=0.1)
        assert raised.value.retryable


async def test_last_attempt_outlasts_a_hand_over(tmp_path):
    async def keep_paying(name):
        while True:
            await nodes[name].transact(transfer(0), within=0.001)

    async with bank(tmp_path) as nodes, anyio.create_task_group() as tasks:
        for name in nodes.nodes:
            await nodes[name].transact(transfer(0))
            tasks.start_soon(keep_paying, name)
        for _ in range(3):
            await nodes.nodes[await nodes.leader()].raft.transfer_leadership()
        tasks.cancel_scope.cancel()
