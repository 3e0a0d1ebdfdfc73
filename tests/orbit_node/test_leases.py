"""Actors under node leases: expiry, fencing tokens, takeover and single activation."""

import logging
from contextlib import AsyncExitStack
from math import ceil, log2

import anyio
import pytest

from orbit_net.actors import ActorSettings, current_invocation
from orbit_net.directory import EtcdClient
from orbit_net.errors import AddressableNotFound, ConfigurationError, ConnectionLost, InvocationFailed, OrbitTimeout
from orbit_net.model import NodeStatus
from orbit_net.proto.etcdserverpb import PutRequest
from orbit_net.testing import virtual_time
from support.leased_cluster import LEASE, Shelf, Writers, book_on, leased
from support.settle import stand_still, until

pytestmark = pytest.mark.anyio


@pytest.fixture
def shelf():
    """Where the books are."""
    return Shelf()


def warnings(caplog):
    """Return what was logged for people."""
    return [record.getMessage() for record in caplog.records if record.levelno >= logging.WARNING]


@pytest.mark.release
async def test_invocations_wait_out_an_etcd_outage_longer_than_the_lease(shelf):
    waits = [0.0, 4.0, 9.0, 10.0, 14.0, 19.9, 20.0, 20.1, 20.5, 21.0, 22.0, 25.0, 29.0, 30.0, 31.0]
    values = []

    async def write(node, key, wait):
        await anyio.sleep(wait)
        values.append(await node.ref("Book", key, timeout=60.0).invoke("write", wait))

    async with leased(book_on(shelf), {"n1": LEASE, "n2": LEASE, "c1": LEASE}) as members:
        with pytest.raises(AddressableNotFound):
            await members.nodes["c1"].ref("Ghost", 1).invoke("boo")
        for key in range(4):
            await members.nodes["c1"].ref("Book", key).invoke("read")
        members.etcd.kill()
        async with anyio.create_task_group() as tasks:
            for number, wait in enumerate(waits):
                tasks.start_soon(write, members.nodes["c1"], number % 4, wait)
                tasks.start_soon(write, members.nodes["n1"], number % 5, wait)
            await anyio.sleep(2 * LEASE)
            await members.etcd.start()
    assert len(values) == 2 * len(waits)


async def test_lost_lease_is_logged_once_with_a_remedy(shelf, caplog):
    async with leased(book_on(shelf), {"n1": LEASE, "n2": 600, "c1": 600}) as members:
        caplog.clear()
        members.cables["n1"].silence()
        await anyio.sleep(1.5 * LEASE)
        node = members.nodes["n1"]
        node.directory.cached_owner = lambda reference: node.node_id  # whatever it believes
        for key in range(3):
            with pytest.raises(OrbitTimeout, match="has no lease"):
                await node.ref("Book", key, timeout=1.0).invoke("read")
        assert not node.actors.active
        lost, refused = warnings(caplog)
        assert "n1 lost its lease: etcd request to " in lost
        assert "check the connection to the directory" in lost
        assert "cannot activate Book/0: the node default:n1 has no lease" in refused


async def test_node_keeps_its_etcd_lease_when_each_request_takes_a_quarter_of_the_ttl(shelf, caplog, monkeypatch):
    """Registration takes two requests, so the first renewal cannot wait for its usual time."""
    ask = EtcdClient.ask

    async def slow_ask(client, *arguments, **options):
        await anyio.sleep(LEASE / 4)
        return await ask(client, *arguments, **options)

    monkeypatch.setattr(EtcdClient, "ask", slow_ask)
    async with leased(book_on(shelf), {"n1": LEASE}) as members:
        lease = members.nodes["n1"].directory.lease
        await anyio.sleep(2 * LEASE)
        assert warnings(caplog) == []
        assert members.nodes["n1"].directory.lease == lease


@pytest.mark.slow(all_loops=True)
async def test_wall_clock_jump_is_logged_once_and_does_not_affect_the_lease(shelf, caplog):
    async with leased(book_on(shelf), {"n1": LEASE}) as members:
        lease = members.nodes["n1"].directory.lease
        for step in (365 * 86_400, -365 * 86_400):
            await anyio.sleep(1)
            caplog.clear()
            members.step += step
            await anyio.sleep(3 * LEASE)
            [told] = warnings(caplog)
            assert f"jumped by {step:+} s" in told
            assert "NTP" in told
        assert members.nodes["n1"].directory.lease == lease


