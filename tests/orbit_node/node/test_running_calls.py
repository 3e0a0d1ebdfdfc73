"""A node drains while its handlers still need actors that no other node can take."""

from contextlib import suppress
from dataclasses import replace

import anyio
import pytest
from grpclib.const import Cardinality, Handler

from orbit_net.actors import connect, reentrant
from orbit_net.client import Channel
from orbit_net.errors import AddressableNotFound, OrbitError
from orbit_net.model import NodeIdConverter
from orbit_net.node import current_node
from orbit_net.proto.grpc.health.v1 import HealthCheckRequest as Note
from orbit_net.proto.orbit.node import ListTransactionsRequest
from orbit_net.proto.orbit.node.services import OperatorServiceStub
from orbit_net.proto.orbit.shared import ConnectionInfoRequestProto
from orbit_net.proto.orbit.shared.services import ConnectionServiceStub
from orbit_net.security import ClusterSecret, ClusterSecurity
from support.firewalled_cluster import LEASE, running, within

__all__ = ["running"]

pytestmark = [pytest.mark.anyio, pytest.mark.slow, pytest.mark.posix("loopback must deliver synchronously")]

METHODS = {"Unary": Cardinality.UNARY_UNARY, "Stream": Cardinality.UNARY_STREAM}


class Counter:
    def __init__(self, reference):
        self.count = 0

    async def add(self):
        self.count += 1
        return self.count


class Saving(Counter):
    async def on_deactivate(self):
        pass


class Desk:
    """Calls an actor, pauses for the requested seconds or until the drain, and calls that actor and a new one."""

    def __init__(self):
        self.started = 0
        self.results = []

    def __mapping__(self):
        return {f"/test.Desk/{name}": Handler(self._handle, kind, Note, Note) for name, kind in METHODS.items()}

    async def _handle(self, stream):
        pause = (await stream.recv_message()).service
        self.started += 1
        old = current_node().actors.ref("Counter", self.started)
        new = current_node().actors.ref("Counter", -self.started)
        await old.invoke("add")
        if pause == "drain":
            draining = anyio.Event()
            stream.on_drain(draining.set)
            await draining.wait()
        else:
            await anyio.sleep(float(pause))
        await stream.send_message(Note(service=f"{await old.invoke('add')} {await new.invoke('add')}"))

    async def call(self, address, method, pause):
        with suppress(OrbitError):
            async with (
                Channel(address) as channel,
                channel.request(f"/test.Desk/{method}", METHODS[method], Note, Note) as stream,
            ):
                await stream.send_message(Note(service=str(pause)), end=True)
                self.results.append((await stream.recv_message()).service)


class PlainDesk(Desk):
    async def _handle(self, stream):
        self.started += 1
        note = await stream.recv_message()
        await anyio.sleep(float(note.service))
        await stream.send_message(note)


def with_drain(**limits):
    def prepare(cluster):
        plain = cluster._config

        def configure(name, keys):
            config = plain(name, keys)
            return replace(config, drain=replace(config.drain, **limits))

        cluster._config = configure

    return prepare


async def start_call(cluster, desk, method, pause, *, actor=Counter, hosts="a"):
    for name in hosts:
        cluster[name].register(actor, name="Counter")
    await anyio.sleep(1)
    cluster.tasks.start_soon(desk.call, cluster.address("a"), method, pause)
    await within(5, lambda: desk.started)


@pytest.mark.parametrize(
    ("names", "kind", "actor", "method", "pause", "handlers"),
    [
        ("a", "static", Counter, "Unary", 4, 0),
        ("a", "static", Counter, "Unary", 15, 20),
        ("a", "static", Counter, "Stream", 3, 0),
        ("a", "static", Counter, "Stream", "drain", 0),
        ("a", "static", Saving, "Unary", 15, 20),
        ("a", "raft", Counter, "Stream", 3, 20),
        ("ab", "etcd", Counter, "Unary", 3, 20),
    ],
)
async def test_running_handler_keeps_its_actors_and_activates_new_ones(
    running, names, kind, actor, method, pause, handlers
):
    desk = Desk()
    async with running(names, kind, services=[desk], prepare=with_drain(handlers=handlers)) as cluster:
        await start_call(cluster, desk, method, pause, actor=actor)
        with anyio.fail_after(20):
            await cluster["a"].drain()
        assert desk.results == ["2 1"]


