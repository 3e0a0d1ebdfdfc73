"""The blocking client, against a native server. The slow cases run the same bodies on grpcio."""

import gc
import inspect
import pickle
import queue
import random
import threading
from contextvars import ContextVar

import anyio
import pytest
from grpclib import GRPCError

from orbit_net import grpcio, sync
from orbit_net._rpc.sync.operation import Operation
from orbit_net.client import BackoffPolicy, RoundRobin
from orbit_net.server import current_call
from orbit_net.status import Status
from support.blocking import BlockingEchoStub
from support.certificates import Site
from support.echo import Echo, RawCodec
from support.timeouts import HANG

UNARY, COUNT, SUM, CHAT = (f"/test.Echo/{name}" for name in ("Unary", "Count", "Sum", "Chat"))


class Scripted(Echo):
    def __init__(self):
        self.events = queue.SimpleQueue()
        self.attempts = 0

    async def unary(self, request):
        if request == b"hang":
            self.events.put("started")
            try:
                await anyio.sleep_forever()
            finally:
                self.events.put("cancelled")
        if request == b"fail":
            raise GRPCError(Status.NOT_FOUND, "gone", b"rich")
        if request == b"flaky":
            self.attempts += 1
            if self.attempts == 1:
                raise GRPCError(Status.UNAVAILABLE, "again")
        if request == b"auth":
            return ",".join(current_call().metadata.getall("authorization")).encode()
        return request


@pytest.fixture(params=["adapter", pytest.param("grpcio", marks=[pytest.mark.slow, pytest.mark.once])])
def grpc(request):
    return grpcio if request.param == "adapter" else pytest.importorskip("grpc")


@pytest.fixture
def service():
    return Scripted()


@pytest.fixture
def target(service):
    with sync.Server([service], codec=RawCodec()) as server:
        yield server.listen("127.0.0.1:0")[0]


@pytest.fixture
def channel(grpc, target):
    with grpc.insecure_channel(target, [("grpc.enable_http_proxy", 0), ("grpc.unknown", 1)]) as channel:
        yield channel


def test_blocking_channel_makes_all_four_rpc_kinds(grpc, channel):
    response, call = channel.unary_unary(UNARY, str.encode, bytes.decode).with_call("a")
    assert (response, call.code(), call.trailing_metadata()) == ("a", grpc.StatusCode.OK, ())
    assert list(channel.unary_stream(COUNT, None, int)(b"200")) == list(range(200))
    assert channel.stream_unary(SUM).future(iter([b"1", b"2"])).result() == b"3"
    assert list(channel.stream_stream(CHAT)(iter([b"", b"x"]))) == [b"", b"x"]


def test_error_is_a_call_and_a_future_with_the_raw_details(grpc, channel):
    with pytest.raises(grpc.RpcError) as caught:
        channel.unary_unary(UNARY)(b"fail")
    error = caught.value
    assert isinstance(error, grpc.Call)
    assert (error.code(), error.details(), error.exception()) == (grpc.StatusCode.NOT_FOUND, "gone", error)
    assert dict(error.trailing_metadata())["grpc-status-details-bin"] == b"rich"


@pytest.mark.parametrize("how", ["cancel", "drop", "close"])
def test_ending_a_call_locally_cancels_its_handler(grpc, channel, service, how):
    future = channel.unary_unary(UNARY).future(b"hang")
    assert service.events.get() == "started"
    with pytest.raises(grpc.FutureTimeoutError):
        future.result(0)
    if how == "drop":
        del future
        gc.collect()
    else:
        future.cancel() if how == "cancel" else channel.close()
        assert (future.code(), future.cancelled()) == (grpc.StatusCode.CANCELLED, how == "cancel")
    assert service.events.get() == "cancelled"


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_calls_end_alike_with_and_without_a_cancel_scope(seed, target, service, monkeypatch, caplog):
    def outcome(how, payload):
        with grpcio.insecure_channel(target, [("grpc.enable_http_proxy", 0)]) as channel:
            request = {"echo": payload, "fail": b"fail", "expire": payload}.get(how, b"hang")
            call = channel.unary_unary(UNARY).future(request, timeout=0 if how == "expire" else HANG)
            if request == b"hang":
                assert service.events.get(timeout=HANG) == "started"
                call.cancel() if how == "cancel" else channel.close()
                assert service.events.get(timeout=HANG) == "cancelled"
            return call.code(), call.details(), call.trailing_metadata(), how == "echo" and call.result()

    rng = random.Random(seed)
    script = [(how, rng.randbytes(50)) for how in rng.sample(["echo", "fail", "expire", "cancel", "close"] * 2, 10)]
    unscoped = [outcome(*step) for step in script]
    monkeypatch.setattr("orbit_net.grpcio._channel.Operation", lambda *args, cancellable: Operation(*args))
    assert [outcome(*step) for step in script] == unscoped
    assert {code.name for code, *_ in unscoped} == {"OK", "NOT_FOUND", "DEADLINE_EXCEEDED", "CANCELLED"}
    assert not caplog.records