@pytest.mark.slow
async def test_each_activation_gets_a_larger_fencing_token(shelf):
    async with leased(book_on(shelf), {"n1": LEASE, "n2": LEASE, "c1": 600}) as members:
        ref = members.nodes["c1"].ref("Book", 1)
        for number in range(6):
            assert await ref.invoke("write", number) == number + 1
            [host] = [node for node in members.nodes.values() if node.actors.active]
            if number % 2:
                host.actors.deactivate(ref.reference)
                await until(lambda host=host: not host.actors.active)
            else:
                members.cables[host.node_id.key].silence()
                await anyio.sleep(1.5 * LEASE)
                members.cables[host.node_id.key].restore()
                await until(lambda host=host: host.directory.lease is not None)
        fences = [life for life in shelf.lives[ref.reference] if life != "closed"]
        assert len(fences) == 6
        assert fences == sorted(set(fences))
        assert fences[0] > 0
        assert shelf.lives[ref.reference].count("closed") == 3, "what lost its lease writes nothing more"


@pytest.mark.slow(all_loops=True)
@pytest.mark.parametrize("cancel", [True, False])
async def test_lease_loss_during_a_method_raises_connection_lost_to_the_caller(shelf, cancel):
    settings = ActorSettings(cancel_lost=cancel)
    async with leased(book_on(shelf), {"n1": LEASE, "c1": 600}, actors=settings) as members:
        ref = members.nodes["c1"].ref("Book", 1, timeout=100.0)
        await ref.invoke("read")
        members.cables["n1"].silence()
        async with anyio.create_task_group() as tasks:

            async def study():
                with pytest.raises(ConnectionLost, match="while the method ran" if cancel else "may have been"):
                    await ref.invoke("study", 3 * LEASE)

            tasks.start_soon(study)
            await anyio.sleep(2 * LEASE)
            members.cables["n1"].restore()
        await anyio.sleep(2 * LEASE)
        assert shelf.lives[ref.reference][1] == ("cut" if cancel else "lost")


@pytest.mark.slow
async def test_restarted_node_takes_over_without_waiting_for_its_old_lease(shelf, caplog):
    actor = book_on(shelf)
    async with leased(actor, {"n1": LEASE, "c1": 600}) as members, AsyncExitStack() as stack:
        ref = members.nodes["c1"].ref("Book", 1)
        await ref.invoke("write", "by the first")
        first, cable = members.nodes["n1"], members.cables["n1"]
        cable.silence()
        seen = []
        members.nodes["c1"].directory.subscribe(lambda node, status: seen.append((node.key, status.name)))
        began = anyio.current_time()
        second = await stack.enter_async_context(members.member("n1", actor, port=2))
        assert await ref.invoke("write", "by the second") == 2
        assert anyio.current_time() - began < 2
        assert seen == [("n1", "STOPPED"), ("n1", "ACTIVE")], "the others know that it is another one"
        assert second.actors.active
        await anyio.sleep(2 * LEASE)
        assert not first.actors.active
        caplog.clear()
        cable.restore()
        await anyio.sleep(3 * LEASE)
        assert await ref.invoke("write", "by the second still") == 3
        assert (first.directory.lease, second.actors.active) == (None, (ref.reference,))
        [outdone] = warnings(caplog)
        assert "n1 is registered by another process" in outdone
        assert "stop one of the two" in outdone
        await stack.aclose()
        await until(lambda: first.directory.lease is not None)
        assert await ref.invoke("write", "by the first again") == 4
    lives = shelf.lives[ref.reference]
    assert len(lives) == 3
    assert lives == sorted(lives)