@pytest.mark.parametrize(("names", "kind"), [("a", "raft"), ("ab", "etcd")])
async def test_handler_gets_the_whole_wait_on_a_node_that_keeps_serving(running, names, kind):
    desk = Desk()
    async with running(names, kind, services=[desk], prepare=with_drain(handlers=30)) as cluster:
        await start_call(cluster, desk, "Unary", 24)
        await cluster["a"].drain()
        assert desk.results == ["2 1"]


async def test_long_handler_leaves_time_for_on_deactivate(running):
    desk = Desk()
    async with running("a", "static", services=[desk], prepare=with_drain(handlers=20)) as cluster:
        await start_call(cluster, desk, "Unary", 100, actor=Saving)
        cluster["a"].leave()
        await within(24, lambda: cluster["a"].actors.status.name == "STOPPED")


async def test_single_node_under_load_finishes_every_handler_that_it_starts(running):
    desk = Desk()
    async with running("a", "static", services=[desk]) as cluster:
        await start_call(cluster, desk, "Unary", 2)
        cluster["a"].leave()
        while cluster["a"].stage.name != "GONE":
            cluster.tasks.start_soon(desk.call, cluster.address("a"), "Unary", 2)
            await anyio.sleep(0.5)
        assert desk.results == ["2 1"] * desk.started


async def test_call_that_arrives_late_in_the_wait_gets_the_whole_grace_period(running):
    desk = PlainDesk()
    async with running("a", "raft", services=[desk], prepare=with_drain(handlers=30)) as cluster:
        await start_call(cluster, desk, "Unary", 26)
        cluster["a"].leave()
        await anyio.sleep(24)
        await desk.call(cluster.address("a"), "Unary", 15)
        assert desk.results == ["26", "15"]


async def test_call_that_was_not_waited_for_gives_an_endless_one_no_second_grace_period(running):
    desk = Desk()
    async with running("a", "static", services=[desk]) as cluster:
        await start_call(cluster, desk, "Unary", "inf", actor=Saving)
        cluster.tasks.start_soon(desk.call, cluster.address("a"), "Stream", "drain")
        await anyio.sleep(1)
        with anyio.fail_after(cluster["a"].config.drain.calls + 5):
            await cluster["a"].drain()
        assert desk.started == 2


async def test_unary_handler_that_checks_for_the_drain_keeps_the_actors_of_a_plain_single_node(running):
    class CheckingDesk(Desk):
        async def _handle(self, stream):
            assert not stream.draining
            await super()._handle(stream)

    desk = CheckingDesk()
    async with running("a", "static", services=[desk]) as cluster:
        await start_call(cluster, desk, "Unary", 3)
        await cluster["a"].drain()
        assert desk.results == ["2 1"]


@pytest.mark.parametrize("method", METHODS)
async def test_call_that_polls_for_the_drain_does_not_delay_it_by_default(running, method):
    class PollingDesk(Desk):
        async def _handle(self, stream):
            self.started += 1
            await within(60, lambda: stream.draining)
            await stream.send_message(await stream.recv_message())

    desk = PollingDesk()
    async with running("a", "static", services=[desk]) as cluster:
        await start_call(cluster, desk, method, "done", actor=Saving)
        with anyio.fail_after(4):
            await cluster["a"].drain()
        assert desk.results == ["done"]


async def test_long_poll_sees_the_drain_in_its_second_check_and_is_not_accepted_again(running):
    class PollingDesk(Desk):
        async def _handle(self, stream):
            self.started += 1
            pauses = 0
            while not stream.draining:
                pauses += 1
                await anyio.sleep(8)
            await stream.send_message(Note(service=str(pauses)))

        async def call(self, *arguments):
            for _ in range(2):
                await super().call(*arguments)

    desk = PollingDesk()
    async with running("a", "static", services=[desk]) as cluster:
        await start_call(cluster, desk, "Unary", "", actor=Saving)
        await cluster["a"].drain()
        assert desk.results == ["1"]