def test_deadline_ends_a_stream_that_is_not_read(grpc, channel):
    call = channel.unary_stream(COUNT)(b"3", timeout=0.03)
    assert call.code() is grpc.StatusCode.DEADLINE_EXCEEDED


def test_request_iterator_deserializer_and_metadata_errors_become_grpcio_rpc_errors(grpc, channel):
    def requests():
        yield b"1"
        raise KeyError

    assert channel.stream_unary(SUM).future(requests()).code() is grpc.StatusCode.UNKNOWN
    assert channel.unary_unary(UNARY, None, int).future(b"x").code() is grpc.StatusCode.INTERNAL
    with pytest.raises(grpc.RpcError, match="Invalid metadata"):
        channel.unary_unary(UNARY)(b"", metadata=[("A", "b")])


def test_application_code_never_runs_on_the_event_loop(target):
    threads = queue.SimpleQueue()

    def note(value):
        threads.put(channel.at_home()[0].is_current)
        return value

    with grpcio.insecure_channel(target) as channel:
        channel.subscribe(note)
        assert threads.get() is False
        channel.unsubscribe(note)
        gate = queue.SimpleQueue()
        future = channel.stream_unary(SUM, note, note).future(iter(gate.get, None))
        future.add_done_callback(lambda done: note(done.result()))
        gate.put(b"1"), gate.put(None)
        assert [threads.get() for _ in range(3)] == [False] * 3


def test_interceptors_change_requests_and_see_outcomes(grpc, channel):
    codes = []

    class Lower(grpc.UnaryUnaryClientInterceptor, grpc.StreamStreamClientInterceptor):
        def intercept_unary_unary(self, continuation, details, request):
            call = continuation(details._replace(timeout=30), request.lower())
            codes.append(call.code().name)
            return call

        def intercept_stream_stream(self, continuation, details, requests):
            raise KeyError

    intercepted = grpc.intercept_channel(channel, Lower())
    assert intercepted.unary_unary(UNARY)(b"A") == b"a"
    assert intercepted.unary_unary(UNARY).future(b"FAIL").exception().details() == "gone"
    assert codes == ["OK", "NOT_FOUND"]
    assert list(intercepted.unary_stream(COUNT)(b"1")) == [b"0"]
    with pytest.raises(KeyError):
        next(intercepted.stream_stream(CHAT)(iter([])))


def test_channel_ready_future_resolves_after_failed_connection_attempts(grpc, free_tcp_port):
    states = queue.SimpleQueue()
    with sync.Server([Echo()], codec=RawCodec()) as server:
        target = f"127.0.0.1:{free_tcp_port}"
        with grpc.insecure_channel(target, [("grpc.max_reconnect_backoff_ms", 10)]) as channel:
            channel.subscribe(states.put)
            ready = grpc.channel_ready_future(channel)
            while states.get() is not grpc.ChannelConnectivity.TRANSIENT_FAILURE:
                assert not ready.done()
            server.listen(target)
            assert ready.result(30) is None


def test_tls_call_sends_both_channel_and_per_call_credentials(grpc, tmp_path):
    site, contexts = Site(tmp_path), []

    def plugin(context, callback):
        contexts.append((context.service_url, context.method_name))
        threading.Thread(target=callback, args=([("authorization", "plugin")], None)).start()

    tls = grpc.ssl_channel_credentials(site.authority.pem, site.client.key_pem(), site.client.chain)
    credentials = grpc.composite_channel_credentials(tls, grpc.metadata_call_credentials(plugin))
    with sync.Server([Scripted()], codec=RawCodec(), tls=site.for_mtls()) as server:
        [target] = server.listen("127.0.0.1:0")
        with grpc.secure_channel(target, credentials, [("grpc.ssl_target_name_override", "localhost")]) as channel:
            unary = channel.unary_unary(UNARY)
            seen = unary(b"auth", credentials=grpc.access_token_call_credentials("t"))
            assert sorted(seen.split(b",")) == [b"Bearer t", b"plugin"]
            assert contexts == [("https://localhost/test.Echo", "Unary")]
            broken = grpc.metadata_call_credentials(lambda _, callback: callback(None, ValueError("expired")))
            with pytest.raises(grpc.RpcError, match=r"(?s)UNAVAILABLE.*expired"):
                unary(b"", credentials=broken)


def test_call_credentials_need_tls_or_matching_local_credentials(target):
    token = grpcio.access_token_call_credentials("t")
    for credentials, code in [
        (grpcio.local_channel_credentials(), "OK"),
        (grpcio.local_channel_credentials(grpcio.LocalConnectionType.UDS), "UNAVAILABLE"),
        (grpcio.experimental.insecure_channel_credentials(), "UNAUTHENTICATED"),
    ]:
        with grpcio.secure_channel(target, credentials) as channel:
            assert channel.unary_unary(UNARY).future(b"auth", credentials=token).code().name == code