@pytest.mark.slow
async def test_reconnected_node_revokes_its_old_lease(shelf):
    async with leased(book_on(shelf), {"n1": 60, "c1": 600}) as members:
        directory, store = members.nodes["n1"].directory, members.etcd.store
        ref = members.nodes["c1"].ref("Book", 1)
        await ref.invoke("write", "a")
        old = directory.lease
        members.etcd.kill()
        await anyio.sleep(61)
        assert directory.lease is None
        await members.etcd.start()
        await until(lambda: directory.lease is not None)
        assert old not in store.leases
        assert {pair.lease for key, pair in store.keys.items() if not key.endswith(b"/fence")} <= set(store.leases)
        assert await ref.invoke("write", "b") == 2


async def test_actor_assigned_under_another_lease_of_the_node_is_not_activated(shelf):
    async with leased(book_on(shelf), {"n1": 600, "c1": 600}) as members:
        store, host = members.etcd.store, members.nodes["n1"]
        ref = members.nodes["c1"].ref("Book", 1, timeout=1.0)
        other = store.grant(30, 0, anyio.current_time())
        key = host.directory._keys.actor(ref.reference)
        store.put(PutRequest(key=key, value=str(host.node_id).encode(), lease=other))
        assert await host.directory.claim(ref.reference) is None
        with pytest.raises(OrbitTimeout, match="default:n1, but not under"):
            await ref.invoke("write", "a")
        assert not shelf.lives
        store.revoke(other)
        assert await ref.invoke("write", "b") == 1


@pytest.mark.slow(all_loops=True)
async def test_message_for_another_node_incarnation_is_rejected_and_retried(shelf):
    async with leased(book_on(shelf), {"n1": LEASE, "c1": 600}) as members:
        host, caller = members.nodes["n1"], members.nodes["c1"]
        ref = caller.ref("Book", 1)
        await ref.invoke("write", "a")
        link, incarnation_of = caller._links.get(host.node_id), caller.directory.incarnation_of
        known = []
        caller.directory.incarnation_of = lambda node: known.append(node) or incarnation_of(node) + (len(known) == 1)
        assert await ref.invoke("write", "b") == 2
        assert len(known) == 2
        assert link is caller._links.get(host.node_id)


@pytest.mark.slow(all_loops=True)
async def test_node_that_regains_capacity_during_lookup_acquires_ownership_before_activating_an_actor(shelf):
    async with leased(book_on(shelf), {"n1": 600, "c1": 600}, actors=ActorSettings(max_actors=1)) as members:
        host, caller = members.nodes["n1"], members.nodes["c1"]
        await caller.ref("Book", 1).invoke("write", "a")

        async def resolve_elsewhere(reference, without):
            host.actors.deactivate_all()
            await until(lambda: not host.actors.active)
            return host.node_id

        host.directory.resolve_elsewhere = resolve_elsewhere
        ref = caller.ref("Book", 2)
        assert await ref.invoke("write", "b") == 1
        assert shelf.lives[ref.reference] > [0]


@pytest.mark.slow(all_loops=True)
async def test_call_to_an_unknown_method_leaves_no_ownership_key_in_etcd(shelf):
    async with leased(book_on(shelf), {"n1": LEASE, "c1": 600}) as members:
        for node in members.nodes.values():
            with pytest.raises(InvocationFailed, match="no method"):
                await node.ref("Book", "x").invoke("burn")
        await anyio.sleep(1)
        assert not [key for key in members.etcd.store.keys if b"/actors/" in key]


@pytest.mark.slow
async def test_delayed_release_of_an_actor_does_not_delete_its_newer_ownership_key_in_etcd(shelf):
    async with leased(book_on(shelf), {"n1": 600, "c1": 600}) as members:
        host, ref = members.nodes["n1"], members.nodes["c1"].ref("Book", 1)
        transact, late = host.directory._client.transact, []

        async def lose(request):
            late.append(request)
            raise OrbitTimeout("the answer was lost")

        for number in range(3):
            await ref.invoke("write", number)
            host.directory._client.transact = lose
            host.actors.deactivate(ref.reference)
            await until(lambda: not host.actors.active)
            host.directory._client.transact = transact
        assert await ref.invoke("write", 3) == 4
        keys = dict(members.etcd.store.keys)
        assert len(late) == 3
        for request in late:
            members.etcd.store.txn(request)
        assert members.etcd.store.keys == keys
        fences = [life for life in shelf.lives[ref.reference] if life != "closed"]
        assert fences == sorted(set(fences))


