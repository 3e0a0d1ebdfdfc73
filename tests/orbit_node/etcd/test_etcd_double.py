"""The fake etcd behaves like a real one."""

from dataclasses import fields, is_dataclass

import anyio
import pytest

from orbit_net.client import Channel
from orbit_net.errors import RpcError
from orbit_net.proto.etcdserverpb import (
    Compare,
    CompareCompareResult,
    CompareCompareTarget,
    DeleteRangeRequest,
    LeaseGrantRequest,
    LeaseKeepAliveRequest,
    LeaseRevokeRequest,
    LeaseTimeToLiveRequest,
    PutRequest,
    RangeRequest,
    RequestOp,
    ResponseHeader,
    TxnRequest,
    WatchCancelRequest,
    WatchCreateRequest,
    WatchProgressRequest,
    WatchRequest,
)
from orbit_net.proto.etcdserverpb.services import KvStub, LeaseStub, WatchStub
from orbit_net.testing import MemoryConnector
from support.etcd_double import EtcdDouble
from support.etcd_server import etcd, needs_etcd

pytestmark = pytest.mark.anyio

EQUAL, LESS, OTHER = CompareCompareResult.EQUAL, CompareCompareResult.LESS, CompareCompareResult.NOT_EQUAL
TARGET = CompareCompareTarget


def told(message):
    """Return an answer without what is a member's own: its numbers, and the term of its elections."""
    if isinstance(message, ResponseHeader):
        return message.revision
    if isinstance(message, list):
        return [told(one) for one in message]
    if is_dataclass(message):
        values = {field.name: getattr(message, field.name) for field in fields(message)}
        return {name: told(value) for name, value in values.items() if value not in (None, 0, b"", "", False, [])}
    return message


class Interview:
    """Asks one etcd, and keeps what it says."""

    def __init__(self, channel):
        self.keys, self.leases, self.watches = KvStub(channel), LeaseStub(channel), WatchStub(channel)
        self.answers = []

    async def ask(self, question, request):
        """Note the answer, or the refusal."""
        try:
            self.answers.append(told(await question(request)))
        except RpcError as error:
            self.answers.append((error.status, error.message))

    async def about_keys(self):
        """Writing, reading, deleting, and where the revision stands."""
        put, read, delete = self.keys.put, self.keys.range, self.keys.delete_range
        for key, value in ((b"a", b"1"), (b"b", b"1"), (b"a", b"2"), (b"c", b"1")):
            await self.ask(put, PutRequest(key=key, value=value, prev_kv=True))
        await self.ask(put, PutRequest(value=b"1"))
        await self.ask(put, PutRequest(key=b"a", lease=77))
        for start, end in ((b"a", b""), (b"a", b"c"), (b"b", b"\0"), (b"x", b""), (b"", b"")):
            await self.ask(read, RangeRequest(key=start, range_end=end))
        await self.ask(read, RangeRequest(key=b"a", revision=99))
        for start, end in ((b"b", b"d"), (b"b", b"d")):
            await self.ask(delete, DeleteRangeRequest(key=start, range_end=end, prev_kv=True))

    async def about_transactions(self):
        """What is compared, and what is refused as a whole."""
        put = [RequestOp(request_put=PutRequest(key=key, value=b"t")) for key in (b"t", b"u")]
        read = RequestOp(request_range=RangeRequest(key=b"t"))
        for compare in (
            Compare(result=EQUAL, target=TARGET.CREATE, key=b"t", create_revision=0),
            Compare(result=EQUAL, target=TARGET.CREATE, key=b"t", create_revision=0),
            Compare(result=EQUAL, target=TARGET.VERSION, key=b"t", version=1),
            Compare(result=LESS, target=TARGET.MOD, key=b"t", mod_revision=3),
            Compare(result=EQUAL, target=TARGET.VALUE, key=b"t", value=b"t"),
            Compare(result=EQUAL, target=TARGET.VALUE, key=b"nothing", value=b""),
            Compare(result=OTHER, target=TARGET.VALUE, key=b"nothing", value=b"x"),
            Compare(result=EQUAL, target=TARGET.LEASE, key=b"t", lease=0),
            Compare(result=EQUAL, target=TARGET.LEASE, key=b"nothing", lease=7),
        ):
            await self.ask(self.keys.txn, TxnRequest(compare=[compare], success=[*put, read], failure=[read]))
        gone = RequestOp(request_delete_range=DeleteRangeRequest(key=b"u"))
        await self.ask(self.keys.txn, TxnRequest(success=[gone, put[0], read]))
        await self.ask(self.keys.txn, TxnRequest(success=[put[0], put[0]]))
        absent = Compare(result=EQUAL, target=TARGET.MOD, key=b"u", mod_revision=0)
        nested = RequestOp(request_txn=TxnRequest(compare=[absent], success=[put[1]]))
        for _ in range(2):
            await self.ask(self.keys.txn, TxnRequest(success=[put[0], nested]))
        local = RequestOp(request_range=RangeRequest(key=b"u", serializable=True))
        await self.ask(self.keys.txn, TxnRequest(success=[local]))
        await self.ask(
            self.keys.txn, TxnRequest(success=[put[1], RequestOp(request_put=PutRequest(key=b"v", lease=77))])
        )
        await self.ask(self.keys.range, RangeRequest(key=b"a", range_end=b"z"))

    async def about_leases(self):
        """Leases are made, prolonged, revoked, and run out; their keys go with them, at once and together."""
        grant, revoke, live = self.leases.lease_grant, self.leases.lease_revoke, self.leases.lease_time_to_live
        began = anyio.current_time()
        for number, seconds in ((5, 1), (6, 60), (6, 60), (7, 2)):
            await self.ask(grant, LeaseGrantRequest(ttl=seconds, id=number))
        for key, number in ((b"l1", 6), (b"l2", 6), (b"l3", 7), (b"l4", 7), (b"l5", 6), (b"l5", 0)):
            await self.ask(self.keys.put, PutRequest(key=key, value=b"1", lease=number))
        async with self.leases.lease_keep_alive() as stream:
            for number in (6, 99):
                await stream.send_message(LeaseKeepAliveRequest(id=number))
                self.answers.append(told(await stream.recv_message()))
        await self.ask(live, LeaseTimeToLiveRequest(id=99))
        for number in (6, 6, 5):
            await self.ask(revoke, LeaseRevokeRequest(id=number))
        await self.ask(self.keys.range, RangeRequest(key=b"l", range_end=b"m"))
        async with self.watches.watch() as stream:
            await stream.send_message(WatchRequest(create_request=WatchCreateRequest(key=b"l3", range_end=b"l5")))
            self.answers += [told(await stream.recv_message()), told(await stream.recv_message())]
        assert anyio.current_time() - began > 1.9
        # etcd's revision can lag behind the event that it has just sent. A linearizable read waits for it.
        await self.ask(self.keys.range, RangeRequest(key=b"l3"))
        async with self.leases.lease_keep_alive() as stream:
            await stream.send_message(LeaseKeepAliveRequest(id=7))
            self.answers.append(told(await stream.recv_message()))

    async def about_watches(self):
        """A watch tells what was, then what is, one answer for each revision of its range."""
        async with self.watches.watch() as stream:
            wanted = WatchCreateRequest(key=b"a", range_end=b"c", start_revision=2, prev_kv=True)
            await stream.send_message(WatchRequest(create_request=wanted))
            created = await stream.recv_message()
            self.answers.append(told(created))
            events = []
            while len(events) < 4:
                events += told(await stream.recv_message())["events"]
            self.answers.append(events)
            await self.ask(self.keys.put, PutRequest(key=b"x", value=b"not seen"))
            await self.ask(self.keys.put, PutRequest(key=b"a", value=b"seen"))
            self.answers.append(told(await stream.recv_message()))
            await stream.send_message(WatchRequest(progress_request=WatchProgressRequest()))
            self.answers.append(told(await stream.recv_message()))
            await stream.send_message(WatchRequest(cancel_request=WatchCancelRequest(watch_id=created.watch_id)))
            self.answers.append(told(await stream.recv_message()))