def test_auth_metadata_plugin_sees_the_context_variables_of_its_creation(grpc, target):
    tenant = ContextVar("tenant")
    token = tenant.set("blue")
    plugin = grpc.metadata_call_credentials(lambda _, callback: callback([("authorization", tenant.get())], None))
    tenant.reset(token)
    with grpc.secure_channel(target, grpc.local_channel_credentials()) as channel:
        assert channel.unary_unary(UNARY)(b"auth", credentials=plugin) == b"blue"


def test_bad_configuration_fails_calls_and_unsupported_security_fails_at_once(target):
    for arguments, code in [(["a:b:c"], "UNAVAILABLE"), ([target, [("grpc.service_config", "{")]], "INVALID_ARGUMENT")]:
        with grpcio.insecure_channel(*arguments) as channel:
            error = channel.unary_unary(UNARY).future(b"", wait_for_ready=True).exception()
            assert pickle.loads(pickle.dumps(error)).code().name == code
    with pytest.raises(ValueError, match="affects security"):
        grpcio.insecure_channel(target, [("grpc.http_connect_server", "x")])
    with pytest.raises(NotImplementedError, match="xDS"):
        grpcio.insecure_channel("xds:///name")
    with pytest.raises(ImportError, match=r"grpc\.beta is not supported"):
        from orbit_net.grpcio.beta import implementations  # noqa: F401


def test_grpcio_channel_options_map_to_native_settings(target):
    options = {
        "grpc.max_receive_message_length": -1,
        "grpc.keepalive_time_ms": 30_000,
        "grpc.max_reconnect_backoff_ms": 500,
        "grpc.primary_user_agent": "first",
        "grpc.lb_policy_name": "round_robin",
    }
    with grpcio.insecure_channel(target, list(options.items()), grpcio.Compression.Gzip) as channel:
        native = channel.at_home()[1]
        settings = native.settings
        assert (settings.max_receive_message, settings.keepalive.time, settings.compression) == (2**31 - 1, 30, "gzip")
        assert (settings.backoff, native._balancing) == (BackoffPolicy(initial=0.5, maximum=0.5), RoundRobin())
        assert settings.user_agent.startswith("first grpc-python/")
        assert channel.unary_unary(UNARY)(b"a") == b"a"


@pytest.mark.parametrize(("size", "limit"), [(100, 16_384), (80_000, 100_000), (-1, 2**31 - 1), (2**31 - 1, 2**31 - 1)])
def test_channel_accepts_metadata_up_to_grpcios_hard_limit(target, size, limit):
    with grpcio.insecure_channel(target, [("grpc.max_metadata_size", size)]) as channel:
        assert channel.at_home()[1].settings.max_header_list == limit


def test_channel_wrapped_for_grpcio_keeps_its_retries_and_serves_native_stubs_too(target, service):
    retry = {"maxAttempts": 2, "initialBackoff": "0.001s", "maxBackoff": "0.001s", "backoffMultiplier": 1}
    config = {"methodConfig": [{"name": [{}], "retryPolicy": retry | {"retryableStatusCodes": ["UNAVAILABLE"]}}]}
    with grpcio.wrap_channel(sync.Channel(target, codec=RawCodec(), service_config=config)) as channel:
        assert (channel.unary_unary(UNARY)(b"flaky"), service.attempts) == (b"flaky", 2)
        assert BlockingEchoStub(channel).unary(b"b") == b"b"


def test_experimental_simple_stubs_share_one_cached_channel(target):
    from orbit_net.grpcio._simple_stubs import _cached_channel

    assert grpcio.experimental.unary_unary(b"a", target, UNARY, insecure=True) == b"a"
    assert list(grpcio.experimental.stream_stream(iter([b"a"]), target, CHAT, insecure=True)) == [b"a"]
    assert _cached_channel.cache_info().currsize == 1
    _cached_channel.cache_clear()


@pytest.mark.parametrize("kind", ["unary_unary", "unary_stream", "stream_unary", "stream_stream"])
def test_simple_stubs_have_grpcios_names_and_can_be_pickled(kind):
    function = getattr(grpcio.experimental, kind)
    first = "request" if kind.startswith("unary") else "request_iterator"
    assert (function.__name__, next(iter(inspect.signature(function).parameters))) == (kind, first)
    assert pickle.loads(pickle.dumps(function)) is function


def test_grpcio_stream_runs_done_callbacks_before_raising_to_its_reader(target, monkeypatch):
    monkeypatch.setattr("orbit_net.grpcio._channel._CALLBACK_SECONDS", 60)
    requests, order, read = queue.SimpleQueue(), [], threading.Event()

    def done(call):
        read.wait(0.02)  # a reader that did not wait would overtake it
        order.append("callback")

    with grpcio.insecure_channel(target, [("grpc.enable_http_proxy", 0)]) as channel:
        call = channel.stream_stream(CHAT)(iter(requests.get, None))
        call.add_done_callback(done)
        call.cancel()
        with pytest.raises(grpcio.RpcError):
            next(call)
        order.append("reader")
        read.set()
        requests.put(None)
    assert order == ["callback", "reader"]
