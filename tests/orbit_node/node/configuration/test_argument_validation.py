"""Invalid arguments are rejected with their name and value."""

import math
import threading
from datetime import timedelta

import anyio
import pytest
from grpclib.metadata import Deadline
from hypothesis import given
from hypothesis import strategies as st

from orbit_net._base.log.escape import printable
from orbit_net.actors import ActorServer
from orbit_net.cli import main
from orbit_net.client import (
    Channel,
    ConnectionPool,
    HedgingPolicy,
    MethodConfig,
    OutlierDetection,
    PickFirst,
    Resolution,
    ResolvedEndpoint,
    RingHash,
    RoundRobin,
    ServiceConfig,
)
from orbit_net.errors import ConfigurationError, InvocationFailed, LocalProtocolError, RpcError
from orbit_net.net import parse_target
from orbit_net.server import Server, ServerSettings, stop_on_signals
from orbit_net.status import Status
from support.cluster import cluster
from support.echo import Echo, EchoStub, RawCodec, running
from support.memory import in_memory
from support.platforms import SPARE_SIGNAL

STREAMS = ["unary", "count", "sum", "chat"]
LATE = [0, 0.0, -1, -0.5, -math.inf, timedelta(0), timedelta(seconds=-1)]
NO_TIMEOUT = [math.nan, "1", b"1", True, [1], "1s"]


class Counting(Echo):
    """Counts the requests that reach it."""

    def __init__(self):
        self.seen = 0

    async def unary(self, request):
        self.seen += 1
        return request

    async def count(self, request):
        self.seen += 1
        yield request

    async def sum(self, requests):
        self.seen += 1
        return b"%d" % len([request async for request in requests])

    async def chat(self, stream):
        self.seen += 1
        async for message in stream:
            await stream.send_message(message)


async def call(stub, kind, **options):
    """Make a call of one of the four kinds, to its end."""
    if kind == "unary":
        await stub.unary(b"x", **options)
    elif kind == "count":
        async for _ in stub.count(b"1", **options):
            pass
    elif kind == "sum":
        await stub.sum([b"1"], **options)
    else:
        async with stub.chat(**options) as stream:
            await stream.send_message(b"x", end=True)
            async for _ in stream:
                pass


@pytest.mark.anyio
@pytest.mark.parametrize("kind", STREAMS)
async def test_non_positive_timeout_exceeds_the_deadline_without_sending_a_request(kind):
    async with in_memory(Counting()) as (server, _, stub):
        await call(stub, kind, timeout=60)
        [connection] = server.connections
        started = connection.wire.counters.opened
        for timeout in LATE:
            for late, options in ((stub, {"timeout": timeout}), (stub.with_options(timeout=timeout), {})):
                with pytest.raises(RpcError) as caught:
                    await call(late, kind, **options)
                assert caught.value.status is Status.DEADLINE_EXCEEDED
        await call(stub, kind, timeout=timedelta(minutes=1))
        assert connection.wire.counters.opened == started + 1


@pytest.mark.anyio
async def test_expired_timeout_sends_no_request_through_hedging_or_a_pool():
    service = Counting()
    hedging = MethodConfig(hedging=HedgingPolicy(max_attempts=3))
    passed = []

    async def looking(call, proceed):
        passed.append(call.deadline.time_remaining())
        await proceed(call)

    async with Server([service], codec=RawCodec()) as server:
        [target] = await server.listen("127.0.0.1:0")
        config = ServiceConfig(methods=(hedging,))
        async with Channel(target, codec=RawCodec(), service_config=config, interceptors=[looking]) as channel:
            for timeout in LATE:
                with pytest.raises(RpcError) as caught:
                    await EchoStub(channel).unary(b"x", timeout=timeout)
                assert caught.value.status is Status.DEADLINE_EXCEEDED
            assert set(passed) <= {0.0}
        async with ConnectionPool(codec=RawCodec(), breaker=None) as pool:
            stub = EchoStub(await pool.get_connection(target))
            for timeout in LATE:
                with pytest.raises(RpcError) as caught:
                    await stub.unary(b"x", timeout=timeout)
                assert caught.value.status is Status.DEADLINE_EXCEEDED
            assert await stub.unary(b"x", timeout=timedelta(minutes=1)) == b"x"
    assert service.seen == 1


