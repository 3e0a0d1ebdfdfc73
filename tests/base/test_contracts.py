"""What users implement is checked when it is passed in, and a program that works is left alone."""

import logging
from functools import partial, wraps
from pathlib import Path
from unittest.mock import create_autospec

import pytest

from orbit_net.actors import ActorNode
from orbit_net.client import CallCredentials, Channel, ConnectionPool, ServiceConfig, TransportConfig
from orbit_net.codec import Codec, JsonCodec
from orbit_net.directory import EtcdClient, StaticNodeResolver
from orbit_net.errors import ConfigurationError
from orbit_net.interceptors import BearerAuthentication, BearerToken, CallLogging, ConcurrencyLimit
from orbit_net.model import (
    AddressableReference,
    AddressableReferenceConverter,
    KeyConverter,
    NodeCapabilities,
    NodeId,
    NodeIdConverter,
    StringKey,
    TimestampConverter,
)
from orbit_net.proto.orbit.shared import NodeIdProto
from orbit_net.proto.orbit.shared.services import HealthServiceStub
from orbit_net.raft import (
    GrpcRaftTransport,
    KeyValueStore,
    MemoryStorage,
    RaftConsensus,
    RaftEventHandler,
    RaftService,
)
from orbit_net.security import ClusterSecurity, MemberGate
from orbit_net.server import Server
from orbit_net.transactions import (
    DurableParticipants,
    MemoryLog,
    MemoryVoteLog,
    ParticipantRegistry,
    TransactionNode,
    TransactionService,
)

NODE = NodeId("a")
ANN = AddressableReference("Account", StringKey("ann"))
TARGET = "unix:/never/opened"


def plain(*_):
    return None


async def coroutine(*_):
    return None


def generator(*_):
    yield


async def async_generator(*_):
    yield


class AsyncCallable:
    async def __call__(self, *_):
        return None


DEFERRING = [coroutine, generator, async_generator, partial(coroutine), AsyncCallable()]


def made(base=object, **methods):
    # Python 3.13 warns about a bare partial in a class, and 3.14 binds it as a method.
    partials = {name: staticmethod(method) for name, method in methods.items() if isinstance(method, partial)}
    return type("Mine", (base,), methods | partials)()


class Machine:
    def apply(self, index, command): ...
    def snapshot(self): ...
    def restore(self, data): ...


class Account:
    def initial(self, actor): ...
    def apply(self, state, operation): ...


class Participant:
    async def prepare(self, transaction_id, operations, timeout): ...


class Resolver:
    async def resolve_node(self, node_id): ...


def raft(**options):
    return RaftConsensus(NODE, [NODE], **{"storage": MemoryStorage(), **options})


def transactions(**options):
    return TransactionNode(NODE, Resolver(), **options)


def register(behaviour):
    DurableParticipants(NODE, log=MemoryVoteLog()).register("Account", behaviour)


INTERFACES = {
    # name: (a class that works, how to pass it, plain methods that are always needed, and those that may not be)
    "state_machine": (Machine, lambda it: raft(state_machine=it), ["apply", "snapshot", "restore"], []),
    "storage": (MemoryStorage, lambda it: raft(storage=it), ["load", "persist"], ["compact", "close"]),
    "handler": (RaftEventHandler, lambda it: raft(handlers=[it]), [], []),
    "behaviour": (Account, register, ["apply"], ["initial"]),
    "decision log": (MemoryLog, lambda it: transactions(log=it), ["load", "write"], ["checkpoint", "close"]),
    "vote log": (MemoryVoteLog, lambda it: transactions(votes=it), ["load", "write"], ["checkpoint", "close"]),
    "participant": (Participant, lambda it: ParticipantRegistry().add(ANN, it), [], []),
    "participants": (ParticipantRegistry, lambda it: TransactionService(NODE, it), [], ["find"]),
    "resolver": (Resolver, lambda it: TransactionNode(NODE, it), [], []),
}


