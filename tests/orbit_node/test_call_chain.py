"""Detection of a call chain that returns to a waiting actor, on one node and across nodes."""

import anyio
import pytest
from hypothesis import given
from hypothesis import strategies as st

from orbit_net._transports.common.model.message import MAX_CALLERS
from orbit_net._transports.streams.chain import WaitChain, chain_of
from orbit_net.codec import Codec
from orbit_net.errors import DecodeError, InvocationFailed
from orbit_net.model import (
    AddressableReference,
    AddressableReferenceConverter,
    Int32Key,
    Int64Key,
    Invocation,
    InvocationConverter,
    NoKey,
    StringKey,
)
from orbit_net.proto.orbit.shared import InvocationRequestProto
from support.cluster import cluster, owned_by
from support.settle import until

anyio_only = pytest.mark.anyio


class Step:
    """Invokes along a path, in its methods, in tasks of its methods, and in its hooks."""

    homes, plans, seen, go, outside, patience = {}, {}, [], None, None, None

    def __init__(self, reference):
        self.key = str(reference.key)

    def _ref(self, key):
        return self.homes[self.key].ref("Step", key)

    async def _plan(self, hook):
        key = self.plans.pop((self.key, hook), None)
        if key is None:
            return
        try:
            Step.seen.append(await self._ref(key).invoke("touch"))
        except InvocationFailed as error:
            Step.seen.append(error.reason)

    async def on_activate(self):
        await self._plan("on_activate")

    async def on_deactivate(self):
        await self._plan("on_deactivate")

    async def touch(self):
        """Be here."""
        return "here"

    async def walk(self, path):
        """Invoke the first of the path, with the rest of it."""
        return await self._ref(path[0]).invoke("walk", path[1:]) if path else "end"

    async def walk_in_a_group(self, path):
        """The same from a task that the method waits for."""
        ends = []

        async def walk():
            ends.append(await self.walk(path))

        try:
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(walk)
        except BaseExceptionGroup as group:
            raise group.exceptions[0] from None
        return ends[0]

    async def leave_behind(self, key):
        """Start a task outside the method, which invokes once the gate is open."""

        async def later():
            await Step.go.wait()
            try:
                Step.seen.append(await self._ref(key).invoke("call_back", self.key))
            except InvocationFailed as error:
                Step.seen.append(error.reason)

        Step.outside.start_soon(later)
        return "started"

    async def call_back(self, key):
        """Invoke another one, or say that this is it."""
        return await self._ref(key).invoke("touch") if key != self.key else "itself"

    async def wait_a_little(self, key):
        """Give up waiting for another one, once that has begun."""
        with anyio.CancelScope() as Step.patience:
            await self._ref(key).invoke("hold", self.key)
        return "gave up"

    async def hold(self, key):
        """Have the caller give up, and invoke once the gate is open."""
        Step.patience.cancel()
        await Step.go.wait()
        Step.seen.append(await self._ref(key).invoke("touch"))


class Placed:
    """Three actors on each of the nodes; ``keys`` has them in the order of the nodes."""

    def __init__(self, *names):
        self.names = names

    async def __aenter__(self):
        Step.homes, Step.plans, Step.seen, Step.go = {}, {}, [], anyio.Event()
        self.group = anyio.create_task_group()
        Step.outside = await self.group.__aenter__()
        self.cluster = cluster(*self.names, actor=Step)
        nodes, _ = await self.cluster.__aenter__()
        self.keys = []
        for node in nodes:
            keys = owned_by(node, actor="Step", count=3)
            self.keys += keys
            Step.homes |= dict.fromkeys(keys, node)
        return nodes, self.keys

    async def __aexit__(self, *error):
        await self.cluster.__aexit__(*error)
        await self.group.__aexit__(*error)


NODES = pytest.mark.parametrize("names", [("n1",), ("n1", "n2"), ("n1", "n2", "n3")], ids=len)


@pytest.mark.slow(all_loops=True)
@anyio_only
@NODES
@pytest.mark.parametrize("method", ["walk", "walk_in_a_group"])
async def test_cyclic_actor_call_chain_is_rejected_on_any_number_of_nodes(names, method):
    async with Placed(*names) as (nodes, keys):
        for first in nodes:
            for path in ([keys[0]], keys[1:] + keys[:1], keys[-1:] + keys[:1], keys[1:] + keys[1:2]):
                with pytest.raises(InvocationFailed, match="is itself waiting for this call"):
                    await first.ref("Step", keys[0]).invoke(method, path)
            assert await first.ref("Step", keys[0]).invoke(method, keys[1:]) == "end"


@pytest.mark.slow(all_loops=True)
@anyio_only
@NODES
async def test_activation_hook_cannot_call_the_actor_whose_call_triggered_the_activation(names):
    async with Placed(*names) as (nodes, keys):
        first, last = keys[0], keys[-1]
        Step.plans[last, "on_activate"] = first
        assert await nodes[0].ref("Step", first).invoke("walk", [last]) == "end"
        assert [f"Step/{first} is itself waiting" in text for text in Step.seen] == [True]
        Step.plans[keys[1], "on_activate"] = last
        assert await nodes[0].ref("Step", keys[1]).invoke("touch") == "here"
        assert Step.seen[1:] == ["here"]