@pytest.mark.anyio
@pytest.mark.parametrize("timeout", NO_TIMEOUT)
async def test_non_numeric_call_timeout_is_rejected_with_its_value(timeout):
    async with running() as (_, channel, stub):
        async with ConnectionPool(codec=RawCodec()) as pool:
            pooled = EchoStub(await pool.get_connection(channel.target))
            for make in (
                lambda: stub.unary(b"x", timeout=timeout),
                lambda: stub.chat(timeout=timeout),
                lambda: stub.with_options(timeout=timeout),
                lambda: EchoStub(channel, timeout=timeout),
                lambda: pooled.unary(b"x", timeout=timeout),
            ):
                with pytest.raises(
                    ConfigurationError, match=r"^timeout is .*; it must be seconds, as a number"
                ) as caught:
                    given = make()
                    if hasattr(given, "__await__"):
                        await given
                assert repr(timeout) in str(caught.value)
        assert await stub.unary(b"x", timeout=math.inf) == b"x"


@pytest.mark.anyio
@pytest.mark.parametrize("deadline", [1.5, 3, "1", timedelta(seconds=1), math.nan])
async def test_deadline_that_is_not_a_grpclib_deadline_is_rejected(deadline):
    async def hasty(call, proceed):
        call.deadline = deadline
        await proceed(call)

    async with running() as (_, channel, stub):
        for make in (
            lambda: stub.unary(b"x", deadline=deadline),
            lambda: stub.with_options(deadline=deadline).unary(b"x"),
        ):
            with pytest.raises(ConfigurationError, match=r"^deadline is .*; it must be a grpclib\.metadata\.Deadline"):
                await make()
        assert await stub.unary(b"x", deadline=Deadline.from_timeout(60)) == b"x"
        async with Channel(channel.target, codec=RawCodec(), interceptors=[hasty]) as other:
            with pytest.raises(ConfigurationError, match=r"^deadline is "):
                await EchoStub(other).unary(b"x")


@pytest.mark.slow
@given(st.text())
def test_unknown_stub_option_raises_type_error_listing_the_valid_ones(name):
    stub = EchoStub(Channel("h:1"))
    known = ("timeout", "deadline", "metadata", "compression", "wait_for_ready", "retry", "hash_key")
    if name in known:
        assert getattr(stub.with_options(**{name: None}), name) is None
    else:
        with pytest.raises(TypeError) as caught:
            stub.with_options(**{name: 3})
        assert repr(name) in str(caught.value)
        assert "timeout, deadline" in str(caught.value)


@pytest.mark.parametrize("balancing", ["foo", "round_robin", RoundRobin, 5, [PickFirst()]])
def test_balancing_policy_given_as_a_name_or_class_is_rejected(balancing):
    for make in (
        lambda: Channel("h:1", balancing=balancing),
        lambda: ServiceConfig(balancing=balancing),
        lambda: OutlierDetection(child=balancing),
    ):
        with pytest.raises(
            ConfigurationError, match=r"is .*; it must be one of PickFirst\(\), RoundRobin\(\)"
        ) as caught:
            make()
        assert repr(balancing) in str(caught.value)


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"interceptors": print}, "interceptors is <built-in function print>"),
        ({"codec": "json"}, "codec is 'json'"),
        ({"codec": RawCodec}, "codec is <class 'support.echo.RawCodec'>"),
        ({"tls": True}, "tls is True"),
        ({"resolver": "dns"}, "resolver is 'dns'"),
        ({"proxy": 3128}, "proxy is 3128"),
        ({"settings": ServerSettings()}, "settings is ServerSettings"),
        ({"connector": 5}, "connector is 5"),
        ({"dial": "h:1"}, "dial is 'h:1'"),
        ({"status_details_codec": 5}, r"status_details_codec is 5"),
        ({"resolve": 5}, "resolve is 5"),
        ({"random": 5}, "random is 5"),
    ],
)
def test_channel_rejects_options_of_the_wrong_type(options, text):
    with pytest.raises(ConfigurationError, match=text):
        Channel("h:1", **options)