async def test_handler_that_first_checks_late_sees_the_drain(running):
    class LateDesk(Desk):
        async def _handle(self, stream):
            self.started += 1
            await anyio.sleep(8)
            await stream.send_message(Note(service=str(stream.draining)))

    desk = LateDesk()
    async with running("a", "raft", services=[desk]) as cluster:
        await start_call(cluster, desk, "Unary", "")
        await cluster["a"].drain()
        assert desk.results == ["True"]


async def test_handler_that_calls_on_drain_during_the_wait_gets_the_whole_grace_period(running):
    class LateDesk(Desk):
        async def _handle(self, stream):
            self.started += 1
            note = await stream.recv_message()
            if note.service == "drain":
                await anyio.sleep(3)
                draining = anyio.Event()
                stream.on_drain(draining.set)
                await draining.wait()
            await anyio.sleep(24)
            await stream.send_message(note)

    desk = LateDesk()
    async with running("a", "raft", services=[desk], prepare=with_drain(handlers=30)) as cluster:
        await start_call(cluster, desk, "Unary", "work")
        cluster.tasks.start_soon(desk.call, cluster.address("a"), "Unary", "drain")
        await within(1, lambda: desk.started == 2)
        await cluster["a"].drain()
        await within(5, lambda: desk.results == ["work", "drain"])


@pytest.mark.parametrize(("method", "grace"), [("Unary", 5), ("Unary", 10), ("Stream", 10)])
@pytest.mark.parametrize("delay", [0, 30])
async def test_relayed_long_poll_of_a_draining_peer_gets_the_whole_grace_period(running, method, grace, delay):
    class RelayingDesk(Desk):
        async def _handle(self, stream):
            self.started += 1
            note = await stream.recv_message()
            if note.service == "relay":
                await self.call(cluster.address("b"), "Unary", "poll")
                await anyio.sleep(0.6 * grace)
            else:
                await within(60, lambda: stream.draining)
            await stream.send_message(note)

    desk = RelayingDesk()
    prepare = with_drain(calls=grace, handlers=delay)
    async with running("ab", "static", services=[desk], prepare=prepare) as cluster:
        await start_call(cluster, desk, method, "relay")
        await within(5, lambda: desk.started == 2)
        cluster["b"].leave()
        await cluster["a"].drain()
        await within(5, lambda: desk.results == ["poll", "relay"])


class PollRelay(Desk):
    """Serves a long poll, a call that relays it from ``origin``, and slow work."""

    async def _handle(self, stream):
        self.started += 1
        note = await stream.recv_message()
        if note.service == "relay":
            await self.call(self.origin, "Unary", "poll")
        elif note.service == "poll":
            await within(60, lambda: stream.draining)
        else:
            await anyio.sleep(25)
        await stream.send_message(note)


@pytest.mark.parametrize(
    ("names", "kind", "hosts"), [("a", "raft", "a"), ("ab", "static", "a"), ("ab", "etcd", "ab"), ("abc", "raft", "ab")]
)
async def test_relayed_long_poll_ends_promptly_when_all_nodes_stop(running, names, kind, hosts):
    desk = PollRelay()
    async with running(names, kind, services=[desk]) as cluster:
        desk.origin = cluster.address(names[-1])
        await start_call(cluster, desk, "Unary", "relay", hosts=hosts)
        await within(5, lambda: desk.started == 2)
        for node in cluster.values():
            node.leave()
        await within(5, lambda: desk.results == ["poll", "relay"])


async def test_slow_handler_of_a_peer_that_stops_later_does_not_fail_a_relayed_long_poll(running):
    desk = PollRelay()
    async with running("ab", "static", services=[desk]) as cluster:
        desk.origin = cluster.address("b")
        await start_call(cluster, desk, "Unary", "relay", hosts="ab")
        cluster["a"].leave()
        await anyio.sleep(15)
        cluster.tasks.start_soon(desk.call, desk.origin, "Unary", "work")
        await within(5, lambda: desk.started == 3)
        await cluster["b"].drain()
        await within(5, lambda: desk.results == ["poll", "relay", "work"])