class Walker:
    """Invokes along a path."""

    node = None

    def __init__(self, reference):
        self.reference = reference

    async def walk(self, path):
        """Invoke the first of the path with the rest of it."""
        return await Walker.node.ref("Book", path[0]).invoke("walk", path[1:]) if path else "end"


@pytest.mark.slow
async def test_cyclic_call_chain_is_rejected_promptly_with_an_etcd_directory():
    async with leased(Walker, {"n1": LEASE, "n2": LEASE, "n3": LEASE, "c1": LEASE}) as members:
        Walker.node = members.nodes["n1"]
        for path in (["a", "b", "a"], ["a", "b", "c", "d", "e", "a"]):
            began = anyio.current_time()
            with pytest.raises(InvocationFailed, match="is itself waiting for this call"):
                await members.nodes["c1"].ref("Book", path[0]).invoke("walk", path[1:])
            assert anyio.current_time() - began < 5
        assert await members.nodes["c1"].ref("Book", "a").invoke("walk", ["b", "c", "d"]) == "end"
        assert sum(len(node.actors.active) for node in members.nodes.values()) == 5


async def test_current_invocation_raises_outside_an_actor():
    with pytest.raises(ConfigurationError, match="current_invocation"):
        current_invocation()


@pytest.mark.slow
async def test_drained_node_gives_up_its_lease_and_its_actors_move(shelf):
    async with leased(book_on(shelf), {"n1": LEASE, "n2": LEASE, "c1": 600}) as members:
        for key in range(8):
            await members.nodes["c1"].ref("Book", key).invoke("write", 1)
        first = members.nodes["n1"]
        assert first.actors.active
        await first.drain()
        assert first.status is NodeStatus.STOPPED
        assert first.directory.lease is None
        for key in range(8):
            assert await members.nodes["c1"].ref("Book", key).invoke("write", 2) == 2


ALL = {"n1": LEASE, "n2": LEASE, "n3": LEASE, "c1": LEASE}


async def write_through(trouble, leases):
    """Write from a node that hosts and from one that does not, while there is trouble; return what went wrong."""
    shelf = Shelf()
    writers = Writers(shelf)
    async with leased(book_on(shelf), leases) as members, anyio.create_task_group() as tasks:
        for key in range(4):
            for name in ("c1", "n1"):
                for number in range(3):
                    tasks.start_soon(writers.write, members.nodes[name], key, f"{name}-{number}")
        await anyio.sleep(3)
        await trouble(members)
        writers.over = True
    assert shelf.turns > 400
    return shelf.overlaps, writers.lost


@pytest.mark.release
async def test_activations_never_overlap_when_an_etcd_outage_outlasts_the_lease():
    async def trouble(members):
        for _ in range(3):
            members.etcd.kill()
            await anyio.sleep(1.1 * LEASE)
            await members.etcd.start()
            await anyio.sleep(1.5 * LEASE)

    assert await write_through(trouble, ALL) == (0, [])


@pytest.mark.release
async def test_activations_never_overlap_when_a_node_is_partitioned_from_etcd():
    async def trouble(members):
        members.cables["n1"].silence()
        await anyio.sleep(2 * LEASE)
        members.cables["n1"].restore()
        await anyio.sleep(LEASE)

    assert await write_through(trouble, ALL) == (0, [])


@pytest.mark.release
async def test_activations_never_overlap_when_a_process_pause_outlasts_the_lease():
    async def trouble(members):
        for _ in range(2):
            stand_still(1.5 * LEASE)
            await anyio.sleep(1.5 * LEASE)

    assert await write_through(trouble, {**dict.fromkeys(ALL, 600), "n1": LEASE}) == (0, [])


async def test_virtual_timers_fire_after_the_clock_jumps_past_a_power_of_two():
    """The float that holds the time loses one bit of precision there."""
    async with virtual_time():
        now = anyio.current_time()
        await anyio.sleep(2 ** ceil(log2(now + 2 * LEASE)) - LEASE - now)
        stand_still(1.5 * LEASE)
        began = anyio.current_time()
        for _ in range(20):
            await anyio.sleep(0.1)
        assert anyio.current_time() - began == pytest.approx(2)