@pytest.mark.anyio
@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"retry": "never"}, "retry is 'never'"),
        ({"hash_key": 5}, "hash_key is 5"),
    ],
)
async def test_invalid_retry_or_hash_key_fails_only_its_own_call(options, text):
    """Unchecked, it would raise in a task that all calls of the channel depend on."""
    async with Server([Echo()], codec=RawCodec()) as server:
        [target] = await server.listen("127.0.0.1:0")
        resolved = anyio.Event()

        class Slow:
            authority = "x"

            async def resolve(self):
                await resolved.wait()
                return Resolution(endpoints=[ResolvedEndpoint(addresses=(parse_target(target),))])

        async with Channel("x:1", codec=RawCodec(), resolver=Slow(), balancing=RingHash()) as channel:
            stub, replies = EchoStub(channel), []

            async def good():
                replies.append(await stub.with_options(hash_key="a").unary(b"x"))

            async with anyio.create_task_group() as tasks:
                tasks.start_soon(good)
                with pytest.raises(ConfigurationError, match=text):
                    await stub.with_options(**options).unary(b"x")
                resolved.set()
            assert replies == [b"x"]
        async with Channel("127.0.0.1:1", codec=RawCodec()) as unreachable:
            with pytest.raises(ConfigurationError, match=text):
                await EchoStub(unreachable).with_options(**options).unary(b"x")


@pytest.mark.parametrize("channel", ["h:1", None, Channel])
def test_stub_rejects_anything_but_a_channel_instance(channel):
    with pytest.raises(ConfigurationError, match=r"^channel is .*; it must be a Channel"):
        EchoStub(channel)


@pytest.mark.parametrize("metadata", [7, "ab", [("x",)], [1], [("x", "y", "z")], {1, 2}], ids=repr)
def test_malformed_metadata_error_shows_the_type_but_not_the_content(metadata):
    with pytest.raises(
        LocalProtocolError, match=f"^metadata must be a mapping or pairs .* this {type(metadata).__name__}$"
    ):
        EchoStub(Channel("h:1")).chat(metadata=metadata)


@pytest.mark.parametrize(
    ("services", "text"),
    [
        (Echo(), "services is <support.echo.Echo.*"),
        ([Echo], r"<class 'support.echo.Echo'> is a class; .* Echo\(\)"),
        (Echo, "services is <class 'support.echo.Echo'>"),
        (None, "services is None"),
        (5, "services is 5"),
        (["Echo"], "'Echo' is not a service"),
    ],
)
def test_server_rejects_anything_but_a_list_of_service_instances(services, text):
    with pytest.raises(ConfigurationError, match=text):
        Server(services)


@pytest.mark.anyio
async def test_listen_fails_on_an_unopened_drained_or_closed_server():
    ended = Server([Echo()], codec=RawCodec())
    with pytest.raises(ConfigurationError, match="use it inside 'async with"):
        await ended.listen("127.0.0.1:0")
    async with ended:
        pass
    async with Server([Echo()]) as drained, Server([Echo()]) as closed:
        await drained.drain(timedelta(seconds=1))
        closed.close()
        for server in (ended, drained, closed):
            with pytest.raises(ConfigurationError, match="closed or draining"):
                await server.listen("127.0.0.1:0")
            with pytest.raises(ConfigurationError, match="closed or draining"):
                await server.serve("127.0.0.1:0")
    with pytest.raises(ConfigurationError, match=r"^grace is 'x'; it must be at least 0 seconds"):
        await drained.drain("x")


def test_stop_on_signals_is_rejected_outside_the_main_thread(anyio_backend):
    caught = []

    async def serve():
        async with Server([Echo()]) as server:
            with pytest.raises(ConfigurationError, match=r"'side'.* main thread"):
                await stop_on_signals(server, signals=(SPARE_SIGNAL,))
            caught.append(True)

    thread = threading.Thread(target=lambda: anyio.run(serve, backend=anyio_backend), name="side")
    thread.start()
    thread.join()
    assert caught


@pytest.mark.anyio
async def test_serve_rejects_signals_given_as_strings():
    async with Server([Echo()]) as server:
        with pytest.raises(ConfigurationError, match=r"^signals is \['SIGTERM'\]; it must be signals"):
            await server.serve("127.0.0.1:0", signals=["SIGTERM"])


CONFIG = {
    "methodConfig": [
        {
            "name": [{"service": "a.B", "method": "C"}],
            "retryPolicy": {
                "maxAttempts": 3,
                "initialBackoff": "0.1s",
                "maxBackoff": "1s",
                "backoffMultiplier": 2,
                "retryableStatusCodes": ["UNAVAILABLE"],
            },
        },
        {"name": [{}], "hedgingPolicy": {"maxAttempts": 2}},
    ],
    "retryThrottling": {"maxTokens": 10, "tokenRatio": 0.1},
    "healthCheckConfig": {"serviceName": "x"},
    "loadBalancingConfig": [
        {
            "outlier_detection": {
                "interval": "1s",
                "successRateEjection": {"minimumHosts": 3},
                "failurePercentageEjection": {"threshold": 50},
                "childPolicy": [{"round_robin": {}}],
            }
        }
    ],
}