async def test_running_handler_does_not_delay_on_deactivate_until_a_peer_has_stopped(running):
    saved = []

    class Cart(Counter):
        async def on_deactivate(self):
            saved.append(await cluster["a"].actors.ref("Store", 1).invoke("add"))

    desk = Desk()
    async with running("ab", "etcd", services=[desk]) as cluster:
        cluster["b"].register(Counter, name="Store")
        await start_call(cluster, desk, "Unary", 6, actor=Cart)
        await anyio.sleep(1)
        cluster["a"].leave()
        await anyio.sleep(0.5)
        await cluster["b"].drain()
        assert saved == [1]


@pytest.mark.parametrize("delay", [0, 10])
async def test_call_that_starts_to_poll_during_the_drain_gets_the_message_of_on_deactivate(running, delay):
    messages = []

    class Announcing(Counter):
        async def on_deactivate(self):
            await anyio.sleep(5)
            messages.append("bye")

    class LateDesk(Desk):
        async def _handle(self, stream):
            await current_node().actors.ref("Counter", 1).invoke("add")
            self.started += 1
            await anyio.sleep(2)
            await within(60, lambda: stream.draining)
            await stream.send_message(Note(service="".join(messages)))

    desk = LateDesk()
    async with running("a", "static", services=[desk], prepare=with_drain(handlers=delay)) as cluster:
        await start_call(cluster, desk, "Unary", "", actor=Announcing)
        await cluster["a"].drain()
        assert desk.results == ["bye"]


@pytest.mark.parametrize(("kind", "actor"), [("static", Saving), ("raft", Counter)])
async def test_handler_beside_a_long_poll_keeps_its_actors_for_the_configured_time(running, kind, actor):
    desk = Desk()
    async with running("a", kind, services=[desk], prepare=with_drain(handlers=16)) as cluster:
        await start_call(cluster, desk, "Stream", "drain", actor=actor)
        cluster.tasks.start_soon(desk.call, cluster.address("a"), "Unary", 15)
        await within(1, lambda: desk.started == 2)
        await cluster["a"].drain()
        assert desk.results == ["2 1"]


async def test_node_warns_if_its_actors_leave_before_a_handler_has_finished(running, caplog):
    desk = Desk()
    async with running("a", "static", services=[desk]) as cluster:
        await start_call(cluster, desk, "Stream", "drain", actor=Saving)
        cluster.tasks.start_soon(desk.call, cluster.address("a"), "Unary", 4)
        await within(1, lambda: desk.started == 2)
        await cluster["a"].drain()
    assert caplog.text.count("raise drain.handlers") == 1


@pytest.mark.parametrize(("names", "kind"), [("a", "static"), ("a", "raft"), ("ab", "etcd")])
async def test_handler_that_polls_the_status_of_the_actors_does_not_delay_the_drain(running, names, kind):
    class PollingDesk(Desk):
        async def _handle(self, stream):
            self.started += 1
            await within(60, lambda: current_node().actors.status.name != "ACTIVE")
            await stream.send_message(await stream.recv_message())

    desk = PollingDesk()
    async with running(names, kind, services=[desk]) as cluster:
        await start_call(cluster, desk, "Unary", "done")
        with anyio.fail_after(4):
            await cluster["a"].drain()
        assert desk.results == ["done"]


async def test_draining_node_with_a_running_handler_gets_no_new_actors(running):
    desk = Desk()
    async with running("ab", "etcd", services=[desk]) as cluster:
        await start_call(cluster, desk, "Unary", 20)
        cluster["a"].leave()
        await anyio.sleep(2)
        assert await cluster.call("b") == {"b"}


async def test_node_that_joins_during_the_drain_of_a_single_node_gets_its_actors(running):
    desk = Desk()
    async with running("ab", "etcd", services=[desk]) as cluster:
        await cluster["b"].drain()
        await cluster.stop("b")
        await start_call(cluster, desk, "Unary", 25)
        assert await cluster.call("a") == {"a"}
        cluster["a"].leave()
        await anyio.sleep(2)
        await cluster.start("b")
        await anyio.sleep(1)
        assert await cluster.call("b", timeout=5) == {"b"}


@pytest.mark.parametrize("kind", ["raft", "etcd"])
async def test_running_handler_does_not_delay_the_actors_of_a_node_that_keeps_serving(running, kind):
    desk = Desk()
    async with running("a", kind, services=[desk]) as cluster:
        await start_call(cluster, desk, "Unary", 25)
        cluster["a"].leave()
        await within(2, lambda: cluster["a"].actors.status.name == "STOPPED")


