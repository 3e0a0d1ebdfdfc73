"""An activation ends when a third party deletes or replaces its directory key, and only then."""

import pickle
from dataclasses import asdict, dataclass

import anyio
import pytest

from orbit_net._transports.common.directory.incarnation import key_of_claim
from orbit_net.actors import Actor, ActorSettings
from orbit_net.client import Channel
from orbit_net.directory import ActorClaim
from orbit_net.errors import ConnectionLost
from orbit_net.node import NodeConfig, OrbitNode
from orbit_net.proto.etcdserverpb import DeleteRangeRequest, PutRequest, RangeRequest
from orbit_net.proto.etcdserverpb.services import KvStub
from support.leased_cluster import Shelf, book_on, leased
from support.settle import until

pytestmark = [pytest.mark.anyio, pytest.mark.slow(all_loops=True)]

ALL_ACTORS = DeleteRangeRequest(key=b"/orbit/default/actors/", range_end=b"/orbit/default/actors0")


async def break_watch(members):
    members.etcd.kill()
    await anyio.sleep(0.5)


@pytest.mark.parametrize("change", ["deleted", "replaced"])
@pytest.mark.parametrize("watch", ["intact", "broken", "compacted"])
async def test_only_the_activation_whose_key_has_changed_ends(monkeypatch, watch, change):
    monkeypatch.setattr("orbit_net._orbit_node.etcd.claims._CHECK_BATCH", 2)
    shelf = Shelf()
    async with leased(book_on(shelf), {"a": 30}) as members:
        node, store = members.nodes["a"], members.etcd.store
        books = [node.ref("Book", key) for key in range(5)]
        for book in books:
            await book.invoke("read")
        lost, lease = books.pop(3), node.directory.lease
        key = node.directory._keys.actor(lost.reference)
        owner = store.keys[key].value
        if watch == "broken":
            await break_watch(members)
        store.delete_range(DeleteRangeRequest(key=key))
        shelf.books[lost.reference] = ("written elsewhere",)
        if change == "replaced":
            store.put(PutRequest(key=key, value=owner, lease=lease))
        store.put(PutRequest(key=b"other"))  # a new watch repeats the last revision
        if watch == "compacted":
            store.compact(store.revision)
        if watch == "broken":
            await members.etcd.start()
        await anyio.sleep(8)
        assert (node.directory.syncs == 1) is (watch == "intact")
        assert set(node.actors.active) == {book.reference for book in books}
        assert await lost.invoke("read") == 1
        old_fence, new_fence = shelf.lives[lost.reference]  # without on_deactivate, which could overwrite newer state
        assert old_fence < new_fence
        assert node.directory.lease == lease


@pytest.mark.parametrize("cancel_lost", [True, False])
async def test_result_of_a_running_method_is_discarded_and_a_queued_call_is_retried(cancel_lost):
    shelf = Shelf()
    async with leased(book_on(shelf), {"a": 30}, actors=ActorSettings(cancel_lost=cancel_lost)) as members:
        book = members.nodes["a"].ref("Book", 1)

        async def study():
            with pytest.raises(ConnectionLost):
                await book.invoke("study", 3)

        async with anyio.create_task_group() as tasks:
            tasks.start_soon(study)
            await anyio.sleep(1)
            tasks.start_soon(book.invoke, "write", "queued")
            await anyio.sleep(1)
            members.etcd.store.delete_range(ALL_ACTORS)
        assert shelf.lives[book.reference][1] == ("cut" if cancel_lost else "lost")
        assert shelf.books[book.reference] == ("queued",)


async def test_late_event_of_an_own_release_leaves_the_next_activation_alone():
    async with leased(book_on(Shelf()), {"a": 30}) as members:
        node, events = members.nodes["a"], []
        ownership, book = node.directory._ownership, node.ref("Book", 1)
        see = ownership.see
        ownership.see = lambda *event: events.append(event)
        await book.invoke("read")
        await node.actors.drain()
        await book.invoke("read")
        await until(lambda: len(events) == 3)
        for event in events:
            see(*event)
        await anyio.sleep(1)
        assert node.actors.hosts(book.reference)


@pytest.mark.parametrize("is_watch_broken", [False, True])
async def test_key_that_is_deleted_while_its_claim_is_in_flight_leaves_no_valid_claim(is_watch_broken):
    async with leased(book_on(Shelf()), {"a": 30}) as members:
        node = members.nodes["a"]
        reference, batcher = node.ref("Book", 1).reference, node.directory._ownership._claiming
        submit = batcher.submit

        async def slowly(*request):
            response = await submit(*request)
            if is_watch_broken:
                await break_watch(members)
            members.etcd.store.delete_range(ALL_ACTORS)
            members.etcd.store.put(PutRequest(key=b"other"))
            if is_watch_broken:
                await members.etcd.start()
            await anyio.sleep(8)
            return response

        await node.directory.resolve_addressable(reference)
        batcher.submit = slowly
        claim = await node.directory.claim(reference)
        await anyio.sleep(1)
        assert key_of_claim(claim).is_lost if is_watch_broken else claim is None


async def test_claim_of_a_running_actor_is_a_plain_value():
    async with leased(book_on(Shelf()), {"a": 30}) as members:
        book = members.nodes["a"].ref("Book", 1)
        await book.invoke("read")
        claim = await members.nodes["a"].directory.claim(book.reference)
        assert claim == ActorClaim(claim.incarnation, claim.fence)
        assert list(asdict(claim)) == ["incarnation", "fence"]
        assert pickle.loads(pickle.dumps(claim)).fence == claim.fence


@dataclass
class Money:
    balance: int = 0


class Account(Actor[Money]):
    async def deposit(self, amount: int) -> int:
        self.state.balance += amount
        return self.state.balance


def new_node(name, **directory):
    node = {"name": name, "listen": "127.0.0.1:0", "data": ":memory:"}
    return OrbitNode(NodeConfig.load(environment={}, node=node, directory=directory))


@pytest.mark.parametrize("kind", ["raft", "etcd"])
async def test_durable_actor_is_activated_again_after_an_operator_has_deleted_its_key(kind):
    async with (
        new_node("voter", kind="raft") as voter,
        new_node("user", kind="etcd", endpoints=[voter.address]) as user,
        Channel(voter.address) as channel,
    ):
        host = voter if kind == "raft" else user
        host.register(Account)
        await host.wait_ready()
        account = host.actors.actor(Account, 1)
        await account.deposit(1)
        [entry] = (await KvStub(channel).range(RangeRequest(key=ALL_ACTORS.key, range_end=ALL_ACTORS.range_end))).kvs
        assert (await KvStub(channel).delete_range(DeleteRangeRequest(key=entry.key))).deleted == 1
        await until(lambda: not host.actors.actors.active)
        assert await account.deposit(1) == 2
