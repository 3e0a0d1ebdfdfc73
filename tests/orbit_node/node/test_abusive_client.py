"""Three node processes keep their leader and their leases while a client sends abusive inputs to the leader.

The cases share a cluster, which is replaced after a failure. An input is sent until a call has ended, but only for a
limited time: decoding every input to its end would take minutes.
"""

import sys
from dataclasses import replace
from functools import partial

import anyio
import pytest
from benchmarks.isolation.inputs import ALL, CONTROL, CROWDS, HEALTH, MIB, UNKNOWN_FIELD, Input, repeated

from support.guarded_cluster import Cluster, sending
from support.guarded_node import TOKEN
from support.timeouts import HANG
from support.untrusted_clients import invocation

pytestmark = [
    pytest.mark.anyio,
    pytest.mark.stress,
    pytest.mark.skipif(sys.platform != "linux", reason="not applicable: the cap on memory needs Linux"),
]

NODE_SIZE = 16 * MIB - 1_024
"""Just below a node's ``max_receive_message``."""
SHORTEST, LONGEST = 0.1, 1.5
"""Seconds for which an input is sent. A node that decodes in one step stalls for longer, also after the client left."""
TO_THE_END = 8.0
"""Replaces ``LONGEST`` for an input whose expensive part follows the decoding."""
CROWD_CALLS = 4
"""Per connection. On 256 connections that is 4 GB of requests. ``test_crowded_node.py`` opens 100 on each."""


def expanding(path):
    return Input(path, partial(repeated, UNKNOWN_FIELD, NODE_SIZE), compressed=True)


def actor_call(size):
    def message():
        # With shorter values, the estimate of their memory would exceed a client's share, and none would be parsed.
        arguments = b"[[" + repeated(b"0.123456789012,", size) + b"0]]"
        return bytes(invocation(1, "key", "count", arguments.decode(), kind="Tally"))

    return Input("/orbit.shared.ConnectionService/OpenStream", message, compressed=True)


ACTOR_CALL = "actor call with 4 MB of JSON"
INPUTS = {
    **ALL,
    **{name: replace(crowd, calls=CROWD_CALLS) for name, crowd in CROWDS.items()},
    "16 MiB to the health service": expanding(HEALTH),
    "16 MiB to Orbit's health service": expanding("/orbit.shared.HealthService/Check"),
    "16 MiB to the handshake": expanding("/orbit.shared.MembershipService/Prove"),
    "16 MiB as a vote request": expanding("/orbit.consensus.RaftConsensus/RequestVote"),
    "16 MiB to Raft's stream": expanding("/orbit.consensus.RaftConsensus/Exchange"),
    "16 MiB to the key space": expanding("/etcdserverpb.KV/Range"),
    "16 MiB to the actors' stream": expanding("/orbit.shared.ConnectionService/OpenStream"),
    "actor call with 16 MiB of JSON": actor_call(NODE_SIZE),
    ACTOR_CALL: actor_call(3_990_000),  # just below LinkSettings.max_message
}


@pytest.fixture
def anyio_backend():
    """The sender needs asyncio, and the nodes are programs of their own."""
    return "asyncio"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    cluster = Cluster(tmp_path_factory)
    yield cluster
    cluster.stop()


async def abuse(name, port, token):
    async with sending(INPUTS[name], port, token) as progress:
        with anyio.move_on_after(TO_THE_END if name == ACTOR_CALL else LONGEST):
            await anyio.sleep(SHORTEST)
            while not progress.outcomes:
                await anyio.sleep(0.01)
    return progress


@pytest.mark.parametrize("token", [None, TOKEN], ids=["without a token", "with a token"])
@pytest.mark.parametrize("name", INPUTS)
async def test_cluster_keeps_its_leader_and_leases_under_abusive_input(cluster, name, token):
    with anyio.fail_after(HANG):
        if cluster.initial is None:
            await cluster.start()
        initial, cluster.initial = cluster.initial, None  # until this case has passed
        [(leader, _, leases)] = initial
        assert len(leases) >= 3
        progress = await abuse(name, cluster.ports[leader.rpartition(":")[2]], token)
        print(progress)
        if name == CONTROL:
            assert set(progress.outcomes) == {"0" if token else "16"}
        if name == ACTOR_CALL and token and progress.outcomes:
            assert "the actor counted" in cluster.log()
        assert await cluster.state() == initial, cluster.log()
        cluster.initial = initial