async def test_long_poll_that_ends_only_with_its_actor_finishes_within_ten_seconds(running):
    class PollingDesk(Desk):
        async def _handle(self, stream):
            self.started += 1
            with suppress(OrbitError):
                while await current_node().actors.ref("Counter", 1).invoke("add"):
                    await anyio.sleep(0.5)
            await anyio.sleep(3)
            await stream.send_message(await stream.recv_message())

    desk = PollingDesk()
    async with running("a", "static", services=[desk]) as cluster:
        await start_call(cluster, desk, "Unary", "done")
        with anyio.fail_after(10):
            await cluster["a"].drain()
        assert desk.results == ["done"]


async def test_method_that_a_client_starts_during_the_wait_can_call_the_services_of_its_node(running):
    class Worker(Counter):
        async def work(self):
            await anyio.sleep(2)
            await desk.call(cluster.address("a"), "Unary", 0)

    desk = Desk()
    async with running("a", "static", services=[desk]) as cluster:
        await start_call(cluster, desk, "Unary", 4.5, actor=Worker)
        async with connect(cluster.address("a")) as client:
            cluster.tasks.start_soon(client.ref("Counter", "first").invoke, "work")
            await anyio.sleep(0.5)
            cluster["a"].leave()
            await anyio.sleep(1)
            await client.ref("Counter", "second").invoke("work")
        await cluster["a"].drain()
        assert desk.results == ["2 1"] * 3


async def test_hook_that_only_the_object_from_a_factory_has_can_call_the_services_of_its_node(running):
    class Reporting(Counter):
        async def on_deactivate(self):
            await desk.call(cluster.address("a"), "Unary", 0)

    desk = PlainDesk()
    async with running("a", "static", services=[desk]) as cluster:
        cluster["a"].register(Counter, name="Made", factory=Reporting)
        await start_call(cluster, desk, "Unary", 3)
        await cluster["a"].actors.ref("Made", 1).invoke("add")
        await cluster["a"].drain()
        assert desk.results == ["0", "3"]


async def test_hook_that_a_running_method_adds_can_call_the_services_of_its_node(running):
    class Reporting(Counter):
        async def work(self):
            await anyio.sleep(1)
            self.on_deactivate = lambda: desk.call(cluster.address("a"), "Unary", 0)

    desk = PlainDesk()
    async with running("a", "static", services=[desk]) as cluster:
        await start_call(cluster, desk, "Unary", 3, actor=Reporting)
        cluster.tasks.start_soon(cluster["a"].actors.ref("Counter", 1).invoke, "work")
        await anyio.sleep(0.5)
        await cluster["a"].drain()
        assert desk.results == ["0", "3"]


async def test_actor_whose_getattr_fails_stops_neither_the_node_nor_its_drain(running):
    class Delegating(Counter):
        async def on_activate(self):
            pass

        def __getattr__(self, name):
            raise KeyError(name)

    desk = PlainDesk()
    async with running("a", "static", services=[desk]) as cluster:
        await start_call(cluster, desk, "Unary", 3, actor=Delegating)
        assert await cluster["a"].actors.ref("Counter", 1).invoke("add") == 1
        await cluster["a"].drain()
        assert desk.results == ["3"]


@pytest.mark.parametrize(("names", "kind", "method"), [("a", "static", "Stream"), ("ab", "etcd", "Unary")])
async def test_stuck_call_gets_the_configured_wait_and_then_the_grace_period(running, names, kind, method):
    desk = Desk()
    async with running(names, kind, services=[desk], prepare=with_drain(handlers=20, calls=10)) as cluster:
        await start_call(cluster, desk, method, "inf")
        began = anyio.current_time()
        await cluster["a"].drain()
        assert anyio.current_time() - began == pytest.approx(30, abs=1)
        assert not desk.results


