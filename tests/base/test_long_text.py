"""A peer's text is cut before it is escaped: in errors, log records, error bodies and the nodes' services."""

import logging
import tracemalloc

import pytest
from grpclib.exceptions import GRPCError

from orbit_net._actors import state_service
from orbit_net._base.log import filter as log_filter
from orbit_net._base.log.escape import LONGEST_RECORD
from orbit_net._base.validation import shown
from orbit_net._rpc.codec.json.values import unexpected
from orbit_net._rpc.server import response
from orbit_net.client import Channel
from orbit_net.errors import ConfigurationError, InvocationFailed, RpcError
from orbit_net.model import NodeId
from orbit_net.node import NodeConfig, OrbitNode
from orbit_net.proto.orbit.node import ListActorsRequest
from orbit_net.proto.orbit.node.services import StateServiceStub
from orbit_net.server import Server
from orbit_net.status import Status
from orbit_net.transactions import TransactionId
from support.echo import Echo, EchoStub, RawCodec

HUGE = "\x01\n" * 2_000_000
log = logging.getLogger("orbit_net.server")


def invalid_transaction_id():
    with pytest.raises(ConfigurationError) as caught:
        TransactionId(HUGE, NodeId("a"), 0)
    return str(caught.value)


@pytest.mark.cpython
@pytest.mark.parametrize(
    "describe",
    [
        lambda: shown(HUGE),
        lambda: str(unexpected("a number", HUGE)),
        lambda: str(ConfigurationError(HUGE)),
        lambda: log_filter._traceback(KeyError(HUGE)),
        invalid_transaction_id,
    ],
)
def test_error_text_never_holds_an_escaped_copy_of_a_huge_value(describe):
    tracemalloc.start()
    try:
        assert r"\x01\n" in describe()
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < 2 * len(HUGE)  # escaped, it is three times as long


def test_error_keeps_the_whole_text_in_its_attributes():
    error = InvocationFailed(HUGE)
    assert str(error).endswith("more characters)")
    assert error.reason == HUGE


def test_log_record_keeps_the_start_of_each_huge_part_and_the_end_of_its_message(caplog):
    log.warning("%s and %r are unknown: check them", HUGE, HUGE, extra={"node": HUGE})
    log.warning("failed: %s", ValueError(HUGE))
    first, second = caplog.records
    assert first.getMessage().endswith("are unknown: check them")
    for text in (first.getMessage(), first.node, second.getMessage()):
        assert r"\x01\n" in text
        assert len(text) < 4 * LONGEST_RECORD


@pytest.mark.parametrize("text", [HUGE, "a" * len(HUGE)], ids=["control", "plain"])
def test_traceback_keeps_the_frames_and_the_start_of_a_huge_message(caplog, text):
    def handler():
        try:
            raise KeyError("suppressed".upper())
        except KeyError:
            raise ValueError(f"Bearer abcdefgh {text}") from None

    with pytest.raises(ValueError, match="Bearer") as caught:
        handler()
    log.error("failed", exc_info=ExceptionGroup("tasks", [caught.value]))
    trace = caplog.records[0].exc_text
    assert len(trace) < LONGEST_RECORD
    assert all(part in trace for part in ("in handler", "ValueError: Bearer ***", "ExceptionGroup: tasks"))
    assert "SUPPRESSED" not in trace


@pytest.mark.slow
def test_search_for_secrets_does_not_scan_the_scheme_from_each_dot():
    # Quadratic time would exceed the test's timeout.
    text = "a." * 500_000
    assert log_filter.without_secrets(f"{text} {text}://ann:pw@host") == f"{text} {text}://***@host"


@pytest.mark.anyio
@pytest.mark.parametrize("protocol", ["connect", "grpc-web"])
async def test_status_message_is_cut_before_it_is_escaped_for_a_client_without_a_limit(protocol, monkeypatch):
    class Failing(Echo):
        async def unary(self, request):
            raise GRPCError(Status.NOT_FOUND, HUGE)

    sizes, encode = [], response.encode_message
    monkeypatch.setattr(response, "encode_message", lambda text: sizes.append(len(text)) or encode(text))
    async with Server([Failing()], codec=RawCodec(), web=True) as server:
        [target] = await server.listen("127.0.0.1:0")
        async with Channel(target, codec=RawCodec(), protocol=protocol) as channel:
            with pytest.raises(RpcError):
                await EchoStub(channel).unary(b"")
    assert 0 < max(sizes) < len(HUGE) / 10


@pytest.mark.anyio
async def test_listing_actors_by_a_prefix_longer_than_any_id_does_not_reach_the_store(monkeypatch, tmp_path):
    monkeypatch.setattr(state_service, "list_actors", None)
    config = NodeConfig.load(environment={}, node={"name": "a", "listen": "127.0.0.1:0", "data": str(tmp_path)})
    async with OrbitNode(config) as node, Channel(node.address) as channel:
        page = await StateServiceStub(channel).list_actors(ListActorsRequest(type="A", prefix=HUGE))
    assert not page.actors