@pytest.mark.slow(all_loops=True)
@anyio_only
@NODES
async def test_deactivation_hook_may_call_its_last_caller_but_not_its_own_actor(names):
    async with Placed(*names) as (nodes, keys):
        first, last = keys[0], keys[-1]
        for number, key in enumerate((first, last)):
            assert await nodes[0].ref("Step", first).invoke("walk", [last]) == "end"
            Step.plans[last, "on_deactivate"] = key
            node = Step.homes[last]
            node.actors.deactivate(node.ref("Step", last).reference)
            await until(lambda number=number: len(Step.seen) == number + 1)
        assert Step.seen[0] == "here"
        assert "is itself waiting for this call" in Step.seen[1]


@pytest.mark.slow(all_loops=True)
@anyio_only
@NODES
async def test_task_that_outlives_its_turn_may_call_its_own_actor(names):
    async with Placed(*names) as (nodes, keys):
        for key in (keys[0], keys[-1]):
            assert await nodes[0].ref("Step", keys[0]).invoke("leave_behind", key) == "started"
        Step.go.set()
        await until(lambda: len(Step.seen) == 2)
        assert sorted(Step.seen) == ["here", "itself"]


@anyio_only
async def test_actor_can_be_called_back_after_it_abandons_its_outgoing_call():
    async with Placed("n1") as ([node], keys):
        assert await node.ref("Step", keys[0]).invoke("wait_a_little", keys[1]) == "gave up"
        Step.go.set()
        await until(lambda: Step.seen)
        assert Step.seen == ["here"]


class One:
    """An invocation that others wait for."""

    def __init__(self, caller=None, callers=()):
        self.caller, self.callers = caller, callers


keys = st.one_of(
    st.just(NoKey()),
    st.integers(-(2**31), 2**31 - 1).map(Int32Key),
    st.integers(-(2**63), 2**63 - 1).map(Int64Key),
    st.text(min_size=1, max_size=400).map(StringKey),
)
references = st.builds(AddressableReference, st.text(min_size=1, max_size=20), keys)


@pytest.mark.release
@given(st.lists(references, max_size=100))
def test_forwarded_call_chain_is_truncated_to_the_nearest_callers(chain):
    waiting = None
    for reference in chain:
        waiting = WaitChain(reference, [One(waiting)])
    if waiting is None:
        return
    told = chain_of(waiting)
    nearest = list(dict.fromkeys(reversed(chain)))
    assert list(told) == nearest[: len(told)]
    assert len(told) <= MAX_CALLERS
    assert sum(len(one.addressable_type) + len(str(one.key)) for one in told) <= 16_384
    assert len(told) == min(len(nearest), MAX_CALLERS) or sum(len(str(one)) for one in nearest) > 16_000 - 500
    waiting.end()
    assert chain_of(waiting) == ()


@pytest.mark.release
@given(st.lists(references, max_size=MAX_CALLERS))
def test_call_chain_round_trips_and_adds_no_bytes_when_empty(callers):
    invocation = Invocation(AddressableReference("T", NoKey()), "m", callers=tuple(callers))
    codec = Codec()
    data = codec.encode(InvocationConverter.to_proto(invocation), InvocationRequestProto)
    assert InvocationConverter.from_proto(codec.decode(data, InvocationRequestProto)) == invocation
    assert (b"\xa2\x06" in data) >= bool(callers)
    plain = InvocationRequestProto(
        reference=AddressableReferenceConverter.to_proto(invocation.reference), method="m", arguments="{}"
    )
    assert callers or data == codec.encode(plain, InvocationRequestProto)


@pytest.mark.parametrize("count", [MAX_CALLERS + 1, 10_000])
def test_call_chain_with_more_than_64_callers_fails_to_decode(count):
    reference = AddressableReferenceConverter.to_proto(AddressableReference("T", NoKey()))
    message = InvocationRequestProto(reference=reference, method="m", callers=[reference] * count)
    with pytest.raises(DecodeError, match="limit is 64"):
        InvocationConverter.from_proto(message)


def test_decode_error_names_the_index_of_a_malformed_caller():
    reference = AddressableReferenceConverter.to_proto(AddressableReference("T", NoKey()))
    message = InvocationRequestProto(reference=reference, method="m", callers=[reference, type(reference)()])
    with pytest.raises(DecodeError, match=r"callers\[1\]"):
        InvocationConverter.from_proto(message)


@anyio_only
async def test_host_rejects_an_invocation_whose_call_chain_contains_the_target():
    """Not every node checks this before it sends."""
    async with cluster("n1", "c1") as ([node, caller], _):
        reference = node.ref("Ledger", "1").reference
        link = await caller._links.open(node.node_id)
        question = Invocation(reference, "read", "[]", callers=(reference,))
        answer = await link.ask(question, until=anyio.current_time() + 10)
        assert "is itself waiting for this call" in answer.content.description
        assert not node.actors.active
