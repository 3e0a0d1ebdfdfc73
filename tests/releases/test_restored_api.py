"""Programs written for commit 18dab76 keep working: its names, keywords, argument orders and protocols."""

import copy
import dataclasses
import inspect
import json
from contextlib import asynccontextmanager, contextmanager
from random import Random

import anyio
import pytest
from grpclib.events import RecvInitialMetadata, RecvMessage, RecvTrailingMetadata, SendMessage, SendRequest, listen
from grpclib.metadata import Deadline

import orbit_net._rpc.http2
import orbit_net.net
from orbit_net._base.aio.user_errors import is_cancelled
from orbit_net._cluster.transactions.core.records import Decided
from orbit_net._rpc.client.response import Outcome
from orbit_net.cli import main
from orbit_net.client import (
    BreakerPolicy,
    Channel,
    ChannelSettings,
    ConnectionPool,
    Connectivity,
    EndpointStats,
    MethodConfig,
    ServiceConfig,
    Stub,
    Subchannel,
    TlsConfig,
    TransportConfig,
)
from orbit_net.compiler.naming.reserved_names import METHODS
from orbit_net.directory import StaticNodeResolver
from orbit_net.errors import ConfigurationError, RpcError
from orbit_net.messaging import ActorServer, Link, LinkSettings
from orbit_net.model import (
    AddressableReference,
    Int32Key,
    Int64Key,
    Invocation,
    InvocationValue,
    NodeCapabilities,
    NodeId,
    NodeInfo,
    StringKey,
)
from orbit_net.raft import (
    GrpcRaftTransport,
    KeyValueStore,
    MemoryStorage,
    RaftConfig,
    RaftConsensus,
    ReplicatedKeyValue,
    Snapshot,
)
from orbit_net.server import (
    LifeSettings,
    PatienceSettings,
    Server,
    ServerKeepaliveSettings,
    ServerSettings,
    current_call,
)
from orbit_net.status import Status
from orbit_net.testing import ChannelFor
from orbit_net.transactions import (
    CoordinatorCore,
    MemoryLog,
    MemoryVoteLog,
    ParticipantCore,
    Phase,
    Stored,
    TransactionConfig,
    TransactionId,
    TransactionNode,
    TransactionOperation,
)
from support.echo import Echo, EchoStub, RawCodec

pytestmark = pytest.mark.anyio

NODE = NodeId("ada")
ALICE = AddressableReference("Account", StringKey("alice"))
OPTIONS = {
    "timeout": 2.0,
    "deadline": Deadline.from_timeout(3_600),
    "metadata": {"a": "b"},
    "compression": "gzip",
    "wait_for_ready": True,
    "retry": False,
    "hash_key": "user",
}


@contextmanager
def deprecated(match="is deprecated; use "):
    """Expect warnings, all of which point at this file."""
    with pytest.warns(DeprecationWarning, match=match) as caught:
        yield
    assert {warning.filename for warning in caught} == {__file__}


# --- model ---------------------------------------------------------------------------------------


@pytest.mark.parametrize(("kind", "first", "second"), [(StringKey, "a", "b"), (Int32Key, 1, 2), (Int64Key, 1, 2)])
def test_deprecated_actor_key_value_field_works_as_keyword_attribute_and_match_pattern(kind, first, second):
    """It is validated as ``key`` is."""
    with deprecated():
        assert kind(value=first) == kind(key=first) == kind(first)
        assert kind(first).value == first
        assert dataclasses.replace(kind(first), value=second) == kind(second)
        match kind(first):
            case StringKey(value=found) | Int32Key(value=found) | Int64Key(value=found):
                assert found == first
        with pytest.raises(ConfigurationError):
            kind(value=None)


def test_actor_key_constructor_rejects_missing_and_unknown_arguments():
    """Accepting the old keyword does not hide mistakes."""
    with pytest.raises(TypeError, match="missing 1 required argument: 'key'"):
        StringKey()
    with pytest.raises(TypeError, match="unexpected keyword argument 'text'"):
        StringKey(text="a")


# --- client --------------------------------------------------------------------------------------


