"""Fuzzed Raft messages from peers with and without the cluster ID."""

from random import Random

import pytest

from orbit_net._transports.raft.applying.applier import MachineFailed
from orbit_net._transports.raft.sending import routing as reply_router
from orbit_net._transports.raft.storage.encoding import encode_entries, encode_membership
from orbit_net.client import Channel
from orbit_net.errors import NetworkError
from orbit_net.proto.orbit.consensus import (
    AppendEntriesRequestProto,
    AppendEntriesResponseProto,
    LogEntryProto,
    PeerMessageProto,
    SnapshotChunkProto,
    TimeoutNowProto,
    VoteRequestProto,
    VoteResponseProto,
)
from orbit_net.proto.orbit.consensus.services import RaftConsensusStub
from orbit_net.raft import Entry, Membership
from orbit_net.security import ClusterSecret, ClusterSecurity
from support.cpu_limits import traced
from support.raft_attacker import Scene, attacked
from support.raftmembers import running
from support.settle import until

pytestmark = [pytest.mark.anyio, pytest.mark.once, pytest.mark.slow]

MIB = 1_048_576
NAMES = ["a", "b", "c", "default:a", "(default:c)", "mallory", "", "x" * 5_000, "\0", "ü:ö", ":", "()"]
MEMBERS = [
    b"",
    b"{}",
    b"[" * 5_000,
    b"\xff",
    b'{"voters": [1, "a", null]}',
    encode_membership(Membership.of(["default:a", "default:b", "default:m"], (), {"default:m": "127.0.0.1:1"})),
    encode_membership(Membership.of(["default:b"])),
]


class Liar:
    """Makes up messages; numbers are near those of a core, or of any size that fits on the wire."""

    def __init__(self, seed, core):
        self.random, self.core = Random(seed), core

    def number(self):
        """Return a number."""
        core, random = self.core, self.random
        near = random.choice([0, core.term, core.log.last_index, core.log.commit]) + random.randrange(-2, 4)
        return random.choice([max(0, near)] * 6 + [random.getrandbits(random.randrange(65)), 2**62, 2**64 - 1])

    def flip(self):
        """Return True or False."""
        return self.random.random() < 0.5

    def route(self, field):
        """Return a term and a sender under its name."""
        return {"term": self.number(), field: self.random.choice(NAMES)}

    def append(self):
        """Return an append, its entries in either form or in both."""
        prev, count, choice = self.number(), self.random.randrange(4), self.random.choice
        places = [(prev + 1 + place) % 2**64 for place in range(count)]
        entries = [
            LogEntryProto(
                term=self.number(),
                index=place,
                command=choice(["", '"HeartBeat"', "{", "[" * 3_000]),
                membership=choice(MEMBERS),
            )
            for place in places
        ]
        packed = encode_entries([Entry(self.number(), place, b"1") for place in places])
        return AppendEntriesRequestProto(
            **self.route("leader_id"),
            prev_log_index=prev,
            prev_log_term=self.number(),
            entries=entries if self.flip() else [],
            packed_entries=choice([b"", packed, packed[:-3], self.random.randbytes(40)]),
            leader_commit=self.number(),
            context=self.number(),
            admitted_log=self.number(),
        )

    def vote(self):
        """Return a candidacy."""
        return VoteRequestProto(
            **self.route("candidate_id"),
            last_log_index=self.number(),
            last_log_term=self.number(),
            pre_vote=self.flip(),
            transfer=self.flip(),
            context=self.number(),
            keeps_log=self.flip(),
            claim=self.number(),
        )

    def message(self):
        """Return what goes over an exchange."""
        match self.random.randrange(6):
            case 0:
                return PeerMessageProto(vote_request=self.vote())
            case 1:
                flags = {"vote_granted": self.flip(), "pre_vote": self.flip(), "keeps_log": self.flip()}
                answer = VoteResponseProto(
                    **self.route("voter_id"), **flags, context=self.number(), claim=self.number()
                )
                return PeerMessageProto(vote_response=answer)
            case 2:
                return PeerMessageProto(append_request=self.append())
            case 3:
                names = "last_log_index", "match_index", "match_term", "rejected_index", "context", "log_id"
                flags = {"success": self.flip(), "hinted": self.flip(), "newcomer": self.flip()}
                numbers = {name: self.number() for name in names}
                answer = AppendEntriesResponseProto(**self.route("follower_id"), **flags, **numbers)
                return PeerMessageProto(append_response=answer)
            case 4:
                successor = self.random.choice(NAMES)
                return PeerMessageProto(timeout_now=TimeoutNowProto(**self.route("leader_id"), successor=successor))
        return PeerMessageProto()

    def snapshot(self):
        """Return the pieces of a snapshot."""
        head = SnapshotChunkProto(
            **self.route("leader_id"),
            context=self.number(),
            last_index=self.number(),
            last_term=self.number(),
            membership=self.random.choice(MEMBERS),
            data=self.random.choice([b"", b'{"x": 1}\n', b"no json"]),
        )
        return [head, SnapshotChunkProto(data=self.random.randbytes(9))][: self.random.randrange(3)]


async def lie(scene, seed, times, **options):
    """Say ``times`` things to the victim, by each of its calls."""
    liar = Liar(seed, scene.victim.consensus._node.driver.core)
    for _ in range(times):
        try:
            match liar.random.randrange(6):
                case 0:
                    await scene.call(scene.stub.request_vote, liar.vote(), **options)
                case 1:
                    await scene.call(scene.stub.append_entries, liar.append(), **options)
                case 2:
                    await scene.call(scene.stub.install_snapshot, liar.snapshot(), **options)
                case _:
                    await scene.exchange(*(liar.message() for _ in range(3)), **options)
        except NetworkError:
            pass


@pytest.mark.release
@pytest.mark.cpython
@pytest.mark.parametrize("secured", [False, True])
async def test_fuzzed_raft_messages_from_outsiders_change_no_state(secured):
    security = ClusterSecurity(secret=ClusterSecret("what the nodes know")) if secured else None
    async with attacked(security) as scene:
        await lie(scene, 1, 100)
        with traced() as memory:
            before, _ = memory()
            await lie(scene, 2, 400)
            after, peak = memory()
        assert peak < 32 * MIB
        assert after - before < 4 * MIB
        assert scene.refused > 100


@pytest.mark.parametrize("seed", range(4))
async def test_fuzzed_raft_messages_with_the_cluster_id_never_crash_the_process(seed, monkeypatch):
    monkeypatch.setattr(reply_router, "_TIMEOUT", 0.05)  # what is refused without an answer is waited for
    async with running("abc") as cluster:
        leader = await cluster.leader()
        await leader.kv.put("money", 100)
        await until(lambda: all(member.store.values == {"money": 100} for member in cluster))
        number = leader.consensus._node.driver.core.cluster_id.number
        async with Channel(cluster["b"].address) as channel:
            scene = Scene(cluster, RaftConsensusStub(channel))
            await lie(scene, seed, 300, metadata={"orbit-raft-cluster": str(number)})
        for member in cluster:
            driver = member.consensus._node.driver
            assert driver.core.term < 2**62
            assert isinstance(driver.failure, MachineFailed | None)