async def interview(channel):
    """Ask everything; return the answers."""
    asked = Interview(channel)
    await asked.about_keys()
    await asked.about_transactions()
    await asked.about_watches()
    await asked.about_leases()
    return asked.answers


@pytest.mark.slow
@needs_etcd
async def test_fake_etcd_gives_the_same_responses_as_real_etcd():
    said = {}

    async def ask(whom, channel):
        async with channel:
            said[whom] = await interview(channel)

    async with etcd() as [server], anyio.create_task_group() as tasks, EtcdDouble() as double:
        async with anyio.create_task_group() as asking:
            asking.start_soon(ask, "etcd", Channel(server.endpoint))
            asking.start_soon(ask, "double", Channel("m:1", connector=MemoryConnector(tasks, double.serve_stream)))
        tasks.cancel_scope.cancel()
    assert len(said["etcd"]) > 50
    for number, (real, ours) in enumerate(zip(said["etcd"], said["double"], strict=True)):
        assert ours == real, number


async def test_fake_etcd_cancels_a_watch_from_a_compacted_revision():
    async with EtcdDouble() as double, anyio.create_task_group() as tasks:
        async with Channel("m:1", connector=MemoryConnector(tasks, double.serve_stream)) as channel:
            for _ in range(3):
                await KvStub(channel).put(PutRequest(key=b"a", value=b"1"))
            double.store.compact(3)
            for start, seen in ((2, []), (3, [3, 4])):
                async with WatchStub(channel).watch() as stream:
                    wanted = WatchCreateRequest(key=b"a", start_revision=start)
                    await stream.send_message(WatchRequest(create_request=wanted))
                    assert (await stream.recv_message()).created
                    for revision in seen:
                        [event] = (await stream.recv_message()).events
                        assert event.kv.mod_revision == revision
                    if not seen:
                        closed = await stream.recv_message()
                        assert (closed.canceled, closed.compact_revision) == (True, 3)
        tasks.cancel_scope.cancel()


@pytest.mark.usefixtures("virtual_time")
async def test_restarted_fake_etcd_keeps_keys_and_resets_lease_ttls():
    async with EtcdDouble() as double, anyio.create_task_group() as tasks:
        connector = MemoryConnector(tasks, double.serve_stream)
        async with Channel("m:1", connector=connector) as channel:
            lease = (await LeaseStub(channel).lease_grant(LeaseGrantRequest(ttl=60))).id
            await KvStub(channel).put(PutRequest(key=b"a", value=b"1", lease=lease))
            ends = double.store.next_end()
            double.kill()
            assert "dead, 1 keys, 1 leases" in repr(double)
            with pytest.raises(RpcError):
                await KvStub(channel).range(RangeRequest(key=b"a"), timeout=0.1)
            await anyio.sleep(5)
            await double.start()
            assert double.store.next_end() - ends == pytest.approx(5, abs=0.11)
            stub = KvStub(channel).with_options(wait_for_ready=True)
            assert (await stub.range(RangeRequest(key=b"a"))).kvs[0].lease == lease
        tasks.cancel_scope.cancel()
