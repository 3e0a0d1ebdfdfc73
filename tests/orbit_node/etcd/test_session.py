"""Routing reads the directory without Raft: the requests that a first call costs, and members that lag."""

from contextlib import asynccontextmanager
from itertools import count

import anyio
import pytest

from orbit_net._orbit_node.etcd.resolver import release_unclaimed
from orbit_net._orbit_node.keyspace.core.request_checks import check_txn, operations_of
from orbit_net._transports.common.directory.lookup import Lookup
from orbit_net._transports.common.directory.placement import choose
from orbit_net.actors import current_invocation
from orbit_net.model import AddressableReference, NodeId, NodeStatus, key_of
from orbit_net.observe import InvocationRerouted, InvocationRetried, LookupEnded, LookupStarted, OwnerChanged
from orbit_net.proto.etcdserverpb import PutRequest
from support.etcd_store import is_serializable
from support.event_recorder import Witness
from support.leased_cluster import leased

pytestmark = pytest.mark.anyio

A, B = NodeId("a"), NodeId("b")
FENCE = b"/orbit/default/fence"


class Book:
    def __init__(self, reference):
        self.turns = 0

    async def turn(self):
        self.turns += 1
        return self.turns

    async def fence(self):
        return current_invocation().fence


class Cluster:
    """The hosts ``a`` and ``b``, and the callers ``c`` and ``c2``. ``rounds`` lists the requests that need Raft."""

    def __init__(self, members):
        self.members = members
        self.nodes = members.nodes
        self.store = members.etcd.store
        self.rounds = []
        self._numbers = count()
        self._txn, self.store.txn = self.store.txn, self._record

    def _record(self, request):
        check_txn(request)
        if not is_serializable(request):
            self.rounds.append("write" if any(one.request_range is None for one in operations_of(request)) else "read")
        return self._txn(request)

    def actor_for(self, host):
        """Return a new actor that hashing gives to ``host``."""
        references = (AddressableReference("Book", key_of(number)) for number in self._numbers)
        return next(one for one in references if choose(one, [A, B]) == host)

    async def call(self, caller, reference, method="turn"):
        return await self.nodes[caller].ref("Book", reference.key).invoke(method)

    def lookup(self, name):
        return Lookup(self.nodes[name].directory)

    def stall(self):
        """Serve serializable reads from the present revision from now on, and send no watch events."""
        revision = self.store.revision
        self.store.lag = lambda: self.store.revision - revision
        self.store.since = lambda *_, **__: ()


@asynccontextmanager
async def running():
    async with leased(Book, dict.fromkeys(["a", "b", "c", "c2"], 60)) as members:
        members.step = 1_800_000_000.0
        cluster = Cluster(members)
        await anyio.wait_all_tasks_blocked()
        for host in (A, B):  # the first claim of a process raises the offset of fencing tokens
            await cluster.call("c", cluster.actor_for(host))
        cluster.rounds.clear()
        yield cluster


@pytest.mark.slow
async def test_first_call_costs_one_write_and_a_further_node_needs_no_raft():
    async with running() as cluster:
        for caller, further in (("a", "b"), ("b", "c"), ("c", "c2")):
            actor = cluster.actor_for(A)
            assert await cluster.call(caller, actor) == 1
            assert cluster.rounds == ["write"]
            assert await cluster.call(further, actor) == 2
            assert cluster.rounds == ["write"]
            cluster.rounds.clear()


@pytest.mark.slow
async def test_gateway_needs_one_write_for_a_new_actor_and_no_raft_for_an_active_one():
    async with running() as cluster:
        client = cluster.nodes["c"].directory
        client.cached_owner = lambda _: B
        client.incarnation_of = lambda _: 0
        active = cluster.actor_for(A)
        await cluster.call("a", active)
        cluster.rounds.clear()
        assert (await cluster.call("c", active), cluster.rounds) == (2, [])
        for host in (A, B):
            cluster.rounds.clear()
            assert (await cluster.call("c", cluster.actor_for(host)), cluster.rounds) == (1, ["write"])


@pytest.mark.slow
async def test_placement_carries_the_offset_so_that_rare_first_calls_cost_one_write_too():
    async with running() as cluster:
        for pause in (0.3, 0.3, 0.9, 5):
            await anyio.sleep(pause)
            fence = await cluster.call("b", cluster.actor_for(A), "fence")
            assert 0 <= cluster.members.time() - fence / 1e6 + 0.001 < 1
        assert cluster.rounds == ["write"] * 4


@pytest.mark.slow
async def test_placement_does_not_lower_an_offset_that_was_raised_after_its_read():
    async with running() as cluster:
        await anyio.sleep(5)
        cluster.stall()
        cluster.store.put(PutRequest(key=FENCE, value=b"9" * 17))
        assert await cluster.lookup("b").resolve_addressable(cluster.actor_for(A)) == A
        assert (cluster.store.keys[FENCE].value, cluster.rounds) == (b"9" * 17, ["write"])