@pytest.mark.parametrize(("name", "value"), OPTIONS.items())
def test_assigning_a_deprecated_stub_option_attribute_affects_later_calls(name, value):
    """An assignment reaches later calls and ``having()``, and not a copy made before."""

    class Recorder:
        def request(self, *arguments, **options):
            return options

    stub = EchoStub(Recorder())
    earlier = copy.copy(stub)
    with deprecated():
        assert getattr(EchoStub(Recorder(), **{name: value}), name) == value
        setattr(stub, name, value)
        assert getattr(stub.having(), name) == value
        assert getattr(earlier, name) is (True if name == "retry" else None)
    assert stub.chat() == {name: value}


def test_stub_options_do_not_rename_generated_methods():
    """An rpc called Timeout or Metadata keeps its method name, which replaces the alias."""
    assert not METHODS & OPTIONS.keys()

    class Generated(Stub):
        def metadata(self):
            return "reply"

    assert Generated(Channel("localhost:1"), metadata={"a": "b"}).metadata() == "reply"


async def test_deprecated_stub_metadata_and_trailing_metadata_setters_still_take_effect():
    """Both old spellings take effect on the wire."""

    class Mirror(Echo):
        async def unary(self, request):
            call = current_call()
            with deprecated():  # here, since warning filters are per context on free-threaded builds
                call.set_trailing_metadata({"x-seen": call.metadata["x-sent"]})
            return request

    async with ChannelFor([Mirror()], RawCodec()) as channel:
        stub = EchoStub(channel)
        with deprecated():
            stub.metadata = {"x-sent": "1"}
        call = stub.unary(b"a")
        await call
    assert call.trailing_metadata["x-seen"] == "1"


@pytest.mark.parametrize(
    ("make", "old", "current"),
    [
        (lambda: Channel("localhost:1"), "line", "transport"),
        (lambda: Channel("localhost:1"), "retrying", "retries"),
        (lambda: Channel("127.0.0.1:1").subchannel, "error", "last_error"),
        (lambda: Channel("127.0.0.1:1").subchannel, "trouble", "last_error"),
        (lambda: Channel("127.0.0.1:1").subchannel, "traffic", "counters"),
        (lambda: Channel("127.0.0.1:1").subchannel, "way", "route"),
        (lambda: Channel("127.0.0.1:1").subchannel, "ways", "routes"),
        (lambda: Server([]), "traffic", "counters"),
        (lambda: RaftConsensus(NODE, [NODE]), "answers", "replies"),
    ],
)
def test_deprecated_attribute_name_reads_and_assigns_its_replacement(make, old, current):
    """The warning names the current attribute."""
    owner, value = make(), object()
    with deprecated(f"{old} is deprecated; use {current}"):
        assert getattr(owner, old) is getattr(owner, current)
        setattr(owner, old, value)
    assert getattr(owner, current) is value


def test_deprecated_channel_and_subchannel_attribute_names_still_work():
    """The first is the example of the old page on balancing."""
    ways = object()
    with deprecated():
        assert Channel("localhost:1").line.state is Connectivity.IDLE
        assert Subchannel(name="a", settings=ChannelSettings(), random=Random(1), ways=ways).routes is ways


async def test_channel_dispatch_methods_reach_grpclib_listeners():
    """Each method raises its event."""
    channel, seen = Channel("localhost:1"), []
    events = [SendRequest, SendMessage, RecvMessage, RecvInitialMetadata, RecvTrailingMetadata]
    outcome = Outcome(Status.ABORTED, "no", details=b"details")

    async def note(event):
        seen.append(type(event))

    with deprecated():
        assert not channel.listeners
        for event in events:
            listen(channel, event, note)
        assert channel.listeners
        await channel.dispatch_request("/a.B/C", (), None)
        assert await channel.dispatch_message("out") == "out"
        assert await Channel.dispatch_reply(channel, "in") == "in"
        await channel.dispatch_initial_metadata({})
        await channel.dispatch_trailing_metadata({}, outcome)
        assert channel.decode_details(outcome) == b"details"
    assert seen == events


@pytest.mark.parametrize("make", [lambda **more: Channel("localhost:1", **more), lambda **more: Server([], **more)])
def test_deprecated_interceptor_chain_attribute_is_none_without_interceptors(make):
    """With interceptors it is their composition."""

    async def interceptor(call, proceed):
        await proceed(call)

    with deprecated():
        assert make().chain is None
        assert callable(make(interceptors=[interceptor]).chain)