@pytest.mark.parametrize(
    ("names", "kind", "order"),
    [
        ("a", "static", "a"),
        ("a", "raft", "a"),
        ("abc", "static", "abc"),
        ("abc", "static", "cba"),
        ("abc", "raft", "abc"),
        ("abc", "raft", "cba"),
        ("abc", "etcd", "bac"),
    ],
)
async def test_configured_wait_holds_whatever_the_handler_reads_and_the_peers_do(running, names, kind, order):
    class CheckingDesk(Desk):
        async def _handle(self, stream):
            assert not stream.draining
            await super()._handle(stream)

    desk = CheckingDesk()
    async with running(names, kind, services=[desk], prepare=with_drain(handlers=5)) as cluster:
        await start_call(cluster, desk, "Stream", 3, actor=Saving, hosts=names)
        with anyio.fail_after(20):
            async with anyio.create_task_group() as tasks:
                for name in order:
                    tasks.start_soon(cluster[name].drain)
                    await anyio.sleep(0.5)
        assert len(desk.results) == 1


async def test_two_phase_commit_that_only_an_operator_has_used_does_not_change_the_drain(running):
    desk = Desk()
    async with running("a", "static", services=[desk]) as cluster:
        await start_call(cluster, desk, "Unary", 4)
        async with Channel(cluster.address("a")) as channel:
            await OperatorServiceStub(channel).list_transactions(ListTransactionsRequest())
        await cluster["a"].drain()
        assert desk.results == ["2 1"]


@pytest.mark.release
@pytest.mark.parametrize("kind", ["etcd", "raft"])
@pytest.mark.parametrize("denies", [False, True])
async def test_peer_that_has_left_the_directory_waits_for_the_handlers_of_another(running, kind, denies):
    def authorize(call):
        return "no token" if denies and call.method.endswith("GetConnectionInfo") else None

    def prepare(cluster):
        with_drain(handlers=30)(cluster)
        plain = cluster._config
        security = ClusterSecurity(secret=ClusterSecret("a secret of a cluster"), authorize=authorize)
        cluster._config = lambda name, keys: replace(plain(name, keys), security=security)

    desk = Desk()
    async with running("ab", kind, services=[desk], prepare=prepare) as cluster:
        await start_call(cluster, desk, "Unary", 15)
        cluster["a"].leave()
        await anyio.sleep(0.5)
        cluster["b"].leave()
        await anyio.sleep(10)
        assert cluster["b"].stage.name == "LEAVING"
        if denies:
            claim = ConnectionInfoRequestProto(source=NodeIdConverter.to_proto(cluster["b"].config.node_id))
            async with Channel(cluster.address("a")) as client:
                with pytest.raises(OrbitError, match="PERMISSION_DENIED"):
                    await ConnectionServiceStub(client).get_connection_info(claim)
        await cluster["a"].drain()
        assert desk.results == ["2 1"]


@pytest.mark.release
async def test_voters_that_stop_together_keep_the_quorum_for_a_running_handler(running):
    desk = Desk()
    async with running("abc", "raft", services=[desk], prepare=with_drain(handlers=30)) as cluster:
        await start_call(cluster, desk, "Unary", 8, hosts="abc")
        with anyio.fail_after(30):
            async with anyio.create_task_group() as tasks:
                for node in cluster.values():
                    tasks.start_soon(node.drain)
        assert len(desk.results) == 1


@pytest.mark.parametrize(("names", "actor", "leave_within"), [("a", Counter, 8), ("a", Saving, 8), ("ab", Saving, 3)])
async def test_endless_stream_neither_prolongs_the_drain_nor_keeps_unsaved_actors(running, names, actor, leave_within):
    desk = Desk()
    async with running(names, "static", services=[desk]) as cluster:
        await start_call(cluster, desk, "Stream", "inf", actor=actor, hosts=names)
        node = cluster["a"]
        with anyio.fail_after(node.config.drain.calls + 3):
            node.leave()
            await within(leave_within, lambda: node.actors.status.name == "STOPPED")
            await node.drain()


@pytest.mark.parametrize("method", ["work", "interleave"])
async def test_running_and_queued_methods_can_call_the_services_of_their_node(running, method):
    class Worker(Counter):
        async def work(self):
            await anyio.sleep(2)
            await desk.call(cluster.address("a"), "Unary", 0)

        @reentrant
        async def interleave(self):
            await self.work()

    desk = Desk()
    async with running("a", "static", services=[desk], prepare=with_drain(handlers=30)) as cluster:
        await start_call(cluster, desk, "Unary", 10, actor=Worker)
        for _ in range(2):
            cluster.tasks.start_soon(cluster["a"].actors.ref("Counter", "worker").invoke, method)
        await anyio.sleep(0.5)
        await cluster["a"].drain()
        assert desk.results == ["2 1"] * 3