def objects(value, path=""):
    """Yield the path and the value of every JSON object in which keys are names of settings."""
    if isinstance(value, dict):
        if not path.endswith("]") or ("Config[" not in path.replace("methodConfig[", "") and "Policy[" not in path):
            yield path, value
        for key, part in value.items():
            yield from objects(part, f"{path}.{key}")
    elif isinstance(value, list):
        for index, part in enumerate(value):
            yield from objects(part, f"{path}[{index}]")


def test_unknown_service_config_key_is_ignored_and_logged_with_its_path(caplog):
    import copy

    expected = repr(ServiceConfig.from_json(CONFIG))
    assert caplog.messages == []
    for place in range(len(list(objects(CONFIG)))):
        config = copy.deepcopy(CONFIG)
        path, part = list(objects(config))[place]
        part["odd\nkey"] = 1
        caplog.clear()
        assert repr(ServiceConfig.from_json(config)) == expected
        [message] = caplog.messages
        assert printable(f"{path}.odd\nkey".lstrip(".")) + "; known here: " in message


def test_warning_for_a_misspelt_service_config_key_lists_the_known_keys(caplog):
    Channel("h:1", service_config='{"methodConfigs": []}')
    assert "unknown key methodConfigs; known here: methodConfig, " in caplog.text


class Static:
    """An actor with a static method."""

    @staticmethod
    async def add(amount):
        return amount


class Klass:
    """An actor with a class method."""

    @classmethod
    async def add(cls, amount):
        return amount


class Selfless:
    """An actor whose method lacks self."""

    async def add():
        return 1


class Generating:
    """An actor whose method is a generator."""

    async def add(self):
        yield 1


class Hooked:
    """An actor whose hook is not async."""

    async def add(self):
        return 1

    def on_activate(self):
        return 1


class Made:
    """An actor with another way of making it, which is no method to invoke."""

    @classmethod
    def of(cls, reference):
        return cls()

    async def add(self):
        return 1


@pytest.mark.parametrize(
    ("actor", "text"),
    [
        (Static, r"Static.add is a @staticmethod, .* 'async def add\(self, ...\)'"),
        (Klass, r"Klass.add is a @classmethod, .* 'async def add\(self, ...\)'"),
        (Selfless, "Selfless.add has no parameter for self"),
        (Generating, "Generating.add is an async generator"),
        (Hooked, r"Hooked.on_activate is not 'async def'; it must be 'async def on_activate\(self\)'"),
    ],
)
def test_actor_class_with_an_unusable_method_is_rejected_at_registration(actor, text):
    with pytest.raises(ConfigurationError, match=text):
        ActorServer().register(actor)
    ActorServer().register(Made, factory=Made.of)


class Big:
    """An actor of large words."""

    log = gates = None

    def __init__(self, reference):
        self.given = 0

    async def take(self, text):
        self.given += 1
        return self.given

    async def give(self, size):
        return "x" * size


@pytest.mark.slow(all_loops=True)
@pytest.mark.anyio
@pytest.mark.parametrize("local", [False, True])
async def test_message_size_limit_applies_to_local_and_remote_actors_alike(local):
    async with cluster("n1", "c1", actor=Big) as ([node, caller], _):
        ref = (node if local else caller).ref("Big", "a")
        with pytest.raises(ConfigurationError, match=r"max_message \(4000000\)"):
            await ref.invoke("take", "x" * 4_100_000)
        assert await ref.invoke("take", "x" * 3_000_000) == 1
        with pytest.raises(InvocationFailed, match="4100002 bytes"):
            await ref.invoke("give", 4_100_000)
        assert len(await ref.invoke("give", 3_000_000)) == 3_000_000


@pytest.mark.slow
@pytest.mark.parametrize("extra", [[], ["--check"]])
def test_gen_reports_one_error_line_if_the_output_path_is_under_a_file(tmp_path, capsys, extra):
    (tmp_path / "a.proto").write_text('syntax = "proto3"; package a; message M {}')
    (tmp_path / "file").write_text("")
    arguments = ["gen", "-I", str(tmp_path), "--out", str(tmp_path / "file" / "below"), str(tmp_path / "a.proto")]
    assert main(arguments + extra) == 1
    error = capsys.readouterr().err
    assert str(tmp_path / "file" / "below") in error
    assert len(error.splitlines()) == 1
    assert sorted(path.name for path in tmp_path.iterdir()) == ["a.proto", "file"]