async def test_assigned_codec_and_service_config_apply_to_later_calls():
    """Both were plain attributes of a channel."""
    async with ChannelFor([Echo()], RawCodec()) as channel:

        class Upper(RawCodec):
            def encode(self, message, message_type):
                return message.upper()

        channel.codec = Upper()
        assert await EchoStub(channel).unary(b"a") == b"A"
        channel.service_config = ServiceConfig(methods=(MethodConfig(max_request_message=1),))
        with pytest.raises(RpcError) as caught:
            await EchoStub(channel).unary(b"too long")
        assert caught.value.status is Status.RESOURCE_EXHAUSTED


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("breaker", BreakerPolicy(isolation=1.0)),
        ("clock", lambda: 1.0),
        ("codec", RawCodec()),
        ("connector", anyio.sleep),
        ("proxy", None),
        ("random", Random(1)),
        ("tls", TlsConfig()),
    ],
)
def test_deprecated_connection_pool_attributes_can_still_be_read_and_assigned(name, value):
    """The attribute has what the constructor was given."""
    pool = ConnectionPool()
    with deprecated():
        setattr(pool, name, value)
        assert getattr(pool, name) is value
    if name != "tls":  # loading the system's authorities a second time is slow
        with deprecated():
            assert getattr(ConnectionPool(**{name: value}), name) is value


async def test_pool_uses_assigned_attributes_for_new_endpoints():
    """The call needs the assigned connector and codec, and the statistics show that the breaker is off."""
    served = ChannelFor([Echo()], RawCodec())
    async with served, ConnectionPool() as pool:
        with deprecated():
            pool.codec, pool.breaker, pool.connector = RawCodec(), None, lambda _: served.connector()
        assert await EchoStub(await pool.get_connection("localhost:1")).unary(b"a") == b"a"
        assert [each.breaker for each in (await pool.get_stats()).endpoints.values()] == [None]


def test_endpoint_stats_still_accept_the_five_arguments_of_earlier_releases():
    """They are hashable, as they were."""
    stats = EndpointStats(3, 1, 2.5, (), None)
    assert (stats.error_rate, stats.request_sizes, stats.response_sizes) == (0.0, {}, {})
    assert hash(stats) == hash(EndpointStats(3, 1, 2.5, (), None))


def test_transport_service_config_can_leave_out_the_timeout():
    """The retry policy stays."""
    config = TransportConfig(request_timeout=7)
    [limited], [unlimited] = config.service_config(timeout=True).methods, config.service_config(timeout=False).methods
    assert (limited.attempt_timeout, unlimited.attempt_timeout, unlimited.timeout) == (7, None, None)
    assert unlimited.retry == limited.retry


# --- server --------------------------------------------------------------------------------------


def test_server_settings_take_the_positional_order_of_both_releases():
    """The type of the 12th argument selects the order."""
    first = [getattr(ServerSettings(), each.name) for each in dataclasses.fields(ServerSettings)[:11]]
    rest = ServerKeepaliveSettings(time=9.0), LifeSettings(max_age=8.0), PatienceSettings(), True
    expected = ServerSettings(keepalive=rest[0], life=rest[1], adaptive_window=True)
    assert ServerSettings(*first, "first-request", *rest) == expected
    with deprecated():
        assert ServerSettings(*first, *rest) == expected
        assert ServerSettings(*first, rest[0], life=rest[1], adaptive_window=True) == expected


def test_deprecated_server_listeners_and_encode_details_still_work():
    server = Server([])
    with deprecated():
        assert not server.listeners
        listen(server, SendMessage, anyio.sleep)
        assert server.listeners
        assert server.encode_details(Status.ABORTED, "no", b"details") == b"details"


# --- actors --------------------------------------------------------------------------------------


class Asker:
    """The old protocol for a reply's recipient, which has no ``until``."""

    wanted = True

    def __init__(self):
        self.answered = anyio.Event()

    def answer(self, content, source=None):
        self.content = content
        self.answered.set()


async def test_actor_server_replies_through_the_deprecated_reply_callback_argument():
    class Account:
        def __init__(self, reference):
            pass

        async def balance(self):
            return 70

    async with ActorServer() as actors:
        actors.register(Account)
        asker = Asker()
        with deprecated():
            actors.submit(Invocation(ALICE, "balance"), asker=asker)
        await asker.answered.wait()
    assert asker.content == InvocationValue("70")