async def test_time_of_a_running_method_does_not_count_against_its_handler(running):
    class Slow(Counter):
        async def work(self):
            await anyio.sleep(20)

    class SlowDesk(Desk):
        async def _handle(self, stream):
            self.started += 1
            await current_node().actors.ref("Counter", 1).invoke("work")
            await anyio.sleep(20)
            await stream.send_message(await stream.recv_message())

    desk = SlowDesk()
    async with running("a", "static", services=[desk], prepare=with_drain(handlers=30)) as cluster:
        await start_call(cluster, desk, "Unary", "done", actor=Slow)
        await anyio.sleep(1)
        await cluster["a"].drain()
        await within(5, lambda: desk.results == ["done"])


async def test_node_does_not_wait_for_the_notice_of_a_peer(running):
    def prepare(cluster):
        plain = cluster._config

        def with_notice(name, keys):
            config = plain(name, keys)
            return replace(config, drain=replace(config.drain, notice=40 if name == "b" else 0))

        cluster._config = with_notice

    async with running("ab", "static", prepare=prepare) as cluster:
        cluster["b"].leave()
        with anyio.fail_after(15):
            await cluster["a"].drain()


@pytest.mark.parametrize("kind", ["static", "etcd", "raft"])
async def test_late_handler_waits_for_no_host_when_all_nodes_and_their_directory_stop(running, kind, caplog):
    class LateDesk(Desk):
        async def _handle(self, stream):
            try:
                await super()._handle(stream)
            except OrbitError as error:
                self.results.append(type(error))
                raise

    async def stop(name):
        await cluster[name].drain()
        await cluster.stop(name)

    desk = LateDesk()
    async with running("abc", kind, services=[desk]) as cluster:
        await start_call(cluster, desk, "Unary", 6, hosts="abc")
        with anyio.fail_after(10):
            async with anyio.create_task_group() as tasks:
                for name in "abc":
                    tasks.start_soon(stop, name)
        assert desk.results == [AddressableNotFound]
    assert caplog.text.count("raise drain.handlers") == 1
    assert "does not wait for a host" in caplog.text


@pytest.mark.parametrize("is_alone", [False, True])
async def test_leader_does_not_offer_its_leadership_to_a_voter_that_has_stopped(running, is_alone, caplog):
    caplog.set_level("INFO", "orbit_net.node")
    async with running("abc", "raft") as cluster:
        leader = cluster.leader()
        followers = [name for name in "abc" if name != leader]
        await cluster.stop(followers.pop(0))
        await anyio.sleep(2 * LEASE)
        if not is_alone:
            cluster[followers[0]].leave()
        cluster[leader].leave()
        await within(1, lambda: not cluster[leader].raft.is_leader() or caplog.text.count("'leadership' finished") == 2)


class Feed(Desk):
    async def _handle(self, stream):
        note = await stream.recv_message()
        self.started += 1
        if note.service == "drain":
            draining = anyio.Event()
            stream.on_drain(draining.set)
            await draining.wait()
        else:
            await anyio.sleep(float(note.service))
            await current_node().actors.ref("Counter", 1).invoke("add")
        await stream.send_message(note)


@pytest.mark.gate
@pytest.mark.parametrize("method", METHODS)
async def test_configured_wait_covers_late_calls_but_no_call_that_ends_on_drain(running, method):
    feed = Feed()
    async with running("a", "static", services=[feed], prepare=with_drain(handlers=20)) as cluster:
        await start_call(cluster, feed, method, "drain", actor=Saving)
        cluster.tasks.start_soon(feed.call, cluster.address("a"), "Unary", 2)
        await within(1, lambda: feed.started == 2)
        with anyio.fail_after(6):
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(cluster["a"].drain)
                await anyio.sleep(1)
                await feed.call(cluster.address("a"), "Unary", 3)
        assert feed.results == ["2", "3", "drain"]