# A state machine is rejected by the first proposal: see tests/transports/raft/test_misuse.py.
@pytest.mark.parametrize("name", [name for name in INTERFACES if name != "state_machine"])
def test_object_that_cannot_work_is_rejected_when_it_is_passed(name):
    kind, give, needed, _ = INTERFACES[name]
    with pytest.raises(ConfigurationError, match=rf"pass an instance: {kind.__name__}\("):
        give(kind)
    with pytest.raises(ConfigurationError, match="Path, which lacks") as raised:
        give(Path("a/secret/folder"))
    assert "secret" not in str(raised.value)
    for method in needed:
        for function in DEFERRING:
            with pytest.raises(ConfigurationError, match=rf"Mine\.{method} is .* plain 'def'"):
                give(made(kind, **{method: function}))
        with pytest.raises(ConfigurationError, match=rf"Mine\.{method} has the wrong parameters"):
            give(made(kind, **{method: lambda a, b, c, d, e: None}))


@pytest.mark.parametrize("name", INTERFACES)
def test_method_that_may_never_be_called_can_be_missing_and_of_the_wrong_kind_only_warns(name, caplog):
    kind, give, _, optional = INTERFACES[name]
    give(kind())
    for method in optional:
        give(made(kind, **{method: None}))
    assert not caplog.records
    for method in optional:
        give(made(kind, **{method: coroutine}))
        assert caplog.records[-1].levelno == logging.WARNING
        assert f"Mine.{method} is 'async def'" in caplog.messages[-1]


@pytest.mark.parametrize("hook", ["identify", "allow", "authorize"])
def test_security_hook_that_would_never_run_is_rejected(hook):
    for function in [*DEFERRING, AsyncCallable]:
        with pytest.raises(ConfigurationError, match=f"ClusterSecurity.{hook} is "):
            ClusterSecurity(**{hook: function})


class Static:
    apply = snapshot = restore = staticmethod(plain)


class AwaitableInterceptor:
    def __init__(self, call, proceed):
        self.pending = proceed(call)

    def __await__(self):
        return self.pending.__await__()


def test_mocks_and_proxies_are_not_judged_by_the_function_that_they_imitate(caplog):
    async def unused(self, injected, index, command): ...

    class Proxy:
        """Like a decorator made with wrapt."""

        __class__ = type(unused)

        def __getattr__(self, name):
            return getattr(unused, name)

        def __call__(self, *arguments): ...

    node = NodeId("a")
    for machine in (create_autospec(KeyValueStore, instance=True), made(Machine, apply=Proxy())):
        assert RaftConsensus(node, [node], state_machine=machine, storage=MemoryStorage()).node_id == node
    assert not caplog.records


def test_unusual_objects_that_work_are_accepted(caplog):
    raft(state_machine=Static)
    raft(state_machine=KeyValueStore())
    raft(state_machine=made(Machine, apply=wraps(coroutine)(lambda *_: None)))  # the decorator may run the body
    register(made(initial=plain))  # an actor that is only read
    TransactionNode(NODE, made(resolve_node=lambda _, node: coroutine()))
    Server([], interceptors=[AwaitableInterceptor, CallLogging(), lambda call, proceed: proceed(call)])
    Channel(TARGET, interceptors=[ConcurrencyLimit(2), CallLogging()])
    assert not caplog.records