async def test_full_peer_connection_reports_its_error_to_a_deprecated_reply_callback():
    link, first, second = (
        Link(NODE, NodeId("bob"), "localhost:1", settings=LinkSettings(max_pending=1, max_queued=1)),
        Asker(),
        Asker(),
    )
    with deprecated():
        for asker in (first, second):
            link.relay(
                Invocation(ALICE, "balance"), asker=asker, until=anyio.current_time() + 60, target=None, attempts=0
            )
    assert not first.answered.is_set()
    assert "is full" in second.content.description


# --- transactions --------------------------------------------------------------------------------


def test_transaction_operation_accepts_its_deprecated_field_names():
    with deprecated():
        operation = TransactionOperation("1", target=ALICE, operation_type="debit", data=(1,), compensation={"a": 2})
        assert (operation.target, operation.data, operation.compensation) == (ALICE, [1], {"a": 2})
        changed = dataclasses.replace(operation, data=3, compensation=None)
    assert changed == TransactionOperation("1", ALICE, "debit", 3)
    assert changed.data_text == "3"


class OldLog:
    """A log of the old protocols: it has no checkpoints, and decisions are loaded as a list."""

    blocking = True

    def __init__(self, inner):
        self.inner = inner

    def load(self):
        return list(self.inner.load()) if isinstance(self.inner, MemoryLog) else self.inner.load()

    def write(self, records):
        self.inner.write(records)

    def close(self):
        pass


async def test_old_transaction_program_commits_across_a_restart():
    """It uses the old keywords, the old field, and logs of its own."""

    class Account:
        def initial(self, actor):
            return 100

        def apply(self, state, operation):
            return state - operation.data

    logs = {"log": OldLog(MemoryLog()), "votes": OldLog(MemoryVoteLog())}
    for balance in (70, 40):
        resolver = StaticNodeResolver([])
        node = TransactionNode(NODE, resolver, **logs)
        node.register("Account", Account())
        with deprecated():
            async with node, Server([node.service]) as server:
                [address] = await server.listen("127.0.0.1:0")
                resolver.add(
                    NodeInfo(NODE, "127.0.0.1", int(address.rpartition(":")[2]), NodeCapabilities(("Account",)))
                )
                async with node.coordinator.transaction() as transaction:
                    assert inspect.iscoroutinefunction(transaction.add_operation)
                    added = await transaction.add_operation(
                        target=ALICE, operation_type="debit", data=30, compensation=1
                    )
                assert (added.compensation_data, node.state(ALICE)) == (1, balance)
                participants = node.coordinator.report(transaction.id).participants
    # They were a tuple in one release, and are a mapping in the next.
    assert participants == (ALICE,)
    assert participants == {ALICE: ALICE}
    assert participants != ()
    assert participants[0] == participants[ALICE] == ALICE


async def test_transaction_timestamps_never_go_backwards_with_a_legacy_coordinator_log(monkeypatch):
    """Such a log has no ID, so participants order its transactions by these times."""
    with deprecated():
        async with TransactionNode(NODE, StaticNodeResolver([]), log=OldLog(MemoryLog())) as node:
            first = await node.coordinator.begin_transaction()
            monkeypatch.setattr("time.time", lambda: 1_000.0)
            second = await node.coordinator.begin_transaction()
    assert second.place == first.place


def test_coordinator_core_recovers_records_and_looks_them_up():
    """What a log loads can be read as the sequence that it was."""
    decided, log = Decided(TransactionId.generate(NODE), (ALICE,)), MemoryLog()
    log.write([decided])
    loaded = log.load()
    assert (len(loaded), loaded[0], list(loaded)) == (1, decided, [decided])
    core = CoordinatorCore(NODE, TransactionConfig())
    with deprecated():
        core.recover(records=[decided], now=0.0)
        assert core.look(decided.transaction_id).phase is Phase.COMMITTING


def test_deprecated_name_of_the_2pc_participant_status_handler_still_works():
    """Horizons by coordinator are those of its log without an ID."""
    core = ParticipantCore.__new__(ParticipantCore)
    with deprecated():
        assert core.told == core.on_status
        assert Stored(horizons={NODE: 5}).horizons == {(NODE, 0): 5}


