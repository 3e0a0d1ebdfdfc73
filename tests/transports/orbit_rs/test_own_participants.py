"""Transactions that a coordinator of Orbit-RS runs with participants that a program implements itself."""

from contextlib import asynccontextmanager, nullcontext

import anyio
import pytest

from orbit_net.client import Channel
from orbit_net.errors import TransactionRefused
from orbit_net.model import NodeId
from orbit_net.proto.orbit.transactions import TransactionVoteProtoVoteType as VoteType
from orbit_net.server import Server
from orbit_net.transactions import GrpcTransactionMessageSender, TransactionId, TransactionService, TransactionVote
from support.by_hand import actor, running
from support.orbit_rs.transactions import OrbitRsCoordinator

pytestmark = [pytest.mark.anyio, pytest.mark.usefixtures("virtual_time")]

A, B = ("own", "a"), ("own", "b")
CHANGES = [(*A, "add", 1), (*B, "add", 1)]


class Table:
    """Holds one transaction. Each method raises ``error`` while that is set."""

    def __init__(self):
        self.state = "new"
        self.error = None

    def _move(self, expected, state):
        if self.error is not None:
            raise self.error
        if self.state in expected:
            self.state = state

    async def prepare(self, transaction_id, operations, timeout):
        self._move(("new", "rolled back"), "prepared")
        return TransactionVote.yes()

    async def commit(self, transaction_id):
        self._move(("prepared",), "committed")

    async def abort(self, transaction_id, reason):
        self._move(("prepared",), "rolled back")


@asynccontextmanager
async def cluster(*, prepared=None):
    """Yield the coordinator and two tables. With ``prepared``, their service is recovering."""
    async with running() as world, world.pool() as pool:
        tables = Table(), Table()
        for name, table in zip((A, B), tables, strict=True):
            world.registry.add(actor(*name), table)
        coordinator = OrbitRsCoordinator(
            "rs", {"own": "own:1"}, connect=lambda target: Channel(target, connector=world.network.connector(target))
        )
        sender = GrpcTransactionMessageSender(NodeId("own"), world.resolver, pool=pool)
        service = TransactionService(NodeId("own"), world.registry, sender=sender)
        recovery = nullcontext() if prepared is None else service.recovering(prepared)
        async with sender, recovery, Server([coordinator]) as theirs, Server([service]) as ours:
            world.network.serve("rs:1", theirs.serve_stream)
            world.network.serve("own:1", ours.serve_stream)
            yield coordinator, *tables


@pytest.mark.parametrize(("first", "state"), [("commit", "committed"), ("abort", "rolled back")])
async def test_opposite_decision_does_not_replace_one_that_has_failed(first, state):
    async with cluster() as (coordinator, a, b):
        identity = coordinator.begin()
        await coordinator.prepare(identity, CHANGES)
        b.error = ConnectionError()
        for name in (A, B):
            await getattr(coordinator, first)(identity, name)
        await anyio.sleep(3.2)
        b.error = None
        if first == "commit":
            await coordinator.expire(identity, [A, B])
        else:
            await coordinator.commit(identity, B)
        await anyio.sleep(11)
        assert (a.state, b.state) == (state, state)
        assert f"has already received the {first.title()}" in coordinator.refused[-1]


@pytest.mark.parametrize("is_recovering", [False, True])
async def test_commit_that_reaches_a_restarted_participant_stays_the_decision(is_recovering):
    names = []
    async with cluster(prepared=(lambda: names) if is_recovering else None) as (coordinator, _, b):
        identity = coordinator.begin()
        b.state, b.error = "prepared", ConnectionError()
        await coordinator.commit(identity, B)
        b.error = None
        await coordinator.expire(identity, [B])
        names.append(TransactionId(identity.id, NodeId("rs"), identity.created_at).to_name(actor(*B)))
        await anyio.sleep(3)
        assert b.state == ("committed" if is_recovering else "prepared")
        assert await coordinator.wait_for_acknowledgements(identity, [B]) == {B: is_recovering}


async def test_abort_that_fails_without_a_vote_is_acknowledged_as_failed():
    async with cluster() as (coordinator, a, _):
        identity = coordinator.begin()
        a.error = KeyError()
        await coordinator.abort(identity, A)
        assert await coordinator.wait_for_acknowledgements(identity, [A]) == {A: False}


async def test_prepare_that_arrives_after_its_abort_prepares_nothing():
    async with cluster() as (coordinator, a, _):
        identity = coordinator.begin()
        await coordinator.expire(identity, [A])
        await coordinator.prepare(identity, CHANGES[:1])
        assert (a.state, coordinator.votes(identity)) == ("new", {A: VoteType.NO})


@pytest.mark.parametrize("decision", ["commit", "abort"])
@pytest.mark.parametrize("then", [None, TransactionRefused("never")], ids=["succeeds", "is refused"])
async def test_retried_decision_is_acknowledged(decision, then):
    async with cluster() as (coordinator, a, _):
        identity = coordinator.begin()
        await coordinator.prepare(identity, CHANGES[:1])
        a.error = ConnectionError()
        await getattr(coordinator, decision)(identity, A)
        assert await coordinator.wait_for_acknowledgements(identity, [A], timeout=5) == {}
        a.error = then
        assert await coordinator.wait_for_acknowledgements(identity, [A]) == {A: then is None}


@pytest.mark.parametrize(
    ("error", "reason"), [(ConnectionError("private"), "own/b failed"), (TransactionRefused("sold out"), "sold out")]
)
async def test_prepare_that_raises_votes_no_at_once(error, reason):
    async with cluster() as (coordinator, a, b):
        b.error = error
        with anyio.fail_after(1):
            committed, _ = await coordinator.run(CHANGES, timeout=30)
        votes = [message.vote.vote for message in coordinator.received if message.vote is not None]
        assert [vote.reason for vote in votes if vote.vote_type == VoteType.NO] == [reason]
        assert (committed, a.state) == (False, "rolled back")


async def test_actor_that_is_hosted_elsewhere_gets_no_vote_from_this_node():
    async with cluster() as (coordinator, _, _):
        identity = coordinator.begin()
        await coordinator.prepare(identity, [("own", "elsewhere", "add", 1)])
        assert coordinator.votes(identity) == {}
