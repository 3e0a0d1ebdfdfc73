"""Routing of outgoing Raft messages to an inbound stream or to the transport."""

import logging

import anyio
import pytest
from grpclib.exceptions import GRPCError

from orbit_net._transports.raft.core.messages import AppendEntriesResponse, TimeoutNow, VoteRequest, VoteResponse
from orbit_net._transports.raft.sending.routing import MessageRouter, ReplyQueue, ReplyRouter
from orbit_net.testing import virtual_time

pytestmark = pytest.mark.anyio

REQUEST = VoteRequest(term=2, sender="default:a", target="default:b", last_log_index=0, last_log_term=0)
ANSWER = VoteResponse(2, "default:a", "default:b", granted=True)


class Transport:
    """Notes what it is asked to do, or fails."""

    def __init__(self):
        self.sent = []
        self.addresses = []
        self.broken = False

    def send(self, message):
        if self.broken:
            raise ValueError("no way")
        self.sent.append(message)

    def update_node_address(self, node, address):
        self.addresses.append((str(node), address))

    def __repr__(self):
        return "<Transport>"


@pytest.fixture
def routes():
    """A router, where it leaves answers, and its transport."""
    replies, transport = ReplyRouter(), Transport()
    return MessageRouter("default:a", replies, transport), replies, transport


def test_raft_responses_use_the_open_inbound_stream_and_requests_the_transport(routes):
    router, replies, transport = routes
    queue = ReplyQueue()
    replies.attach("default:b", queue)
    router.send(ANSWER)
    router.send(REQUEST)
    router.send(TimeoutNow(2, "default:a", "default:b"))
    assert list(queue._queue) == [ANSWER]
    assert [type(message) for message in transport.sent] == [VoteRequest, TimeoutNow]
    replies.detach("default:b", ReplyQueue())  # an older call of the same node ends late
    router.send(ANSWER)
    assert len(queue._queue) == 2
    replies.detach("default:b", queue)
    router.send(ANSWER)
    assert transport.sent[-1] is ANSWER


def test_full_raft_response_queue_drops_further_responses():
    """Raft resends the request."""
    queue = ReplyQueue()
    for index in range(1_000):
        queue.put(AppendEntriesResponse(1, "default:a", "default:b", success=True, match=index))
    assert len(queue._queue) == 256


def test_transport_is_notified_only_of_changed_peer_addresses(routes):
    router, _, transport = routes
    for _ in range(2):
        router.update_addresses([("default:a", "a:1"), ("default:b", "b:1")])
    assert transport.addresses == [("default:b", "b:1")]
    router.update_addresses([("default:b", "b:2")])
    assert transport.addresses[1:] == [("default:b", "b:2")]


async def test_message_router_logs_a_transport_exception_instead_of_raising(routes, caplog):
    router, _, transport = routes
    transport.broken = True
    with caplog.at_level(logging.ERROR):
        router.send(REQUEST)
    assert ["<Transport> failed" in message for message in caplog.messages] == [True]
    assert "default:a" in repr(router)


async def test_unary_request_without_a_response_fails_after_five_seconds():
    async with virtual_time():
        started = anyio.current_time()
        with pytest.raises(GRPCError, match="timed out processing the request"):
            await ReplyRouter().ask(REQUEST, lambda _: None)
        assert anyio.current_time() - started == pytest.approx(5, abs=0.1)