MISTAKES = [
    (lambda: raft(storage="folder"), r"DurableStorage\(folder\)"),
    (lambda: raft(handlers=RaftEventHandler()), "a list of RaftEventHandler"),
    (lambda: raft(config=TransportConfig()), "must be a RaftConfig"),
    (lambda: RaftConsensus("a", "abc"), "a list of NodeId"),
    (lambda: RaftConsensus(NODE, NODE), "a list of NodeId"),
    (lambda: RaftConsensus(NODE, ["a"]), "as a NodeId, not as a str"),
    (lambda: GrpcRaftTransport(NODE, [TARGET]), "a dict of NodeId to address"),
    (lambda: RaftService(GrpcRaftTransport(NODE, {})), "must be a RaftConsensus"),
    (lambda: transactions(config=TransportConfig()), "must be a TransactionConfig"),
    (lambda: transactions(participant_config=TransportConfig()), "must be a ParticipantConfig"),
    (lambda: transactions().register(Account, Account()), "actor_type .* must be a str"),
    (lambda: register(Participant()), "use a ParticipantRegistry"),
    (lambda: ParticipantRegistry().add(ANN, Account()), r"use TransactionNode\.register"),
    (lambda: ActorNode(NODE, StaticNodeResolver([]), store="state.db"), "a StateStore"),
    (lambda: Server([raft()]), r"Pass RaftService\(consensus\)"),
    (lambda: Server([transactions()]), r"Pass node\.service"),
    (lambda: Server([HealthServiceStub]), r"generated \.\.\.Base class"),
    (lambda: Server([], interceptors=[ConcurrencyLimit]), r"pass an instance: ConcurrencyLimit\("),
    (lambda: Server([], interceptors=[BearerToken("token")]), "pass it to a Channel"),
    (lambda: Server([], interceptors=[CallCredentials(plain)]), "pass it to a Channel"),
    (lambda: Channel(TARGET, interceptors=[BearerToken]), r"pass an instance: BearerToken\("),
    (lambda: Channel(TARGET, interceptors=[ConcurrencyLimit()]), "pass it to a Server"),
    (lambda: ConnectionPool(interceptors=[BearerAuthentication(coroutine)]), "pass it to a Server"),
    (lambda: HealthServiceStub(ConnectionPool()), r"await pool\.get_connection"),
    (lambda: KeyConverter.to_proto("ann"), "a StringKey"),
    (lambda: NodeIdConverter.to_proto("a"), "node_id is 'a'; it must be a NodeId"),
    (lambda: TimestampConverter.to_proto(1.5), "must be a datetime"),
    (lambda: TimestampConverter.from_proto(1.5), "must be a Timestamp"),
    (lambda: KeyConverter.from_proto(ANN.key), "must be a KeyProto"),
    (lambda: NodeIdConverter.from_proto("a"), "must be a NodeIdProto"),
    (lambda: AddressableReferenceConverter.to_proto("Account/ann"), "must be an AddressableReference"),
    (lambda: AddressableReferenceConverter.from_proto(None), "must be an AddressableReferenceProto"),
    (lambda: AddressableReference(Account, ANN.key), "the type's name, such as 'Account'"),
    (lambda: transactions(votes=MemoryLog()), "the other kind of log; it must be a VoteLog"),
    (lambda: transactions(log=MemoryVoteLog()), "the other kind of log; it must be a DecisionLog"),
    (lambda: NodeId(1), "must be a str"),
]


@pytest.mark.parametrize(("mistake", "remedy"), MISTAKES, ids=[remedy for _, remedy in MISTAKES])
def test_error_names_the_remedy(mistake, remedy):
    with pytest.raises(ConfigurationError, match=remedy):
        mistake()


def test_message_class_in_place_of_an_instance_is_named():
    for codec in (Codec(), JsonCodec()):
        with pytest.raises(TypeError, match=r"pass an instance, NodeIdProto\(\.\.\.\), and not the class"):
            codec.encode(NodeIdProto, NodeIdProto)


def test_single_string_is_a_list_of_one():
    assert NodeCapabilities("Account").addressable_types == ("Account",)
    assert ServiceConfig(load_balancing="round_robin").load_balancing == ("round_robin",)
    assert "1 methods exempt" in repr(BearerAuthentication(coroutine, exempt="/shop.Shop/Get"))
    assert "1 endpoints" in repr(EtcdClient(TARGET))
    assert ActorNode(NODE, StaticNodeResolver([])).ref("Account", "ann", idempotent="get").idempotent == {"get"}


def test_list_of_strings_is_kept():
    assert NodeCapabilities(["A", "Account"]).addressable_types == ("A", "Account")
    assert "2 methods exempt" in repr(BearerAuthentication(coroutine, exempt={"/shop.Shop/Get", "/shop.Shop/Put"}))


@pytest.mark.parametrize(
    ("result", "is_member", "is_logged"),
    [
        (True, True, False),
        (False, False, False),
        (None, False, False),
        ("hush", False, True),
        (1, False, True),
        ((True, "hush"), False, True),
    ],
)
def test_allow_admits_only_on_true_and_logs_other_true_values(result, is_member, is_logged, caplog):
    gate = MemberGate(NodeId("a"), None, ClusterSecurity(allow=lambda _: result))
    assert gate.includes(NodeId("b")) is is_member
    assert ("must return True or False" in caplog.text) is is_logged
    assert "hush" not in caplog.text