# --- Raft ----------------------------------------------------------------------------------------


def test_key_value_store_snapshot_is_one_json_object():
    """Either way of restoring reads either kind of snapshot."""
    store, values = KeyValueStore(), {"a": 1, "b": [2], "c": None}
    store.values = dict(values)
    assert json.loads(store.snapshot()) == values
    store.values = KeyValueStore().values
    store.values.update(values)
    for data in (store.snapshot(), b"".join(store.snapshot_pieces()), json.dumps(values, indent=1).encode()):
        other = KeyValueStore()
        other.values["stale"] = 0
        other.restore(data)
        assert other.values == values
    other = KeyValueStore()
    list(other.restore_pieces(iter([store.snapshot()])))
    assert other.values == values


class CountingStore(KeyValueStore):
    """An old subclass that adds state of its own to snapshots."""

    count = 0
    restored = False

    def apply(self, index, command):
        self.count += 1
        return super().apply(index, command)

    def snapshot(self):
        return json.dumps([self.count, self.values]).encode()

    def restore(self, data):
        self.count, self.values = json.loads(data)
        self.restored = True


class OldStorage:
    """A storage of the old protocol: it has no ``snapshot``, and snapshot data is bytes."""

    def __init__(self, blocking):
        self.blocking = blocking
        self.inner = MemoryStorage()
        self.data = b""

    def load(self):
        stored = self.inner.load()
        old = stored.snapshot
        return dataclasses.replace(stored, snapshot=Snapshot(old.index, old.term, old.membership, self.data))

    def persist(self, hard_state, snapshot, entries):
        self.inner.persist(hard_state, snapshot, entries)

    def compact(self, snapshot, first):
        self.inner.compact(snapshot, first)
        self.data = bytes(memoryview(snapshot.data))

    def close(self):
        pass


@asynccontextmanager
async def single_node(store, storage):
    """Run a cluster of one node that takes a snapshot every few commands."""
    config = RaftConfig(election_timeout=(0.02, 0.03), tick=0.002, heartbeat_interval=0.005, snapshot_threshold=4)
    async with RaftConsensus(NODE, [NODE], config=config, state_machine=store, storage=storage) as consensus:
        with deprecated():
            await consensus.start(GrpcRaftTransport(NODE, {}))
        await consensus.wait_leader()
        yield ReplicatedKeyValue(consensus, store)


@pytest.mark.parametrize("blocking", [False, True])
async def test_legacy_raft_storage_and_kv_store_subclasses_survive_a_snapshot_and_restart(blocking):
    """The subclass's own snapshot is stored as bytes, and is restored by the subclass."""
    storage, before, after = OldStorage(blocking), CountingStore(), CountingStore()
    async with single_node(before, storage) as values:
        while not storage.data:
            await values.put(f"key-{before.count}", before.count)
    async with single_node(after, storage) as values:
        assert await values.get("key-0") == 0
    assert after.restored
    assert (after.count, after.values) == (before.count, before.values)


# --- modules and the command ---------------------------------------------------------------------


def test_deprecated_module_level_names_resolve_to_the_moved_objects():
    """Names that are loaded late are still found."""
    with deprecated():
        assert orbit_net.net.is_cancelled is is_cancelled
        assert orbit_net._rpc.http2.Traffic is orbit_net._rpc.http2.Counters
    assert orbit_net.net.Credentials.__name__ == "Credentials"


@pytest.mark.once
def test_short_help_flag_prints_the_help(capsys):
    """``orbit-net -h`` is ``orbit-net --help``."""
    assert main(["--help"]) == 0
    expected = capsys.readouterr().out
    assert main(["-h"]) == 0
    assert capsys.readouterr().out == expected
    assert "Commands:" in expected


def test_raft_core_keeps_the_original_names_of_its_attributes():
    from random import Random

    from orbit_net.raft import HardState, Membership, RaftCore, RaftLog, Snapshot

    core = RaftCore("a", RaftLog(Snapshot(0, 0, Membership.of(["a"]))), HardState(), random=Random(1))
    assert core.kinship is core.cluster_id
    assert core.promises is core.eligibility
    assert core.electorate is core.tracker
    assert core.refusals is core.rejected_messages