@pytest.mark.slow
async def test_clock_of_a_node_that_hosts_nothing_does_not_reach_the_offset():
    async with running() as cluster:
        before = cluster.store.keys[FENCE]
        await anyio.sleep(5)
        await cluster.lookup("c").resolve_addressable(cluster.actor_for(A))
        assert cluster.store.keys[FENCE] == before


@pytest.mark.slow(all_loops=True)
@pytest.mark.parametrize("response", ["received", "lost"])
async def test_node_does_not_claim_from_a_member_that_has_missed_its_release(response):
    async with running() as cluster:
        a, actor = cluster.lookup("a"), cluster.actor_for(A)
        await a.resolve_addressable(actor)
        assert await a.claim(actor) is not None
        cluster.stall()
        with anyio.CancelScope() as releasing:
            if response == "lost":
                cluster.store.changed = releasing.cancel
            await a.release(actor)
        assert await cluster.lookup("b").resolve_elsewhere(actor, [A]) == B
        assert await a.claim(actor) is None
        assert await a.resolve_addressable(actor) == B


@pytest.mark.slow
async def test_claim_without_raft_keeps_an_actor_from_the_release_of_unclaimed_ones():
    async with running() as cluster:
        directory, actor = cluster.nodes["a"].directory, cluster.actor_for(A)
        await cluster.lookup("c").resolve_addressable(actor)
        session = directory._ownership._session
        read = session.read

        async def read_before_a_sweep(key):
            snapshot = await read(key)
            await release_unclaimed(directory)
            return snapshot

        session.read = read_before_a_sweep
        assert await cluster.lookup("a").claim(actor) == await directory.claim(actor) is not None


@pytest.mark.slow(all_loops=True)
async def test_call_reaches_an_actor_that_a_stalled_member_has_on_its_former_host():
    async with running() as cluster:
        actor = cluster.actor_for(A)
        await cluster.lookup("a").resolve_addressable(actor)
        await anyio.wait_all_tasks_blocked()
        cluster.stall()
        await cluster.lookup("a").resolve_elsewhere(actor, [A])
        assert await cluster.nodes["c2"].directory.resolve_addressable(actor) == B  # the public lookup is linearizable
        with Witness() as witness:
            assert [await cluster.call("c", actor) for _ in range(3)] == [1, 2, 3]
        assert len(witness.of(InvocationRerouted)) == 1


@pytest.mark.slow
async def test_lookup_after_a_failed_attempt_is_linearizable():
    async with running() as cluster:
        c, actor = cluster.lookup("c"), cluster.actor_for(A)
        await c.resolve_addressable(actor)
        await anyio.wait_all_tasks_blocked()
        cluster.stall()
        await cluster.lookup("a").resolve_elsewhere(actor, [A])
        c.forget(actor)
        assert await c.resolve_addressable(actor) == B


@pytest.mark.slow
async def test_owner_under_a_lease_that_has_ended_is_not_taken_from_a_stalled_member():
    async with running() as cluster:
        actor, revision = cluster.actor_for(A), cluster.store.revision
        await cluster.lookup("a").resolve_addressable(actor)
        cluster.store.lag = lambda: cluster.store.revision - revision - 1
        cluster.nodes["c"].directory._ownership.see = lambda *_: None  # so the floor stays low
        await cluster.nodes["a"].directory.set_status(NodeStatus.STOPPED)
        await anyio.wait_all_tasks_blocked()
        assert await cluster.lookup("c").resolve_addressable(actor) == B


def make_linearizable(directory):
    directory._resolve_for_routing = directory.resolve_addressable
    directory._claim_for_routing = lambda reference, is_expected: directory.claim(reference)


@pytest.mark.slow
@pytest.mark.parametrize("stalls", [False, True])
async def test_calls_have_the_results_and_events_of_linearizable_lookups(stalls):
    async def history(*, linearizable):
        async with running() as cluster:
            for node in cluster.nodes.values() if linearizable else ():
                make_linearizable(node.directory)
            displaced = cluster.actor_for(A)
            await cluster.lookup("b").resolve_elsewhere(displaced, [A])
            if stalls:
                cluster.stall()
            actors = [displaced, cluster.actor_for(A), cluster.actor_for(B)]
            with Witness() as witness:
                results = [await cluster.call(caller, actor) for caller in ("c", "a", "b") for actor in actors]
            kinds = (LookupStarted, LookupEnded, OwnerChanged, InvocationRerouted, InvocationRetried)
            events = [[(one.reference, getattr(one, "outcome", None)) for one in witness.of(kind)] for kind in kinds]
            return results, events

    assert await history(linearizable=False) == await history(linearizable=True)
